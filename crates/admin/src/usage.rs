//! Usage history at the reader's end: where pages come from, and what is made of them.

pub mod file;
mod history;
pub mod listing;
pub mod row;
pub mod source;

pub use history::{Progress, history_of, report, report_file, usage_by_license};
