//! The tables added after level 1.
//!
//! In a snapshot they follow the level-1 state, each behind its tag, in ascending order.
//! An empty table is neither written nor hashed, so adding one changes no existing
//! snapshot or hash.

use std::iter;
use std::sync::Arc;

use license::account::AccountName;
use license::device::{Chain, DeviceId};
use license::product::{FirmCode, LicenseId, NodeId, ProductName, WallTime};
use license::report::Statement;

use crate::accounts::tokens::Access;
use crate::auth::firm::{Binding, Root};
use crate::auth::joining::holders::{Holder, RemovedMachine};
use crate::choice::{FeatureUse, RequestedBits};
use crate::command::{Action, Blob, JoinCode, LeaseId, Machine, RecordPortal};
use crate::devices::store::Page;
use crate::devices::{Account, StationDraw};
use crate::level::Level;
use crate::licenses::named::{Assignment, LastUse, Succession, Window};
use crate::licenses::period::LicenseUsage;
use crate::licenses::units::{Consumption, Receipt, Shortage};
use crate::machines::counted::Counted;
use crate::machines::{KnownMachine, LookupKey, Scope};
use crate::name::{Name, Subject};
use crate::policy::StoredPolicy;
use crate::seats::accounting::Accounting;
use crate::seats::checkout::Checkout;
use crate::seats::payment::Payment;
use crate::seats::pool::Rank;
use crate::seats::prices::Priced;
use crate::seats::reclaim::RefusedRequest;
use crate::seats::requests::BodyDigest;
use crate::state::Installed;
use crate::state::table::{Sum, Table};
use crate::time::ClusterTime;
use crate::time::calendar::Calendar;
use crate::usage::Denial;
use crate::usage::detail::RequestDetail;
use crate::usage::history::RepeatCount;

