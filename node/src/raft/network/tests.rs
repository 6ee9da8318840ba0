//! Tests of the Raft client against fake peers.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use license::product::NodeId;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::net::listener::Stream as PeerStream;
use crate::peer::fencing::Fencing;
use crate::peer::handshake::origin::KnownOrigin;
use crate::peer::pool::{Dial, Dialing, Incarnation};
use crate::raft::{Entry, EntryPayload, log_id};
use crate::store::log::Log;
use crate::store::sim_disk::Platter;
use crate::store::state_machine::Machine;

const SNAPSHOTS: Snapshots = Snapshots { every: 100, log_kept: 10 };

/// A peer that refuses every message as reordered, and counts the messages.
struct AbortingPeer(Arc<AtomicU32>);

impl Dial for AbortingPeer {
    fn dial(&self, _: u64, _: &str) -> Dialing {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let received = self.0.clone();
        tokio::spawn(async move {
            let refuse = service_fn(move |_| {
                received.fetch_add(1, Ordering::SeqCst);
                let aborted = Status::aborted("a later message came before this one");
                std::future::ready(Ok::<_, Infallible>(aborted.into_http::<String>()))
            });
            let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            drop(serving.serve_connection(TokioIo::new(far), refuse).await);
        });
        Box::pin(async move { Ok(Box::new(near) as Box<dyn PeerStream>) })
    }
}

/// A peer that accepts every snapshot. It replies with this vote, and spends this time per chunk.
struct SnapshotPeer(Vote, Duration);

impl Dial for SnapshotPeer {
    fn dial(&self, _: u64, _: &str) -> Dialing {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let Self(vote, per_chunk) = *self;
        tokio::spawn(async move {
            let take = service_fn(move |request| async move {
                let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
                Ok::<_, Infallible>(
                    grpc.client_streaming(SnapshotService(vote, per_chunk), request).await,
                )
            });
            let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            drop(serving.serve_connection(TokioIo::new(far), take).await);
        });
        Box::pin(async move { Ok(Box::new(near) as Box<dyn PeerStream>) })
    }
}

struct SnapshotService(Vote, Duration);

impl tonic::server::ClientStreamingService<Packed> for SnapshotService {
    type Response = Packed;
    type Future = BoxFuture<'static, Result<tonic::Response<Packed>, Status>>;

    fn call(&mut self, request: tonic::Request<tonic::Streaming<Packed>>) -> Self::Future {
        let Self(vote, per_chunk) = *self;
        Box::pin(async move {
            let mut chunks = request.into_inner();
            while chunks.message().await?.is_some() {
                tokio::time::sleep(per_chunk).await;
            }
            pack(&SnapshotAnswer(vote)).map(tonic::Response::new)
        })
    }
}

/// A peer that acknowledges every append after this delay.
#[derive(Clone, Copy)]
struct AppendPeer(Duration);

const INSTANT_PEER: AppendPeer = AppendPeer(Duration::ZERO);

impl Dial for AppendPeer {
    fn dial(&self, _: u64, _: &str) -> Dialing {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let answers = *self;
        tokio::spawn(async move {
            let answer = service_fn(move |request| async move {
                let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
                Ok::<_, Infallible>(grpc.streaming(answers, request).await)
            });
            let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            drop(serving.serve_connection(TokioIo::new(far), answer).await);
        });
        Box::pin(async move { Ok(Box::new(near) as Box<dyn PeerStream>) })
    }
}

impl tonic::server::StreamingService<Packed> for AppendPeer {
    type Response = Packed;
    type ResponseStream = BoxStream<'static, Result<Packed, Status>>;
    type Future = BoxFuture<'static, Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<tonic::Streaming<Packed>>) -> Self::Future {
        let Self(after) = *self;
        let answers = request.into_inner().then(move |append| async move {
            let append = AppendEntriesRequest::from(unpack::<Append>(&append?)?);
            tokio::time::sleep(after).await;
            let last = append.last_log_id();
            let promise = wire::peer::Promise { term: 1, held: last.map(|last| last.index) };
            let promises = vec![wire::peer::NodePromise { node: 2, promise: Some(promise) }];
            Ok(Packed { promises, ..pack(&StreamAnswer::Holds(last))? })
        });
        Box::pin(async move { Ok(tonic::Response::new(answers.boxed())) })
    }
}

/// Returns an append of `entries` entries of term 1 that follow index `previous`.
fn append(previous: u64, entries: u64) -> AppendEntriesRequest<TypeConfig> {
    let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: (previous > 0).then(|| log_id(1, previous)),
        entries: (previous + 1..=previous + entries).map(entry).collect(),
        leader_commit: None,
    }
}

