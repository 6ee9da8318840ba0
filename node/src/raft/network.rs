//! The client side of Raft's RPCs: openraft's network traits over gRPC.
//!
//! Every call has its own deadline, because a partition can drop packets and leave the connection
//! open. A reply is accepted only if the peer's watermark is at least what this node remembered
//! before it sent the request (S21).

mod extra_time;
mod outages;

use std::collections::VecDeque;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use ledger::Ledger;
use ledger::level::Level;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::{Code, Status};
use wire::peer::Packed;

use self::extra_time::ExtraTime;
use self::outages::Outages;
use super::message::{
    Append, AppendAnswer, SnapshotAnswer, SnapshotHeader, StreamAnswer, Transfer, TransferAnswer,
    VoteRequestMessage, VoteResponseMessage, pack, pack_entries, unpack,
};
use super::speed::{SYNC_MAX, Speeds};
use super::timing::HEARTBEAT;
use super::{Endpoints, LogId, Snapshot, TypeConfig, Vote, connectivity};
use crate::base::config::Snapshots;
use crate::peer::handshake::PeerHandshakes;
use crate::peer::pool::{Client, Peers, is_answer, never_sent};
use crate::store::log::Log;
use crate::store::state_machine::{SnapshotBytes, View};
use crate::store::watermark::Promise;

type RpcError = RPCError<TypeConfig>;

/// The size of one snapshot chunk. The receiver expects one every ten seconds, on a slow link too.
const CHUNK_BYTES: usize = 32 << 10;

/// The timeout for the reply to an append. It is extended for slow syncs and slow links.
///
/// A follower replies after its sync, which on a busy disk exceeds the heartbeat timeout. After a
/// timeout, the entries must be sent again on a new stream.
const APPEND_ANSWER_MAX: Duration = Duration::from_millis(500);

/// The retry interval of a leadership transfer request.
const TRANSFER_RETRY: Duration = Duration::from_millis(10);

/// Makes a [`Network`] for each peer.
pub(crate) struct Factory {
    peers: Peers,
    handshakes: PeerHandshakes,
    view: View,
    log: Log,
    lag_max: u64,
    outages: Outages,
    speeds: Speeds,
}

