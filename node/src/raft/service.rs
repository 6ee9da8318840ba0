//! The entry point for commands. It proposes them on this node, or forwards them to the leader.
//!
//! Every caller gets one of three results within [`ANSWER_MAX`]: the ledger's reply, *not done*,
//! or *unknown* (S25, L4). While a quorum is available but its disks are slow, the limit grows
//! with their sync time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ledger::Ledger;
use ledger::command::{Action, Command, LeaseId, LogId, Outcome, Refusal, Reply};
use ledger::level::Level;
use ledger::time::ClusterTime;
use license::container::{NodeTerm, SignedHeartbeat};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{ReadPolicy, ServerState};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use wire::peer::{ForwardRequest, forward_reply};

use crate::base::notify::or_never;
use crate::base::outcome::{LeaderHint, NotAnswered};
use crate::peer::fencing::{FENCED_STATUS, Fencing};
use crate::peer::links::Link;
use crate::peer::pool::{Peers, never_sent};
use crate::raft::message::{pack, unpack};
use crate::raft::proposer::{Submission, unconfirmed};
use crate::raft::speed::Speeds;
use crate::raft::status::{CatchUp, NodeStatus, ProcessStatus};
use crate::raft::timing::SILENCE_MAX;
use crate::raft::waiters::{Waiter, Waiters};
use crate::raft::{Raft, Vote, leader_hint};
use crate::store::history::History;
use crate::store::state_machine::View;

/// The deadline for answering a request, from its arrival. It is below the 2 s of L4.
pub const ANSWER_MAX: Duration = Duration::from_millis(1_900);

/// A request that is not proposed within this time is refused as *not done*. The time covers a
/// leadership transfer. After a crash of the leader, the client retries.
pub(crate) const PROPOSE_WAIT_MAX: Duration = Duration::from_millis(400);

/// The part of a forwarded request's deadline that is reserved for the reply's return trip.
const REPLY_MARGIN: Duration = Duration::from_millis(100);

/// The retry interval while no leader accepts a command.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the record to commit together with a command, if it needs one.
pub(crate) type Recorder = Box<dyn Fn(&Ledger, &Command) -> Option<Action> + Send + Sync>;

tokio::task_local! {
    /// Set while a task runs an operator's call. It sees every command that the task proposes.
    pub(crate) static RECORDER: Recorder;
}

/// The point in the log that a read reflects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AsOf {
    /// The last applied entry.
    pub log_id: LogId,
    /// Cluster time at that entry.
    pub stamp: ClusterTime,
}

/// The handle through which the API submits commands and reads the ledger. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    inner: Arc<Inner>,
}

struct Inner {
    id: u64,
    raft: Raft,
    view: View,
    peers: Peers,
    queue: mpsc::Sender<Submission>,
    waiters: Waiters,
    fencing: Fencing,
    speeds: Speeds,
    draining: AtomicBool,
    catch_up: CatchUp,
    last_leader_contact: Mutex<Option<Instant>>,
    /// The leader that stopped answering, until any leader is heard.
    silent_leader: watch::Sender<Option<u64>>,
    elections: watch::Sender<()>,
}

impl Service {
    pub(crate) fn new(
        id: u64,
        raft: Raft,
        view: View,
        peers: Peers,
        queue: mpsc::Sender<Submission>,
        fencing: Fencing,
        speeds: Speeds,
    ) -> Self {
        Self {
            inner: Arc::new(Inner {
                id,
                raft,
                view,
                peers,
                queue,
                waiters: Waiters::default(),
                fencing,
                speeds,
                draining: AtomicBool::new(false),
                catch_up: CatchUp::default(),
                last_leader_contact: Mutex::default(),
                silent_leader: watch::Sender::new(None),
                elections: watch::Sender::new(()),
            }),
        }
    }

    /// Proposes a command on this node, or forwards it to the leader. Retries briefly if the
    /// command was not executed because of a missing or changed leader.
    ///
    /// # Errors
    /// [`NotAnswered`], within [`ANSWER_MAX`].
    pub async fn submit(&self, command: Command) -> Result<Reply, NotAnswered> {
        self.submit_after(Duration::ZERO, command).await
    }

