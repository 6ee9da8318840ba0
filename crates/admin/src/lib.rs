//! What operator tools share: connecting to a cluster, reports, usage history and
//! diagnosis.

#![forbid(unsafe_code)]

pub mod accounts;
pub mod activation;
pub mod authority;
pub mod call;
pub mod certificates;
pub mod connection;
pub mod context;
pub mod doctor;
pub mod enroll;
pub mod global;
pub mod health;
pub mod hints;
pub mod installed;
pub mod joining;
pub mod policy;
pub mod progress;
pub mod receipts;
pub mod renewal;
pub mod report;
pub mod roots;
pub mod rotation;
pub mod summary;
pub mod support;
pub mod sync;
pub mod terminal;
pub mod terms;
pub mod usage;
pub mod validity;
pub mod world;
