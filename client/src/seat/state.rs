//! What a seat knows of its lease, and how long that lets the application run.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wire::v2;

use super::borrowed::{self, Offline};
use super::{Loss, Source, Standing, Ticket};
use crate::clock::Moment;
use crate::error::{Failure, Outcome, Reason};
use crate::hold::Hold;
use crate::lease::{Grant, Place};
use crate::local::Lease;
use crate::proof::{Claim, Terms, Verified};

/// A lease and its license. With a pinned vendor root, all but the site's idle timeout comes
/// from the proof.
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
    /// How long the vendor lets a holder go on while the cluster is unreachable.
    pub outage_tolerance: Duration,
    /// How long after the last [activity](super::Seat::report_activity) the site may reclaim
    /// the seat. It may be unknown until the first renewal.
    pub idle_timeout: Option<Duration>,
}

#[derive(Clone)]
pub(super) struct State {
    pub(super) grant: Arc<Grant>,
    pub(super) hold: Hold,
    pub(super) details: Details,
    pub(super) proof: Option<Arc<Verified>>,
    /// What the last renewal met, until one succeeds.
    why: Option<Failure>,
    /// Set until a renewal succeeds, so that going offline does not undo a refusal.
    refused: bool,
    /// The end of the notice that a revoked or idle seat got.
    pub(super) stop_at: Moment,
    /// Set if the lease comes from this machine's borrowed seats.
    pub(super) offline: Option<Arc<Offline>>,
    /// Set if the lease comes from a node-locked license.
    pub(super) local: Option<Arc<Lease>>,
    /// The lease has ended, and a new one is being acquired.
    pub(super) is_vacant: bool,
    pub(super) lost: Option<Loss>,
    /// The application has given the seat up, so it takes no further lease.
    pub(super) is_closed: bool,
}

impl State {
    pub(super) fn new(
        source: &Source,
        grant: Grant,
        hold: Hold,
        told: Option<v2::Details>,
        proof: Option<Arc<Verified>>,
    ) -> Self {
        let details = Details {
            count: source.request.items[source.position].count,
            display_name: if told.is_none() { grant.product.clone() } else { String::new() },
            ..Details::default()
        };
        let mut state = Self {
            grant: Arc::new(grant),
            hold,
            details,
            proof,
            why: None,
            refused: false,
            stop_at: Moment::NEVER,
            offline: None,
            local: None,
            is_vacant: false,
            lost: None,
            is_closed: false,
        };
        state.renewed(hold, told);
        state
    }

    pub(super) fn ticket(&self) -> Ticket {
        Ticket { lease: self.grant.lease, token: self.grant.token }
    }

    /// Whether there may be an ordinary lease to release.
    pub(super) fn is_releasable(&self) -> bool {
        self.offline.is_none() && self.local.is_none() && !self.is_vacant
    }

    /// Call it after accepting the renewal's proof.
    pub(super) fn renewed(&mut self, hold: Hold, told: Option<v2::Details>) {
        (self.hold, self.why, self.refused) = (self.hold.or_later(hold), None, false);
        self.stop_at = Moment::NEVER;
        let idle_timeout = told.as_ref().map_or(self.details.idle_timeout, |told| {
            // The floor keeps a reply from turning renewals into a busy loop.
            let timeout = Duration::from_millis(told.idle_timeout_ms.max(1_000));
            (told.idle_timeout_ms > 0).then_some(timeout)
        });
        let signed = self.proof.as_ref().map(|proof| signed_details(proof.terms(), proof.claim()));
        let Some(told) = signed.or(told) else { return };
        let date = |ms: i64| UNIX_EPOCH.checked_add(Duration::from_millis(ms.try_into().ok()?));
        self.details = Details {
            count: told.count,
            display_name: told.display_name,
            end: told.end_ms.and_then(date),
            trial: told.trial,
            overdraft: told.overdraft,
            emergency: told.emergency,
            borrowed: told.borrowed,
            outage_tolerance: Duration::from_millis(told.outage_tolerance_ms),
            idle_timeout,
        };
    }

