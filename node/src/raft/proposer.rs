//! The leader's task that batches commands and proposes each batch as one log entry.
//!
//! It stamps each batch with cluster time, and no other code advances that time
//! (docs/internals/time.md). [`in_flight`] and [`load`] decide when a batch is sent.

mod backlog;
mod in_flight;
mod load;

use std::sync::Arc;
use std::time::Duration;

use ledger::Ledger;
use ledger::command::{AcquireOption, Action, Batch, Command, LaterCommand, Reply, Restore};
use ledger::time::{ClusterTime, Stamp};
use license::product::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{Instant as _, ServerState};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use self::backlog::Backlog;
use self::in_flight::{BatchSlot, InFlight};
use crate::base::clock::Clock;
use crate::base::outcome::NotAnswered;
use crate::base::telemetry::{ClockAlarm, Metrics};
use crate::peer::handshake::{Outdated, PeerHandshakes};
use crate::raft::cluster_clock::{ClockScope, LeaderClock, TICK};
use crate::raft::divergence::{self, Agreement};
use crate::raft::service::{ANSWER_MAX, Elections, PROPOSE_WAIT_MAX};
use crate::raft::speed::Speeds;
use crate::raft::timing::LEADER_LEASE;
use crate::raft::{Proposal, Raft, Replies, leader_hint, spawn};
use crate::store::state_machine::View;

/// The capacity of each queue of submissions. A full queue refuses new ones.
pub(crate) const SUBMISSIONS_MAX: usize = 16_384;

/// The maximum number of commands in a batch. Further commands go into the next batch.
const BATCH_COMMANDS_TARGET: usize = 1_024;

/// A batch takes no further command beyond this many bytes, roughly.
const BATCH_BYTES_TARGET: usize = 256 << 10;

// The proposer must never build a batch that the ledger would refuse as too large.
const _: () = assert!(BATCH_COMMANDS_TARGET < ledger::limits::BATCH_COMMANDS_MAX);
const _: () = assert!(2 * BATCH_BYTES_TARGET <= ledger::limits::BATCH_BYTES_MAX);

/// The longest time between two logged stamps while the ledger has a deadline, such as a lease's.
const STAMP_INTERVAL: Duration = Duration::from_secs(1);

/// How long a lazy command (one that is not urgent, such as a share heartbeat) waits for others, so
/// that the three nodes' heartbeats share an entry.
const LAZY_WAIT: Duration = Duration::from_millis(50);

/// A tick that is this late shows that the node is short of CPU.
const LAG_MIN: Duration = Duration::from_millis(200);

/// The time between two batches while earlier ones wait for slow disks. Batches that are written
/// during one sync share the next, so no command waits for more than two syncs.
const SLOW_BATCH_GAP: Duration = Duration::from_millis(150);

/// A command, and the channel for its result.
pub(crate) struct Submission {
    pub(crate) command: Command,
    /// The record of an operator's command, which goes into the same batch.
    pub(crate) record: Option<Box<Action>>,
    /// Whether the command can wait for the next batch, or for the first tick after [`LAZY_WAIT`].
    pub(crate) lazy: bool,
    pub(crate) arrived: Instant,
    pub(crate) answer: Answer,
}

type Answer = oneshot::Sender<Result<Reply, NotAnswered>>;

pub(crate) struct Proposer {
    node: NodeId,
    raft: Raft,
    view: View,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    handshakes: PeerHandshakes,
    speeds: Speeds,
    queue: mpsc::Receiver<Submission>,
    backlog: Backlog,
    leader_clock: Option<LeaderClock>,
    /// The node whose state hash differs from ours while no third node can break the tie (S18).
    differs_from: Option<NodeId>,
    /// Whether every member has had time to report its restore epoch. A later epoch means that
    /// this node's data predates a restore (S21).
    has_polled_members: bool,
    last_stamp: Instant,
    /// When a batch last had no space for all waiting commands.
    last_full_batch: Option<Instant>,
    /// When a tick last came very late, because the node is short of CPU.
    last_lag: Option<Instant>,
    in_flight: InFlight,
    /// The applied index when the last batch was sent, if a lease or wait expires by its stamp.
    expiring_after_index: Option<u64>,
}

