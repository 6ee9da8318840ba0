mod restore;

use common::code::Code;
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
    let granted = wire::v1::Granted { license: "1:1:1".into(), ..granted };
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
        let state = State::new(found(0), Rules::new(recovery, true, true));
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

    /// A seat whose lease has expired at second 120, and which is then refused another.
    fn refused(recovery: Recovery, why: Failure) -> Self {
        let mut seat = Self::new(recovery);
        seat.renewal_fails(120, refusal(Reason::LeaseEnded, EXPIRED, 0));
        seat.search_fails(121, why);
        seat
    }

    /// Lets these seconds pass, and returns the one at which the seat is lost.
    fn lost_at(&mut self, mut seconds: std::ops::Range<u64>) -> Option<u64> {
        seconds.find(|second| {
            self.step(*second, Event::Tick);
            self.state.lost.is_some()
        })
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
    let mut seat = Scenario::new(Recovery::Queue);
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
fn only_a_decision_ends_a_seat_at_once() {
    let tagged = |code: Code| code.tag("");
    let cases = [
        (Reason::NoSeatFree, String::new(), Verdict::Pause),
        (Reason::NotYetActive, String::new(), Verdict::Pause),
        (Reason::LicenseExpired, String::new(), Verdict::Lapse),
        (Reason::LicenseExpired, tagged(Code::LicenseSuspended), Verdict::Lapse),
        (Reason::UnknownProduct, String::new(), Verdict::Lapse),
        (Reason::ContactOverdue, String::new(), Verdict::Lapse),
        (Reason::NoIdentity, String::new(), Verdict::Lapse),
        (Reason::Other, String::new(), Verdict::Lapse),
        (Reason::LicenseExpired, Code::LicenseRevoked.tag("license 1:1:1"), Verdict::End),
        // These concern other licenses.
        (Reason::LicenseExpired, Code::LicenseRevoked.tag("license 1:1:11"), Verdict::Lapse),
        (Reason::Deactivated, String::new(), Verdict::Lapse),
        (Reason::UsagePeriodOver, tagged(Code::TrialEnded), Verdict::Lapse),
        (Reason::NoIdentity, tagged(Code::SignedOut), Verdict::End),
        (Reason::PolicyDenied, String::new(), Verdict::End),
        (Reason::NamedUsersFull, String::new(), Verdict::End),
    ];
    for (reason, message, verdict) in cases {
        let mut seat = Scenario::refused(Recovery::Queue, refusal(reason, &message, 0));
        let expected = match verdict {
            Verdict::End => Some(0),
            Verdict::Lapse => Some(72),
            Verdict::Pause => None,
        };
        let hours = seat.lost_at(121..80 * 3_600).map(|second| second / 3_600);
        assert_eq!(hours, expected, "{reason} {message}");
        let mut endless = Scenario::refused(Recovery::Forever, refusal(reason, &message, 0));
        assert_eq!(endless.lost_at(121..200), None);
    }
}

#[test]
fn a_lapse_names_its_repair_and_counts_neither_sleep_nor_outages() {
    let mut seat = Scenario::refused(Recovery::Queue, refusal(Reason::LicenseExpired, "ended", 0));
    assert!(seat.state.why().unwrap().message.contains("if the license is renewed"));
    let (day, after_sleep) = (86_400, 9 * 86_400);
    assert_eq!(seat.lost_at(121..2 * day), None);
    seat.search_fails(after_sleep, unreachable());
    assert_eq!(seat.lost_at(after_sleep..after_sleep + 2 * day), None);
    // A license that was revoked long ago does not make the lapse a decision.
    let revoked = refusal(Reason::LicenseExpired, &Code::LicenseRevoked.tag("other"), 0);
    seat.search_fails(after_sleep + 2 * day, revoked);
    let lost_at = seat.lost_at(after_sleep + 2 * day..after_sleep + 4 * day).unwrap();
    assert_eq!((lost_at - after_sleep) / 3_600, 3 * 24);
    assert!(!seat.state.why().unwrap().message.contains("continues"));
}

#[test]
fn a_trial_ends_at_once_unless_the_servers_clock_is_ahead() {
    for (days_left, expected) in [(0, "lost"), (5, "paused")] {
        let mut seat = Scenario::new(Recovery::Queue);
        let end = seat.state.date + Duration::from_hours(24 * days_left);
        (seat.state.details.trial, seat.state.details.end) = (true, Some(end));
        seat.renewal_fails(20, refusal(Reason::LicenseGone, "", 0));
        seat.step(54, Event::Tick);
        assert_eq!(
            (seat.state.verdict == Verdict::End, seat.standing(54)),
            (days_left == 0, expected)
        );
    }
}

#[test]
fn the_users_limit_ends_a_pause() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.state.rules.pause_limit = Some(Duration::from_secs(100));
    seat.renewal_fails(30, unreachable());
    assert_eq!(seat.lost_at(31..999), Some(154));
}