    /// Like [`Service::submit`], after a `delay` that counts towards [`ANSWER_MAX`].
    pub(crate) async fn submit_after(
        &self,
        delay: Duration,
        command: Command,
    ) -> Result<Reply, NotAnswered> {
        let arrived = Instant::now() + delay;
        let deadline = arrived + (ANSWER_MAX - delay);
        if !delay.is_zero() {
            tokio::time::sleep_until(arrived).await;
        }
        loop {
            let answer = match self.leader() {
                Some(leader) if leader != self.inner.id => {
                    self.forward(leader, &command, deadline).await
                }
                Some(_) => self.enqueue(command.clone(), false, deadline).await,
                None if !self.is_formed() => return Err(NotAnswered::NotFormed),
                None => Err(self.no_leader_error()),
            };
            let not_done = match answer {
                // The command had no effect, so it can be retried with the next leader.
                Ok(Reply { outcome: Outcome::Refused(Refusal::StaleStamp), .. })
                | Err(NotAnswered::NotLeader { .. }) => NotAnswered::LeaderChanged,
                Err(why) if why.is_slow_disks() => return Err(why),
                Err(retryable @ (NotAnswered::NoQuorum { .. } | NotAnswered::LeaderChanged)) => {
                    retryable
                }
                decided => return decided,
            };
            if arrived.elapsed() + RETRY_INTERVAL >= PROPOSE_WAIT_MAX {
                return Err(not_done);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Registers for the result of a queued request. Call it before [`Service::submit`], so that
    /// an immediate result is not missed.
    pub(crate) fn wait_for(&self, lease: LeaseId) -> Waiter<'_> {
        self.inner.waiters.wait_for(lease)
    }

    /// Proposes a command on this node, without forwarding it.
    ///
    /// # Errors
    /// [`NotAnswered`], within [`ANSWER_MAX`]. A follower returns [`NotAnswered::NotLeader`].
    pub async fn submit_here(&self, command: Command) -> Result<Reply, NotAnswered> {
        match self.enqueue(command, false, Instant::now() + ANSWER_MAX).await {
            Err(NotAnswered::NotLeader { leader: None }) if !self.is_formed() => {
                Err(NotAnswered::NotFormed)
            }
            answered => answered,
        }
    }

    /// Like [`Service::submit_here`], for a command that a follower forwarded. The follower waits
    /// at most `within` for the answer.
    pub(crate) async fn submit_forwarded(
        &self,
        command: Command,
        within: Duration,
    ) -> Result<Reply, NotAnswered> {
        let lazy = matches!(command, Command::Heartbeat(_));
        self.enqueue(command, lazy, Instant::now() + within.min(ANSWER_MAX)).await
    }

    /// Submits a command that can wait briefly to share a batch, and so a sync, with others.
    pub(crate) async fn submit_lazily(&self, command: Command) -> Result<Reply, NotAnswered> {
        let deadline = Instant::now() + ANSWER_MAX;
        match self.leader() {
            Some(leader) if leader == self.inner.id => self.enqueue(command, true, deadline).await,
            Some(leader) => self.forward(leader, &command, deadline).await,
            None => Err(self.no_leader_error()),
        }
    }

    /// Submits this node's share heartbeat. Until it is logged, it also travels in the answers to
    /// the leader, which may be impossible to dial. So does a term signature that the log lacks.
    pub(crate) async fn submit_heartbeat(
        &self,
        heartbeat: SignedHeartbeat,
        missing_term: Option<NodeTerm>,
    ) -> Result<Reply, NotAnswered> {
        let links = self.inner.peers.links();
        links.set_unlogged(postcard::to_allocvec(&(&heartbeat, missing_term)).ok());
        self.submit_lazily(Command::Heartbeat(heartbeat))
            .await
            .inspect(|_| links.set_unlogged(None))
    }

    fn no_leader_error(&self) -> NotAnswered {
        let why =
            if self.inner.fencing.is_cleared() { "no leader is known" } else { FENCED_STATUS };
        NotAnswered::NoQuorum { detail: why.into() }
    }

    async fn enqueue(
        &self,
        command: Command,
        lazy: bool,
        deadline: Instant,
    ) -> Result<Reply, NotAnswered> {
        let (answer, answered) = oneshot::channel();
        let record = RECORDER.try_with(|record| self.peek(|ledger| record(ledger, &command)));
        let record = record.ok().flatten().map(Box::new);
        let submission = Submission { command, record, lazy, arrived: Instant::now(), answer };
        self.inner.queue.try_send(submission).map_err(|full| match full {
            mpsc::error::TrySendError::Full(_) => NotAnswered::Overloaded,
            mpsc::error::TrySendError::Closed(_) => NotAnswered::Draining,
        })?;
        // The proposer refuses a command after `PROPOSE_WAIT_MAX`, so a timeout means it was
        // proposed.
        match self.speeds().wait(deadline, answered).await {
            Some(Ok(answer)) => answer,
            Some(Err(_)) => Err(unknown("this node is stopping")),
            None => Err(unconfirmed(self.speeds())),
        }
    }

    async fn forward(
        &self,
        leader: u64,
        command: &Command,
        deadline: Instant,
    ) -> Result<Reply, NotAnswered> {
        let Some(forwarder) = self.inner.peers.forwarder(leader) else {
            let detail = format!("node-{leader} leads and is not known here yet");
            return Err(NotAnswered::NoQuorum { detail });
        };
        // S22: the leader may run an older build that cannot decode the command.
        let (needs, level) = (command.level(), self.peek(Ledger::level));
        if needs > level {
            return Err(NotAnswered::LevelTooLow { needs, level });
        }
        let mut silent = self.inner.silent_leader.subscribe();
        if *silent.borrow() == Some(leader) {
            let detail = format!("the leader, node-{leader}, is unreachable");
            return Err(NotAnswered::NoQuorum { detail });
        }
        let is_batched = level >= Level::FOUR && is_frequent(command);
        let command = pack(command).expect("a command encodes: it is bounded and holds no maps");
        let within =
            deadline.saturating_duration_since(Instant::now()).saturating_sub(REPLY_MARGIN);
        let within_ms = u32::try_from(within.as_millis()).unwrap_or(u32::MAX);
        let request = ForwardRequest { command: Some(command), within_ms };
        // Boxed, so that this future does not enlarge the calls that are not forwarded.
        let sending = Box::pin(async {
            if is_batched {
                forwarder.batched(request).await
            } else {
                forwarder.alone(request).await
            }
        });
        let answer = tokio::select! {
            biased;
            answer = self.speeds().wait(deadline, sending) => answer,
            _ = silent.wait_for(|silent| *silent == Some(leader)) => {
                return Err(unknown(format!("node-{leader} stopped answering")));
            }
        };
        let answer = match answer {
            Some(Ok(answer)) => answer,
            Some(Err(status)) if never_sent(&status) => {
                let detail = format!("the leader, node-{leader}, is unreachable");
                return Err(NotAnswered::NoQuorum { detail });
            }
            Some(Err(status)) => {
                return Err(unknown(format!(
                    "the connection to node-{leader} broke: {}",
                    status.message()
                )));
            }
            None => return Err(unknown(format!("node-{leader} did not answer in time"))),
        };
        match answer.result {
            Some(forward_reply::Result::Reply(reply)) => {
                unpack(&reply).map_err(|status| unknown(status.message()))
            }
            Some(forward_reply::Result::NotDone(not_done)) => Err(NotAnswered::from_wire(not_done)),
            Some(forward_reply::Result::Unknown(detail)) => Err(unknown(detail)),
            None => Err(unknown("the leader's answer was empty")),
        }
    }

    /// Returns the cluster time of the last applied entry, which is never ahead of the cluster's.
    pub fn cluster_time(&self) -> ClusterTime {
        self.peek(Ledger::clock)
    }

    /// Performs a linearizable read. Only the leader can.
    ///
    /// # Errors
    /// [`NotAnswered::NotLeader`], or [`NotAnswered::NoQuorum`] when leadership
    /// is not confirmed by a quorum within [`ANSWER_MAX`].
    pub async fn read<T>(&self, look: impl FnOnce(&Ledger) -> T) -> Result<(AsOf, T), NotAnswered> {
        // Raft may be waiting for the disk, and would not even name the leader.
        if self.speeds().is_disk_stalled() && !self.node_status().has_quorum {
            let detail = format!("the disk of node-{} does not complete writes", self.inner.id);
            return Err(NotAnswered::NoQuorum { detail });
        }
        let confirm = async {
            let linearizer = self.inner.raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
            linearizer.await_ready(&self.inner.raft).await?;
            Ok::<_, RaftError<_, LinearizableReadError<_>>>(())
        };
        match self.speeds().wait(Instant::now() + ANSWER_MAX, confirm).await {
            Some(Ok(())) => {}
            Some(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                return Err(match self.leader_hint() {
                    // This node is the leader, but no quorum has confirmed its lease yet.
                    Some(hint) if hint.node == self.inner.id => {
                        NotAnswered::NoQuorum { detail: "leadership is not confirmed".into() }
                    }
                    None if !self.is_formed() => NotAnswered::NotFormed,
                    leader => NotAnswered::NotLeader { leader },
                });
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "a read was not confirmed");
                let detail = "leadership was not confirmed by a quorum".into();
                return Err(NotAnswered::NoQuorum { detail });
            }
            None => {
                let detail = "leadership was not confirmed by a quorum in time".into();
                return Err(NotAnswered::NoQuorum { detail });
            }
        }
        Ok(self.inner.view.look(|ledger| {
            let log_id = LogId { epoch: ledger.epoch(), index: ledger.applied(), position: 0 };
            (AsOf { log_id, stamp: ledger.clock() }, look(ledger))
        }))
    }

    /// Reads this node's ledger without asking a quorum. The result may be stale.
    pub fn peek<T>(&self, look: impl FnOnce(&Ledger) -> T) -> T {
        self.inner.view.look(look)
    }

    /// Like [`Service::peek`], after this node has applied the entry that gave `reply`.
    pub(crate) async fn peek_after<T>(
        &self,
        reply: LogId,
        look: impl FnOnce(&Ledger) -> T,
    ) -> Result<T, NotAnswered> {
        if self.peek(Ledger::applied) < reply.index {
            let mut progress = self.inner.view.progress();
            let applied =
                progress.wait_for(|last| last.is_some_and(|last| last.index >= reply.index));
            if !matches!(tokio::time::timeout(PROPOSE_WAIT_MAX, applied).await, Ok(Ok(_))) {
                return Err(unknown("this node is behind the leader"));
            }
        }
        Ok(self.peek(look))
    }

    /// Returns this node's copy of the usage history.
    pub(crate) fn history(&self) -> &History {
        self.inner.view.history()
    }

    /// Returns the leader that this node knows of.
    pub fn leader_hint(&self) -> Option<LeaderHint> {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        leader_hint(metrics.current_leader, &metrics.membership_config)
    }

    /// Returns this node's role, log position and readiness.
    pub fn node_status(&self) -> NodeStatus {
        let process = ProcessStatus {
            is_cleared: self.inner.fencing.is_cleared(),
            catch_up: &self.inner.catch_up,
            hears_leader: self.last_leader_contact().is_some_and(|at| at.elapsed() <= SILENCE_MAX),
            is_draining: self.is_draining(),
            speeds: self.speeds(),
            links: self.inner.peers.links(),
        };
        NodeStatus::of(self.inner.id, &self.inner.raft, &self.inner.view, process)
    }

    /// Returns the state of the link to each other node.
    pub(crate) fn links(&self) -> Vec<(u64, Link)> {
        let peers = &self.inner.peers;
        peers.ids().into_iter().map(|peer| (peer, peers.links().to(peer))).collect()
    }

    /// Returns, for each other node that was probed, whether its client port answers.
    pub(crate) fn client_ports(&self) -> Vec<(u64, bool)> {
        let peers = &self.inner.peers;
        let with_result = |peer| Some((peer, peers.links().client_ports.is_open(peer)?));
        peers.ids().into_iter().filter_map(with_result).collect()
    }

    pub(crate) fn speeds(&self) -> &Speeds {
        &self.inner.speeds
    }

    pub(crate) fn catch_up(&self) -> &CatchUp {
        &self.inner.catch_up
    }

    /// Records a message from the leader with this `vote`. Ignores a deposed leader.
    pub(crate) fn hear_leader(&self, vote: &Vote) {
        if *vote >= self.inner.raft.server_metrics().borrow_watched().vote {
            *self.last_leader_contact() = Some(Instant::now());
            self.inner.silent_leader.send_if_modified(|silent| silent.take().is_some());
        }
    }

    /// Ends the calls forwarded to `leader`, and forwards no more until a leader is heard.
    pub(crate) fn leader_is_silent(&self, leader: u64) {
        self.inner.silent_leader.send_replace(Some(leader));
    }

    fn last_leader_contact(&self) -> MutexGuard<'_, Option<Instant>> {
        self.inner.last_leader_contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks this node as not ready. Calls in progress continue.
    pub(crate) fn start_draining(&self) {
        self.inner.draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.inner.draining.load(Ordering::Relaxed)
    }

    /// Sends `reply` to the open calls that wait for `lease`.
    pub(crate) fn notify_waiters(&self, lease: LeaseId, reply: &Reply) {
        self.inner.waiters.notify(lease, reply);
    }

    /// Returns whether Raft has a membership. That is true from the first step of the bootstrap,
    /// so the genesis command can already wait for a leader.
    fn is_formed(&self) -> bool {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().next().is_some()
    }

    /// Returns whether this node considers itself the leader.
    pub(crate) fn leads(&self) -> bool {
        self.leading_term().is_some()
    }

    /// Returns the current term if this node considers itself the leader and is not fenced.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let term = {
            let metrics = self.inner.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state == ServerState::Leader).then(|| metrics.vote.leader_id().term)
        };
        term.filter(|_| self.inner.fencing.is_cleared())
    }

    /// Returns a receiver of the last applied log id.
    pub(crate) fn progress(&self) -> watch::Receiver<Option<super::LogId>> {
        self.inner.view.progress()
    }

    /// Subscribes to changes of this node's vote, role or leader.
    pub(crate) fn elections(&self) -> Elections {
        let mut changes = self.inner.elections.subscribe();
        changes.mark_changed();
        Elections(changes)
    }

    /// Publishes elections, and gives the connection pool Raft's members, until Raft stops.
    ///
    /// A follower's metrics change with every message from its leader. This task filters out those
    /// changes, so that they do not wake every subscriber.
    pub(crate) async fn follow_raft(self) {
        let mut metrics = self.inner.raft.server_metrics();
        let (mut last_election, mut last_members) = (None, None);
        loop {
            let (election, members) = {
                let now = metrics.borrow_watched();
                ((now.vote, now.state, now.current_leader), now.membership_config.clone())
            };
            // Before the bootstrap, Raft has no members and the configured peers remain.
            if members.nodes().next().is_some() && last_members.as_ref() != Some(&members) {
                self.inner.peers.set_peers(
                    members.nodes().map(|(id, endpoints)| (*id, endpoints.peer.clone())),
                );
                last_members = Some(members);
            }
            if last_election.replace(election) != Some(election) {
                self.inner.elections.send_replace(());
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the leader's id. Returns `None` while this node is fenced.
    pub(crate) fn leader(&self) -> Option<u64> {
        if !self.inner.fencing.is_cleared() {
            return None;
        }
        self.inner.raft.server_metrics().borrow_watched().current_leader
    }
}

/// A subscription to changes of this node's vote, role or leader.
pub(crate) struct Elections(watch::Receiver<()>);

impl Elections {
    /// Waits for the next change. The first call resolves at once.
    pub(crate) async fn next(&mut self) {
        or_never(self.0.changed()).await;
    }
}

/// Returns whether `command` is small and frequent, and so worth forwarding in batches.
fn is_frequent(command: &Command) -> bool {
    use Command::{Acquire, AcquireWith, Release, Renew, RenewIdle, RenewLonger, Unlock};
    let is_renewal = matches!(command, Renew(_) | RenewIdle(_) | RenewLonger(_));
    is_renewal || matches!(command, Acquire(_) | AcquireWith(_) | Release(_) | Unlock(_))
}

fn unknown(detail: impl Into<String>) -> NotAnswered {
    NotAnswered::Unknown { detail: detail.into() }
}
