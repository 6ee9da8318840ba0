//! Holders keep their seats through slow disks, CPU-starved nodes and planned maintenance.

use std::time::Duration;

use chaos_tests::sim::{
    NODES, PRODUCT, SimResult, Simulation, Survives, others, run_coarse_scenario, run_scenario,
    run_single_server_scenario,
};
use futures_util::future::join_all;
use tokio::time::sleep;
use trine_client::{Client, Reason, Standing, Ticket};

use crate::storm::Holder;

const TTL: Duration = Duration::from_secs(30);
const SYNC_TIMES: [Duration; 2] = [Duration::from_millis(1_500), Duration::from_secs(3)];

fn set_sync_times(sim: &Simulation, time: Duration) {
    NODES.into_iter().for_each(|node| sim.set_sync_time(node, time));
}

/// Starts six holders 1.7 s apart, to spread their renewals. Every other one verifies proofs.
async fn holders(sim: &Simulation) -> Vec<Holder> {
    let arrive = async |number: u32| {
        sleep(Duration::from_millis(1_700) * number).await;
        let client = sim.default_application(&format!("line-{number}"), number.is_multiple_of(2));
        Holder::of(client.acquire(PRODUCT).ttl(TTL).send().await.expect("a free seat"))
    };
    join_all((0..6).map(arrive)).await
}

fn seats_lost(holders: &[Holder]) -> usize {
    holders.iter().filter(|holder| holder.was_stopped()).count()
}

async fn assert_serves_on_slow_disks(sim: Simulation, slow: &[u64], sync: Duration) -> SimResult {
    let holders = holders(&sim).await;
    let operator = sim.operator().operator();
    let term = operator.status().await?.term;
    slow.iter().for_each(|node| sim.set_sync_time(*node, sync));
    let end = sim.now() + 2 * TTL;
    while sim.now() < end {
        let client = sim.default_application("starts", true);
        client.acquire(PRODUCT).ttl(TTL).send().await?.release().await?;
    }
    assert_eq!(operator.status().await?.term, term, "slow disks must not cause an election");
    set_sync_times(&sim, Duration::ZERO);
    sleep(TTL / 2).await;
    assert_eq!(seats_lost(&holders), 0, "with syncs of {sync:?}");
    Ok(())
}

#[test]
fn holders_keep_their_seats_when_all_disks_are_slow() {
    for (seed, sync) in (690..).zip(SYNC_TIMES) {
        run_coarse_scenario(seed, async move |sim| {
            sim.serve_license(10).await;
            assert_serves_on_slow_disks(sim, &NODES, sync).await
        });
    }
}

#[test]
fn holders_keep_their_seats_when_a_single_servers_disk_is_slow() {
    run_single_server_scenario(692, async |sim| {
        sim.serve_license(10).await;
        assert_serves_on_slow_disks(sim, &NODES, SYNC_TIMES[1]).await
    });
}

/// The leader's own disk is fast, so only its follower can tell it why commits are late.
#[test]
fn holders_keep_their_seats_when_one_follower_is_slow_and_the_other_is_down() {
    run_coarse_scenario(693, async |sim| {
        sim.serve_license(10).await;
        let [slow, down] = others(sim.leader().await);
        sim.kill(down).await;
        assert_serves_on_slow_disks(sim, &[slow], SYNC_TIMES[1]).await
    });
}

#[test]
fn holders_keep_their_seats_when_the_leader_crashes_while_disks_are_slow() {
    for seed in 694..698 {
        run_coarse_scenario(seed, async move |sim| {
            sim.serve_license(10).await;
            let holders = holders(&sim).await;
            set_sync_times(&sim, SYNC_TIMES[0]);
            sleep(Duration::from_millis(2_300) * (seed % 4 + 1) as u32).await;
            sim.crash(sim.leader().await, Survives::Nothing).await;
            sleep(TTL).await;
            assert_eq!(seats_lost(&holders), 0);
            Ok(())
        });
    }
}

#[test]
fn a_cluster_starts_on_slow_disks() {
    for seed in 698..704 {
        run_coarse_scenario(seed, async |sim| {
            sim.serve_license(10).await;
            set_sync_times(&sim, SYNC_TIMES[1]);
            join_all(NODES.map(|node| sim.kill(node))).await;
            join_all(NODES.map(|node| sim.restart(node))).await;
            sleep(TTL + TTL / 2).await;
            let client = sim.default_application("line-1", true);
            Ok(client.acquire(PRODUCT).send().await?.release().await?)
        });
    }
}

