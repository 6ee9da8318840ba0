//! Servers that are down, busy, shutting down or without a quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tonic::Code;
use trine_client::connect::{Connecting, Connector};
use trine_client::testing::{Fault, NO_QUORUM, OUTCOME_UNKNOWN, Plaintext, TERM_UNSIGNED};
use trine_client::{AcquireError, CallError, Endpoint, Options, Outcome, Reason};

use super::support::{CountingConnector, PRODUCT, client, cluster, connect, eventually};

#[tokio::test]
async fn an_acquire_fails_over_from_a_node_that_is_down() {
    let cluster = cluster(1, 1).await;
    let mut endpoints = vec![closed_port().await];
    endpoints.extend(cluster.endpoints());
    let options = Options::new(endpoints, Arc::new(Plaintext));
    let client = connect(options).await;
    let seat = client.acquire(PRODUCT).send().await.unwrap();
    assert!(seat.standing().is_usable());
}

#[tokio::test]
async fn an_acquire_is_not_done_if_no_server_is_reachable() {
    let options = Options::new(vec![closed_port().await], Arc::new(Plaintext))
        .patience(Duration::from_millis(300));
    let error = connect(options).await.acquire(PRODUCT).send().await.unwrap_err();
    assert!(matches!(error, AcquireError::NotDone(_)), "{error}");
    assert_eq!(error.reason(), Reason::Unreachable);
}

/// A connector that delays handshakes: by `handshakes[0]` with `first`, else by `handshakes[1]`.
struct Stalling {
    first: Endpoint,
    handshakes: [Duration; 2],
    dials: CountingConnector,
    pending: AtomicBool,
}

impl Connector for Stalling {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        let connecting = self.dials.connect(endpoint);
        Box::pin(async move {
            self.pending.store(true, Ordering::Relaxed);
            tokio::time::sleep(self.handshakes[usize::from(*endpoint != self.first)]).await;
            self.pending.store(false, Ordering::Relaxed);
            connecting.await
        })
    }

    fn is_in_handshake(&self) -> bool {
        self.pending.load(Ordering::Relaxed)
    }
}

/// The connect timeout is 1.25 s.
#[tokio::test]
async fn after_a_stalled_handshake_the_next_dial_has_an_extended_timeout() {
    let (busy, frozen) = (Duration::from_secs(3), Duration::from_secs(3_600));
    for (servers, handshakes) in [(1, [busy; 2]), (2, [busy; 2]), (2, [frozen, Duration::ZERO])] {
        let cluster = cluster(servers, 1).await;
        let (first, dials) = (cluster.endpoints()[0].clone(), CountingConnector::default());
        let stalling = Stalling { first, handshakes, dials: dials.clone(), pending: false.into() };
        let client = connect(Options::new(cluster.endpoints(), Arc::new(stalling))).await;
        client.whoami().await.unwrap();
        assert_eq!(dials.0.load(Ordering::Relaxed), 2, "{servers} servers, {handshakes:?}");
    }
}

#[tokio::test]
async fn a_busy_server_is_waited_for_while_the_other_is_down() {
    let cluster = cluster(1, 1).await;
    let first = cluster.endpoints()[0].clone();
    let endpoints = vec![first.clone(), closed_port().await];
    let handshakes = [Duration::from_secs(3), Duration::ZERO];
    let stalling =
        Stalling { first, handshakes, dials: CountingConnector::default(), pending: false.into() };
    connect(Options::new(endpoints, Arc::new(stalling))).await.whoami().await.unwrap();
}

/// The retry deadline is shorter than the attempt timeout, so only a ping can cause the failover.
#[tokio::test]
async fn a_call_fails_over_from_an_unresponsive_server_before_its_timeout() {
    let cluster = cluster(1, 2).await;
    let server = cluster.endpoints()[0].clone();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relayed = Endpoint::new("127.0.0.1", listener.local_addr().unwrap().port());
    let wait = Duration::from_secs(4);
    let options = Options::new(vec![relayed, server.clone()], Arc::new(Plaintext));
    let client = connect(options.answer_within(wait).patience(wait.mul_f64(0.95))).await;
    let (accepted, dialed) = tokio::join!(
        async {
            let (mut near, _) = listener.accept().await.unwrap();
            let mut far = Plaintext.connect(&server).await.unwrap();
            let relay = tokio::io::copy_bidirectional(&mut near, &mut far);
            tokio::time::timeout(wait, relay)
                .await
                .expect_err("the relayed connection must stay open");
            (near, far)
        },
        client.whoami()
    );
    dialed.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    let (one, other) = tokio::join!(client.acquire(PRODUCT).send(), client.acquire(PRODUCT).send());
    assert_ne!(one.unwrap().token(), other.unwrap().token());
    drop(accepted);
}