    pub(super) fn failed(&mut self, failure: Failure) {
        self.refused |= !failure.reason.is_outage();
        self.why = Some(failure);
    }

    /// Notes the queue position of the request for the next lease.
    pub(super) fn queued(&mut self, Place { position, length }: Place) {
        let ended = if self.offline.is_some() { borrowed::OVER } else { "the lease has ended" };
        let message =
            format!("{ended}, and no seat is free: place {position} of {length} in the queue");
        self.why = Some(Failure::new(Outcome::Refused, Reason::NoSeatFree, message));
        if position <= self.details.count {
            self.bridge();
        }
    }

    /// Keeps a borrowed seat usable while the cluster hands it from the borrow to its user.
    pub(super) fn bridge(&mut self) {
        if let Some(offline) = &self.offline {
            self.hold = offline.bridged;
        }
    }

    pub(super) fn tolerance(&self) -> Duration {
        if self.refused || self.details.borrowed {
            Duration::ZERO
        } else {
            self.details.outage_tolerance
        }
    }

    pub(super) fn usable_until(&self) -> Moment {
        (self.hold.until() + self.tolerance()).min(self.stop_at)
    }

    pub(super) fn standing(&self, now: Moment) -> Standing {
        let until = self.usable_until();
        if let Some(loss) = &self.lost {
            return Standing::Lost(loss.clone());
        }
        match self.why.clone() {
            why if now >= until || self.is_vacant => Standing::Overdue {
                why: why.or_else(|| self.offline.as_ref().map(|_| borrowed::over())),
            },
            _ if self.offline.is_some() => Standing::Held { until },
            Some(why) => Standing::AtRisk { until, why },
            None if self.hold.is_safe(now) => Standing::Held { until: self.hold.until() },
            None => {
                let why = Failure::new(Outcome::Unknown, Reason::NoAnswer, "the renewal is late");
                Standing::AtRisk { until, why }
            }
        }
    }
}

pub(super) fn signed_details(terms: &Terms, claim: &Claim) -> v2::Details {
    let (checkout, model) = (&claim.checkout, terms.model());
    v2::Details {
        count: checkout.count,
        display_name: terms.display_name(),
        end_ms: checkout.end.map(|end| end.0),
        trial: model.trial,
        overdraft: checkout.overdraft,
        emergency: checkout.emergency,
        outage_tolerance_ms: model.outage_tolerance_ms,
        borrowed: checkout.borrowed,
        idle_timeout_ms: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{LeaseId, LogPlace};

    #[test]
    fn the_tolerance_is_bounded_and_a_refusal_ends_it_until_the_next_renewal() {
        let at = |seconds| Moment(Duration::from_secs(seconds));
        let failure = |reason| Failure::new(Outcome::NotDone, reason, "");
        let mut state = State {
            grant: Arc::new(Grant {
                lease: LeaseId(1),
                token: 1,
                product: String::new(),
                license: String::new(),
                at: LogPlace { epoch: 0, index: 0, position: 0, stamp_ms: 0 },
                deadline_ms: 0,
                feature_map: 0,
                feature_text: String::new(),
            }),
            hold: Hold::counted(at(0), 0, 10_000),
            details: Details { outage_tolerance: Duration::from_secs(60), ..Details::default() },
            proof: None,
            why: None,
            refused: false,
            stop_at: Moment::NEVER,
            offline: None,
            local: None,
            is_vacant: false,
            lost: None,
            is_closed: false,
        };
        state.failed(failure(Reason::NoQuorum));
        assert!(state.standing(at(68)).is_usable());
        assert!(!state.standing(at(69)).is_usable());

        state.failed(failure(Reason::LicenseExpired));
        state.failed(failure(Reason::Unreachable));
        assert!(state.standing(at(8)).is_usable());
        assert!(!state.standing(at(9)).is_usable());

        state.renewed(Hold::counted(at(10), 0, 10_000), None);
        assert_eq!(state.usable_until(), at(79));
    }
}