impl Factory {
    pub(crate) fn new(
        peers: Peers,
        handshakes: PeerHandshakes,
        view: View,
        log: Log,
        snapshots: Snapshots,
        speeds: Speeds,
    ) -> Self {
        let lag_max = u64::from(snapshots.log_kept) + u64::from(snapshots.every);
        Self { peers, handshakes, view, log, lag_max, outages: Outages::default(), speeds }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &Endpoints) -> Network {
        // Raft may learn of a node before the connection pool does.
        self.peers.meet(target, &node.peer);
        Network {
            id: target,
            client: self.peers.raft(target),
            peers: self.peers.clone(),
            target: format!("node-{target} at {node}"),
            handshakes: self.handshakes.clone(),
            view: self.view.clone(),
            log: self.log.clone(),
            lag_max: self.lag_max,
            outages: self.outages.clone(),
            speeds: self.speeds.clone(),
            extra_time: ExtraTime::default(),
            snapshot_in_transfer: None,
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Endpoints) -> Network {
        Network { is_for_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// The Raft client for one peer.
pub(crate) struct Network {
    /// `None` only for this node itself.
    client: Option<Client>,
    id: u64,
    peers: Peers,
    target: String,
    handshakes: PeerHandshakes,
    view: View,
    log: Log,
    /// How many entries the peer may lag behind the latest snapshot before its stream is ended.
    lag_max: u64,
    outages: Outages,
    speeds: Speeds,
    extra_time: ExtraTime,
    /// The snapshot being sent. Holding it between attempts keeps it in memory, so that Raft does
    /// not read it from disk for each one.
    snapshot_in_transfer: Option<SnapshotBytes>,
    /// Heartbeats are single calls; entries share a stream.
    is_for_heartbeats: bool,
}

impl Network {
    /// Returns the gRPC client, or an error while this node is fenced or the peer is too old.
    fn client(&self) -> Result<Client, Status> {
        self.handshakes.require_may_send(self.id)?;
        self.client.clone().ok_or_else(|| {
            Status::failed_precondition(format!("{} is this node itself", self.target))
        })
    }

    /// Returns the client for entries or a snapshot. A slow transfer gets a connection of its own,
    /// because heartbeats and keepalive pings would wait behind its data.
    fn transfer_client(&self) -> Result<Client, Status> {
        let (usual, extra) = (self.client()?, self.extra_time.get());
        let own = (!extra.is_zero()).then(|| self.peers.for_slow_transfer(self.id, extra));
        Ok(own.flatten().unwrap_or(usual))
    }

    /// Like [`Self::failed`], for a transfer that `began` then and has `outstanding` bytes unanswered.
    fn transfer_failed(&self, status: &Status, began: Instant, outstanding: usize) -> RpcError {
        if never_sent(status) {
            // A firewall may refuse new connections, and let the open one work.
            if self.speeds.has_just_answered(self.id) {
                self.extra_time.reset();
            }
        } else if status.code() == Code::DeadlineExceeded || !is_answer(status) {
            self.extra_time.broke_off(began.elapsed(), outstanding);
        }
        self.failed(status)
    }

    fn failed(&self, status: &Status) -> RpcError {
        self.peers.record_removal_notice(status);
        let what = format!("{}: {}", self.target, status.message());
        // A fenced node has sent nothing, and a reordered message is not an outage.
        if self.client().is_ok()
            && status.code() != Code::Aborted
            && self.outages.failed(self.id, status.message())
        {
            tracing::warn!(peer = self.target, error = status.message(), "a peer is failing");
        }
        let needs_hello = status.code() == Code::Unauthenticated;
        if needs_hello {
            self.handshakes.schedule_hello(self.id);
        }
        if never_sent(status) || needs_hello || self.client().is_err() {
            // `Unreachable` makes Raft back off, so a dead peer is not dialed in a tight loop.
            return Unreachable::from_string(what).into();
        }
        NetworkError::from_string(what).into()
    }

    /// Encodes a Raft message, and adds the known watermarks, the feature level, and this node's
    /// cluster id and restore epoch.
    fn pack(&self, message: &impl Serialize) -> Result<Packed, Status> {
        let (promises, level) = (self.handshakes.watermarks(), self.level().number().into());
        Ok(Packed { promises, level, origin: self.handshakes.origin(), ..pack(message)? })
    }

    /// Checks the peer's watermark and decodes its reply. `remembered` is the watermark that this
    /// node knew before it sent the request.
    fn check_and_decode<A: DeserializeOwned>(
        &self,
        answer: &Packed,
        remembered: Promise,
    ) -> Result<A, Status> {
        self.handshakes.compare(self.id, answer, remembered)?;
        if self.outages.answered(self.id) {
            tracing::info!(peer = self.target, "a peer has recovered");
        }
        unpack(answer)
    }

    fn level(&self) -> Level {
        self.view.look(Ledger::level)
    }

    /// Records the peer's watermark: it is in `term`, and has synced the log up to `last`.
    fn record_acknowledgment(&self, term: u64, last: Option<LogId>) {
        self.handshakes.note(self.id, Promise::new(term, last));
    }

    /// Makes a unary call that times out after `within`.
    async fn call<A, F>(
        &self,
        request: Result<Packed, Status>,
        timeout: Duration,
        send: impl FnOnce(Client, Packed) -> F,
    ) -> Result<A, RpcError>
    where
        A: DeserializeOwned,
        F: Future<Output = Result<tonic::Response<Packed>, Status>>,
    {
        let remembered = self.handshakes.remembered(self.id);
        let answer = async {
            let answer = send(self.client()?, request?).await?;
            self.peers.links().answered_by(self.id);
            self.check_and_decode(answer.get_ref(), remembered)
        };
        match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => answer.map_err(|status| self.failed(&status)),
            Err(_) => Err(self.failed(&Status::deadline_exceeded("no answer in time"))),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotBytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let term = request.vote.leader_id().term;
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let message = pack_append(self.level(), &self.handshakes, request);
        let (id, speeds, links) = (self.id, &self.speeds, self.peers.links());
        let answer: AppendAnswer = self
            .call(message, option.hard_ttl(), |mut client, message| async move {
                let mut request = tonic::Request::new(message);
                speeds.add_heartbeat_headers(request.metadata_mut());
                let reply = client.append_entries(request).await?;
                speeds.read_reply_headers(id, reply.metadata());
                connectivity::read_reply_headers(id, links, reply.metadata());
                Ok(reply)
            })
            .await?;
        let impossible = || self.failed(&Status::internal("a conflict before the first entry"));
        let result = answer.into_result(previous, last).ok_or_else(impossible)?;
        if let Ok(last) = result {
            self.record_acknowledgment(term, last);
        }
        Ok(result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        // The timeout in `option` suits a heartbeat, but is too short for entries.
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            // Wait for a request first. Otherwise empty streams would dial a dead peer in a loop.
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            if self.is_for_heartbeats {
                let answer = self.append_entries(first, option).await?;
                return Ok(stream::iter([Ok(answer)]).boxed());
            }
            // Raft purges nothing that a stream has yet to send, so a peer that answers in time
            // but never catches up would let the log grow without limit (S26).
            let lags = Arc::new(AtomicBool::new(false));
            let (view, lag_max, is_lagging) = (self.view.clone(), self.lag_max, lags.clone());
            let rest = input.take_while(move |append| {
                let lag = index(view.covered()).saturating_sub(index(append.prev_log_id));
                let lags = !append.entries.is_empty() && lag > lag_max;
                is_lagging.store(lags, Ordering::Relaxed);
                std::future::ready(!lags)
            });
            // All requests of a stream come from one leader, so they have the same term.
            let term = first.vote.leader_id().term;
            let unanswered = Unanswered::default();
            let (sent, id) = (unanswered.clone(), self.id);
            let handshakes = self.handshakes.clone();
            // The level is read once. `pack_entries` raises it for entries that need a higher one.
            let level = self.level();
            let outbound = stream::iter([first])
                .chain(rest)
                .map(move |request| {
                    // This node may be fenced while the stream is open.
                    handshakes.require_may_send(id)?;
                    let remembered = handshakes.remembered(id);
                    pack_append(level, &handshakes, request).inspect(|message| {
                        let bytes = message.body.len();
                        sent.all().push_back(Sent { at: Instant::now(), remembered, bytes });
                    })
                })
                // A request that is not sent ends the stream; Raft then starts another.
                .take_while(|message| std::future::ready(message.is_ok()))
                .filter_map(|message| std::future::ready(message.ok()));

            let (network, began) = (&*self, Instant::now());
            let answer_max = move || APPEND_ANSWER_MAX + network.extra_time.get();
            let opening = async { network.transfer_client()?.stream_append(outbound).await };
            let inbound = tokio::time::timeout(answer_max(), opening)
                .await
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("stream did not open")))
                .map_err(|status| network.transfer_failed(&status, began, unanswered.bytes()))?
                .into_inner();
            let answers = stream::unfold(Some(inbound), move |inbound| {
                let (unanswered, lags) = (unanswered.clone(), lags.clone());
                async move {
                    let mut inbound = inbound?;
                    let within = || answer_max() + network.speeds.delay_of(network.id);
                    let answer = next_answer(&mut inbound, &unanswered, within).await;
                    let Some(answer) = answer else {
                        // After a failure, Raft can purge its log and choose again what to send.
                        let why = "lags too far behind to be sent the log";
                        let lags = lags.load(Ordering::Relaxed).then(|| Status::out_of_range(why));
                        // The follower ends a stream that a heartbeat has overtaken. Without a
                        // failure, Raft treats that as a refusal and delays each further append.
                        let ended_early = !unanswered.all().is_empty();
                        let failure =
                            lags.or(ended_early.then(|| Status::aborted("the stream ended")));
                        return failure.map(|status| (Err(network.failed(&status)), None));
                    };
                    let answer = answer.and_then(|(answer, Sent { remembered, bytes, .. })| {
                        network.extra_time.answered(bytes + unanswered.bytes());
                        network.speeds.note_transfer(began, network.extra_time.get());
                        network.check_and_decode(&answer, remembered).map(StreamAnswer::into_result)
                    });
                    match answer {
                        Ok(answer) => {
                            if let Ok(last) = &answer {
                                network.record_acknowledgment(term, *last);
                            }
                            Some((Ok(answer), Some(inbound)))
                        }
                        Err(status) => Some((
                            Err(network.transfer_failed(&status, began, unanswered.bytes())),
                            None,
                        )),
                    }
                }
            });
            Ok(answers.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A late vote does no harm, so allow as much time as a slow disk may need.
        let within = option.hard_ttl() + 2 * SYNC_MAX;
        let request = VoteRequestMessage::from(request);
        let answer: VoteResponseMessage = self
            .call(self.pack(&request), within, |mut client, message| async move {
                client.vote(message).await
            })
            .await?;
        let answer = VoteResponse::from(answer);
        if answer.is_granted_to(&request.vote) {
            self.record_acknowledgment(request.vote.leader_id().term, None);
        }
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // Raft's election timer kept running while the last vote was synced. Let that election end.
        if self.log.is_electing(HEARTBEAT) {
            return Err(NetworkError::from_string("an election is in progress").into());
        }
        let message = self.pack(&VoteRequestMessage::from(request));
        let answer: VoteResponseMessage = self
            .call(message, option.hard_ttl(), |mut client, message| async move {
                client.pre_vote(message).await
            })
            .await?;
        Ok(answer.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let bytes = self.snapshot_in_transfer.insert(snapshot.snapshot).0.clone();
        let term = vote.leader_id().term;
        let header = SnapshotHeader { vote, meta: snapshot.meta, bytes: bytes.len() as u64 };
        // The transfer has no total deadline. It fails only if the peer stops accepting chunks.
        let (began, last_progress_ms) = (Instant::now(), Arc::new(AtomicU64::new(0)));
        let (size, stall_max) = (bytes.len(), option.soft_ttl() + self.extra_time.get());
        let stalled = async {
            loop {
                let last = began + Duration::from_millis(last_progress_ms.load(Ordering::Relaxed));
                if last.elapsed() >= stall_max {
                    return;
                }
                tokio::time::sleep_until(last + stall_max).await;
            }
        };
        let send = async {
            let header = self.pack(&header)?;
            let (format, level) = (header.format, header.level);
            let last_progress_ms = last_progress_ms.clone();
            let (speeds, extra) = (self.speeds.clone(), self.extra_time.get());
            // Flow control pulls each chunk when the peer can accept it, so this measures progress.
            let chunks = (0..bytes.len()).step_by(CHUNK_BYTES).map(move |from| {
                last_progress_ms.store(began.elapsed().as_millis() as u64, Ordering::Relaxed);
                speeds.note_transfer(began, extra);
                let body = bytes[from..bytes.len().min(from + CHUNK_BYTES)].to_vec();
                Packed { format, body, level, ..Packed::default() }
            });
            let messages = stream::iter(std::iter::once(header).chain(chunks));
            let remembered = self.handshakes.remembered(self.id);
            let answer = self.transfer_client()?.install_snapshot(messages).await?;
            let SnapshotAnswer(theirs) = self.check_and_decode(answer.get_ref(), remembered)?;
            if theirs == vote {
                // Record only the term. The peer may have ignored the snapshot, and it purges its
                // log later. It reports its log position itself.
                self.record_acknowledgment(term, None);
            }
            Ok::<_, Status>(SnapshotResponse::new(theirs))
        };
        let answer = tokio::select! {
            closed = cancel => return Err(closed.into()),
            () = stalled => {
                let stalled = Status::deadline_exceeded("snapshot not accepted in time");
                return Err(self.transfer_failed(&stalled, began, size).into());
            }
            answer = send => answer.map_err(|status| self.transfer_failed(&status, began, size))?,
        };
        self.snapshot_in_transfer = None;
        Ok(answer)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        // Raft sends the request once, and losing it costs an election timeout. So retry: the
        // peer refuses a request that an append has overtaken, and a connection can break.
        let deadline = Instant::now() + option.soft_ttl();
        let request = Transfer::from(request);
        loop {
            let within = deadline.saturating_duration_since(Instant::now());
            let result: Result<TransferAnswer, _> = self
                .call(self.pack(&request), within, |mut client, message| async move {
                    client.transfer_leader(message).await
                })
                .await;
            match result {
                Err(error) if Instant::now() + TRANSFER_RETRY < deadline => {
                    tracing::debug!(%error, "resending the leadership transfer request");
                    tokio::time::sleep(TRANSFER_RETRY).await;
                }
                result => return result.map(|answer| answer.map_err(Into::into)),
            }
        }
    }
}

/// Encodes an append, with the known watermarks and this node's cluster id and restore epoch.
fn pack_append(
    level: Level,
    handshakes: &PeerHandshakes,
    append: AppendEntriesRequest<TypeConfig>,
) -> Result<Packed, Status> {
    let packed = pack_entries(level, handshakes.watermarks(), &Append::from(append))?;
    Ok(Packed { origin: handshakes.origin(), ..packed })
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// One request of a stream.
struct Sent {
    at: Instant,
    /// The peer's watermark as remembered then.
    remembered: Promise,
    bytes: usize,
}

/// The unanswered requests of a stream. Clones share the queue.
#[derive(Clone, Default)]
struct Unanswered(Arc<Mutex<VecDeque<Sent>>>);

impl Unanswered {
    fn all(&self) -> MutexGuard<'_, VecDeque<Sent>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bytes(&self) -> usize {
        self.all().iter().map(|sent| sent.bytes).sum()
    }
}

/// Returns the next reply of an append stream, with its request.
/// Fails if a reply is outstanding for longer than `within`.
async fn next_answer(
    inbound: &mut tonic::Streaming<Packed>,
    unanswered: &Unanswered,
    timeout: impl Fn() -> Duration,
) -> Option<Result<(Packed, Sent), Status>> {
    let last = Instant::now();
    loop {
        let outstanding_since = unanswered.all().front().map(|sent| last.max(sent.at));
        let until = outstanding_since.unwrap_or_else(Instant::now) + timeout();
        let answer = match tokio::time::timeout_at(until, inbound.message()).await {
            Ok(Ok(Some(answer))) => answer,
            Ok(Ok(None)) => return None,
            Ok(Err(status)) => return Some(Err(status)),
            // An idle stream does not time out, and a request sent meanwhile gets the full timeout.
            // HTTP/2 keepalive detects a dead connection.
            Err(_) if outstanding_since.is_none_or(|since| since.elapsed() < timeout()) => continue,
            Err(_) => return Some(Err(Status::deadline_exceeded("no answer to an append"))),
        };
        let unexpected = || Status::internal("received an unexpected answer");
        let request = unanswered.all().pop_front().ok_or_else(unexpected);
        return Some(request.map(|sent| (answer, sent)));
    }
}

#[cfg(test)]
mod tests;