/// The first server stalls for a while, and the second is down.
#[tokio::test]
async fn a_connection_that_was_silent_for_a_while_is_used_again() {
    let cluster = cluster(1, 1).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relayed = Endpoint::new("127.0.0.1", listener.local_addr().unwrap().port());
    let mut far = Plaintext.connect(&cluster.endpoints()[0]).await.unwrap();
    let wait = Duration::from_secs(4);
    tokio::spawn(async move {
        let (mut near, _) = listener.accept().await.unwrap();
        drop(listener);
        let mut relay = std::pin::pin!(tokio::io::copy_bidirectional(&mut near, &mut far));
        drop(tokio::time::timeout(wait, &mut relay).await);
        tokio::time::sleep(Duration::from_secs(3)).await;
        relay.await
    });
    let options = Options::new(vec![relayed, closed_port().await], Arc::new(Plaintext));
    let client = connect(options.answer_within(wait)).await;
    client.whoami().await.unwrap();
    tokio::time::sleep(wait + Duration::from_millis(500)).await;
    client.acquire(PRODUCT).send().await.unwrap().release().await.unwrap();
}

async fn closed_port() -> Endpoint {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    Endpoint::new("127.0.0.1", listener.local_addr().unwrap().port())
}

#[tokio::test]
async fn an_acquire_is_retried_until_the_quorum_returns() {
    let cluster = Arc::new(cluster(2, 1).await);
    let client = client(&cluster).await;
    cluster.everywhere(Some(NO_QUORUM));
    let shared = Arc::clone(&cluster);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(500)).await;
        shared.everywhere(None);
    });
    client.acquire(PRODUCT).send().await.unwrap().release().await.unwrap();
}

/// Connections are replaced after 0, 0.25, 0.75 and 1.75 s at the earliest.
#[tokio::test]
async fn without_a_quorum_connections_are_replaced_with_exponential_backoff() {
    for fault in [NO_QUORUM, OUTCOME_UNKNOWN] {
        let (cluster, dials) = (cluster(1, 1).await, CountingConnector::default());
        let options = Options::new(cluster.endpoints(), Arc::new(dials.clone()));
        let client = connect(options.patience(Duration::from_secs(3))).await;
        let seat = client.acquire(PRODUCT).send().await.unwrap();
        cluster.everywhere(Some(fault));
        seat.release().await.unwrap_err();
        let replaced = dials.0.load(Ordering::Relaxed) - 1;
        assert!(
            (2..=4).contains(&replaced),
            "{replaced} new connections in {} calls",
            cluster.calls(0)
        );
    }
}

/// Like a lost quorum, these errors affect all requests and may end at any time.
#[tokio::test]
async fn differing_epochs_or_ledgers_are_retried_unless_the_request_fails_fast() {
    for reason in ["EPOCHS_DIFFER", "LEDGERS_DIFFER"] {
        let cluster = Arc::new(cluster(2, 1).await);
        let client = client(&cluster).await;
        cluster.everywhere(Some(Fault::Fail(Code::Unavailable, reason, Outcome::NotDone)));
        let error = client.acquire(PRODUCT).fail_fast().send().await.unwrap_err();
        assert!(matches!(error, AcquireError::NotDone(_)), "{error}");
        assert_eq!(error.reason().to_string(), reason);
        let shared = Arc::clone(&cluster);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(500)).await;
            shared.everywhere(None);
        });
        client.acquire(PRODUCT).send().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_fail_fast_acquire_is_not_retried_without_a_quorum() {
    let cluster = cluster(2, 1).await;
    let client = client(&cluster).await;
    client.whoami().await.unwrap();
    cluster.everywhere(Some(NO_QUORUM));
    let error = client.acquire(PRODUCT).fail_fast().send().await.unwrap_err();
    assert!(matches!(error, AcquireError::NotDone(_)), "{error}");
    assert_eq!(error.reason(), Reason::NoQuorum);
    assert_eq!(cluster.calls(0) + cluster.calls(1), 1);
}

#[tokio::test]
async fn an_acquire_is_retried_until_the_license_is_signed_for_the_raft_term() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    client.whoami().await.unwrap();
    cluster.once(0, TERM_UNSIGNED);
    cluster.once(0, TERM_UNSIGNED);
    let _seat = client.acquire(PRODUCT).send().await.unwrap();
    assert_eq!(cluster.calls(0), 3);
}