/// Returns node 1's client for node 2, which connects through `dial`.
async fn node_1(dial: impl Dial) -> (PeerHandshakes, Network) {
    let machine = Machine::open(Platter::new().open()).await.expect("an empty disk");
    node_1_with(dial, &machine).await
}

async fn node_1_with(dial: impl Dial, machine: &Machine) -> (PeerHandshakes, Network) {
    let incarnation = Incarnation([1; 16]);
    let endpoints = Endpoints { peer: "node-2:22451".into(), client: "node-2:22450".into() };
    let known = [(2, endpoints.peer.clone())];
    let peers = Peers::new(1, known, Arc::new(dial), incarnation);
    let log = Log::open(Platter::new().open(), |_| {}).await.expect("an empty disk");
    let fencing = Fencing::new();
    let (node, links) = (NodeId(1), peers.clone());
    let handshakes = PeerHandshakes::new(
        node,
        incarnation,
        links,
        log.clone(),
        KnownOrigin::default,
        fencing.clone(),
    );
    assert!(fencing.clear());
    let speeds = Speeds::new(1, Default::default(), log.clone());
    let mut factory =
        Factory::new(peers, handshakes.clone(), machine.view(), log, SNAPSHOTS, speeds);
    (handshakes, factory.new_client(2, &endpoints).await)
}

/// A peer that accepts a snapshot is in the leader's term. The leader records that, because the
/// peer could vote in that term after a rollback (S21). The log position stays unknown. Nothing
/// is recorded for a peer that follows a newer leader.
#[tokio::test]
async fn an_accepted_snapshot_records_the_leaders_term_as_the_peers_watermark() {
    let ours = Vote::new_committed(5, 1);
    for (answered, recorded_term) in [(ours, 5), (Vote::new_committed(6, 3), 0)] {
        let (handshakes, mut network) = node_1(SnapshotPeer(answered, Duration::ZERO)).await;
        let snapshot = Snapshot {
            meta: crate::raft::SnapshotMeta::default(),
            snapshot: SnapshotBytes(vec![7; 10].into()),
        };
        let option = RPCOption::new(Duration::from_secs(5));
        let sent = network.full_snapshot(ours, snapshot, std::future::pending(), option).await;
        assert_eq!(sent.expect("the peer replies").vote, answered);
        assert_eq!(handshakes.remembered(2), Promise { term: recorded_term, held: None });
    }
}

/// A slow link or disk must not make the transfer restart forever.
#[tokio::test(start_paused = true)]
async fn a_snapshot_transfer_times_out_only_when_it_stalls() {
    let ours = Vote::new_committed(5, 1);
    let limit = Duration::from_secs(20);
    let send = async |per_chunk| {
        let (_, mut network) = node_1(SnapshotPeer(ours, per_chunk)).await;
        let snapshot = Snapshot {
            meta: crate::raft::SnapshotMeta::default(),
            snapshot: SnapshotBytes(vec![7; 15 << 20].into()),
        };
        let (never, option) = (std::future::pending(), RPCOption::new(limit));
        network.full_snapshot(ours, snapshot, never, option).await
    };
    let began = Instant::now();
    send(limit / 160).await.expect("a slow transfer completes");
    assert!(began.elapsed() > 2 * limit);
    let stalled = send(100 * limit).await.expect_err("a stalled transfer fails");
    assert!(stalled.to_string().contains("not accepted in time"), "{stalled}");
}

/// Raft purges no entry that a stream has yet to send. A stream on which the peer never catches
/// up must therefore end, or the log would grow without limit (S26). The first message is always
/// sent, because it may be only a heartbeat.
#[tokio::test]
async fn the_append_stream_ends_for_a_follower_far_behind_the_snapshot() {
    let covered = 10_000;
    let mut machine = Machine::open(Platter::new().open()).await.expect("an empty disk");
    let entry = Entry { log_id: log_id(1, covered), payload: EntryPayload::Blank };
    machine.apply(stream::iter([Ok((entry, None))])).await.expect("the entry is applied");
    machine.get_snapshot_builder().await.build_snapshot().await.expect("the snapshot is built");

    let lag_max = u64::from(SNAPSHOTS.every + SNAPSHOTS.log_kept);
    for (lag, stays_open) in [(lag_max, true), (lag_max + 1, false)] {
        let last = covered - lag;
        let (_, mut network) = node_1_with(INSTANT_PEER, &machine).await;
        let appends = [append(last - 1, 1), append(last, 1)];
        let appends = stream::iter(appends).chain(stream::pending());
        let option = RPCOption::new(Duration::from_secs(1));
        let mut answers = network.stream_append(appends, option).await.expect("the stream opens");
        answers
            .next()
            .await
            .expect("an answer")
            .expect("no RPC error")
            .expect("the append is accepted");
        let second = answers.next().await.expect("an answer or an error");
        assert_eq!(second.is_ok(), stays_open, "{lag} behind: {second:?}");
    }
}

