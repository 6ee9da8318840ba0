//! Refusals by the site policy, and of changes to it.

use std::fmt;

use license::product::{LicenseId, ProductName};
use serde::{Deserialize, Serialize};

use crate::command::Refusal;

/// Identifies a rule in messages and history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Citation {
    /// The rule's name; may be empty.
    pub name: String,
    /// Its line in the policy file.
    pub line: u32,
}

impl fmt::Display for Citation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => write!(f, "the rule at policy line {}", self.line),
            name => write!(f, "rule \"{name}\" (policy line {})", self.line),
        }
    }
}

/// Why the policy refuses a request, or why a new policy is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PolicyRefusal {
    /// A deny rule matches.
    #[error("{1} is denied by {0}; ask the license administrator for access")]
    Denied(Citation, ProductName),
    /// No allow rule matches. Cites the product's first one.
    #[error(
        "{1} is restricted by {0}, and no allow rule matches; ask the license administrator for access"
    )]
    NotAllowed(Citation, ProductName),
    /// The user is not authenticated.
    #[error(
        "{0} requires an authenticated user for {1}; use a credential named user=NAME, or the socket of an agent"
    )]
    UserClaimed(Citation, ProductName),
    /// The machine is not authenticated.
    #[error(
        "{0} requires an authenticated machine for {1}; use a credential named machine=NAME or agent=NAME"
    )]
    MachineClaimed(Citation, ProductName),
    /// The requester may not borrow.
    #[error("borrowing {1} is not permitted by {0}; take an ordinary seat instead")]
    BorrowDenied(Citation, ProductName),
    /// The borrow is longer than this many milliseconds.
    #[error("{0} limits borrowing {1} to {limit}; ask for a shorter period", limit = period(.2))]
    BorrowTooLong(Citation, ProductName, u64),
    /// The request would exceed this many seats.
    #[error("{0} sets a maximum of {2} for {1}; release a seat or ask for fewer")]
    Maximum(Citation, ProductName, u32),
    /// The remaining seats are reserved for others.
    #[error("the remaining seats of {1} are reserved by {0}; wait for a seat")]
    Reserved(Citation, ProductName),
    /// The policy has changed since the expected revision. Holds the current revision.
    #[error(
        "the policy has changed and is now at revision {0}; review it with `trine policy show`, then apply again"
    )]
    Changed(u64),
    /// The staged parts do not match the policy's digest.
    #[error("the upload of the policy was interrupted; apply it again")]
    Incomplete,
    /// The policy does not decode, or exceeds a limit.
    #[error("the policy is invalid or too large; check it with `trine policy check`")]
    Invalid,
    /// The borrow would leave fewer than this many seats that are not borrowed (level 3).
    #[error(
        "{0} keeps {2} of the seats of {1} from being borrowed; take an ordinary seat, or try later"
    )]
    Unborrowable(Citation, ProductName, u32),
    /// The request names no listed project. The flag is set if it names an unlisted one (level 4).
    #[error(
        "{0} requires a project for {1}{other}; set TRINE_PROJECT to one from the license administrator's list",
        other = if *.2 { ", and this one is not listed" } else { "" }
    )]
    Project(Citation, ProductName, bool),
    /// A rule denies the requester a license that would otherwise serve it (level 6).
    #[error(
        "license {2} of {1} is kept for others by {0}; ask the license administrator for access"
    )]
    License(Citation, ProductName, LicenseId),
}

fn period(millis: &u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let whole = units.into_iter().find(|(size, _)| millis.is_multiple_of(*size));
    let (size, unit) = whole.unwrap_or((1, "ms"));
    format!("{}{unit}", millis / size)
}

impl PolicyRefusal {
    /// Returns the rule that refused the request, or `None` if a policy change was refused.
    pub fn rule(&self) -> Option<&Citation> {
        match self {
            Self::Denied(rule, _)
            | Self::NotAllowed(rule, _)
            | Self::UserClaimed(rule, _)
            | Self::MachineClaimed(rule, _)
            | Self::BorrowDenied(rule, _)
            | Self::BorrowTooLong(rule, ..)
            | Self::Maximum(rule, ..)
            | Self::Unborrowable(rule, ..)
            | Self::Project(rule, ..)
            | Self::License(rule, ..)
            | Self::Reserved(rule, _) => Some(rule),
            Self::Changed(_) | Self::Incomplete | Self::Invalid => None,
        }
    }

    /// Returns the error code, in lower case.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Maximum(..) | Self::Unborrowable(..) => "policy_maximum",
            Self::Reserved(..) => "seats_reserved",
            Self::Changed(_) | Self::Incomplete => "policy_changed",
            Self::Invalid => "invalid",
            _ => "policy_denied",
        }
    }
}

impl From<PolicyRefusal> for Refusal {
    fn from(refusal: PolicyRefusal) -> Self {
        Self::Policy(Box::new(refusal))
    }
}
