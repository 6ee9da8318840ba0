//! A seat that takes a new lease when its own has ended.

use std::time::Duration;

use tonic::Code;
use trine_client::testing::{FakeCluster, Fault, NO_QUORUM};
use trine_client::{Client, Loss, Outcome, Reason, Seat, Standing};

use super::support::{PRODUCT, client, cluster, eventually};

const MINUTE: Duration = Duration::from_secs(60);

async fn take(client: &Client) -> Seat {
    client.acquire(PRODUCT).ttl(Duration::from_secs(3)).send().await.unwrap()
}

/// The lease expires, another seat takes its place, and `seat` queues behind it.
async fn displace(cluster: &FakeCluster, client: &Client, seat: &Seat) -> Seat {
    cluster.skip(MINUTE);
    let other = client.acquire(PRODUCT).send().await.unwrap();
    eventually(|| {
        matches!(seat.standing(), Standing::Overdue { why: Some(why) } if why.reason == Reason::NoSeatFree)
    })
    .await;
    other
}

#[tokio::test]
async fn a_seat_is_reacquired_with_a_new_token_after_each_long_outage() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = take(&client).await;
    for _ in 0..2 {
        let token = seat.token();
        cluster.everywhere(Some(NO_QUORUM));
        assert!(matches!(seat.must_stop().await, Standing::Overdue { .. }));
        cluster.skip(MINUTE);
        cluster.everywhere(None);
        seat.until_usable().await.unwrap();
        assert!(seat.token() > token);
        assert_eq!((seat.current_grant().token, cluster.seats_held(PRODUCT)), (seat.token(), 1));
    }
    seat.release().await.unwrap();
    assert_eq!(cluster.seats_held(PRODUCT), 0);
}

#[tokio::test]
async fn a_seat_that_another_has_taken_is_not_usable_until_it_is_free() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = take(&client).await;
    let other = displace(&cluster, &client, &seat).await;
    let token = other.token();
    other.release().await.unwrap();
    seat.until_usable().await.unwrap();
    assert!(seat.token() > token);
    drop(seat);
    eventually(|| cluster.seats_held(PRODUCT) == 0).await;
}

#[tokio::test]
async fn releasing_a_waiting_seat_leaves_the_queue() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = take(&client).await;
    let _other = displace(&cluster, &client, &seat).await;
    seat.release().await.unwrap();
    eventually(|| cluster.waiting(PRODUCT) == 0).await;
    assert_eq!(cluster.grants(), 2);
}

#[tokio::test]
async fn activity_keeps_an_idle_seat_during_the_notice_period_and_reacquires_it_afterward() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(6)).send().await.unwrap();
    let (token, mut watch) = (seat.token(), seat.watch());
    let idle = || Fault::Fail(Code::FailedPrecondition, "SEAT_IDLE", Outcome::Refused);
    seat.report_activity();
    cluster.once(0, idle());
    watch.wait_for(|standing| matches!(standing, Standing::AtRisk { .. })).await.unwrap();
    seat.report_activity();
    watch.wait_for(|standing| matches!(standing, Standing::Held { .. })).await.unwrap();
    assert_eq!(seat.token(), token);

    cluster.once(0, idle());
    let stopped = seat.must_stop().await;
    assert!(
        matches!(stopped, Standing::Overdue { why: Some(why) } if why.reason == Reason::SeatIdle)
    );
    eventually(|| cluster.seats_held(PRODUCT) == 0).await;
    seat.report_activity();
    seat.until_usable().await.unwrap();
    assert!(seat.token() > token);
}

#[tokio::test]
async fn a_revocation_and_a_deny_rule_are_final_and_an_expired_license_is_not() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let revoked = take(&client).await;
    cluster.revoke(revoked.token());
    assert!(matches!(revoked.lost().await, Loss::Revoked(_)));
    revoked.release().await.unwrap();

    let seat = take(&client).await;
    let other = displace(&cluster, &client, &seat).await;
    let expired = Fault::Fail(Code::FailedPrecondition, "LICENSE_EXPIRED", Outcome::Refused);
    cluster.everywhere(Some(expired));
    eventually(|| {
        matches!(seat.standing(), Standing::Overdue { why: Some(why) } if why.reason == Reason::LicenseExpired)
    })
    .await;
    other.detach();
    cluster.skip(MINUTE);
    cluster.everywhere(None);
    seat.until_usable().await.unwrap();

    let denied = Fault::Fail(Code::FailedPrecondition, "POLICY_DENIED", Outcome::Refused);
    cluster.everywhere(Some(denied));
    let loss = seat.lost().await;
    assert!(matches!(&loss, Loss::Ended(why) if why.reason == Reason::PolicyDenied), "{loss:?}");
}

#[tokio::test]
async fn a_wait_covers_an_outage() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    cluster.everywhere(Some(NO_QUORUM));
    let patience = Duration::from_millis(100);
    let repair = async {
        tokio::time::sleep(10 * patience).await;
        cluster.everywhere(None);
    };
    let (seat, ()) =
        tokio::join!(client.acquire(PRODUCT).patience(patience).wait(MINUTE).send(), repair);
    assert!(seat.unwrap().standing().is_usable());
}