/// An append can be sent just before the idle stream's timer fires.
#[tokio::test(start_paused = true)]
async fn an_append_on_an_idle_stream_gets_the_full_timeout() {
    let (_, mut network) = node_1(AppendPeer(APPEND_ANSWER_MAX / 2)).await;
    let later = stream::once(async {
        tokio::time::sleep(APPEND_ANSWER_MAX * 7 / 5).await;
        append(1, 1)
    });
    let appends = stream::iter([append(0, 1)]).chain(later).chain(stream::pending());
    let option = RPCOption::new(Duration::from_secs(1));
    let mut answers =
        network.stream_append(appends.boxed(), option).await.expect("the stream opens");
    for _ in 0..2 {
        answers
            .next()
            .await
            .expect("an answer")
            .expect("no timeout")
            .expect("the append is accepted");
    }
}

/// The target refuses a transfer request that an append has overtaken. Without a retry, the
/// cluster would wait for an election timeout.
#[tokio::test]
async fn an_overtaken_transfer_request_is_sent_again() {
    let received = Arc::new(AtomicU32::new(0));
    let (_, mut network) = node_1(AbortingPeer(received.clone())).await;

    let transfer = TransferLeaderRequest::new(Vote::new_committed(1, 1), 2, None);
    let result =
        network.transfer_leader(transfer, RPCOption::new(Duration::from_millis(400))).await;
    result.expect_err("the peer refuses every attempt");
    assert!(received.load(Ordering::SeqCst) > 1, "the request must be retried");
}

/// A peer behind a link that carries this many bytes a second to it, after a buffer of 1 MiB.
struct SlowLink<D>(D, u32);

impl<D: Dial> Dial for SlowLink<D> {
    fn dial(&self, id: u64, address: &str) -> Dialing {
        let (dialing, rate) = (self.0.dial(id, address), self.1);
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(1 << 20);
            let (mut from_us, mut to_us) = tokio::io::split(far);
            let (mut from_peer, mut to_peer) = tokio::io::split(dialing.await?);
            tokio::spawn(async move { tokio::io::copy(&mut from_peer, &mut to_us).await });
            tokio::spawn(async move {
                let mut packet = [0; 1_500];
                while let Ok(bytes @ 1..) = from_us.read(&mut packet).await {
                    tokio::time::sleep(Duration::from_secs(bytes as u64) / rate).await;
                    to_peer.write_all(&packet[..bytes]).await?;
                }
                std::io::Result::Ok(())
            });
            Ok(Box::new(near) as Box<dyn PeerStream>)
        })
    }
}

/// 2 Mbit/s and 128 kbit/s.
const SLOW_RATES: [u32; 2] = [250_000, 16_000];

#[tokio::test(start_paused = true)]
async fn large_appends_get_through_a_slow_link_and_the_timeouts_are_short_afterwards() {
    for rate in SLOW_RATES {
        let (_, mut network) = node_1(SlowLink(INSTANT_PEER, rate)).await;
        let mut attempt = async || {
            let small = stream::once(async {
                tokio::time::sleep(Duration::from_secs(100)).await;
                append(100_000, 1)
            });
            let appends = stream::iter([append(0, 100_000)]).chain(small).boxed();
            let answers = network.stream_append(appends, RPCOption::new(HEARTBEAT)).await;
            let Ok(answers) = answers else { return false };
            answers.filter(|answer| std::future::ready(answer.is_ok())).count().await == 2
        };
        assert!(!attempt().await, "a dead peer is noticed quickly");
        assert!(attempt().await || attempt().await || attempt().await, "at {rate} bytes/s");
        assert_eq!(network.extra_time.get(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_gets_through_a_slow_link() {
    let ours = Vote::new_committed(5, 1);
    for rate in SLOW_RATES {
        let (_, mut network) = node_1(SlowLink(SnapshotPeer(ours, Duration::ZERO), rate)).await;
        let mut failures = 0;
        loop {
            let snapshot = Snapshot {
                meta: crate::raft::SnapshotMeta::default(),
                snapshot: SnapshotBytes(vec![7; 4 << 20].into()),
            };
            let option = RPCOption::new(Duration::from_secs(60));
            let sent = network.full_snapshot(ours, snapshot, std::future::pending(), option).await;
            let Err(error) = sent else { break };
            failures += 1;
            assert!(failures <= 4, "at {rate} bytes/s: {error}");
        }
        assert!(network.speeds.has_slow_transfer(), "the leader keeps its log for the follower");
        tokio::time::sleep(network.extra_time.get()).await;
        assert!(!network.speeds.has_slow_transfer());
    }
}