/// Whether this node may propose.
enum Leadership {
    Leads,
    /// The node was just elected and is not ready. Submissions wait.
    NotYet(&'static str),
    Refuses(NotAnswered),
}

impl Proposer {
    pub(crate) fn new(
        node: NodeId,
        raft: Raft,
        view: View,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        (handshakes, speeds): (PeerHandshakes, Speeds),
        queue: mpsc::Receiver<Submission>,
    ) -> Self {
        Self {
            node,
            raft,
            view,
            clock,
            metrics,
            handshakes,
            speeds,
            queue,
            backlog: Backlog::default(),
            leader_clock: None,
            differs_from: None,
            has_polled_members: false,
            last_stamp: Instant::now(),
            last_full_batch: None,
            last_lag: None,
            in_flight: InFlight::default(),
            expiring_after_index: None,
        }
    }

    /// Runs until the last [`Service`](crate::raft::service::Service) is dropped.
    pub(crate) async fn run(mut self, mut elections: Elections) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let (mut metrics, mut is_leader) = (self.raft.metrics(), false);
        loop {
            let wait_began = Instant::now();
            let ticked = tokio::select! {
                submission = self.queue.recv() => {
                    let Some(submission) = submission else { return };
                    self.backlog.push(submission);
                    false
                }
                _ = ticks.tick(), if is_leader => true,
                () = elections.next() => false,
                // A new leader may have become ready to propose.
                _ = metrics.changed(), if self.has_submissions_before_ready() => false,
                () = self.in_flight.batch_completed(), if self.may_need_next_batch() => false,
            };
            self.fill_batch().await;
            if is_leader && wait_began.elapsed() >= TICK + LAG_MIN {
                self.last_lag = Some(Instant::now());
            }
            is_leader = self.raft.server_metrics().borrow_watched().state == ServerState::Leader;
            match self.leadership() {
                Leadership::Leads => self.propose_what_is_due(ticked),
                Leadership::NotYet(detail) => {
                    self.refuse_timed_out(&NotAnswered::NoQuorum { detail: detail.into() });
                }
                Leadership::Refuses(reason) => self.refuse_all(&reason),
            }
        }
    }

    /// Moves new submissions to the backlog, and waits for more if the cluster is busy.
    async fn fill_batch(&mut self) {
        loop {
            self.drain_queue();
            self.in_flight.load().set_waiting(self.backlog.client_commands());
            let due = self.last_stamp + self.in_flight.load().gap();
            if due <= Instant::now() {
                return;
            }
            let Ok(Some(submission)) = timeout_at(due, self.queue.recv()).await else { return };
            self.backlog.push(submission);
        }
    }

    fn drain_queue(&mut self) {
        let queued = std::iter::from_fn(|| self.queue.try_recv().ok()).take(SUBMISSIONS_MAX);
        for submission in queued {
            self.backlog.push(submission);
        }
    }

    fn waiting(&self) -> usize {
        self.backlog.len()
    }

    fn propose_what_is_due(&mut self, ticked: bool) {
        if ticked {
            let now = self.sample_clock();
            self.differs_from = self.undecided_difference();
            if (self.is_stamp_due(now) || self.has_work(true))
                && let Some(slot) =
                    self.in_flight.reserve().or_else(|| self.reserve_for_slow_disks())
            {
                self.propose(slot);
            }
        }
        while self.has_work(false)
            && let Some(slot) = self.in_flight.reserve_for(self.waiting())
        {
            self.propose(slot);
        }
        if self.has_pending_expirations()
            && let Some(slot) = self.in_flight.reserve_if_idle()
        {
            self.propose(slot);
        }
        // Shed the commands that have waited too long for a batch.
        if self.backlog.longest_wait() >= PROPOSE_WAIT_MAX {
            self.refuse_timed_out(&self.cause_of_delay());
        }
    }

    fn reserve_for_slow_disks(&self) -> Option<BatchSlot> {
        let is_due = self.last_stamp.elapsed() >= SLOW_BATCH_GAP && !self.speeds.delay().is_zero();
        is_due.then(|| self.in_flight.reserve_extra()).flatten()
    }

