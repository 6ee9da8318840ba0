//! Wrong wall clocks of real nodes: dates come neither early nor never, nobody
//! is cut off, and the doctor says whose clock it is. The table of all cases is
//! `crates/ledger/tests/ledger/clocks.rs`; here real processes play its corners.

use devcluster::Server;
use jiff::Timestamp;

use super::caller::eventually;
use super::clock::{Bench, YEAR, now};
use super::cluster::{Cluster, trine, word};
use super::findings::{examined, until_found};
use super::wrong_clock::WrongClock;

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;

/// How far the date that licenses go by is from the real one.
fn date_is_off(cluster: &Cluster) -> i64 {
    let status = cluster.caller().json(&["cluster", "status"]);
    let date: Timestamp = word(&status["cluster"], "wall_floor").parse().expect("a date");
    date.as_millisecond() - now().0
}

/// It stays right while the nodes' clocks are told of several times.
#[track_caller]
fn the_date_stays_right(cluster: &Cluster) {
    for _ in 0..4 {
        let off = date_is_off(cluster);
        assert!(off.abs() < MINUTE, "the date is {} s off", off / 1_000);
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}

/// What the cluster says of one node's clock, less the leader's.
fn offset_of(cluster: &Cluster, node: u64) -> Option<i64> {
    let status = cluster.caller().json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().cloned()?;
    nodes.iter().find(|one| one["id"] == node)?["clock_offset_ms"].as_i64()
}

/// Takes a seat and gives it back, over a new connection to this node alone.
#[track_caller]
fn serves(cluster: &Cluster, node: u8, product: &str) {
    let host = format!("127.0.0.1:{}", cluster.servers().ports().client(Server::Node(node)));
    eventually("a seat through that node", || {
        let words = ["--host", &host, "acquire", product, "--ttl", "1s"];
        (cluster.caller().run(&words).status.code() == Some(0)).then_some(())
    });
}

/// An hour or ten years, ahead or behind, jumping while the node runs, and at
/// its boot. Certificates of the development cluster last ten years less a few
/// days, so a clock that far off takes all of them for expired, or for too early.
#[test]
fn one_wrong_clock_moves_no_date_cuts_nobody_off_and_is_named() {
    let cluster = Cluster::alone();
    cluster.license("cad", 50);
    let clock = WrongClock::new();
    cluster.restart_as(Server::Node(3), clock.program());
    until_found(cluster.caller(), &[], 0, &[]);
    let follower_is_off = |off: i64| {
        // The leader's offset is nothing to itself: another has to lead.
        eventually("the offset is shown", || {
            if cluster.leader() == 3 {
                cluster.caller().run(&["cluster", "transfer-leader"]);
            }
            offset_of(&cluster, 3).filter(|shown| (shown - off).abs() < MINUTE)
        });
    };
    for off in [HOUR, -HOUR, 10 * YEAR, -10 * YEAR] {
        clock.is_off(off);
        until_found(cluster.caller(), &[], 7, &[("CLOCK_WRONG", "node-3")]);
        follower_is_off(off);
        the_date_stays_right(&cluster);
        serves(&cluster, 3, "cad");
    }
    for off in [-10 * YEAR, 10 * YEAR] {
        clock.is_off(off);
        cluster.restart_as(Server::Node(3), clock.program());
        until_found(cluster.caller(), &[], 7, &[("CLOCK_WRONG", "node-3")]);
        the_date_stays_right(&cluster);
        serves(&cluster, 3, "cad");
    }
    clock.is_off(0);
    until_found(cluster.caller(), &[], 0, &[]);
}

/// The whole cluster goes down and comes back, two nodes with wrong clocks and
/// the third late: what has expired stays so, and what has not does not expire.
#[test]
fn two_wrong_clocks_at_boot_move_no_date_while_the_third_is_on_its_way() {
    let bench = Bench::new();
    let cluster = &bench.cluster;
    let caller = cluster.caller();
    caller.json(&["license", "install", &bench.license_until(1, 0, now().0 + 8_000)]);
    cluster.license("long", 50);
    eventually("the short license expires", || {
        let output = caller.run(&["--json", "acquire", "cad", "--ttl", "1s"]);
        String::from_utf8_lossy(&output.stderr).contains("LICENSE_EXPIRED").then_some(())
    });
    let expired = || caller.refused(3, &["acquire", "cad"]).reason;
    assert_eq!(expired(), "LICENSE_EXPIRED");
    let clocks = [WrongClock::new(), WrongClock::new()];
    for off in [HOUR, -10 * YEAR, 10 * YEAR] {
        Server::NODES.iter().for_each(|node| cluster.stop(*node));
        for (number, clock) in [1, 2].into_iter().zip(&clocks) {
            clock.is_off(off);
            cluster.restart_as(Server::Node(number), clock.program());
        }
        serves(cluster, 1, "long");
        the_date_stays_right(cluster);
        assert_eq!(expired(), "LICENSE_EXPIRED");
        cluster.restart_as(Server::Node(3), trine());
        serves(cluster, 3, "long");
        the_date_stays_right(cluster);
        assert_eq!(expired(), "LICENSE_EXPIRED");
        // Two against one, and the one is right: the date and this machine say so.
        let wrong = [("CLOCK_WRONG", "node-1"), ("CLOCK_WRONG", "node-2")];
        eventually("the two are named", || {
            let (exit, mut found) = examined(caller, &[]);
            found.retain(|(code, _)| code != "LICENSE_NOT_SERVING");
            let named = |(c, a): &(&str, &str)| found.contains(&((*c).into(), (*a).into()));
            (exit == 8 && found.len() == 2 && wrong.iter().all(named)).then_some(())
        });
    }
}

/// Two wrong clocks move the date once the third node has been down for ten minutes. Correcting
/// them on the same day undoes the jump, so the vendor's reset is not needed.
#[test]
#[ignore = "slow; .ci/full runs it"]
fn a_date_that_two_wrong_clocks_moved_ahead_returns_when_they_are_corrected() {
    let bench = Bench::new();
    let cluster = &bench.cluster;
    let caller = cluster.caller();
    let id = word(&bench.status(), "id");
    caller.json(&["license", "install", &bench.license(1, -HOUR)]);
    serves(cluster, 1, "cad");
    let clocks = [WrongClock::new(), WrongClock::new()];
    for (number, clock) in [1, 2].into_iter().zip(&clocks) {
        cluster.restart_as(Server::Node(number), clock.program());
        // Short of ten years, at which certificates have ended by date and
        // clocks alike: then nobody is let in before the clocks are set right.
        clock.is_off(9 * YEAR + YEAR / 2);
    }
    cluster.stop(Server::Node(3));
    for _ in 0..15 {
        if date_is_off(cluster) > 9 * YEAR {
            break;
        }
        std::thread::sleep(std::time::Duration::from_secs(60));
    }
    assert!(date_is_off(cluster) > 9 * YEAR, "the date was carried ahead");
    assert_eq!(caller.refused(3, &["acquire", "cad"]).reason, "LICENSE_EXPIRED");

    let reset = bench.reset("reset", &id, &[]);
    let refusal = caller.refused(3, &["cluster", "clock-reset", &reset]);
    refusal.says(&["node-1", "node-2"]);
    clocks.iter().for_each(|clock| clock.is_off(0));
    eventually("the jump is undone", || (date_is_off(cluster).abs() < MINUTE).then_some(()));
    serves(cluster, 1, "cad");
    cluster.restart_as(Server::Node(3), trine());
    serves(cluster, 3, "cad");
    the_date_stays_right(cluster);
    caller.refused(3, &["cluster", "clock-reset", &reset]).says(&["nothing to reset"]);
}
