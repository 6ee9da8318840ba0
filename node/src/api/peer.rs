//! The peer API: incoming Raft messages, and the other calls between nodes.

mod forward;
pub(crate) mod snapshot_receiver;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::{self, Next};
use futures_util::{Stream, StreamExt};
use license::product::{ClusterId, NodeId};
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::vote::RaftLeaderId as _;
use pki::Fingerprint;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};
use wire::peer::hello_reply::Verdict;
use wire::peer::peer_server::{Peer, PeerServer};
use wire::peer::{
    BuildReply, BuildRequest, CommitTermReply, CommitTermRequest, ContainerReply, ContainerRequest,
    ForwardReply, ForwardRequest, HelloReply, HelloRequest, HistoryReply, HistoryRequest,
    NodePromise, Packed, PresentReply, PresentRequest, RepairHalfReply, RepairHalfRequest,
    RepairReply, RepairRequest, RepairRestRequest, SignTermReply, SignTermRequest, VisitRequest,
};
use wire::peer_v2::forwarder_server::ForwarderServer;
use wire::peer_v2::reporter_server::ReporterServer;
use wire::peer_v2::witness_server::WitnessServer;

use crate::api::peer::forward::decode_forwarded;
use crate::api::peer::snapshot_receiver::SnapshotReceiver;
use crate::cluster::history_backfill::{PAGES_BYTES_MAX, PAGES_MAX};
use crate::cluster::join_probe::JoinProbes;
use crate::cluster::level_guard::LevelGuard;
use crate::licensing::reporter::Reporter;
use crate::licensing::share_repair::Repairs;
use crate::licensing::shares::Shares;
use crate::licensing::witness::Witness;
use crate::net::identity as connection;
use crate::peer::fencing::{FENCED_STATUS, Fencing};
use crate::peer::handshake::{HandshakeError, PeerHandshakes};
use crate::peer::pool::{Incarnation, MESSAGE_BYTES_MAX, Peers};
use crate::raft::membership::Roster;
use crate::raft::message::{
    Append, AppendAnswer, SnapshotAnswer, SnapshotHeader, StreamAnswer, Transfer, TransferAnswer,
    VoteRequestMessage, VoteResponseMessage, pack, unpack,
};
use crate::raft::service::Service;
use crate::raft::status::RaftRole;
use crate::raft::timing::HEARTBEAT;
use crate::raft::{Raft, Snapshot, TypeConfig, Vote, connectivity, spawn};
use crate::store::log::Log;
use crate::store::state_machine::SnapshotBytes;
use crate::store::watermark::Promise;

/// How long an incoming message waits for this node's startup fencing to finish.
const FENCING_WAIT_MAX: Duration = Duration::from_millis(300);

/// The handler of the peer listener's calls.
pub(crate) struct PeerHandler {
    pub(crate) raft: Raft,
    pub(crate) log: Log,
    pub(crate) service: Service,
    pub(crate) shares: Shares,
    pub(crate) handshakes: PeerHandshakes,
    pub(crate) fencing: Fencing,
    pub(crate) level_guard: LevelGuard,
    pub(crate) roster: Roster,
    pub(crate) repairs: Repairs,
    pub(crate) snapshots: SnapshotReceiver,
    pub(crate) peers: Peers,
    pub(crate) join_probes: JoinProbes,
    /// The address at which clients reach this node, from its configuration.
    pub(crate) client_address: String,
}

impl PeerHandler {
    /// Returns the routes of the peer listener. A caller that is not admitted is refused before
    /// its message is read, because peer messages may be large.
    pub(crate) fn routes(self, witness: Arc<Witness>, reporter: Arc<Reporter>) -> Router {
        let (roster, service) = (self.roster.clone(), self.service.clone());
        let peers = self.peers.clone();
        let handler = Arc::new(self);
        let forwarder = ForwarderServer::from_arc(handler.clone());
        let handler = PeerServer::from_arc(handler)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let routes = tonic::service::Routes::new(handler)
            .add_service(forwarder.max_decoding_message_size(MESSAGE_BYTES_MAX))
            .add_service(WitnessServer::from_arc(witness))
            .add_service(ReporterServer::from_arc(reporter))
            .into_axum_router();
        routes.route_layer(middleware::from_fn(
            move |request: axum::extract::Request, next: Next| {
                let admitted = admit_member(&roster, &service, request.extensions().get())
                    .inspect(|caller| peers.links().called_by(*caller));
                async move {
                    match admitted {
                        Ok(_) => next.run(request).await,
                        Err(status) => status.into_http(),
                    }
                }
            },
        ))
    }