    /// Returns why commands wait too long: the batches are full, or no batch can be sent.
    fn cause_of_delay(&self) -> NotAnswered {
        if self.last_full_batch.is_some_and(|at| at.elapsed() < PROPOSE_WAIT_MAX) {
            return NotAnswered::Overloaded;
        }
        if let Some(detail) = self.speeds.slow_disks() {
            return NotAnswered::slow_disks(&detail);
        }
        self.no_quorum("replication has stalled because a node or its disk is down or slow")
    }

    /// Returns `NoQuorum`, or `Overloaded` if this node was recently short of CPU.
    ///
    /// Such a leader may not have read its followers' replies. It must not report a lost quorum,
    /// because its clients would all reconnect.
    fn no_quorum(&self, detail: &str) -> NotAnswered {
        if self.last_lag.is_some_and(|at| at.elapsed() < LEADER_LEASE) {
            return NotAnswered::Overloaded;
        }
        NotAnswered::NoQuorum { detail: detail.into() }
    }

    /// Returns whether this node is a ready leader, and a command that is not lazy is waiting.
    fn has_urgent_work(&self) -> bool {
        self.leader_clock.is_some() && self.has_work(false)
    }

    /// Returns whether the last batch was applied and left expirations unprocessed. The next batch
    /// is then sent without waiting for a tick. After a batch that Raft refused, it does wait.
    fn has_pending_expirations(&self) -> bool {
        self.expiring_after_index.is_some_and(|applied| {
            self.view.look(|ledger| ledger.applied() > applied && ledger.ends_by(ledger.clock()))
        })
    }

    /// Returns whether another batch may be needed as soon as one completes.
    fn may_need_next_batch(&self) -> bool {
        self.has_urgent_work() || self.expiring_after_index.is_some()
    }

    /// Returns whether submissions wait for this node to become a ready leader.
    fn has_submissions_before_ready(&self) -> bool {
        self.leader_clock.is_none() && self.waiting() > 0
    }

    fn has_work(&self, include_lazy: bool) -> bool {
        self.backlog
            .iter()
            .any(|it| !it.lazy || (include_lazy && it.arrived.elapsed() >= LAZY_WAIT))
    }

    /// Advances cluster time and returns it. Returns `None` unless this node is a ready leader.
    fn sample_clock(&mut self) -> Option<ClusterTime> {
        let boot = self.clock.boot();
        let leader_clock = self.leader_clock.as_mut()?;
        if leader_clock.has_jumped(boot) {
            self.metrics.clock_alarm(ClockAlarm::Jump);
        }
        Some(leader_clock.stamp(boot, Instant::now()).time)
    }

    /// Returns whether a deadline is due, or one is pending and [`STAMP_INTERVAL`] has passed.
    fn is_stamp_due(&self, now: Option<ClusterTime>) -> bool {
        let is_interval_over = self.last_stamp.elapsed() >= STAMP_INTERVAL;
        self.view.look(|ledger| {
            let next = ledger.next_deadline();
            ledger.overdue() || next.is_some_and(|next| is_interval_over || Some(next) <= now)
        })
    }

    fn undecided_difference(&self) -> Option<NodeId> {
        match self.view.look(|ledger| divergence::of(ledger, self.node)) {
            Agreement::Undecided { with, .. } => Some(with),
            _ => None,
        }
    }

    /// Returns the reason if grants and renewals are suspended.
    fn suspension_reason(&self) -> Option<NotAnswered> {
        let outdated =
            |Outdated { by, ours, theirs }| NotAnswered::EpochsDiffer { by, ours, theirs };
        let differs = |with| NotAnswered::LedgersDiffer { with };
        let epochs_unknown = || (!self.has_polled_members).then_some(NotAnswered::EpochsUnknown);
        self.handshakes
            .outdated()
            .map(outdated)
            .or(self.differs_from.map(differs))
            .or_else(epochs_unknown)
    }