#[test]
fn a_paused_application_that_reacquires_accepts_other_features_during_an_outage() {
    let cases = [
        (false, 1, 54, (CurrentSource::Skipped, true)),
        (true, 1, 53, (CurrentSource::Skipped, true)),
        (true, 1, 54, (CurrentSource::Skipped, false)),
        (true, 0, 54, (CurrentSource::Asked, false)),
    ];
    for (reacquires, log_index, second, expected) in cases {
        let mut seat = Scenario::new(Recovery::Queue);
        seat.state.rules.reacquires = reacquires;
        Arc::make_mut(&mut seat.state.held.grant).at.index = log_index;
        seat.renewal_fails(30, unreachable());
        let constraints = seat.plan.wanted(&seat.state, at(second)).unwrap().constraints;
        assert_eq!((constraints.current.unwrap().1, constraints.feature.is_some()), expected);
    }
}

#[test]
fn a_revoked_or_released_lease_is_not_reacquired_at_its_server() {
    let why = refusal(Reason::LeaseEnded, &Detail::OnPurpose.tag("the lease ended"), 0);
    assert_eq!(
        Scenario::new(Recovery::Queue).renewal_fails(120, why),
        Some(CurrentSource::Skipped)
    );
}

#[test]
fn a_server_that_refuses_a_renewal_is_asked_for_another_license() {
    let gone = refusal(Reason::LicenseGone, "", 0);
    assert_eq!(Scenario::new(Recovery::Queue).renewal_fails(20, gone), Some(CurrentSource::Asked));
    // Each new request would be granted, and the client would then reject its proof.
    let unproved = Failure::new(Outcome::Refused, Reason::ProofRefused, "");
    assert_eq!(
        Scenario::new(Recovery::Queue).renewal_fails(20, unproved),
        Some(CurrentSource::Skipped)
    );
}

#[test]
fn a_renewal_that_gains_no_time_is_not_repeated_at_once() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.step(25, Event::Tick);
    let same = Event::Renewed(Some(found(0).held));
    let actions = seat.plan.step(&mut seat.state, same, (at(25), None), || 0);
    assert!(!actions.iter().any(|action| matches!(action, Action::Renew)));
    assert!(seat.plan.wake_at(&seat.state, at(25), None) <= at(26));
}

#[test]
fn a_seat_that_was_revoked_during_a_tolerated_outage_takes_no_new_lease() {
    let mut seat = Scenario::new(Recovery::Queue);
    seat.state.details.outage_tolerance = Duration::from_mins(15);
    let revoked = refusal(Reason::LeaseEnded, &Detail::OnPurpose.tag("the lease ended"), 0);
    assert_eq!(seat.renewal_fails(120, revoked), Some(CurrentSource::Skipped));
    seat.search_fails(120, refusal(Reason::UnknownProduct, "no other source has it", 0));
    assert_eq!(seat.standing(120), "lost");
}