    /// Checks that the caller is a member of this cluster. Returns its node id and its message.
    fn admit<T>(&self, request: Request<T>) -> Result<(u64, T), Status> {
        let id = admit_member(&self.roster, &self.service, request.extensions().get())?;
        Ok((id, request.into_inner()))
    }

    /// Checks that the caller is a member whose process has completed the peer handshake, and that
    /// this node has passed startup fencing (invariant S21).
    async fn verify_peer<T>(&self, request: Request<T>) -> Result<(VerifiedPeer, T), Status> {
        let incarnation = Incarnation::shown(request.metadata());
        let peer = request.extensions().get::<connection::Peer>();
        let certificate = peer.and_then(|peer| peer.certificate);
        let (node, message) = self.admit(request)?;
        if !self.fencing.cleared_within(FENCING_WAIT_MAX).await {
            return Err(Status::unauthenticated(format!("this node {FENCED_STATUS}")));
        }
        self.handshakes.verify_incarnation(node, incarnation).await?;
        let Some(incarnation) = incarnation else {
            return Err(HandshakeError::NoIncarnation.into());
        };
        let (service, handshakes) = (self.service.clone(), self.handshakes.clone());
        let level_guard = self.level_guard.clone();
        let opened_at = None;
        Ok((
            VerifiedPeer {
                node,
                incarnation,
                certificate,
                opened_at,
                service,
                handshakes,
                level_guard,
            },
            message,
        ))
    }

    /// Authorizes and decodes one Raft message, whose vote must be the caller's own. Also returns
    /// the watermarks for the reply.
    async fn message<T: DeserializeOwned>(
        &self,
        request: Request<Packed>,
        vote: impl FnOnce(&T) -> &Vote,
    ) -> Result<(T, Watermarks), Status> {
        let (caller, packed) = self.verify_peer(request).await?;
        caller.message(&packed, vote)
    }

    /// Decodes a vote or pre-vote request. Also returns the watermarks for the reply.
    async fn decode_vote_request(
        &self,
        request: Request<Packed>,
    ) -> Result<(VoteRequest<TypeConfig>, Watermarks), Status> {
        let (candidacy, watermarks) =
            self.message(request, |it: &VoteRequestMessage| &it.vote).await?;
        let own = self.log.vote().unwrap_or_else(|| Vote::new(0, 0));
        Ok((candidacy.into_request(own), watermarks))
    }

    /// Encodes the reply to a Raft message. Fails if this node has been fenced meanwhile.
    ///
    /// `result` is an error only if Raft has stopped. The process then exits and logs the cause.
    fn encode_reply<A: Serialize>(
        &self,
        result: Result<A, impl std::fmt::Display>,
        watermarks: Watermarks,
    ) -> Result<Response<Packed>, Status> {
        encode_reply(&self.handshakes, result, watermarks).map(Response::new)
    }
}

/// The watermarks that are sent with the reply to a Raft message. A node's *watermark* is the
/// highest vote and log id that it has acknowledged. See [`PeerHandshakes::watermarks_for`].
type Watermarks = Vec<NodePromise>;

fn encode_reply<A: Serialize>(
    handshakes: &PeerHandshakes,
    result: Result<A, impl std::fmt::Display>,
    watermarks: Watermarks,
) -> Result<Packed, Status> {
    // This node may have been fenced since the message arrived.
    handshakes.require_cleared()?;
    match result {
        Ok(reply) => {
            Ok(Packed { promises: watermarks, origin: handshakes.origin(), ..pack(&reply)? })
        }
        Err(stopped) => Err(Status::unavailable(stopped.to_string())),
    }
}

/// A peer process that has completed the handshake.
struct VerifiedPeer {
    node: u64,
    /// The id that distinguishes this process from earlier processes of the same node.
    incarnation: Incarnation,
    certificate: Option<Fingerprint>,
    /// For a stream of entries, the peer's watermark as recorded when the stream opened.
    opened_at: Option<Promise>,
    service: Service,
    handshakes: PeerHandshakes,
    level_guard: LevelGuard,
}

