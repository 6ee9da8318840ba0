//! What becomes of a request is the same with one balancer, two or none (S23).
//!
//! Each story plays in a world of real nodes, balancers and clients that one
//! seed makes (`chaos_tests::world`); a failure prints the seed.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use chaos_tests::world::{Ending, Misplaced, PRODUCT, World, others, play};
use tokio::time::sleep;
use trine_client::{AcquireError, Client, LeaseId, Seat};
use wire::v1::CancelRequest;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A cluster of `seats` behind its two balancers.
async fn opens(world: &World, seats: u32) {
    world.serve_license(seats).await;
    world.open_doors().await;
}

/// One request, which whoever has it can send: always the same body.
#[derive(Clone, Copy)]
struct Request {
    lease: LeaseId,
    not_after_ms: u64,
}

impl Request {
    async fn mint(client: &Client) -> Result<Self, Box<dyn std::error::Error>> {
        let not_after_ms = client.whoami().await?.cluster_time_ms + 50_000;
        Ok(Self { lease: client.mint(), not_after_ms })
    }

    async fn send(self, client: &Client) -> Result<Seat, AcquireError> {
        let asked = client.acquire(PRODUCT).ttl(Duration::from_secs(60));
        asked.id(self.lease).not_after_ms(self.not_after_ms).send().await
    }
}

/// Both answers name one seat, and no other is taken.
async fn is_one_seat(world: &World, one: Seat, other: Seat) -> Ending {
    assert_eq!(one.token(), other.token(), "one request, two grants");
    let _ = other.detach();
    let operator = world.operator().operator();
    assert_eq!(operator.seats(Some(PRODUCT)).await?.seats.len(), 1);
    one.release().await?;
    Ok(())
}

/// The way to the nodes.
#[derive(Debug, Clone, Copy)]
enum Way {
    /// There are no balancers.
    Straight,
    /// One of the two is dead.
    ThroughOne,
    /// One is active, the other stands by.
    ThroughTheActive,
    /// Both are active.
    ThroughBoth,
}

/// What three programs are told that fight for two seats, and who holds what then.
fn effects(way: Way) -> Vec<String> {
    let effects = Rc::new(RefCell::new(Vec::new()));
    let told = effects.clone();
    play(87, async move |world| {
        opens(&world, 2).await;
        match way {
            Way::Straight | Way::ThroughTheActive => {}
            Way::ThroughOne => world.crash_balancer(world.active_balancer().await).await,
            Way::ThroughBoth => world.misplace(Some(Misplaced::Both)),
        }
        sleep(ms(1_000)).await;
        let apps = ["line-1", "line-2", "line-3"].map(|name| match way {
            Way::Straight => world.application(name),
            _ => world.application_at_the_door(name),
        });
        let tell = |what: &str, answer: Result<&Seat, &AcquireError>| {
            let answer = answer.map(Seat::token).map_err(ToString::to_string);
            told.borrow_mut().push(format!("{what}: {answer:?}"));
        };
        let request = Request::mint(&apps[0]).await?;
        let first = request.send(&apps[0]).await;
        tell("the first asks", first.as_ref());
        let second = apps[1].acquire(PRODUCT).send().await;
        tell("the second asks", second.as_ref());
        tell("the third asks", apps[2].acquire(PRODUCT).send().await.as_ref());
        let again = request.send(&apps[0]).await?;
        tell("the first asks again", Ok(&again));
        let _ = again.detach();
        second?.release().await?;
        let third = apps[2].acquire(PRODUCT).send().await;
        tell("the third asks when the second is gone", third.as_ref());
        let seats = world.operator().operator().seats(Some(PRODUCT)).await?.seats;
        let seats: Vec<_> = seats.iter().map(|seat| (seat.seat, &seat.holder)).collect();
        told.borrow_mut().push(format!("taken: {seats:?}"));
        first?.release().await?;
        third?.release().await?;
        Ok(())
    });
    effects.take()
}

/// Balancers keep nothing that a seat depends on.
#[test]
fn the_same_calls_have_the_same_effects_with_no_one_and_two_balancers() {
    let straight = effects(Way::Straight);
    assert_eq!(straight.len(), 6, "{straight:#?}");
    for way in [Way::ThroughOne, Way::ThroughTheActive, Way::ThroughBoth] {
        assert_eq!(effects(way), straight, "{way:?}");
    }
}

/// The network parts the pair, and both take the address: a program asks through
/// one, and its copy through the other.
#[test]
fn one_request_through_two_active_balancers_takes_one_seat() {
    play(81, async |world| {
        opens(&world, 2).await;
        let apps = ["line-1"; 2].map(|name| world.application_at_the_door(name));
        world.misplace(Some(Misplaced::Both));
        sleep(ms(300)).await;
        let request = Request::mint(&apps[0]).await?;
        let (one, other) = tokio::join!(request.send(&apps[0]), request.send(&apps[1]));
        is_one_seat(&world, one?, other?).await
    });
}