#[test]
fn the_no_quorum_error_names_the_disks_that_hang() {
    async fn hang(sim: Simulation, expected: &str) -> SimResult {
        sim.serve_license(1).await;
        let client = sim.default_application("line-1", false);
        set_sync_times(&sim, Duration::from_secs(40));
        sleep(Duration::from_secs(12)).await;
        let error = client
            .acquire(PRODUCT)
            .fail_fast()
            .send()
            .await
            .expect_err("no grant while the disks hang");
        assert_eq!(error.reason(), Reason::NoQuorum);
        let message = error.to_string();
        assert!(message.contains(expected) && !message.contains("three nodes"), "{message}");
        set_sync_times(&sim, Duration::ZERO);
        sleep(TTL).await;
        Ok(client.acquire(PRODUCT).send().await?.release().await?)
    }
    run_coarse_scenario(699, async |sim| hang(sim, "the disks of node-1, node-2, node-3").await);
    run_single_server_scenario(699, async |sim| hang(sim, "the server's disk").await);
}

/// Returns the leader when the disk of `node` has been stalled for seven seconds.
async fn stall_disk(sim: &Simulation, node: u64) -> u64 {
    sim.set_sync_time(node, TTL + TTL / 2);
    sleep(Duration::from_secs(7)).await;
    assert!(!sim.is_ready(node).await);
    sim.operator().operator().status().await.expect("a leader").leader
}

async fn recover_disk(sim: &Simulation, node: u64) {
    sim.set_sync_time(node, Duration::ZERO);
    sim.until("the node is ready", async || sim.is_ready(node).await.then_some(())).await;
    sim.until_same().await;
}

#[test]
fn a_node_with_a_stalled_disk_is_not_ready_does_not_lead_and_recovers() {
    for (seed, leads) in [(706, true), (707, false)] {
        run_coarse_scenario(seed, async move |sim| {
            sim.serve_license(10).await;
            let holders = holders(&sim).await;
            let leader = sim.leader().await;
            let stalled = if leads { leader } else { others(leader)[0] };
            assert_eq!(stall_disk(&sim, stalled).await != leader, leads);
            let end = sim.now() + TTL;
            while sim.now() < end {
                let client = sim.default_application("starts", true);
                client.acquire(PRODUCT).ttl(TTL).send().await?.release().await?;
                sleep(Duration::from_secs(1)).await;
            }
            recover_disk(&sim, stalled).await;
            assert_eq!(seats_lost(&holders), 0);
            Ok(())
        });
    }
}

#[test]
fn an_idle_leader_with_a_stalled_disk_hands_over() {
    run_coarse_scenario(708, async |sim| {
        sim.serve_license(1).await;
        let leader = sim.leader().await;
        assert_ne!(stall_disk(&sim, leader).await, leader);
        Ok(())
    });
}

#[test]
fn a_leader_whose_disk_alone_is_slow_keeps_leading() {
    run_coarse_scenario(709, async |sim| {
        sim.serve_license(10).await;
        let (leader, operator) = (sim.leader().await, sim.operator().operator());
        let term = operator.status().await?.term;
        sim.set_sync_time(leader, SYNC_TIMES[1]);
        sleep(TTL).await;
        assert!(sim.is_ready(leader).await);
        assert_eq!(operator.status().await?.term, term);
        Ok(())
    });
}

/// Acquires and releases ten seats with each client, and returns the slowest acquire.
async fn slowest_acquire(sim: &Simulation, clients: &[Client]) -> Duration {
    let mut slowest = Duration::ZERO;
    for client in clients.iter().cycle().take(10 * clients.len()) {
        let began = sim.now();
        let seat = client.acquire(PRODUCT).send().await.expect("a free seat");
        slowest = slowest.max(sim.now() - began);
        seat.release().await.expect("a release");
    }
    slowest
}

#[test]
fn latency_recovers_within_five_seconds_while_one_node_is_cpu_starved() {
    for starved in NODES {
        run_coarse_scenario(700, async move |sim| {
            sim.serve_license(2).await;
            sim.start_balancers().await;
            // The second client is connected to node 1.
            let clients =
                [sim.application_via_virtual_ip("line-1"), sim.default_application("line-2", true)];
            let baseline = slowest_acquire(&sim, &clients).await;
            let starts = async {
                sleep(Duration::from_secs(5)).await;
                slowest_acquire(&sim, &clients).await
            };
            let slowest = tokio::select! {
                biased;
                never = sim.starve(starved) => match never {},
                slowest = starts => slowest,
            };
            assert!(slowest <= 2 * baseline, "node-{starved}: {slowest:?} after {baseline:?}");
            assert!(!sim.leads(starved));
            Ok(())
        });
    }
}

