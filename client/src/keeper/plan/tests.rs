mod restore;

use common::detail::Detail;
use license::content::ContentKey;
use wire::seats::{Item, SeatRequest};

use super::*;
use crate::keeper::seat::Standing;
use crate::keeper::state::Rules;
use crate::types::error::{CallError, Outcome};
use crate::types::lease::{Grant, LeaseId, LogPlace};
use crate::types::task::Boxed;

const EXPIRED: &str = "the lease ended (Expired) and cannot be renewed; take a new seat";

/// A stub lease. The plan never calls a lease's methods.
struct StubLease;

impl Lease for StubLease {
    fn renew(
        self: Arc<Self>,
        _: Held,
        _: Duration,
    ) -> Boxed<'static, Result<Option<Held>, Failure>> {
        unreachable!()
    }

    fn end(&self, _: bool) {}

    fn content_key(self: Arc<Self>, _: Hold) -> Boxed<'static, Result<ContentKey, CallError>> {
        unreachable!()
    }

    fn prove(
        self: Arc<Self>,
        _: [u8; 32],
        _: Hold,
        _: Duration,
    ) -> Boxed<'static, Result<Vec<u8>, CallError>> {
        unreachable!()
    }
}

fn at(seconds: u64) -> Moment {
    Moment(Duration::from_secs(seconds))
}

fn log_position(epoch: u64) -> LogPlace {
    LogPlace { epoch, index: 1, position: 0, stamp_ms: 0 }
}

/// Returns a server's lease with a TTL of one minute, granted at `second`.
fn found(second: u64) -> Found {
    let mut request = SeatRequest::new(vec![Item { count: 1, ..Item::default() }]);
    request.ttl_ms = 60_000;
    let granted = wire::v1::Granted { granted: Some(Default::default()), ..Default::default() };
    let grant = Grant::from_wire(LeaseId(second.into()), granted).unwrap().into();
    let hold = Hold::counted(at(second), 0, 60_000);
    let held =
        Held { lease: Arc::new(StubLease), grant, hold, epoch: 0, details: None, proof: None };
    Found { source: 0, kind: Kind::Server, request: request.into(), held }
}

fn refusal(reason: Reason, message: &str, epoch: u64) -> Failure {
    Failure { at: Some(log_position(epoch)), ..Failure::new(Outcome::Refused, reason, message) }
}

fn unreachable() -> Failure {
    Failure::new(Outcome::NotDone, Reason::Unreachable, "no route")
}

struct Scenario {
    plan: Plan,
    state: State,
}

impl Scenario {
    fn new(recovery: Recovery) -> Self {
        let state = State::new(found(0), Rules { recovery, may_move: true, may_borrow: true });
        Self { plan: Plan::new(&state, at(0), 0), state }
    }

    /// Applies `event`. If that starts a search, returns how the search treats the lease's server.
    fn step(&mut self, second: u64, event: Event) -> Option<CurrentSource> {
        let actions = self.plan.step(&mut self.state, event, (at(second), None), || 0);
        actions.into_iter().find_map(|action| match action {
            Action::Search { wanted, .. } => Some(wanted.constraints.current?.1),
            _ => None,
        })
    }

    fn renewal_fails(&mut self, second: u64, why: Failure) -> Option<CurrentSource> {
        let first = self.step(second, Event::Tick);
        self.step(second, Event::NotRenewed { why, has_moved: false }).or(first)
    }

    fn search_fails(&mut self, second: u64, why: Failure) {
        self.step(second, Event::Tick);
        self.step(second, Event::NotFound(AcquireError::Refused(why)));
    }

    fn standing(&self, second: u64) -> &'static str {
        match self.state.standing(at(second)) {
            Standing::Held { .. } | Standing::AtRisk { .. } => "usable",
            Standing::Overdue { .. } => "paused",
            Standing::Lost(_) => "lost",
        }
    }
}

