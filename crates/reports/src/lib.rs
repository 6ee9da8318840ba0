//! Usage reports, computed in one streaming pass over the pages of a [`History`].
//!
//! The command line, the console, the reporting API and signed reports all use this crate.
//! `docs/operate/reports.md` defines each figure.

#![forbid(unsafe_code)]

mod access;
mod history;
mod opening;
mod query;
mod report;
mod scan;
mod table;
mod tally;
mod totals;

pub use access::{Access, Outcome, accesses};
pub use history::{Extent, History, Lease, Period, decode};
pub use query::{Months, Query, user_name};
pub use report::{Cell, Consumer, LicenseUse, Point, Product, Report};
pub use table::{Table, View, WEEKDAYS};
pub use tally::denials::is_fallback;
pub use tally::{Groups, report};
pub use totals::{PoolUsage, Totals, usage_by_pool};