    fn leadership(&mut self) -> Leadership {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.has_polled_members |= self.handshakes.has_polled_members();
        if metrics.state != ServerState::Leader {
            self.leader_clock = None;
            let leader = leader_hint(metrics.current_leader, &metrics.membership_config);
            return Leadership::Refuses(NotAnswered::NotLeader { leader });
        }
        let term = metrics.current_term;
        let (scope, clock) = self.view.look(|ledger| {
            let formed = ledger.charter().is_some();
            (ClockScope { term, epoch: ledger.epoch(), formed }, ledger.clock())
        });
        if self.leader_clock.as_ref().is_none_or(|leader_clock| leader_clock.scope() != scope) {
            let is_new_leader = self
                .leader_clock
                .as_ref()
                .is_none_or(|leader_clock| leader_clock.scope().term != term);
            self.leader_clock = None;
            // Start from the ledger's clock only after an entry of this term is applied. The
            // ledger then includes every earlier stamp (S14).
            let applied_own = metrics.last_applied.is_some_and(|id| id.leader_id.term == term);
            if !applied_own {
                return Leadership::NotYet("this node was elected a moment ago");
            }
            self.leader_clock =
                Some(LeaderClock::take(scope, clock, self.clock.boot(), Instant::now()));
            if is_new_leader {
                self.metrics.leader_changed();
            }
        }
        match metrics.last_quorum_acked {
            None => Leadership::NotYet("no quorum has confirmed this leader yet"),
            Some(acked) if acked.elapsed() > LEADER_LEASE => {
                Leadership::Refuses(self.no_quorum("the leader has not heard from a second node"))
            }
            Some(_) if self.speeds.are_disks_stuck() => Leadership::Refuses(self.cause_of_delay()),
            Some(_) => Leadership::Leads,
        }
    }

    fn refuse_all(&mut self, reason: &NotAnswered) {
        self.backlog.refuse_older(Duration::ZERO, reason);
    }

    /// Refuses the submissions that were not proposed within [`PROPOSE_WAIT_MAX`].
    fn refuse_timed_out(&mut self, reason: &NotAnswered) {
        self.backlog.refuse_older(PROPOSE_WAIT_MAX, reason);
    }

    /// Proposes one batch. An empty batch only advances cluster time.
    fn propose(&mut self, mut slot: BatchSlot) {
        let withheld = self.suspension_reason();
        let Some(leader_clock) = &mut self.leader_clock else { return };
        let stamp = leader_clock.stamp(self.clock.boot(), Instant::now());
        let stamp = Stamp { withheld: withheld.is_some(), ..stamp };
        self.last_stamp = Instant::now();
        let (level, expiring_after_index) = self
            .view
            .look(|ledger| (ledger.level(), ledger.ends_by(stamp.time).then(|| ledger.applied())));
        self.expiring_after_index = expiring_after_index;
        let capacity = self.waiting().min(BATCH_COMMANDS_TARGET);
        let mut commands = Vec::with_capacity(capacity);
        let mut answers = Vec::with_capacity(capacity);
        let (mut bytes, mut eager_count) = (0, 0);
        while commands.len() < BATCH_COMMANDS_TARGET
            && bytes < BATCH_BYTES_TARGET
            && let Some(submission) = self.backlog.pop()
        {
            // Skip the command if its caller has disconnected.
            if submission.answer.is_closed() {
                continue;
            }
            if let Some(why) = &withheld
                && self.view.look(|ledger| is_for_a_seat(ledger, &submission.command))
            {
                let _ = submission.answer.send(Err(why.clone()));
                continue;
            }
            // S22. The feature level never falls, so a command that passes now stays valid.
            let needs = submission.command.level();
            if needs > level {
                let _ = submission.answer.send(Err(NotAnswered::LevelTooLow { needs, level }));
                continue;
            }
            bytes += estimated_bytes(&submission.command);
            eager_count += usize::from(!submission.lazy);
            commands.push(submission.command);
            answers.push(submission.answer);
            if let Some(record) = submission.record {
                commands.push(Command::RecordChange(*record));
                // Nobody waits for the record's reply.
                answers.push(oneshot::channel().0);
            }
        }
        if self.waiting() > 0 {
            self.last_full_batch = Some(self.last_stamp);
        }
        self.metrics.observe_batch(commands.len());
        self.in_flight.load().set_waiting(self.backlog.client_commands());
        slot.set_size(eager_count, backlog::client_commands(&commands));
        let (raft, metrics, speeds) =
            (self.raft.clone(), self.metrics.clone(), self.speeds.clone());
        spawn(async move {
            let began = Instant::now();
            let write = raft.client_write(Proposal::from(Batch { stamp, commands }));
            // Callers have their own deadlines. This one frees the batch's in-flight slot.
            let written = tokio::select! {
                biased;
                written = speeds.wait(began + ANSWER_MAX, write) => written.ok_or(()),
                () = quorum_lost(&raft) => Err(()),
            };
            let outcome = match written {
                Ok(Ok(response)) => {
                    metrics.observe_commit(began.elapsed());
                    slot.committed_in(began.elapsed());
                    Ok(response.data)
                }
                // The entry was not appended, so a retry is safe.
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                    Err(NotAnswered::LeaderChanged)
                }
                Ok(Err(error)) => Err(NotAnswered::Unknown { detail: error.to_string() }),
                Err(()) => Err(unconfirmed(&speeds)),
            };
            drop(slot);
            send_replies(outcome, answers);
        });
    }
}