/// A node replies within 1.9 s, if only with an unknown outcome. The default timeout must be long
/// enough for that reply.
#[tokio::test]
async fn the_default_timeout_allows_for_the_slowest_reply_of_a_node() {
    let cluster = cluster(1, 1).await;
    let client = connect(cluster.options()).await;
    client.whoami().await.unwrap();
    cluster.once(0, Fault::Slow(Duration::from_millis(1_900)));
    let _seat = client.acquire(PRODUCT).send().await.unwrap();
    assert_eq!(cluster.calls(0), 1);
}

/// The virtual IP moves while a reply is in flight, and the connection is not reset. The client
/// retries, although its timeout is an hour.
#[tokio::test]
async fn a_call_is_retried_if_its_reply_is_lost_when_the_virtual_ip_moves() {
    let cluster = cluster(1, 1).await;
    let hour = Duration::from_secs(3_600);
    let client = connect(cluster.options().answer_within(hour).patience(hour)).await;
    // The same applies to a request that would wait for a seat.
    for wait in [Duration::ZERO, hour] {
        let (calls, grants) = (cluster.calls(0), cluster.grants());
        cluster.once(0, Fault::Moved);
        let seat = client.acquire(PRODUCT).wait(wait).send();
        let seat = tokio::time::timeout(Duration::from_secs(60), seat).await;
        let seat = seat.expect("the call must be retried within a minute").unwrap();
        assert_eq!((cluster.calls(0), cluster.grants()), (calls + 2, grants + 1));
        seat.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_leader_hint_is_followed() {
    let cluster = cluster(3, 1).await;
    let client = client(&cluster).await;
    cluster.always(0, Some(Fault::NotLeader(2)));
    let _seat = client.acquire(PRODUCT).send().await.unwrap();
    assert_eq!((cluster.calls(0), cluster.calls(1)), (1, 0));
}

#[tokio::test]
async fn a_connection_is_replaced_after_a_goaway() {
    let cluster = cluster(1, 3).await;
    let client = client(&cluster).await;
    let _one = client.acquire(PRODUCT).send().await.unwrap();
    cluster.go_away(0);
    let _two = client.acquire(PRODUCT).send().await.unwrap();
    assert_eq!(cluster.grants(), 2);
}

/// A server without the operator service is distinguished from one that does not respond.
#[tokio::test]
async fn a_call_that_the_server_does_not_know_is_definitely_not_done() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let error = client.operator().status().await.unwrap_err();
    assert!(matches!(error, CallError::NotDone(_)), "{error}");
    assert_eq!(error.code(), "INVALID");
    assert!(error.to_string().contains("the fake cluster does not support"), "{error}");
}

#[tokio::test]
async fn a_server_without_sessions_gets_unary_calls() {
    let cluster = cluster(1, 1).await;
    cluster.know_sessions(false);
    let client = client(&cluster).await;
    for _ in 0..3 {
        client.acquire(PRODUCT).send().await.unwrap().release().await.unwrap();
    }
    assert_eq!(cluster.calls(0), 6, "each call must reach the server once");
}

/// The calls in flight at the GOAWAY are retried, and none ends with an unknown outcome.
#[tokio::test]
async fn concurrent_calls_all_succeed_across_a_goaway() {
    let cluster = cluster(1, 100).await;
    let client = client(&cluster).await;
    let tasks: Vec<_> = (0..100)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.acquire(PRODUCT).fail_fast().send().await })
        })
        .collect();
    cluster.go_away(0);
    for one in tasks {
        one.await.unwrap().unwrap().release().await.unwrap();
    }
    assert_eq!(cluster.grants(), 100);
}

/// Each request retries independently, but they share the result of the last connection attempt.
#[tokio::test]
async fn concurrent_calls_to_a_dead_server_share_their_dials() {
    let dialed = CountingConnector::default();
    let options = Options::new(vec![closed_port().await], Arc::new(dialed.clone()))
        .patience(Duration::from_millis(300));
    let client = connect(options).await;
    let tasks: Vec<_> = (0..500)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.acquire(PRODUCT).send().await })
        })
        .collect();
    for one in tasks {
        one.await.unwrap().unwrap_err();
    }
    let dials = dialed.0.load(Ordering::Relaxed);
    assert!(dials < 500, "expected shared dials, got {dials}");
}

/// A server processes 256 calls of a session at once, and closes a connection that sends many more.
#[tokio::test]
async fn a_session_has_at_most_256_calls_in_flight() {
    let cluster = cluster(1, 300).await;
    let client = connect(cluster.options()).await;
    cluster.always(0, Some(Fault::Slow(Duration::from_secs(2))));
    let tasks: Vec<_> = (0..300)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.acquire(PRODUCT).send().await })
        })
        .collect();
    eventually(|| cluster.calls(0) >= 256).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(cluster.calls(0), 256);
    for one in tasks {
        drop(one.await.unwrap().unwrap());
    }
}
