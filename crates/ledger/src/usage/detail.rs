//! The history records that level 2 and higher add.
//!
//! The encoding of [`Fact`](super::Fact) cannot change, so a page from level 2 on may have a
//! trailer, which the page's hash covers. A [`Detail`] in it either extends a fact or stands alone.
//! [`Page::decode`] returns only the facts, and record numbers count only facts.

use license::model::Model;
use license::product::{LicenseId, ProductName, WallTime};
use serde::{Deserialize, Serialize};

use crate::command::{Action, Refusal, Requester, Token};
use crate::level::Level;
use crate::name::{Name, Subject};
use crate::state::codec::{self, CodecError};
use crate::time::ClusterTime;
use crate::usage::{Held, Page, Record};
use crate::view::{Flags, Payment, Priced};

/// A page of any feature level, with its details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetailedPage {
    /// The header and the facts.
    pub page: Page,
    /// For each item: whether it includes the next fact, and its detail. Facts after the last
    /// detail have no item.
    pub(crate) trailer: Vec<(bool, Option<Detail>)>,
    /// The number of facts that `trailer` covers.
    pub(crate) covered: usize,
}

impl DetailedPage {
    /// Wraps a page that has no details.
    pub fn new(page: Page) -> Self {
        Self { page, trailer: Vec::new(), covered: 0 }
    }

    /// Appends a fact, a detail, or a fact with its detail.
    pub fn push(&mut self, record: Option<Record>, detail: Option<Detail>) {
        if detail.is_some() {
            self.trailer.extend((self.covered..self.page.records.len()).map(|_| (true, None)));
            self.trailer.push((record.is_some(), detail));
            self.covered = self.page.records.len() + usize::from(record.is_some());
        }
        self.page.records.extend(record);
    }

    /// Returns the facts and details in the order in which they happened.
    pub fn entries(&self) -> impl Iterator<Item = (Option<&Record>, Option<&Detail>)> {
        let mut records = self.page.records.iter();
        let rest = records.clone().skip(self.covered).map(|record| (Some(record), None));
        let detailed = self.trailer.iter().map(move |(has_fact, detail)| {
            (if *has_fact { records.next() } else { None }, detail.as_ref())
        });
        detailed.chain(rest)
    }

    /// Encodes the page in the form that is stored and hashed.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_detailed_page(self)
    }

    /// Decodes a page strictly.
    ///
    /// # Errors
    /// The bytes are not a valid page, or a newer build wrote them.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode_page(bytes)
    }
}

/// A record of level 2 or higher. The variant's index is stored, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are described with their variant")]
pub enum Detail {
    /// Extends `Granted`, `Ended` and `Moved`. For a move, the state after it.
    Seat(SeatDetail),
    /// Extends `Denied` and `GaveUp`.
    Request(RequestDetail),
    /// Extends `Licensed`.
    License(LicenseDetail),
    /// A part begins with this many live leases. If `restated`, each follows as `Carried`.
    Opening { leases: u64, restated: bool },
    /// A lease that was granted at `since`, before this part began or before its names were
    /// normalized.
    Carried { seat: Held, since: ClusterTime, detail: SeatDetail },
    /// This part begins with a restore from a backup.
    Restored,
    /// The holder stopped, and the seat stays taken until `until` or until it is reused.
    Lingering { seat: Held, until: ClusterTime },
    /// `units` were consumed from a license. `used` is its new total.
    UnitsConsumed {
        product: ProductName,
        license: LicenseId,
        subject: Subject,
        requester: Requester,
        units: u64,
        used: u64,
    },
    /// A license with a usage period was used for the first time.
    UsagePeriodStarted { license: LicenseId, end: WallTime },
    /// An operator started emergency mode.
    EmergencyStarted { license: LicenseId, end: WallTime, by: Subject },
    /// Emergency mode expired.
    EmergencyEnded { license: LicenseId },
    /// A user or a further machine was assigned, `by` an operator or on first use.
    NamedUserAdded { license: LicenseId, user: Name, machine: Option<Name>, by: Option<Subject> },
    /// A user was removed, `by` an operator, by an update for fewer users, or by a merge with
    /// another spelling of the name.
    NamedUserRemoved { license: LicenseId, user: Name, by: Option<Subject> },
    /// A site policy took effect.
    PolicyApplied { revision: u64, rules: u32, by: Subject },
    /// An operator changed something.
    Action(Action),
    /// A lease of `from` seats was reduced, and its remaining seats linger (level 3).
    Reduced { seat: Held, since: ClusterTime, from: u32, detail: SeatDetail },
    /// The project of a lease. Precedes its `Granted`, `Carried` and `Ended` (level 3).
    Project { seat: Held, project: Name },
    /// The holder has been idle since then. Restated after `Carried` (level 3).
    Idle { seat: Held, since: ClusterTime },
    /// The idle period ended `at` this time. It also ends when the lease does (level 3).
    Active { seat: Held, at: ClusterTime },
    /// The lease is reclaimed because it was idle. Precedes its `Ended` or `Lingering` (level 3).
    Reclaimed { seat: Held, idle_ms: u64 },
    /// The license's account was migrated from a cluster where it had `used` units (level 3).
    UnitsCarriedOver { license: LicenseId, used: u64 },
    /// The project of the `UnitsConsumed` that follows (level 4).
    UnitsProject { project: Name },
    /// What a lease of a token pool pays for. Precedes its `Granted`, `Carried` and `Ended`, if it
    /// was granted at level 4.
    Priced { seat: Token, priced: Priced },
    /// The machine and the station that a lease counts as, where they differ from its requester's
    /// and its subject. Precedes its `Granted`, `Carried` and `Ended` (level 5).
    Counted { seat: Token, machine: Name, station: Name },
    /// The tokens that pay for a lease. Precedes its `Granted`, `Carried` and `Ended`. A `Moved` or
    /// `Reduced` that changes them follows two of these: before and after (level 5).
    Paid { seat: Token, payments: Vec<Payment> },
    /// The price list of a license. Follows its `Licensed` (level 5).
    Prices { license: LicenseId, prices: Vec<(ProductName, u32)> },
    /// The licenses that suited a request, the plainest first, and whether more seats of them would
    /// have served it. Precedes its `Denied` or `GaveUp` (level 7).
    Unserved { licenses: Vec<LicenseId>, lacks_seats: bool },
    /// From here on, a license's overdraft is what exceeds its own seats, whatever other licenses
    /// have free. Precedes its `Licensed` (level 7).
    OwnOverdraft { license: LicenseId },
}

