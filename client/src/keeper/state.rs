//! The state of a seat's lease, and the status that follows from it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wire::seats::SeatRequest;

use super::rule::{self, Served, Verdict};
use super::search::Found;
use super::seat::{Loss, Standing};
use crate::sources::borrowed::{BORROW_OVER, over};
use crate::sources::local::lease::GRACE_MAX;
use crate::sources::source::{Freeze, Held, Kind, signed_details};
use crate::types::clock::Moment;
use crate::types::error::{Failure, Outcome, Reason};
use crate::types::hold::Hold;
use crate::types::lease::Place;

/// Details of a lease and its license. With a pinned vendor root, all fields except `idle_timeout`
/// come from the proof.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Details {
    /// How many seats the lease holds.
    pub count: u32,
    /// The product's name as the vendor spells it.
    pub display_name: String,
    /// When the license or its usage period ends.
    pub end: Option<SystemTime>,
    /// The license is a trial.
    pub trial: bool,
    /// The lease was granted beyond the licensed seats.
    pub overdraft: bool,
    /// The license is in emergency mode.
    pub emergency: bool,
    /// The lease is borrowed.
    pub borrowed: bool,
    /// How long the vendor lets a holder keep running while the cluster is unreachable.
    pub outage_tolerance: Duration,
    /// How long after the last [activity](super::seat::Seat::report_activity) the site may reclaim
    /// the seat. It may be unknown until the first renewal.
    pub idle_timeout: Option<Duration>,
    /// The customer's name; may be empty.
    pub licensee: String,
    /// The vendor's custom fields.
    pub fields: BTreeMap<String, String>,
}

impl Details {
    /// Returns the license's last valid day in UTC, such as `2027-12-31`.
    pub fn valid_through(&self) -> Option<String> {
        self.end.map(crate::types::time::last_day)
    }
}

/// When a seat takes a new lease at its server after its lease has ended. After a restore of that
/// server, every variant except `Never` queues for one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recovery {
    /// Never. This is for a lease whose proofs are passed on to another program.
    Never,
    /// Only while the program may still run, as it may within the outage tolerance.
    WithinTolerance,
    /// Also if a seat is free when the server answers again. This is for an agent, whose caller
    /// decides whether to wait.
    Once,
    /// It queues, until the [rule for a lost seat](Verdict) ends the program.
    Queue,
    /// It queues after any refusal. This is for a program that cannot be told to stop.
    Forever,
}

/// The application's settings for replacing the lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) recovery: Recovery,
    /// A lease at a server may be replaced by one from another source. It may not if the
    /// application chose the lease's id, or if the seat was resumed with [`Recovery::Never`].
    pub(crate) may_move: bool,
    pub(crate) may_borrow: bool,
    /// The application reads its features again after a pause.
    pub(crate) reacquires: bool,
    pub(crate) pause_limit: Option<Duration>,
}

impl Rules {
    pub(crate) fn new(recovery: Recovery, may_move: bool, may_borrow: bool) -> Self {
        Self { recovery, may_move, may_borrow, reacquires: false, pause_limit: None }
    }

    pub(super) fn queues(self) -> bool {
        matches!(self.recovery, Recovery::Queue | Recovery::Forever)
    }
}

#[derive(Clone)]
pub(super) struct State {
    pub(super) rules: Rules,
    /// When the hold ends, not counting [`Self::BORROW_GRACE`].
    pub(super) ends_at: Moment,
    /// The index of the lease's source in `Sources::all`.
    pub(super) source: usize,
    pub(super) kind: Kind,
    /// The request for only this seat's product.
    pub(super) request: Arc<SeatRequest>,
    pub(super) held: Held,
    pub(super) details: Details,
    /// The last failure. A successful renewal clears it.
    why: Option<Failure>,
    /// A renewal was refused. Only a successful renewal clears this, so going offline after a
    /// refusal does not bring back the outage tolerance.
    refused: bool,
    /// The end of the notice period of a revoked or idle seat.
    stop_at: Moment,
    /// A borrow's hold has been extended by [`Self::BORROW_GRACE`].
    has_borrow_grace: bool,
    /// The program is paused, and needs only the features that its request names.
    pub(super) accepts_other_features: bool,
    /// The lease has ended, and a new one is being acquired.
    pub(super) is_vacant: bool,
    /// The freeze state in a restored server's last queue reply. The plan clears it.
    pub(super) freeze: Option<Freeze>,
    /// What `why` means for the program. Only a successful renewal undoes [`Verdict::End`].
    pub(super) verdict: Verdict,
    /// This machine's date at the last event.
    pub(super) date: SystemTime,
    pub(super) lost: Option<Loss>,
    /// The application has released, detached or dropped the seat, so it takes no further lease.
    pub(super) is_closed: bool,
}

