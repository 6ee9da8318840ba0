//! The site policy file: parsing, review, import from FlexNet and RLM, and groups from LDAP.
//!
//! [`ledger::policy`] stores and evaluates the result.

#![forbid(unsafe_code)]

mod explain;
mod file;
pub mod flexnet;
pub mod ldap;
mod reader;
mod review;
pub mod stale;
mod subnet;
mod versions;

pub use ledger::policy::{Compiled, Context, Policy, RuleLicenses, SOURCE_BYTES_MAX, Who};

pub use crate::explain::{Explanation, describe_requesters, explain};
pub use crate::file::{parse, subject};
pub use crate::reader::Problem;
pub use crate::review::{Capacities, diff, warnings};
pub use crate::subnet::parse as parse_subnet;
