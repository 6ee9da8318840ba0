//! The life cycle of a seat: renewed, at risk, overdue, lost and released.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use trine_client::clock::{BootClock, Clock, Moment};
use trine_client::connect::{Connecting, Connector};
use trine_client::testing::{Fault, NO_QUORUM, Plaintext};
use trine_client::{Client, Endpoint, Loss, Options, Outcome, Reason, Standing};

use super::support::{
    CountingConnector, PRODUCT, Recorder, client, cluster, connect, eventually,
    short_timeout_options,
};

#[tokio::test]
async fn a_seat_renews_itself() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(1)).send().await.unwrap();
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!(seat.standing().is_usable());
    assert_eq!((cluster.seats_held(PRODUCT), cluster.grants()), (1, 1));
}

#[tokio::test]
async fn a_dropped_seat_is_released() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    drop(client.acquire(PRODUCT).send().await.unwrap());
    assert!(client.settle(Duration::from_secs(10)).await);
    assert_eq!(cluster.seats_held(PRODUCT), 0);
}

#[tokio::test]
async fn a_detached_seat_stays_held_and_can_be_renewed_and_released_manually() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let ticket = client.acquire(PRODUCT).send().await.unwrap().detach();
    assert!(client.settle(Duration::from_secs(10)).await);
    assert_eq!(cluster.seats_held(PRODUCT), 1);
    let renewal = client.renew(ticket).await.unwrap();
    assert_eq!(renewal.lasts, Duration::from_secs(30));
    client.release(ticket).await.unwrap();
    client.release(ticket).await.unwrap();
    assert_eq!(cluster.seats_held(PRODUCT), 0);
    assert_eq!(client.renew(ticket).await.unwrap_err().reason(), Reason::LeaseEnded);
}

/// Renewals get no reply. The application must be told to stop before the cluster can grant the
/// seat to another client.
#[tokio::test]
async fn must_stop_resolves_before_the_lease_expires() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(2)).send().await.unwrap();
    cluster.everywhere(Some(Fault::Hang));
    let standing = seat.must_stop().await;
    assert!(matches!(standing, Standing::Overdue { .. }), "{standing:?}");
    assert_eq!(cluster.seats_held(PRODUCT), 1, "the lease must outlast must_stop");
}

/// The outage ends before the lease does. The seat is at risk, and then held again under the same
/// lease.
#[tokio::test]
async fn a_seat_that_survived_an_outage_is_held_again() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(2)).send().await.unwrap();
    let mut watch = seat.watch();
    cluster.everywhere(Some(NO_QUORUM));
    watch.wait_for(|standing| matches!(standing, Standing::AtRisk { .. })).await.unwrap();
    assert!(seat.standing().is_usable());
    cluster.everywhere(None);
    watch.wait_for(|standing| matches!(standing, Standing::Held { .. })).await.unwrap();
    assert_eq!(cluster.grants(), 1);
}

#[tokio::test]
async fn a_seat_whose_lease_ended_takes_a_free_seat_and_is_lost_at_its_pause_limit() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let request = client.acquire(PRODUCT).ttl(Duration::from_secs(3)).pause_limit(Duration::ZERO);
    let seat = request.send().await.unwrap();
    let token = seat.token();
    cluster.skip(Duration::from_secs(60));
    eventually(|| seat.token() > token && seat.standing().is_usable()).await;
    cluster.skip(Duration::from_secs(60));
    let _other = client.acquire(PRODUCT).send().await.unwrap();
    let loss = seat.lost().await;
    let Loss::Ended(failure) = loss else { panic!("{loss:?}") };
    assert_eq!((failure.outcome, failure.reason), (Outcome::Refused, Reason::NoSeatFree));
}

#[tokio::test]
async fn a_revoked_seat_is_at_risk_then_lost_and_then_freed() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(2)).send().await.unwrap();
    cluster.revoke(seat.token());
    let mut watch = seat.watch();
    let risk = watch.wait_for(|standing| matches!(standing, Standing::AtRisk { .. })).await;
    assert!(
        matches!(&*risk.unwrap(), Standing::AtRisk { why, .. } if why.reason == Reason::SeatRevoked)
    );
    assert!(matches!(seat.lost().await, Loss::Revoked(_)));
    eventually(|| cluster.seats_held(PRODUCT) == 0).await;
}