impl State {
    /// How long a borrowed seat stays usable after the borrow ends, if the server is about to grant
    /// the freed seat to this client.
    pub(super) const BORROW_GRACE: Duration = Duration::from_secs(5);

    pub(super) fn new(Found { source, kind, request, held }: Found, rules: Rules) -> Self {
        let (count, display_name) = (request.items[0].count, held.grant.product.clone());
        let mut state = Self {
            rules,
            ends_at: held.hold.until(),
            source,
            kind,
            request,
            held: held.clone(),
            details: Details { count, display_name, ..Details::default() },
            why: None,
            refused: false,
            stop_at: Moment::NEVER,
            has_borrow_grace: false,
            accepts_other_features: false,
            is_vacant: false,
            freeze: None,
            verdict: Verdict::Pause,
            date: UNIX_EPOCH,
            lost: None,
            is_closed: false,
        };
        state.renewed(held);
        state
    }

    pub(super) fn renewed(&mut self, held: Held) {
        let reported = held.details.clone();
        self.ends_at = held.hold.until();
        (self.held, self.why, self.refused) = (held, None, false);
        (self.stop_at, self.has_borrow_grace) = (Moment::NEVER, false);
        self.verdict = Verdict::Pause;
        self.accepts_other_features = false;
        let idle_timeout = reported.as_ref().map_or(self.details.idle_timeout, |reported| {
            // The minimum keeps a reply from turning renewals into a busy loop.
            let timeout = Duration::from_millis(reported.idle_timeout_ms.max(1_000));
            (reported.idle_timeout_ms > 0).then_some(timeout)
        });
        let signed =
            self.held.proof.as_ref().map(|proof| signed_details(proof.terms(), proof.claim()));
        let Some(reported) = signed.or(reported) else { return };
        let (mut licensee, mut fields) = Default::default();
        if let Some(license) = reported.license {
            (licensee, fields) = (license.licensee, license.fields);
            let grant = Arc::make_mut(&mut self.held.grant);
            (grant.license, grant.feature_map) = (license.id, license.feature_map);
            grant.feature_text = license.feature_text;
        }
        let date = |ms: i64| UNIX_EPOCH.checked_add(Duration::from_millis(ms.try_into().ok()?));
        self.details = Details {
            licensee,
            fields,
            count: reported.count,
            display_name: reported.display_name,
            end: reported.end_ms.and_then(date),
            trial: reported.trial,
            overdraft: reported.overdraft,
            emergency: reported.emergency,
            borrowed: reported.borrowed,
            outage_tolerance: Duration::from_millis(reported.outage_tolerance_ms),
            idle_timeout,
        };
    }

    pub(super) fn served(&self) -> Served {
        let trial_end = self.details.end.filter(|_| self.details.trial);
        Served { license: self.held.grant.license.clone(), trial_end }
    }

    pub(super) fn failed(&mut self, failure: Failure) {
        self.record(self.served().after_renewal(&failure, self.date), failure);
    }

    /// Records that the request for a new lease has failed, so that the application must pause.
    pub(super) fn request_failed(&mut self, failure: Failure) {
        self.is_vacant = true;
        self.record(self.served().after_request(&failure, self.date), failure);
    }