impl VerifiedPeer {
    /// Checks the certificate again, because it may be revoked while a stream is open.
    fn require_unrevoked(&self) -> Result<(), Status> {
        require_unrevoked(&self.service, self.certificate)
    }

    /// Decodes a Raft message and records the watermarks that came with it. Also returns the
    /// watermarks for the reply.
    ///
    /// Fails if the vote is not the caller's own, if a newer process has replaced the caller, or if
    /// the watermarks show that either node has lost data.
    fn message<T: DeserializeOwned>(
        &self,
        packed: &Packed,
        vote: impl FnOnce(&T) -> &Vote,
    ) -> Result<(T, Watermarks), Status> {
        let Self { node, handshakes, .. } = self;
        if !handshakes.is_accepted(*node, self.incarnation) {
            return Err(Status::unauthenticated("a newer process runs as this node"));
        }
        self.require_unrevoked()?;
        // On a slow link, heartbeats overtake the entries of a stream by any length of time. The
        // heartbeats are still compared with the latest watermark.
        match self.opened_at {
            Some(opened_at) => handshakes.compare_streamed(*node, packed, opened_at)?,
            None => handshakes.compare_message(*node, packed)?,
        }
        self.level_guard.admit(packed.level)?;
        let message = unpack(packed)?;
        let vote = vote(&message);
        require_own(vote, *node)?;
        let watermarks = handshakes.watermarks_for(*node);
        handshakes.record_watermarks(*node, vote, packed);
        Ok((message, watermarks))
    }

    /// Decodes an append request like [`Self::message`]. Also fails if an entry differs from a
    /// stored entry with the same log id.
    fn append(
        &self,
        packed: &Packed,
    ) -> Result<(AppendEntriesRequest<TypeConfig>, Watermarks), Status> {
        let (message, watermarks) = self.message(packed, |append: &Append| &append.vote)?;
        let Self { node, incarnation, handshakes, .. } = self;
        handshakes.require_same_entries(*node, *incarnation, &message.entries)?;
        self.service.hear_leader(&message.vote);
        Ok((message.into(), watermarks))
    }
}

/// Returns the caller's node id. Fails unless it is a member with an unrevoked certificate.
fn admit_member(
    roster: &Roster,
    service: &Service,
    peer: Option<&connection::Peer>,
) -> Result<u64, Status> {
    let identity = peer.and_then(|peer| peer.identity.as_ref());
    let Some(id) = identity.and_then(pki::Identity::node_id) else {
        return Err(Status::permission_denied("only this cluster's nodes are served here"));
    };
    roster.admit(NodeId(id))?;
    require_unrevoked(service, peer.and_then(|peer| peer.certificate))?;
    Ok(id)
}

/// Fails if an operator has revoked the certificate, even after the connection was opened.
fn require_unrevoked(service: &Service, certificate: Option<Fingerprint>) -> Result<(), Status> {
    if certificate
        .is_some_and(|certificate| service.peek(|ledger| ledger.is_revoked(&certificate.0)))
    {
        return Err(Status::permission_denied("the certificate of this node was revoked"));
    }
    Ok(())
}

/// Fails unless `vote` names the caller. A node must not campaign or lead as another node.
fn require_own(vote: &Vote, caller: u64) -> Result<(), Status> {
    if *vote.leader_id().node_id() == caller {
        return Ok(());
    }
    Err(Status::permission_denied(format!("node-{caller} sent the vote of another node")))
}