macro_rules! tables {
    ($($(#[$doc:meta])* $tag:literal, $level:expr, $name:ident: $key:ty => $value:ty;)*) => {
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub(crate) struct Tagged {
            $($(#[$doc])* pub(crate) $name: Table<$key, $value, $tag>,)*
        }

        impl Tagged {
            /// Returns the lowest feature level that has every nonempty table.
            pub(crate) fn level(&self) -> Level {
                let used = [$((self.$name.len() > 0).then_some($level)),*];
                used.into_iter().flatten().max().unwrap_or_default()
            }

            /// Returns the tag and the incremental sum of every nonempty table.
            pub(crate) fn sums(&self) -> Vec<(u8, Sum)> {
                let used = [$((self.$name.len() > 0).then(|| ($tag, self.$name.sum()))),*];
                used.into_iter().flatten().collect()
            }

            /// Returns the same as `sums`, computed from every row.
            pub(crate) fn recomputed(&self) -> Vec<(u8, Sum)> {
                let used = [$((self.$name.len() > 0).then(|| ($tag, self.$name.recomputed()))),*];
                used.into_iter().flatten().collect()
            }

            pub(crate) fn into_pieces(self) -> impl Iterator<Item = Vec<u8>> {
                let tables = [$(($tag, self.$name.len(), self.$name.into_pieces())),*];
                let used = tables.into_iter().filter(|(_, rows, _)| *rows > 0);
                used.flat_map(|(tag, _, pieces)| iter::once(vec![tag]).chain(pieces))
            }

            /// Decodes the rest of a snapshot. It accepts only the canonical encoding.
            pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, String> {
                let mut tables = Self::default();
                $(if let [$tag, rest @ ..] = bytes {
                    (tables.$name, bytes) =
                        postcard::take_from_bytes(rest).map_err(|error| error.to_string())?;
                    if tables.$name.len() == 0 {
                        return Err(format!("table {} is present but empty", $tag));
                    }
                })*
                match bytes.first() {
                    None => Ok(tables),
                    Some(tag) => Err(format!("table {tag} is unknown or out of order")),
                }
            }
        }
    };
}

// Tag, level, name, key and value. Tags ascend and are never reused; 1 to 8 are level 1's.
tables! {
    /// The options of each live or queued request that has any.
    9, Level::TWO, checkouts: LeaseId => Arc<Checkout>;
    /// The vendor roots that sign, or once signed, for each firm.
    10, Level::TWO, firm_roots: (FirmCode, Root) => Binding;
    /// Removed licenses, kept whole until they are installed again.
    11, Level::TWO, removed: LicenseId => Installed;
    /// The site policy.
    12, Level::TWO, policy: () => StoredPolicy;
    /// The parts of a policy that is being uploaded.
    13, Level::TWO, policy_parts: u32 => Blob;
    /// The consumed units and other usage of each license, installed or removed.
    14, Level::TWO, used: LicenseId => LicenseUsage;
    /// Named users.
    15, Level::TWO, named: (LicenseId, Name) => Assignment;
    /// The outcomes of recent unit consumptions.
    16, Level::TWO, consumptions: LeaseId => Consumption;
    /// The denials of the current minute, with their details.
    17, Level::TWO, denials: (Denial, RequestDetail) => RepeatCount;
    /// The latest operator actions and their dates, by number.
    18, Level::TWO, actions: u64 => (Option<WallTime>, Action);
    /// The device counter of each license, installed or removed.
    19, Level::TWO, device_accounts: LicenseId => Account;
    /// Device ids and their signatures.
    20, Level::TWO, device_pages: (LicenseId, u32) => Page;
    /// The vendor's chain of each revision that has signed for devices, by number.
    21, Level::TWO, device_chains: (LicenseId, u16) => Chain;
    /// The draws of offline stations, by number.
    22, Level::TWO, device_draws: (LicenseId, u16) => StationDraw;
    /// The latest device reports, by number.
    23, Level::TWO, device_reports: (LicenseId, u32) => Statement;
    /// Devices that get no license.
    24, Level::TWO, denied_devices: (ProductName, DeviceId) => ();
    /// Applications that may license devices.
    25, Level::TWO, device_lines: (ProductName, Subject) => ();
    /// The normalized names, project, idle state and other level-3 data of each request.
    30, Level::THREE, accounting: LeaseId => Arc<Accounting>;
    /// The last term that each member has signed.
    31, Level::THREE, signed_terms: NodeId => u64;
    /// Present only in a backup that is being restored, if its usage history is given to the nodes.
    36, Level::THREE, history_supplied: () => bool;
    /// The one bearer token of each subject of an account, and what it may use.
    40, Level::THREE, access: Subject => Access;
    /// The account of each remembered unit consumption that has one.
    41, Level::THREE, consumers: LeaseId => AccountName;
    /// The feature bits that each live or queued request needs, if any.
    50, Level::FOUR, needed_features: LeaseId => u32;
    /// Each firm's portal, and the date of its last sync or else of its first activation.
    51, Level::FOUR, portals: FirmCode => (RecordPortal, Option<WallTime>);
    /// The end of the latest maintenance window.
    52, Level::FOUR, maintenance: () => ClusterTime;
    /// Join codes, by the digest of their secret.
    53, Level::FOUR, join_codes: [u8; 32] => JoinCode;
    /// Joined machines.
    54, Level::FOUR, machines: Subject => Machine;
    /// Their subjects, by the digest of their token.
    55, Level::FOUR, machine_tokens: [u8; 32] => Subject;
    /// Subjects whose certificates are revoked if they were issued before the date.
    56, Level::FOUR, revoked_names: Subject => WallTime;
    /// Recent refusals that count as waiting, by pool and requester.
    57, Level::FOUR, refused: (ProductName, Option<BodyDigest>) => RefusedRequest;
    /// The dates as they were before a large jump that is not permanent yet, and the jump's time.
    58, Level::FOUR, before_jump: () => (Calendar, ClusterTime);
    /// The product and seats that each level-4 request in a token pool asked for.
    59, Level::FOUR, priced: LeaseId => Arc<Priced>;
    /// The longest lease duration on each of the last days with a grant, by day of cluster time.
    60, Level::FIVE, longest_holds: u64 => u64;
    /// The term of each lease's last extension in the latest maintenance window.
    61, Level::FIVE, extended: LeaseId => u64;
    /// The identity under which a live or queued request is counted, if its names do not give it.
    62, Level::FIVE, counted: LeaseId => Arc<Counted>;
    /// The machines that have sent a host fingerprint, by label.
    63, Level::FIVE, known_machines: (Scope, Name) => KnownMachine;
    /// The labels of those machines, by lookup key.
    64, Level::FIVE, machine_lookup: (Scope, LookupKey) => Name;
    /// The machines that have used each joined credential, by label.
    65, Level::FIVE, machine_holders: (Subject, Name) => Holder;
    /// The machines that may not join, by label.
    66, Level::FIVE, removed_machines: Name => RemovedMachine;
    /// How many machines are known in each account, and outside them.
    67, Level::FIVE, machine_counts: Scope => u64;
    /// The token pools that pay for each live request, or may pay for a queued one.
    68, Level::FIVE, payments: LeaseId => Arc<Vec<Payment>>;
    /// The products in each price list that are ignored, because another firm owns the name here.
    69, Level::FIVE, left_out: LicenseId => Vec<ProductName>;
    /// Licenses that could not be installed here, and whose revocations are kept only for a
    /// receipt.
    70, Level::FIVE, returned: LicenseId => ();
    /// The latest request for more units than each license and its pool had left.
    71, Level::FIVE, shortages: LicenseId => Shortage;
    /// The longest lease of each product on the days of `longest_holds`. A record without a product
    /// is from level 5.
    72, Level::SIX, product_holds: (u64, Option<ProductName>) => u64;
    /// During a default grant freeze: the end of each product's own freeze, if that is earlier.
    73, Level::SIX, product_freezes: ProductName => ClusterTime;
    /// Present if those ends are in force.
    74, Level::SIX, freeze_narrowed: () => bool;
    /// The queued requests of programs that had a seat before a restore.
    75, Level::SIX, survivors: LeaseId => Rank;
    /// The feature bits that requests have named, for pools with an installed license. Only
    /// level 6 uses it.
    76, Level::SIX, feature_use: ProductName => FeatureUse;
    /// The licenses that rules of the site policy name, by the rule's position.
    79, Level::SIX, rule_licenses: u32 => Vec<LicenseId>;
    /// Which licenses paid for each remembered unit consumption.
    82, Level::SIX, receipts: LeaseId => Receipt;
    /// The remembered unit consumptions of callers without a credential.
    83, Level::SIX, anonymous_consumptions: LeaseId => ();
    /// How often each named user has recently replaced an idle machine with another.
    89, Level::SIX, device_changes: (LicenseId, Name) => Window;
    /// During a grant freeze: the time before which no product opens, so that earlier programs can
    /// return. It is the largest time until an application has reached the cluster.
    90, Level::SEVEN, opening: () => ClusterTime;
    /// The feature bits that programs have recently asked for, for pools with an installed license.
    91, Level::SEVEN, requested_bits: ProductName => RequestedBits;
    /// When each named user last used a license.
    92, Level::SEVEN, last_use: (LicenseId, Name) => LastUse;
    /// The licenses that have ended with named users, by pool.
    93, Level::SEVEN, successions: (ProductName, Option<LicenseId>) => Succession;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_encoding_of_tables_decodes() {
        let mut tables = Tagged::default();
        assert_eq!(tables.clone().into_pieces().count(), 0);
        tables.checkouts.insert(LeaseId(1), Arc::new(crate::seats::checkout::NO_OPTIONS.clone()));
        let bytes: Vec<u8> = tables.clone().into_pieces().flatten().collect();
        assert_eq!(Tagged::decode(&bytes), Ok(tables));
        let (empty, unknown, repeated) = (vec![9, 0], vec![200, 0], bytes.repeat(2));
        for wrong in [empty, unknown, repeated, bytes[..10].to_vec()] {
            assert!(Tagged::decode(&wrong).is_err(), "{wrong:?}");
        }
    }
}