fn a_silent_follower_delays_proofs_briefly(level: u16) {
    for silent in [2, 3] {
        run_scenario(704, async move |sim| {
            sim.limit_level(level);
            sim.serve_license(1).await;
            assert!(sim.leads(1));
            let clients = [sim.default_application("line-1", true)];
            let baseline = slowest_acquire(&sim, &clients).await;
            sim.isolate(silent);
            let first = slowest_acquire(&sim, &clients).await;
            assert!(first < Duration::from_millis(250), "node-{silent}: {first:?}");
            let later = slowest_acquire(&sim, &clients).await;
            assert!(later <= 2 * baseline, "node-{silent}: {later:?} after {baseline:?}");
            Ok(())
        });
    }
}

#[test]
fn a_silent_follower_delays_proofs_of_format_1_briefly() {
    a_silent_follower_delays_proofs_briefly(2);
}

#[test]
fn a_silent_follower_delays_proofs_of_format_2_briefly() {
    a_silent_follower_delays_proofs_briefly(4);
}

#[test]
fn a_distant_follower_signs_while_the_third_node_is_down() {
    for (level, down) in [(2, 2), (2, 3), (4, 2), (4, 3)] {
        run_coarse_scenario(705, async move |sim| {
            sim.limit_level(level);
            sim.serve_license(1).await;
            sim.set_round_trips(Duration::from_millis(140)).await;
            sim.kill(down).await;
            let client = sim.default_application("line-1", true);
            Ok(client.acquire(PRODUCT).fail_fast().send().await?.release().await?)
        });
    }
}

async fn reboot(sim: &Simulation, down: Duration) {
    sim.crash(1, Survives::Nothing).await;
    sleep(down).await;
    sim.restart(1).await;
    sleep(TTL).await;
}

#[test]
fn holders_keep_their_seats_through_a_reboot_in_a_maintenance_window() {
    run_single_server_scenario(701, async |sim| {
        sim.serve_license_unchecked(8).await;
        let (mut holders, operator) = (holders(&sim).await, sim.operator().operator());
        assert_eq!(operator.set_maintenance(120_000).await?.unextended, 6);
        // The caller renews this seat itself, as an older library does, so it is not extended.
        let client = sim.default_application("older", false);
        sleep(TTL / 3).await;
        let older = client.acquire(PRODUCT).ttl(TTL).send().await?;
        let ticket = Ticket { lease: older.lease(), token: older.token() };
        older.detach();
        let late = sim.default_application("late", true);
        holders.push(Holder::of(late.acquire(PRODUCT).ttl(TTL).send().await?));
        client.renew(ticket).await?;
        sleep(Duration::from_millis(200)).await;
        let listed = operator.maintenance().await?.holders;
        let names: Vec<_> = listed.into_iter().map(|it| it.seat.unwrap().holder).collect();
        assert_eq!(names, ["older"]);

        reboot(&sim, Duration::from_secs(105)).await;
        assert_eq!(seats_lost(&holders), 0);
        sleep(TTL / 3).await;
        assert_eq!(operator.seats(None).await?.seats.len(), 7, "extended seats stay counted");
        Ok(())
    });
}

#[test]
fn only_holders_with_a_minimum_ttl_keep_their_seats_through_a_reboot() {
    run_single_server_scenario(702, async |sim| {
        sim.serve_license_unchecked(6).await;
        let policy = "[[min_ttl]]\nusers = ['line-0', 'line-1']\nttl = '3m'";
        sim.operator().operator().apply_policy(policy, 0).await?;
        let holders = holders(&sim).await;
        reboot(&sim, Duration::from_secs(60)).await;
        assert_eq!((seats_lost(&holders[..2]), seats_lost(&holders[2..])), (0, 4));
        Ok(())
    });
}

#[test]
fn a_holder_with_a_long_ttl_learns_of_its_revocation_within_a_minute() {
    run_coarse_scenario(703, async |sim| {
        sim.serve_license(1).await;
        let client = sim.default_application("line-1", true);
        let seat = client.acquire(PRODUCT).ttl(Duration::from_hours(24)).send().await?;
        sim.operator().operator().revoke(seat.token()).await?;
        sleep(Duration::from_secs(60)).await;
        let Standing::AtRisk { why, .. } = seat.standing() else { panic!("{:?}", seat.standing()) };
        assert_eq!(why.reason, Reason::SeatRevoked);
        Ok(())
    });
}
