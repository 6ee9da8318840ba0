//! `trine run` when a seat is lost or cannot be acquired.

use nix::sys::signal::Signal;

use super::shared;
use super::support::{Fixture, Relay, Watched};

#[test]
fn a_job_that_is_cut_off_is_dead_before_the_seat_is_granted_again() {
    let (fixture, relay) = (Fixture::new("run-cut-off"), Relay::new());
    let flags = ["--host", &relay.host, "--ttl", "5s", "--grace", "1m", "--on-loss=terminate"];
    let mut running = fixture.start(&flags, "exec sh stubborn a");
    running.until_said("--grace is limited to 1s 250ms");
    let program = fixture.process("a");
    relay.set_up(false);
    fixture.occupy();
    assert!(program.is_gone() && fixture.has("a.term"));
    relay.set_up(true);
    assert_eq!(running.finish().code, 4);
}

#[test]
fn a_suspended_job_continues_when_it_has_a_seat_again() {
    let (fixture, relay) = (Fixture::new("run-suspend"), Relay::new());
    let flags = ["--host", &relay.host, "--ttl", "3s", "--on-loss", "suspend"];
    let mut running = fixture.start(&flags, "setsid sh solver b & sh solver a; true");
    let job = [fixture.process("a"), fixture.process("b")];
    relay.set_up(false);
    let other = fixture.occupy();
    assert!(job.iter().all(Watched::is_stopped));
    relay.set_up(true);
    running.until_said("1 of 1");
    assert!(job.iter().all(Watched::is_stopped));
    fixture.caller.give_back(&other);
    job.iter().for_each(|process| process.until(Watched::is_running));

    // A suspended job can be cancelled, and leaves the queue.
    fixture.revoke();
    fixture.occupy();
    assert!(job.iter().all(Watched::is_stopped));
    running.signal(Signal::SIGTERM);
    assert_eq!(running.finish().code, 128 + 15);
    assert!(job.iter().all(Watched::is_gone));
    assert!(shared().waiting("run-suspend").is_empty());
}

#[test]
fn wait_limits_how_long_a_job_is_suspended() {
    let fixture = Fixture::new("run-limit");
    let running =
        fixture.start(&["--ttl", "3s", "--on-loss", "suspend", "--wait", "1s"], "sh solver a");
    let solver = fixture.process("a");
    fixture.revoke();
    fixture.occupy();
    let ended = running.finish();
    assert_eq!(ended.code, 3, "{}", ended.said);
    assert!(solver.is_gone());
}

#[test]
fn wait_covers_a_cluster_that_is_down_at_the_start() {
    let (fixture, relay) = (Fixture::new("run-down"), Relay::new());
    relay.set_up(false);
    let patient = ["--host", &relay.host, "--wait", "5m", "--ttl", "2s"];
    let run = fixture.start(&patient, "exit 7");
    let acquire = fixture.caller.start(&[&["acquire", "run-down"], &patient[..]].concat());
    // Longer than the 10 seconds for which every request is retried.
    let brief = ["--host", &relay.host, "--wait", "11s", "--no-seat-exit-code", "75"];
    let gave_up = fixture.start(&brief, "true").finish();
    assert_eq!(gave_up.code, 75, "{}", gave_up.said);
    relay.set_up(true);
    for (ended, code) in [(run.finish(), 7), (acquire.finish(), 0)] {
        assert!(ended.code == code && ended.said.contains("retrying"), "{ended:?}");
    }
}

#[test]
fn the_no_seat_exit_code_applies_only_where_retrying_can_help() {
    let fixture = Fixture::new("run-code");
    assert_eq!(fixture.start(&["--no-seat-exit-code", "75"], "exit 3").finish().code, 3);
    fixture.occupy();
    let reason = |exit, product, code, wait| {
        let words = ["run", product, "--no-seat-exit-code", code, "--wait", wait, "--", "false"];
        fixture.caller.refused(exit, &words).reason
    };
    assert_eq!(reason(75, "run-code", "75", "0s"), "NO_SEAT_FREE");
    assert_eq!(reason(0, "run-code", "0", "0s"), "NO_SEAT_FREE");
    assert_eq!(reason(99, "run-code", "99", "1s"), "WAITED_IN_VAIN");
    assert_eq!(reason(3, "run-typo", "75", "5m"), "UNKNOWN_PRODUCT");
    assert_eq!(reason(2, "run-code", "256", "0s"), "USAGE");
}
