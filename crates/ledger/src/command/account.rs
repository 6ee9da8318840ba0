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

/// A change to an account. The log stores the variant's index, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountChange {
    /// Replaces the tokens in a range of subjects, revokes the leases that are no longer allowed,
    /// and refuses such queued requests.
    SetTokens {
        /// The exclusive start of the range; `None` for no lower bound.
        after: Option<Subject>,
        /// The inclusive end of the range; `None` for no upper bound.
        through: Option<Subject>,
        /// The new tokens, in ascending order of subject.
        tokens: Vec<AccountToken>,
    },
    /// Records a license's consumption on the cluster that the account is migrated from.
    CarryOver {
        /// An installed license of the account.
        license: LicenseId,
        /// The consumption. The ledger keeps the higher of each count, and the earlier first use.
        used: LicenseUse,
    },
    /// Removes all tokens and licenses, revokes all leases, and refuses all queued requests.
    Remove,
}

/// The bearer token of one device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountToken {
    /// The device's subject. See [`Subject::in_account`].
    pub subject: Subject,
    /// SHA-256 of the token's secret.
    pub digest: [u8; 32],
    /// When the token expires.
    pub expires: WallTime,
    /// The licenses that it may use; `None` for all of its account's.
    pub licenses: Option<Vec<LicenseId>>,
}

/// The consumption of a license.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LicenseUse {
    /// Units consumed.
    pub units: u64,
    /// The start of the usage period.
    pub first_use: Option<WallTime>,
    /// How often emergency mode was started.
    pub emergencies: u32,
}
