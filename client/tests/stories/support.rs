//! Helpers for the scenario tests: a fake cluster, a client with short timeouts, and a recorder.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use trine_client::clock::Moment;
use trine_client::connect::{Connecting, Connector};
use trine_client::observe::{Attempt, Call, Observer, Reply};
use trine_client::testing::{FakeCluster, Plaintext};
use trine_client::{Client, Endpoint, Failure, Options};
use wire::v1::AcquireRequest;

pub(crate) const PRODUCT: &str = "cad-pro";

pub(crate) async fn cluster(listeners: usize, seats: usize) -> FakeCluster {
    let cluster = FakeCluster::start(listeners).await.expect("a loopback port is free");
    cluster.sell(PRODUCT, seats);
    cluster
}

/// Connects with a short attempt timeout, so that an unanswered call does not slow a test down.
pub(crate) async fn client(cluster: &FakeCluster) -> Client {
    connect(short_timeout_options(cluster)).await
}

pub(crate) fn short_timeout_options(cluster: &FakeCluster) -> Options {
    cluster.options().answer_within(Duration::from_millis(400))
}

/// Returns options with the address of only one listener.
pub(crate) fn one_listener(cluster: &FakeCluster, listener: usize) -> Options {
    Options::new(vec![cluster.endpoints()[listener].clone()], Arc::new(Plaintext))
}

pub(crate) async fn connect(options: Options) -> Client {
    Client::connect(options).await.expect("the options are valid")
}

/// Polls until `condition` is true. Panics after ten seconds.
pub(crate) async fn eventually(condition: impl Fn() -> bool) {
    for _ in 0..1_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the condition was still false after ten seconds");
}

/// An observer that records each request, with its endpoint and time.
#[derive(Default)]
pub(crate) struct Recorder {
    sent: Mutex<Vec<(Call, Endpoint, Moment)>>,
    /// The number of attempts that have succeeded, failed or timed out.
    pub(crate) ended: AtomicUsize,
}

impl Observer for Recorder {
    fn sent(&self, attempt: &Attempt<'_>) {
        let Attempt { endpoint, call, sent, .. } = *attempt;
        self.sent.lock().unwrap().push((call.clone(), endpoint.clone(), sent));
    }

    fn answered(&self, attempt: &Attempt<'_>, answer: Result<&Reply, &Failure>, now: Moment) {
        self.ended.fetch_add(1, Ordering::Relaxed);
        assert!(now >= attempt.sent);
        if let Ok(reply) = answer {
            assert_eq!(reply.envelope().is_none(), matches!(reply, Reply::Clock(_)));
        }
    }
}

impl Recorder {
    /// Returns the acquire requests sent so far, with their endpoints.
    pub(crate) fn acquires(&self) -> Vec<(AcquireRequest, Endpoint)> {
        let sent = self.sent.lock().unwrap();
        sent.iter()
            .filter_map(|(call, endpoint, _)| match call {
                Call::Acquire(request) => Some((request.clone(), endpoint.clone())),
                _ => None,
            })
            .collect()
    }

    /// Returns when each renewal was sent, and whether it said that the hold had ended.
    pub(crate) fn renewals(&self) -> Vec<(Moment, bool)> {
        let sent = self.sent.lock().unwrap();
        sent.iter()
            .filter_map(|(call, _, at)| match call {
                Call::Renew(request) => Some((*at, request.hold_ended)),
                _ => None,
            })
            .collect()
    }
}

/// A connector that counts its connection attempts.
#[derive(Clone, Default)]
pub(crate) struct CountingConnector(pub(crate) Arc<AtomicU64>);

impl Connector for CountingConnector {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Plaintext.connect(endpoint)
    }
}