impl Detail {
    /// Returns the lowest feature level at which it may be written to the history.
    pub(crate) fn level(&self) -> Level {
        match self {
            Self::Reduced { .. }
            | Self::Project { .. }
            | Self::Idle { .. }
            | Self::Active { .. }
            | Self::UnitsCarriedOver { .. }
            | Self::Reclaimed { .. } => Level::THREE,
            Self::UnitsProject { .. } | Self::Priced { .. } => Level::FOUR,
            Self::Counted { .. } | Self::Paid { .. } | Self::Prices { .. } => Level::FIVE,
            Self::Unserved { .. } | Self::OwnOverdraft { .. } => Level::SEVEN,
            _ => Level::TWO,
        }
    }
}

/// The properties of a lease that [`Held`] lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeatDetail {
    /// The seats requested.
    pub count: u32,
    /// The seats that this record charged or freed; 0 in `Carried`.
    pub seats: u32,
    /// The user and the machine that hold the lease.
    pub requester: Requester,
    /// Present if seats are shared: a station takes the largest count among its leases.
    pub station: Option<Name>,
    /// The part of `count` that is charged to other licenses than the seat's.
    pub spill: Vec<(LicenseId, u32)>,
    /// How the seats are held.
    pub flags: Flags,
}

/// A request that was not served.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestDetail {
    /// The user, if known.
    pub user: Option<Name>,
    /// The machine, if known.
    pub machine: Option<Name>,
    /// The seats requested; 0 for a request for units.
    pub count: u32,
    /// The precise reason, such as `policy_denied`.
    pub reason: String,
    /// The policy rule that refused it.
    pub rule: Option<String>,
}

impl RequestDetail {
    pub(crate) fn new(requester: &Requester, count: u32, refusal: &Refusal) -> Self {
        let (reason, rule) = match refusal {
            Refusal::Rule(refusal) => (refusal.code(), None),
            Refusal::Policy(refusal) => (refusal.label(), refusal.rule().map(ToString::to_string)),
            other => (other.reason().label(), None),
        };
        let (user, machine) = (requester.user.clone(), requester.machine.clone());
        Self { user, machine, count, reason: reason.to_ascii_lowercase(), rule }
    }
}

/// The properties of a license that [`Licensed`](super::Licensed) lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LicenseDetail {
    /// Its license model.
    pub model: Model,
    /// Its feature bits.
    pub feature_map: u32,
    /// The units consumed so far.
    pub units_used: u64,
    /// When emergency mode ends, if it is on.
    pub emergency_end: Option<WallTime>,
}
