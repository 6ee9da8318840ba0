//! Errors, exit codes, files and dates, shared by the operator and vendor tools.

#![forbid(unsafe_code)]

pub mod backoff;
pub mod code;
pub mod dates;
pub mod detail;
pub mod exit;
pub mod failure;
pub mod files;
pub mod sync;
pub mod terms;
pub mod text;