    fn record(&mut self, verdict: Verdict, failure: Failure) {
        if self.verdict != Verdict::End {
            self.verdict = verdict;
        }
        self.refused |= !failure.reason.is_outage();
        let may_be_repaired =
            self.verdict == Verdict::Lapse && self.rules.recovery == Recovery::Queue;
        self.why = Some(if may_be_repaired { rule::with_repair(failure) } else { failure });
    }

    pub(super) fn why(&self) -> Option<Failure> {
        self.why.clone()
    }

    pub(super) fn is_refused_by_ledger(&self) -> bool {
        self.why.as_ref().is_some_and(|why| why.at.is_some() && !why.reason.is_outage())
    }

    /// Returns whether an agent with several sources manages the lease. Its grants have no log
    /// position.
    pub(super) fn is_kept_by_agent(&self) -> bool {
        self.kind == Kind::Server && self.held.grant.at.index == 0
    }

    /// Records that the lease has ended. The application must pause until there is another.
    pub(super) fn vacate(&mut self, why: Failure) {
        self.is_vacant = true;
        self.failed(why);
    }

    /// Leaves the seat usable until `stop_at` at most, and returns when its use ends.
    pub(super) fn give_notice(&mut self, why: Failure, stop_at: Moment) -> Moment {
        self.failed(why);
        self.stop_at = self.stop_at.min(stop_at);
        self.usable_until()
    }

    pub(super) fn lose(&mut self, loss: Loss) {
        if let Loss::Ended(why) = &loss {
            self.failed(why.clone());
        }
        self.verdict = Verdict::End;
        self.lost = Some(loss);
    }

    /// Records the queue position of the request for the next lease.
    pub(super) fn queued(&mut self, Place { position, length }: Place) {
        let ended = match self.kind {
            Kind::Borrowed => BORROW_OVER,
            _ if self.is_vacant => "the lease has ended",
            // Keep the failure that started the search, which is more informative.
            _ => return,
        };
        let message =
            format!("{ended}, and no seat is free: place {position} of {length} in the queue");
        self.failed(Failure::new(Outcome::Refused, Reason::NoSeatFree, message));
        if position <= self.details.count {
            self.add_borrow_grace();
        }
    }

    /// Extends a borrowed seat's hold by [`Self::BORROW_GRACE`], once, so that the seat stays
    /// usable while the cluster replaces the borrow with an ordinary lease.
    pub(super) fn add_borrow_grace(&mut self) {
        if self.kind == Kind::Borrowed && !std::mem::replace(&mut self.has_borrow_grace, true) {
            let (start, end) = (self.held.hold.start(), self.held.hold.until());
            self.held.hold = Hold::usable_for(start, end.since(start) + Self::BORROW_GRACE);
        }
    }

    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(self.request.ttl_ms)
    }

    /// Returns how long a seat stays usable after its node-locked license stops serving.
    pub(super) fn grace(&self) -> Duration {
        self.ttl().min(GRACE_MAX)
    }

    pub(super) fn idle_timeout(&self) -> Duration {
        self.details.idle_timeout.unwrap_or(Duration::MAX)
    }

    pub(super) fn tolerance(&self) -> Duration {
        if self.refused || self.details.borrowed {
            Duration::ZERO
        } else {
            self.details.outage_tolerance
        }
    }

    pub(super) fn usable_until(&self) -> Moment {
        (self.held.hold.until() + self.tolerance()).min(self.stop_at)
    }

    pub(super) fn standing(&self, now: Moment) -> Standing {
        let until = self.usable_until();
        if let Some(loss) = &self.lost {
            return Standing::Lost(loss.clone());
        }
        match self.why.clone() {
            why if now >= until || self.is_vacant => {
                Standing::Overdue { why: why.or_else(|| (self.kind == Kind::Borrowed).then(over)) }
            }
            _ if self.kind == Kind::Borrowed => Standing::Held { until },
            Some(why) => Standing::AtRisk { until, why },
            None if self.held.hold.is_safe(now) => Standing::Held { until: self.held.hold.until() },
            None => Standing::AtRisk { until, why: late_renewal() },
        }
    }
}

pub(super) fn late_renewal() -> Failure {
    Failure::new(Outcome::Unknown, Reason::NoAnswer, "the renewal is late")
}
