//! What level 2 adds to the history.
//!
//! [`Fact`](super::Fact) is frozen, so a level-2 page has a trailer under the same hash. A
//! [`Detail`] in it either extends a fact or stands alone. [`Page::decode`] returns only the
//! facts, and record numbers count only them.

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

/// A page of either level, with its details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetailedPage {
    /// The header and the facts.
    pub page: Page,
    /// For each entry: whether it has the next fact, and its detail. Facts may follow the last.
    pub(crate) trailer: Vec<(bool, Option<Detail>)>,
    /// The facts that `trailer` covers.
    pub(crate) covered: usize,
}

impl DetailedPage {
    /// A page without details.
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

    /// Facts and details in the order in which they happened.
    pub fn entries(&self) -> impl Iterator<Item = (Option<&Record>, Option<&Detail>)> {
        let mut records = self.page.records.iter();
        let rest = records.clone().skip(self.covered).map(|record| (Some(record), None));
        let detailed = self.trailer.iter().map(move |(has_fact, detail)| {
            (if *has_fact { records.next() } else { None }, detail.as_ref())
        });
        detailed.chain(rest)
    }

    /// The page as it is kept and hashed.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_detailed_page(self)
    }

    /// Reads a page, strictly.
    ///
    /// # Errors
    /// [`CodecError`] says what is wrong with the bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode_page(bytes)
    }
}

/// A record of level 2 or higher. The order is the format's: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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
    /// `units` were taken from a license, which has now `used` so many in all.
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
    /// Emergency mode ran out.
    EmergencyEnded { license: LicenseId },
    /// A user or a further machine was assigned, `by` an operator or on first use.
    NamedUserAdded { license: LicenseId, user: Name, machine: Option<Name>, by: Option<Subject> },
    /// A user was removed, `by` an operator or by an update for fewer users.
    NamedUserRemoved { license: LicenseId, user: Name, by: Option<Subject> },
    /// A site policy came into force.
    PolicyApplied { revision: u64, rules: u32, by: Subject },
    /// An operator changed something.
    Action(Action),
    /// A lease of `from` seats gave up some, and the rest linger (level 3).
    Reduced { seat: Held, since: ClusterTime, from: u32, detail: SeatDetail },
    /// What a lease is charged to. Precedes its `Granted`, `Carried` and `Ended` (level 3).
    Project { seat: Held, project: Name },
    /// The holder has been idle since then. Restated after `Carried` (level 3).
    Idle { seat: Held, since: ClusterTime },
    /// The idle period ended `at` this time. It also ends when the lease does (level 3).
    Active { seat: Held, at: ClusterTime },
    /// The lease is given up because it was idle. Precedes its `Ended` or `Lingering` (level 3).
    Reclaimed { seat: Held, idle_ms: u64 },
    /// The license's account came from a cluster where it had `used` so many units (level 3).
    UnitsCarriedOver { license: LicenseId, used: u64 },
    /// What the `UnitsConsumed` that follows is charged to (level 4).
    #[doc(hidden)]
    UnitsProject { project: Name },
    /// What a lease of a token pool pays for. Precedes its `Granted`, `Carried` and `Ended`, if it was
    /// granted at level 4.
    #[doc(hidden)]
    Priced { seat: Token, priced: Priced },
    /// The machine and the station that a lease counts as, where they differ from its requester's
    /// and its subject. Precedes its `Granted`, `Carried` and `Ended` (level 5).
    #[doc(hidden)]
    Counted { seat: Token, machine: Name, station: Name },
    /// The tokens that pay for a lease. Precedes its `Granted`, `Carried` and `Ended`. A `Moved` or
    /// `Reduced` that changes them follows two of these: before and after (level 5).
    #[doc(hidden)]
    Paid { seat: Token, payments: Vec<Payment> },
    /// The price list of a license. Follows its `Licensed` (level 5).
    #[doc(hidden)]
    Prices { license: LicenseId, prices: Vec<(ProductName, u32)> },
}

impl Detail {
    /// The level from which it may be written to the history.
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
            _ => Level::TWO,
        }
    }
}

/// A lease beyond what [`Held`] says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SeatDetail {
    /// The seats requested.
    pub count: u32,
    /// The seats that this record charged or freed; 0 in `Carried`.
    pub seats: u32,
    /// Who uses them.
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
#[non_exhaustive]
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

/// A license beyond what [`Licensed`](super::Licensed) says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LicenseDetail {
    /// Its license model.
    pub model: Model,
    /// Its feature bits.
    pub feature_map: u32,
    /// The units consumed so far.
    pub units_used: u64,
    /// Present while emergency mode is on.
    pub emergency_end: Option<WallTime>,
}
