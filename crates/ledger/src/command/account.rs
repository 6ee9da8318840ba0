//! Commands that change an account (level 3).

use license::account::AccountName;
use license::product::{LicenseId, WallTime};
use serde::{Deserialize, Serialize};

use crate::name::Subject;

/// One change to an account. Repeating it changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountCommand {
    /// The account.
    pub account: AccountName,
    /// The change.
    pub change: AccountChange,
    /// The operator.
    pub by: Subject,
}

/// The order is the log format's: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AccountChange {
    /// Replaces the tokens in a range of subjects, and ends the seats and waits that are no
    /// longer allowed.
    SetTokens {
        /// The range starts above this subject; `None` for the account's first.
        after: Option<Subject>,
        /// The range ends with this subject; `None` for the account's last.
        through: Option<Subject>,
        /// In ascending order of subject.
        tokens: Vec<AccountToken>,
    },
    /// Records what a license has used on the cluster that the account comes from.
    CarryOver {
        /// An installed license of the account.
        license: LicenseId,
        /// Lower values than the ledger's own are ignored.
        used: LicenseUse,
    },
    /// Removes all tokens and licenses, and ends all seats and waits.
    Remove,
}

/// The bearer token of one device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountToken {
    /// See [`Subject::in_account`].
    pub subject: Subject,
    /// SHA-256 of the token's secret.
    pub digest: [u8; 32],
    /// When it stops working.
    pub expires: WallTime,
    /// The licenses that it may use; `None` for all of its account's.
    pub licenses: Option<Vec<LicenseId>>,
}

/// What a license has used up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LicenseUse {
    /// Units consumed.
    pub units: u64,
    /// The start of the usage period.
    pub first_use: Option<WallTime>,
    /// Starts of emergency mode.
    pub emergencies: u32,
}
