//! Tests of a seat whose server is restored to epoch 7. The seat's hold ends at second 54.

use super::*;
use crate::sources::source::Freeze;

fn no_such_lease() -> Failure {
    refusal(Reason::NoSuchLease, "", 7)
}

impl Scenario {
    fn tolerant() -> Self {
        let mut seat = Self::new(Recovery::Queue);
        seat.state.details.outage_tolerance = Duration::from_mins(15);
        seat
    }

    /// Returns the priority that the running search claims.
    fn search_priority(&self) -> Option<RestorePriority> {
        self.plan.searches.running.as_ref()?.0.constraints.restore_priority
    }

    fn receive_queue_reply(&mut self, second: u64, freeze: Freeze) {
        self.state.freeze = Some(freeze);
        self.step(second, Event::Tick);
    }

    fn reason(&self) -> Reason {
        self.state.why().unwrap().reason
    }
}

#[test]
fn a_seat_reclaims_within_its_hold_and_then_waits_as_paused() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.renewal_fails(20, no_such_lease());
    assert_eq!(seat.search_priority(), Some(RestorePriority::Running));
    seat.search_fails(21, refusal(Reason::NoSeatFree, "", 7));
    assert_eq!(seat.standing(53), "usable");
    seat.step(54, Event::Tick);
    assert_eq!(
        (seat.standing(54), seat.search_priority()),
        ("paused", Some(RestorePriority::Paused))
    );
}

#[test]
fn a_seat_reclaims_within_its_tolerance_until_the_freeze_ends_without_a_free_seat() {
    let mut seat = Scenario::tolerant();
    seat.renewal_fails(120, no_such_lease());
    seat.receive_queue_reply(121, Freeze::Active);
    assert_eq!(
        (seat.standing(121), seat.search_priority()),
        ("usable", Some(RestorePriority::Running))
    );
    seat.receive_queue_reply(180, Freeze::Over);
    assert_eq!(seat.standing(180), "paused");
    assert_eq!(
        seat.search_priority(),
        Some(RestorePriority::Running),
        "the queued request must not be replaced"
    );
    assert_eq!(seat.step(2_000, Event::Tick), None);
}

#[test]
fn only_a_decision_loses_the_seat() {
    let cases = [
        (Reason::NoSeatFree, "paused"),
        (Reason::QueueFull, "paused"),
        (Reason::UnknownProduct, "paused"),
        (Reason::PolicyDenied, "lost"),
    ];
    for (reason, expected) in cases {
        for recovery in [Recovery::Queue, Recovery::WithinTolerance] {
            let mut seat = Scenario::new(recovery);
            seat.renewal_fails(120, no_such_lease());
            seat.search_fails(121, refusal(reason, "", 7));
            if seat.state.lost.is_none() {
                seat.search_fails(130, refusal(reason, "", 7));
            }
            assert_eq!(seat.standing(130), expected, "{recovery:?} and {reason}");
        }
    }
}

#[test]
fn a_lease_in_the_backup_queues_during_the_freeze_and_keeps_its_place_when_it_expires() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.renewal_fails(120, refusal(Reason::Restored, "", 7));
    assert_eq!(seat.search_priority(), Some(RestorePriority::Paused));
    assert_eq!(seat.renewal_fails(130, unreachable()), None);
    assert_eq!(seat.renewal_fails(170, refusal(Reason::LeaseEnded, EXPIRED, 7)), None);
    assert_eq!(seat.search_priority(), Some(RestorePriority::Paused));
}

#[test]
fn a_seat_whose_lease_expired_before_the_restore_also_has_priority() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.renewal_fails(120, refusal(Reason::LeaseEnded, EXPIRED, 0));
    seat.receive_queue_reply(121, Freeze::Active);
    assert_eq!(
        (seat.standing(121), seat.search_priority(), seat.reason()),
        ("paused", Some(RestorePriority::Paused), Reason::Restored)
    );
}

#[test]
fn a_reclaim_is_repeated_at_a_server_that_would_leave_it_queued() {
    let mut seat = Scenario::tolerant();
    seat.renewal_fails(120, no_such_lease());
    seat.receive_queue_reply(121, Freeze::Unknown);
    assert_eq!((seat.standing(121), seat.search_priority()), ("usable", None));
    seat.step(122, Event::Tick);
    assert_eq!(seat.search_priority(), Some(RestorePriority::Running));
}

#[test]
fn a_freeze_that_is_no_longer_confirmed_counts_as_an_outage() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.renewal_fails(120, no_such_lease());
    seat.receive_queue_reply(121, Freeze::Active);
    seat.step(141, Event::Tick);
    assert_eq!(seat.reason(), Reason::Restored);
    seat.step(142, Event::Tick);
    assert_eq!(seat.reason(), Reason::NoAnswer);
}

#[test]
fn a_lease_that_was_renewed_after_the_restore_ends_like_any_other() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.step(25, Event::Tick);
    seat.step(25, Event::Renewed(Some(Held { epoch: 7, ..found(25).held })));
    seat.renewal_fails(200, refusal(Reason::LeaseEnded, EXPIRED, 7));
    assert!(matches!(seat.plan.phase, Phase::Ended(_, AfterEnd::Retry)));
}