#[tonic::async_trait]
impl Peer for PeerHandler {
    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        let incarnation = Incarnation::shown(request.metadata());
        let (caller, hello) = self.admit(request)?;
        let reply = self.handshakes.greet(caller, incarnation, hello).await;
        if reply.verdict() == Verdict::Welcome {
            // The caller has just started, so connections to its old process are dead. A leader
            // that is backing off from it would delay the entries that it missed.
            let (peers, raft) = (self.peers.clone(), self.raft.clone());
            drop(spawn(async move {
                peers.probe(caller).await;
                drop(raft.trigger().reset_backoff([caller]).await);
            }));
        }
        Ok(Response::new(reply))
    }

    async fn present(
        &self,
        request: Request<PresentRequest>,
    ) -> Result<Response<PresentReply>, Status> {
        let (caller, _) = self.admit(request)?;
        Ok(Response::new(self.handshakes.present(caller)))
    }

    async fn append_entries(&self, request: Request<Packed>) -> Result<Response<Packed>, Status> {
        let headers = request.metadata().clone();
        let (caller, packed) = self.verify_peer(request).await?;
        let (message, watermarks) = caller.append(&packed)?;
        let (previous, committed) = (message.prev_log_id, message.leader_commit);
        let answered = self.raft.append_entries(message).await;
        if matches!(answered, Ok(Ok(_))) {
            self.service.catch_up().heard(previous, committed);
            self.service.speeds().hear_leader(&headers);
        }
        let mut reply = self.encode_reply(answered.map(AppendAnswer::from), watermarks)?;
        self.service.speeds().add_reply_headers(reply.metadata_mut());
        connectivity::add_reply_headers(&self.raft, self.peers.links(), reply.metadata_mut());
        Ok(reply)
    }

    type StreamAppendStream = Pin<Box<dyn Stream<Item = Result<Packed, Status>> + Send>>;

    async fn stream_append(
        &self,
        request: Request<Streaming<Packed>>,
    ) -> Result<Response<Self::StreamAppendStream>, Status> {
        // A message that does not decode, or that has another node's vote, ends the stream as a
        // broken connection would.
        let (mut caller, messages) = self.verify_peer(request).await?;
        // Each attempt of the leader would leave more entries in memory.
        if self.service.speeds().is_disk_stalled() {
            return Err(Status::unavailable("this node's disk does not complete writes"));
        }
        caller.opened_at = Some(self.handshakes.remembered(caller.node));
        // Answers come in the order of the messages, one for each.
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let requests = messages
            .map(move |message| {
                let (message, watermarks) = caller.append(&message?)?;
                // A failed send means that the reply stream was dropped, which ends the call.
                let _ = sender.send((watermarks, message.leader_commit));
                Ok::<_, Status>(message)
            })
            .take_while(|request| std::future::ready(request.is_ok()))
            .filter_map(|request| std::future::ready(request.ok()));
        let (handshakes, service) = (self.handshakes.clone(), self.service.clone());
        // Conflict and higher vote are answers, not failures of the call.
        let replies = self.raft.stream_append(requests).map(move |answered| {
            let (watermarks, committed) = receiver.try_recv().unwrap_or_default();
            if let Ok(Ok(matched)) = &answered {
                service.catch_up().heard(*matched, committed);
            }
            encode_reply(&handshakes, answered.map(StreamAnswer::from), watermarks)
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn vote(&self, request: Request<Packed>) -> Result<Response<Packed>, Status> {
        let (message, watermarks) = self.decode_vote_request(request).await?;
        self.encode_reply(self.raft.vote(message).await.map(VoteResponseMessage::from), watermarks)
    }

    async fn pre_vote(&self, request: Request<Packed>) -> Result<Response<Packed>, Status> {
        let (message, watermarks) = self.decode_vote_request(request).await?;
        // The candidate's timer may have run out while this node synced its vote. A granted
        // pre-vote would overtake that vote and start another election.
        let answer = self.raft.pre_vote(message).await.map(|mut answer| {
            answer.vote_granted &= !self.log.is_electing(HEARTBEAT);
            VoteResponseMessage::from(answer)
        });
        self.encode_reply(answer, watermarks)
    }

    async fn transfer_leader(&self, request: Request<Packed>) -> Result<Response<Packed>, Status> {
        let (message, watermarks) = self.message(request, |it: &Transfer| &it.from).await?;
        let own = self.service.node_status();
        // Raft would start an election on the named node even if it is a learner.
        if message.to == own.id && own.role == RaftRole::Learner {
            return Err(Status::failed_precondition("this node has no vote, so it cannot lead"));
        }
        let answered = self.raft.handle_transfer_leader(message.into()).await;
        self.encode_reply::<TransferAnswer>(answered.map(|it| it.map_err(Into::into)), watermarks)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<Packed>>,
    ) -> Result<Response<Packed>, Status> {
        let (caller, mut messages) = self.verify_peer(request).await?;
        let first = messages
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("a snapshot begins with its header"))?;
        let (header, watermarks) =
            caller.message(&first, |header: &SnapshotHeader| &header.vote)?;
        // Reject a stale leader before the transfer, with the reply that Raft would give after it.
        let own = self.raft.server_metrics().borrow_watched().vote;
        let is_current = header.vote >= own;
        if !is_current {
            return self.encode_reply(Ok::<_, Infallible>(SnapshotAnswer(own)), watermarks);
        }
        let incoming = self.snapshots.begin(header.vote, own)?;
        let bytes = incoming.receive(header.bytes, messages).await?;
        // The transfer may have taken minutes.
        caller.require_unrevoked()?;
        let snapshot = Snapshot { meta: header.meta, snapshot: SnapshotBytes(bytes.into()) };
        let raft = self.raft.clone();
        // Raft continues to install even if the sender disconnects. The task holds `incoming`, so
        // that no other transfer begins until then.
        let installed = spawn(async move {
            let _incoming = incoming;
            raft.install_full_snapshot(header.vote, snapshot).await
        });
        let installed = installed.await.map_err(|ended| Status::unavailable(ended.to_string()))?;
        self.encode_reply(installed.map(|answer| SnapshotAnswer(answer.vote)), watermarks)
    }

    async fn forward(
        &self,
        request: Request<ForwardRequest>,
    ) -> Result<Response<ForwardReply>, Status> {
        let (_, request) = self.verify_peer(request).await?;
        Ok(Response::new(self.propose(decode_forwarded(request)?).await?))
    }

    async fn container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Result<Response<ContainerReply>, Status> {
        let cluster = <[u8; 16]>::try_from(self.admit(request)?.1.cluster.as_slice())
            .map_err(|_| Status::invalid_argument("a cluster id has 16 bytes"))?;
        let request = self
            .shares
            .container_request(ClusterId(cluster))
            .map_err(Status::failed_precondition)?;
        Ok(Response::new(ContainerReply {
            request: request.encode(),
            client_address: self.client_address.clone(),
            formed: self.service.peek(|ledger| ledger.charter().is_some()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }))
    }

    async fn visit(
        &self,
        request: Request<VisitRequest>,
    ) -> Result<Response<ContainerReply>, Status> {
        let (caller, request) = self.verify_peer(request).await?;
        let leader = self.service.leader();
        self.join_probes.probe(caller.node, leader, request).await.map(Response::new)
    }

    async fn build(&self, request: Request<BuildRequest>) -> Result<Response<BuildReply>, Status> {
        self.admit(request)?;
        let build = crate::base::build::ours();
        let (version, highest_level) = (build.version.to_string(), build.highest.number().into());
        Ok(Response::new(BuildReply { version, highest_level }))
    }

    async fn commit_term(
        &self,
        request: Request<CommitTermRequest>,
    ) -> Result<Response<CommitTermReply>, Status> {
        self.shares.commit(&self.admit(request)?.1).map(Response::new)
    }

    async fn sign_term(
        &self,
        request: Request<SignTermRequest>,
    ) -> Result<Response<SignTermReply>, Status> {
        self.shares.sign(&self.admit(request)?.1).map(Response::new)
    }

    async fn repair(
        &self,
        request: Request<RepairRequest>,
    ) -> Result<Response<RepairReply>, Status> {
        let (caller, request) = self.admit(request)?;
        self.repairs.help(caller, request).await.map(Response::new)
    }

    async fn repair_half(
        &self,
        request: Request<RepairHalfRequest>,
    ) -> Result<Response<RepairHalfReply>, Status> {
        let (caller, request) = self.admit(request)?;
        self.repairs.swap(caller, &request).map(Response::new)
    }

    async fn repair_rest(
        &self,
        request: Request<RepairRestRequest>,
    ) -> Result<Response<RepairReply>, Status> {
        let (caller, request) = self.admit(request)?;
        self.repairs.rest(caller, &request).map(Response::new)
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryReply>, Status> {
        let (_, HistoryRequest { from_page, until_page }) = self.admit(request)?;
        let until = until_page.min(from_page.saturating_add(PAGES_MAX));
        let pages = self.service.history().read(from_page..until, PAGES_BYTES_MAX).await;
        let pages = pages.map_err(|why| Status::not_found(why.to_string()))?;
        Ok(Response::new(HistoryReply { pages }))
    }
}
