//! What a seat knows of its lease, and how long that lets the application run.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wire::v2;

use super::{Source, Standing, Ticket};
use crate::clock::Moment;
use crate::error::{Failure, Outcome, Reason};
use crate::hold::Hold;
use crate::lease::Grant;
use crate::proof::{Claim, Terms, Verified};

/// A lease and its license. With a pinned vendor root, all of it comes from the proof.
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
}

#[derive(Clone)]
pub(super) struct State {
    pub(super) ticket: Ticket,
    pub(super) hold: Hold,
    pub(super) details: Details,
    pub(super) proof: Option<Arc<Verified>>,
    /// What the last renewal met, until one succeeds.
    why: Option<Failure>,
    /// Set until a renewal succeeds, so that going offline does not undo a refusal.
    refused: bool,
}

impl State {
    pub(super) fn new(
        source: &Source,
        grant: &Grant,
        hold: Hold,
        told: Option<v2::Details>,
        proof: Option<Arc<Verified>>,
    ) -> Self {
        let details = Details {
            count: source.request.items[source.position].count,
            display_name: if told.is_none() { grant.product.clone() } else { String::new() },
            ..Details::default()
        };
        let ticket = Ticket { lease: grant.lease, token: grant.token };
        let mut state = Self { ticket, hold, details, proof, why: None, refused: false };
        state.renewed(hold, told);
        state
    }

    /// Call it after accepting the renewal's proof.
    pub(super) fn renewed(&mut self, hold: Hold, told: Option<v2::Details>) {
        (self.hold, self.why, self.refused) = (self.hold.or_later(hold), None, false);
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
        };
    }

    pub(super) fn failed(&mut self, failure: Failure) {
        self.refused |= !failure.reason.is_outage();
        self.why = Some(failure);
    }

    pub(super) fn tolerance(&self) -> Duration {
        if self.refused || self.details.borrowed {
            Duration::ZERO
        } else {
            self.details.outage_tolerance
        }
    }

    pub(super) fn usable_until(&self) -> Moment {
        self.hold.until() + self.tolerance()
    }

    pub(super) fn standing(&self, now: Moment) -> Standing {
        let until = self.usable_until();
        match self.why.clone() {
            why if now >= until => Standing::Overdue { why },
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::LeaseId;

    #[test]
    fn the_tolerance_is_bounded_and_a_refusal_ends_it_until_the_next_renewal() {
        let at = |seconds| Moment(Duration::from_secs(seconds));
        let failure = |reason| Failure::new(Outcome::NotDone, reason, "");
        let mut state = State {
            ticket: Ticket { lease: LeaseId(1), token: 1 },
            hold: Hold::counted(at(0), 0, 10_000),
            details: Details { outage_tolerance: Duration::from_secs(60), ..Details::default() },
            proof: None,
            why: None,
            refused: false,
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