/// As with any seat that ends, the application has a tenth of the hold to stop.
#[tokio::test]
async fn a_revoked_seat_is_not_released_until_the_application_drops_it() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(5)).send().await.unwrap();
    cluster.revoke(seat.token());
    assert!(matches!(seat.lost().await, Loss::Revoked(_)));
    assert!(client.settle(Duration::from_secs(10)).await);
    assert_eq!(cluster.seats_held(PRODUCT), 1, "the seat must stay taken until it is dropped");
    drop(seat);
    eventually(|| cluster.seats_held(PRODUCT) == 0).await;
}

/// The second connection takes a second to open.
struct SlowSecondDial(AtomicU64);

impl Connector for SlowSecondDial {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        Box::pin(async move {
            if self.0.fetch_add(1, Ordering::Relaxed) == 1 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Plaintext.connect(endpoint).await
        })
    }
}

/// The renewal also has to open a slow connection, which must not delay `must_stop`.
#[tokio::test]
async fn must_stop_resolves_on_time_while_a_renewal_is_in_flight() {
    let cluster = cluster(1, 1).await;
    let options = Options::new(cluster.endpoints(), Arc::new(SlowSecondDial(AtomicU64::new(0))));
    let client = connect(options).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(2)).send().await.unwrap();
    let Standing::Held { until } = seat.standing() else { panic!("{:?}", seat.standing()) };
    cluster.go_away(0);
    cluster.everywhere(Some(Fault::Hang));
    seat.must_stop().await;
    let late = BootClock.now().since(until);
    assert!(late < Duration::from_millis(200), "must_stop resolved {late:?} late");
}

/// This happens after `block_on(Client::connect(..))` in a temporary runtime.
#[test]
fn a_client_outlives_the_runtime_it_was_connected_in() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let main_runtime = runtime();
    let cluster = main_runtime.block_on(cluster(1, 1));
    let client = runtime().block_on(client(&cluster));
    main_runtime.block_on(async {
        let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(1)).send().await.unwrap();
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        assert!(seat.standing().is_usable());
        drop(seat);
        eventually(|| cluster.seats_held(PRODUCT) == 0).await;
    });
}

/// The program connects in a single-threaded runtime, and then stops driving that runtime.
#[test]
fn must_stop_resolves_even_if_the_runtime_that_renews_is_stalled() {
    let main_runtime = tokio::runtime::Runtime::new().unwrap();
    let stalled_runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = main_runtime.block_on(cluster(1, 1));
    let client = stalled_runtime.block_on(client(&cluster));
    main_runtime.block_on(async {
        let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(1)).send().await.unwrap();
        let status = tokio::time::timeout(Duration::from_secs(20), seat.must_stop()).await;
        assert!(matches!(status, Ok(Standing::Overdue { .. })), "{status:?}");
    });
}

/// The program has a runtime for each thread, and the thread that opened the connection exits.
#[test]
fn a_connection_outlives_the_runtime_of_the_call_that_dialed_it() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let (main_runtime, dialed) = (runtime(), CountingConnector::default());
    let cluster = main_runtime.block_on(cluster(1, 1));
    let options = Options::new(cluster.endpoints(), Arc::new(dialed.clone()));
    let client = main_runtime.block_on(connect(options));
    let take = async || client.acquire(PRODUCT).send().await.unwrap().detach();
    let ticket = runtime().block_on(take());
    let before = dialed.0.load(Ordering::Relaxed);
    main_runtime.block_on(client.release(ticket)).unwrap();
    assert_eq!(dialed.0.load(Ordering::Relaxed), before, "the connection must be reused");
}

/// A clock that counts its readings, and fails from the millionth on.
#[derive(Default)]
struct FailingClock(AtomicU64);

impl Clock for FailingClock {
    fn now(&self) -> Moment {
        match self.0.fetch_add(1, Ordering::Relaxed) {
            readings if readings < 1_000_000 => BootClock.now(),
            _ => Moment::NEVER,
        }
    }
}