/// Resolves when no quorum has confirmed this leader for [`ANSWER_MAX`]. Batches are sent until the
/// leader lease ends, so their own deadlines would exceed L4's two seconds after the loss.
async fn quorum_lost(raft: &Raft) {
    loop {
        let confirmed = raft.metrics().borrow_watched().last_quorum_acked;
        let silence = confirmed.map(|at| at.elapsed()).unwrap_or_default();
        if silence >= ANSWER_MAX {
            return;
        }
        tokio::time::sleep(ANSWER_MAX - silence).await;
    }
}

/// Returns the error for a command that was proposed but not committed in time.
pub(crate) fn unconfirmed(speeds: &Speeds) -> NotAnswered {
    let detail = speeds.slow_disks().unwrap_or_else(|| "no quorum confirmed it in time".to_owned());
    NotAnswered::Unknown { detail }
}

fn send_replies(outcome: Result<Replies, NotAnswered>, answers: Vec<Answer>) {
    match outcome {
        Ok(Replies(replies)) => {
            assert_eq!(replies.len(), answers.len(), "one reply for each command of the batch");
            for (answer, reply) in answers.into_iter().zip(replies) {
                let _ = answer.send(Ok(reply));
            }
        }
        Err(not_answered) => {
            for answer in answers {
                let _ = answer.send(Err(not_answered.clone()));
            }
        }
    }
}

/// Returns whether `command` acquires or keeps a seat, or consumes units.
///
/// A repeated acquire of a queued request does not count. It gets no seat while grants are
/// suspended, and refusing it would cost the client its place in the queue.
fn is_for_a_seat(ledger: &Ledger, command: &Command) -> bool {
    match command {
        Command::Acquire(body) => !ledger.is_waiting(body.lease),
        Command::AcquireWith(body) => !ledger.is_waiting(body.acquire.lease),
        Command::Renew(_) | Command::RenewIdle(_) | Command::RenewLonger(_) => true,
        Command::ExtendBorrow(_) => true,
        Command::Device(command) => command.spends(),
        other => other.consumption().is_some(),
    }
}

/// Estimates the encoded size. Only packages, parts of a backup or policy, and item lists vary.
fn estimated_bytes(command: &Command) -> usize {
    match command {
        Command::Install(install) => install.package.len(),
        Command::Restore(Restore::Part(part)) => part.bytes.0.len(),
        Command::PolicyPart(part) => part.bytes.0.len(),
        Command::AcquireWith(with) => {
            let item_bytes = |option: &AcquireOption| match option {
                AcquireOption::More(items) => 140 * items.len(),
                _ => 0,
            };
            256 + with.options.iter().map(item_bytes).sum::<usize>()
        }
        _ if let Some(LaterCommand::ConsumePinned(it)) = command.as_later() => {
            256 + 32 * it.roots.len()
        }
        _ => 256,
    }
}