#[test]
fn after_a_long_outage_a_seat_takes_a_new_lease_at_its_server() {
    let mut seat = Scenario::new(Recovery::Once);
    assert_eq!(seat.renewal_fails(30, unreachable()), Some(CurrentSource::Skipped));
    assert_eq!((seat.standing(53), seat.standing(54)), ("usable", "paused"));
    let search = seat.renewal_fails(120, refusal(Reason::LeaseEnded, EXPIRED, 0));
    assert_eq!(search, Some(CurrentSource::Decides));
    seat.search_fails(130, unreachable());
    assert_eq!((seat.standing(130), seat.step(140, Event::Tick)), ("paused", search));
    seat.step(141, Event::Found(found(141)));
    assert_eq!(seat.standing(141), "usable");
}

#[test]
fn a_refusal_of_the_new_lease_is_final_unless_the_application_queues() {
    let cases = [
        (Recovery::Once, Reason::NoSeatFree, "lost"),
        (Recovery::Queue, Reason::NoSeatFree, "paused"),
        (Recovery::Queue, Reason::LicenseExpired, "lost"),
        (Recovery::Forever, Reason::LicenseExpired, "paused"),
    ];
    for (recovery, reason, expected) in cases {
        let mut seat = Scenario::new(recovery);
        seat.renewal_fails(120, refusal(Reason::LeaseEnded, EXPIRED, 0));
        seat.search_fails(121, refusal(reason, "", 0));
        assert_eq!(seat.standing(121), expected, "{recovery:?} and {reason}");
    }
}

#[test]
fn a_paused_application_that_reacquires_accepts_other_features_during_an_outage() {
    let cases = [
        (Recovery::Once, 1, 54, (CurrentSource::Skipped, true)),
        (Recovery::Queue, 1, 53, (CurrentSource::Skipped, true)),
        (Recovery::Queue, 1, 54, (CurrentSource::Skipped, false)),
        (Recovery::Queue, 0, 54, (CurrentSource::Asked, false)),
    ];
    for (recovery, log_index, second, expected) in cases {
        let mut seat = Scenario::new(recovery);
        Arc::make_mut(&mut seat.state.held.grant).at.index = log_index;
        seat.renewal_fails(30, unreachable());
        let constraints = seat.plan.wanted(&seat.state, at(second)).unwrap().constraints;
        assert_eq!((constraints.current.unwrap().1, constraints.feature.is_some()), expected);
    }
}

#[test]
fn a_revoked_or_released_lease_is_not_reacquired_at_its_server() {
    let why = refusal(Reason::LeaseEnded, &Detail::OnPurpose.tag("the lease ended"), 0);
    assert_eq!(Scenario::new(Recovery::Once).renewal_fails(120, why), Some(CurrentSource::Skipped));
}

#[test]
fn a_server_that_refuses_a_renewal_is_asked_for_another_license() {
    let gone = refusal(Reason::LicenseGone, "", 0);
    assert_eq!(Scenario::new(Recovery::Once).renewal_fails(20, gone), Some(CurrentSource::Asked));
    // Each new request would be granted, and the client would then reject its proof.
    let unproved = Failure::new(Outcome::Refused, Reason::ProofRefused, "");
    assert_eq!(
        Scenario::new(Recovery::Once).renewal_fails(20, unproved),
        Some(CurrentSource::Skipped)
    );
}

#[test]
fn a_renewal_that_gains_no_time_is_not_repeated_at_once() {
    let mut seat = Scenario::new(Recovery::Once);
    seat.step(25, Event::Tick);
    let same = Event::Renewed(Some(found(0).held));
    let actions = seat.plan.step(&mut seat.state, same, (at(25), None), || 0);
    assert!(!actions.iter().any(|action| matches!(action, Action::Renew)));
    assert!(seat.plan.wake_at(&seat.state, at(25), None) <= at(26));
}

#[test]
fn a_seat_that_was_revoked_during_a_tolerated_outage_takes_no_new_lease() {
    let mut seat = Scenario::new(Recovery::Once);
    seat.state.details.outage_tolerance = Duration::from_mins(15);
    let revoked = refusal(Reason::LeaseEnded, &Detail::OnPurpose.tag("the lease ended"), 0);
    assert_eq!(seat.renewal_fails(120, revoked), Some(CurrentSource::Skipped));
    seat.search_fails(120, refusal(Reason::UnknownProduct, "no other source has it", 0));
    assert_eq!(seat.standing(120), "lost");
}