/// No balancer has the address for a while. Who asks is served when one has it
/// again, and who holds a seat has it still.
#[test]
fn an_address_that_nobody_has_costs_no_seat() {
    play(82, async |world| {
        opens(&world, 2).await;
        let app = world.application_at_the_door("line-1");
        let held = app.acquire(PRODUCT).ttl(Duration::from_secs(60)).send().await?;
        let request = Request::mint(&app).await?;
        world.misplace(Some(Misplaced::Neither));
        sleep(ms(300)).await;
        let back = async {
            sleep(ms(4_000)).await;
            world.misplace(None);
        };
        let (late, ()) = tokio::join!(request.send(&app), back);
        let late = late?;
        assert!(late.token() > held.token());
        let operator = world.operator().operator();
        assert_eq!(operator.seats(Some(PRODUCT)).await?.seats.len(), 2);
        held.release().await?;
        late.release().await?;
        Ok(())
    });
}

/// The address goes to and fro while a program takes and gives back the only
/// seat: none of its requests is refused, and no seat stays taken.
#[test]
fn an_address_that_flaps_leaves_no_seat_behind() {
    play(83, async |world| {
        opens(&world, 1).await;
        let app = world.application_at_the_door("line-1");
        let flapping = async {
            for _ in 0..8 {
                world.misplace(Some(Misplaced::Other));
                sleep(ms(350)).await;
                world.misplace(None);
                sleep(ms(350)).await;
            }
        };
        let working = async {
            for _ in 0..40 {
                app.acquire(PRODUCT).ttl(Duration::from_secs(60)).send().await?.release().await?;
                sleep(ms(50)).await;
            }
            Ok::<_, Box<dyn std::error::Error>>(())
        };
        let ((), worked) = tokio::join!(flapping, working);
        worked?;
        let operator = world.operator().operator();
        assert_eq!(operator.seats(Some(PRODUCT)).await?.seats.len(), 0);
        Ok(())
    });
}

/// The pair hears itself again and one gives the address up; a neighbor's ARP
/// table still names that one, and nobody answers there. The program asks on and
/// gets what it asked for, once.
#[test]
fn a_stale_arp_entry_after_a_split_brain_delays_and_doubles_nothing() {
    play(86, async |world| {
        opens(&world, 2).await;
        let apps = ["line-1"; 2].map(|name| world.application_at_the_door(name));
        world.misplace(Some(Misplaced::Both));
        sleep(ms(300)).await;
        let request = Request::mint(&apps[0]).await?;
        world.misplace(None);
        sleep(ms(300)).await;
        let healed = world.now();
        let sent = async |app: &Client| {
            let seat = request.send(app).await;
            (seat, world.now() - healed)
        };
        let ((one, first), (other, second)) = tokio::join!(sent(&apps[0]), sent(&apps[1]));
        let (quick, slow) = (first.min(second), first.max(second));
        assert!(quick < ms(500) && slow > ms(1_000), "one had the wrong door: {quick:?}, {slow:?}");
        is_one_seat(&world, one?, other?).await
    });
}

/// The balancers do not reach the leader, and one follower does not either. Only the
/// other can hand a request on, and everybody is sent there. Later it leads.
#[test]
fn a_follower_that_does_not_hear_its_leader_is_sent_nobody() {
    play(84, async |world| {
        opens(&world, 1).await;
        let leader = world.leader().await;
        let [deaf, linked] = others(leader);
        world.part(leader, deaf);
        world.part_from_balancers(leader);
        for (pause, leads) in [(ms(2_000), leader), (ms(3_000), linked)] {
            sleep(pause).await;
            for number in 0..6 {
                let app = world.application_at_the_door(&format!("line-{number}"));
                app.acquire(PRODUCT).fail_fast().send().await?.release().await?;
            }
            assert!(world.leads(leads), "node-{leads} does not lead");
        }
        Ok(())
    });
}

/// The active balancer dies while it has a request in its hands, at each of the
/// moments that there are between its sending and its answer.
#[test]
fn a_standby_promoted_in_the_middle_of_a_request_serves_it_once() {
    play(85, async |world| {
        opens(&world, 2).await;
        for moment in 0..12 {
            let app = world.application_at_the_door("line-1");
            let request = Request::mint(&app).await?;
            let active = world.active_balancer().await;
            let dying = async {
                sleep(ms(moment)).await;
                world.crash_balancer(active).await;
            };
            let (one, ()) = tokio::join!(request.send(&app), dying);
            let again = request.send(&app).await?;
            is_one_seat(&world, one?, again).await?;
            world.revive_balancer(active).await;
            // It may be the preferred one, which takes the address back.
            sleep(ms(1_000)).await;
        }
        Ok(())
    });
}

/// A leader that is cut off goes on believing that it leads, and its callers reach it.
#[test]
fn a_plain_channel_does_not_stay_with_a_node_that_is_cut_off() {
    play(29, async |world| {
        opens(&world, 1).await;
        let channel = world.channel("robot").await;
        let cancel = async || {
            let request = CancelRequest { lease: vec![7; 16] };
            channel.clone().cancel(request).await
        };
        cancel().await?;
        let leader = world.leader().await;
        world.isolate(leader);
        assert!(cancel().await.is_err(), "it is with the leader");
        world.until("its calls are answered", async || cancel().await.ok()).await;
        world.rejoin(leader);
        Ok(())
    });
}
