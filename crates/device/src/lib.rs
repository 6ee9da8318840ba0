//! Device licenses on a production line.
//!
//! The cluster counts and signs. This crate is its client: it reads ids, obtains licenses
//! from the cluster or an offline [`station`], and delivers them to files and devices.

#![forbid(unsafe_code)]

pub mod ids;
pub mod image;
mod issuer;
pub mod output;
pub mod provision;
pub mod serve;
pub mod station;

pub use issuer::{Issued, Issuer};