#[tokio::test]
async fn a_failed_clock_does_not_cause_a_busy_loop() {
    let cluster = cluster(1, 1).await;
    let clock = Arc::new(FailingClock::default());
    let client = connect(short_timeout_options(&cluster).clock(clock.clone())).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(1)).send().await.unwrap();
    clock.0.store(1_000_000, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let readings = clock.0.load(Ordering::Relaxed) - 1_000_000;
    assert!(readings < 1_000, "the clock was read {readings} times");
    assert!(!seat.standing().is_usable());
}

/// A clock that simulates a suspend: it jumps ahead by this many seconds, but timers do not.
#[derive(Default)]
struct SuspendingClock(AtomicU64);

impl Clock for SuspendingClock {
    fn now(&self) -> Moment {
        BootClock.now() + Duration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

#[tokio::test]
async fn a_seat_is_unusable_after_a_long_suspend_until_it_is_renewed() {
    let cluster = cluster(1, 1).await;
    let clock = Arc::new(SuspendingClock::default());
    let client = connect(short_timeout_options(&cluster).clock(clock.clone())).await;
    let seat = client.acquire(PRODUCT).send().await.unwrap();
    cluster.everywhere(Some(NO_QUORUM));
    clock.0.store(3_600, Ordering::Relaxed);
    assert!(!seat.standing().is_usable());
    assert!(!seat.must_stop().await.is_usable());
    cluster.everywhere(None);
    let mut watch = seat.watch();
    watch.wait_for(Standing::is_usable).await.unwrap();
    assert_eq!(cluster.grants(), 1);
}

/// `must_stop` does not wait for the renewal that was in flight when the machine was suspended.
#[tokio::test]
async fn must_stop_resolves_on_resume_from_a_suspend_during_a_renewal() {
    let cluster = cluster(1, 1).await;
    let (recorder, clock) = (Arc::new(Recorder::default()), Arc::new(SuspendingClock::default()));
    let minute = Duration::from_secs(60);
    let options = short_timeout_options(&cluster).observer(recorder.clone()).clock(clock.clone());
    let client = connect(options.answer_within(minute)).await;
    let seat = client.acquire(PRODUCT).ttl(minute).send().await.unwrap();
    cluster.everywhere(Some(Fault::Hang));
    clock.0.store(25, Ordering::Relaxed);
    eventually(|| recorder.renewals().len() == 1).await;
    let ended = recorder.ended.load(Ordering::Relaxed);
    let suspend = async { clock.0.store(3_600, Ordering::Relaxed) };
    let (status, ()) = tokio::join!(seat.must_stop(), suspend);
    assert!(!status.is_usable());
    assert_eq!(
        recorder.ended.load(Ordering::Relaxed),
        ended,
        "the renewal must still be in flight"
    );
}

/// A lease may survive an outage although its holder had to stop. Renewals report whether it had
/// to, because a cluster that was restored from a backup must know.
#[tokio::test]
async fn a_renewal_says_whether_the_hold_had_ended() {
    let cluster = cluster(1, 1).await;
    let (recorder, clock) = (Arc::new(Recorder::default()), Arc::new(SuspendingClock::default()));
    let options = short_timeout_options(&cluster).observer(recorder.clone()).clock(clock.clone());
    let client = connect(options).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(2)).send().await.unwrap();
    cluster.everywhere(Some(NO_QUORUM));
    let Standing::Held { until } = seat.standing() else { panic!("{:?}", seat.standing()) };
    seat.must_stop().await;
    let renewals = || recorder.renewals();
    eventually(|| renewals().iter().any(|(_, hold_ended)| *hold_ended)).await;
    clock.0.store(3_600, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let renewals = renewals();
    assert!(renewals.iter().any(|(_, hold_ended)| !hold_ended), "{renewals:?}");
    for (sent, hold_ended) in renewals {
        let in_time = sent < until + Duration::from_millis(20);
        assert!(hold_ended || in_time, "sent at {sent:?}, held until {until:?}");
    }
}

#[test]
fn clients_and_seats_may_be_shared_between_threads() {
    fn shared<T: Send + Sync + 'static>() {}
    shared::<Client>();
    shared::<trine_client::Seat>();
    shared::<trine_client::Operator>();
}
