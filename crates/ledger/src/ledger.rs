//! The [`Ledger`] type: applying log entries, snapshots and consistency checks.

use crate::command::{
    Batch, Command, GenesisRefusal, LaterCommand, LogId, Outcome, Refusal, Reply,
};
use crate::event::{Applied, Event};
use crate::level::Level;
use crate::licenses::units::Order;
use crate::limits::{CHECKPOINT_EVERY, CHECKPOINTS_KEPT};
use crate::seats::requests::Request;
use crate::seats::serve::Rechecks;
use crate::state::State;
use crate::state::codec::{self, CodecError};
use crate::state::encoding::Pieces;
use crate::state::index::Index;
use crate::time::{ClusterTime, Stamp};
use crate::usage::detail::Detail;
use crate::usage::{Fact, Record, WrittenPage};

/// The replicated state machine. It is empty until a [`Command::Genesis`] forms the cluster.
///
/// ```
/// use ledger::Ledger;
/// use ledger::command::Batch;
/// use ledger::time::{ClusterTime, Stamp};
///
/// let mut ledger = Ledger::new();
/// let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
/// ledger.apply(1, 1, &Batch { stamp, commands: vec![] });
/// assert_eq!(ledger.clock(), ClusterTime(1_000));
/// assert_eq!(Ledger::restore(&ledger.snapshot()).unwrap(), ledger);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    pub(crate) state: State,
    pub(crate) index: Index,
}

/// A point-in-time snapshot view of the ledger. It shares unchanged data with the live ledger.
#[derive(Debug, Clone)]
pub struct Still(pub(crate) State);

impl Still {
    /// Encodes the view in chunks, which together equal the output of [`Ledger::snapshot`].
    pub fn into_pieces(self) -> Pieces {
        Box::new(codec::snapshot_chunks(self.0))
    }
}

/// The working state and output of one log entry while it is being applied.
pub(crate) struct Entry {
    /// The log id of the next reply.
    next: LogId,
    stamp: ClusterTime,
    pub(crate) events: Vec<Event>,
    /// History records, in order, that have not been written to a page yet.
    pub(crate) records: Vec<(Option<Record>, Option<Detail>)>,
    /// The history pages written so far.
    pub(crate) pages: Vec<WrittenPage>,
    /// The queues to recheck, because some of their requests may now be granted.
    pub(crate) rechecks: Rechecks,
    /// Whether the last command changed the state. It is only set before a
    /// [`Command::RecordChange`].
    has_changed: bool,
}

impl Entry {
    fn new(epoch: u64, index: u64, stamp: ClusterTime) -> Self {
        let next = LogId { epoch, index, position: 0 };
        let (events, records, pages, rechecks) = Default::default();
        Self { next, stamp, events, records, pages, rechecks, has_changed: false }
    }

    /// Allocates the log id of the next reply.
    pub(crate) fn log_id(&mut self) -> LogId {
        let log_id = self.next;
        self.next.position += 1;
        log_id
    }

    /// Switches to the epoch and clock of a restored state, for the entry's remaining replies.
    pub(crate) fn switch_epoch(&mut self, restored: &State) {
        self.next.epoch = restored.scalars.epoch;
        self.stamp = restored.scalars.clock;
    }

    pub(crate) fn last_reply_position(&self) -> u32 {
        self.next.position.saturating_sub(1)
    }

    /// Builds a reply with the entry's cluster time.
    pub(crate) fn reply(&self, log_id: LogId, outcome: Outcome) -> Reply {
        Reply { log_id, stamp: self.stamp, outcome }
    }
}

impl Ledger {
    /// Creates an empty ledger, before genesis.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies the committed batch at log position `index`, which was proposed in `entry_term`.
    ///
    /// The function is total and deterministic: the same log produces the same state on every node.
    /// A refusal is an outcome, not an error.
    ///
    /// First, leases and queued requests whose deadlines have passed end, at most
    /// [`ENDINGS_PER_ENTRY`](crate::limits::ENDINGS_PER_ENTRY) of them, and their seats go to
    /// queued requests. Then the commands run in order. The queues are served again after
    /// each command.
    pub fn apply(&mut self, index: u64, entry_term: u64, batch: &Batch) -> Applied {
        if batch.stamp.term != entry_term {
            return self.refuse_stale(index, batch);
        }
        let was_serving = self.hands_on();
        let (since, was_withheld) = (self.clock(), self.withholds());
        let mut entry = self.advance(index, batch.stamp);
        self.rotate_part(&mut entry);
        self.expire_due(&mut entry);
        self.forget_due();
        self.flush_repeat_counts(&mut entry);
        self.refresh_for_time(&mut entry);
        if !was_serving {
            self.mark_all_queues(&mut entry);
        }
        if self.level() >= Level::SIX {
            self.mark_unfrozen_queues(since, was_withheld, &mut entry);
        }
        self.mark_forgotten_bits(since, &mut entry);
        self.serve_queues(&mut entry);
        let mut replies = Vec::with_capacity(batch.commands.len());
        for (position, command) in batch.commands.iter().enumerate() {
            let is_recorded =
                matches!(batch.commands.get(position + 1), Some(Command::RecordChange(_)));
            let before = is_recorded.then(|| self.hash());
            let reply = self.answer(command, &mut entry);
            entry.has_changed =
                before.is_some_and(|hash| reply.outcome == Outcome::Done && hash != self.hash());
            replies.push(reply);
        }
        let (events, pages) = self.write_history(entry);
        self.take_checkpoint(index);
        Applied { replies, events, pages }
    }

    /// Refuses a batch that was stamped in another term. Not even the clock advances (S16).
    fn refuse_stale(&self, index: u64, batch: &Batch) -> Applied {
        let mut entry = Entry::new(self.state.scalars.epoch, index, self.clock());
        let mut refuse = |_| {
            let log_id = entry.log_id();
            entry.reply(log_id, Outcome::Refused(Refusal::StaleStamp))
        };
        let replies = batch.commands.iter().map(&mut refuse).collect();
        Applied { replies, events: Vec::new(), pages: Vec::new() }
    }

    /// Starts an entry and advances the clock, which never goes back (S14).
    fn advance(&mut self, index: u64, stamp: Stamp) -> Entry {
        let scalars = &mut self.state.scalars;
        scalars.clock = scalars.clock.max(stamp.time);
        if scalars.term != stamp.term {
            (scalars.term, scalars.term_since) = (stamp.term, scalars.clock);
        }
        (scalars.applied, scalars.withheld) = (index, stamp.withheld);
        Entry::new(scalars.epoch, index, scalars.clock)
    }

    /// Runs one command, serves the queues that it has unblocked, and returns its reply.
    fn answer(&mut self, command: &Command, entry: &mut Entry) -> Reply {
        let log_id = entry.log_id();
        let outcome = self.run(command, log_id, entry);
        if let Outcome::Refused(refusal) = &outcome {
            assert!(refusal.level() <= self.level(), "S22: a refusal above the cluster's level");
            *self.state.scalars.counters.refused.entry(refusal.reason()).or_default() += 1;
        }
        self.serve_queues(entry);
        entry.reply(log_id, outcome)
    }

    fn run(&mut self, command: &Command, log_id: LogId, entry: &mut Entry) -> Outcome {
        if let Err(refusal) = self.permits(command) {
            return Outcome::Refused(refusal);
        }
        let answer = match command {
            Command::Restore(step) => return to_outcome(self.restore_step(step, entry)),
            Command::Genesis(genesis) => {
                let formed = self.form(genesis);
                if formed.is_ok() {
                    entry.note(Fact::Formed { cluster: genesis.cluster });
                }
                return to_outcome(formed);
            }
            _ if self.charter().is_none() => Err(Refusal::Genesis(GenesisRefusal::NotFormed)),
            Command::Acquire(body) => self.acquire(body, &[], log_id, entry),
            Command::AcquireWith(body) => self.acquire_with(body, log_id, entry),
            Command::Renew(body) => self.renew(body, entry),
            Command::RenewIdle(body) => self.renew_idle(&body.renew, body.idle_ms, entry),
            Command::RenewLonger(body) => self.renew_longer(body, entry),
            Command::ExtendBorrow(body) => self.extend_borrow(body, entry),
            Command::Release(body) => self.release(body, None, entry),
            Command::Cancel(body) => self.cancel(body, None, entry),
            Command::Unlock(body) => self.unlock(body, entry),
            Command::Revoke(body) => return to_outcome(self.revoke(body, entry)),
            Command::Install(body) => return to_outcome(self.install(body, entry)),
            Command::Attest(body) => return to_outcome(self.attest(body, entry)),
            Command::SignTerm(body) => return to_outcome(self.sign_term(body, entry)),
            Command::SignNodeTerm(body) => return to_outcome(self.sign_node_term(body, entry)),
            Command::WithdrawShare(body) => return to_outcome(self.withdraw_share(body, entry)),
            Command::Heartbeat(heartbeat) => {
                return to_outcome(self.record_heartbeat(heartbeat, entry));
            }
            Command::IssueToken(body) => return to_outcome(self.issue_token(body, entry)),
            Command::RevokeToken(body) => return to_outcome(self.revoke_token(body, entry)),
            Command::BeginReplacement(body) => return to_outcome(self.begin_replacement(body)),
            Command::FinishReplacement(body) => {
                return to_outcome(self.finish_replacement(body, entry));
            }
            Command::AbandonReplacement(body) => return to_outcome(self.abandon_replacement(body)),
            Command::OrderRepair(body) => return to_outcome(self.order_repair(body)),
            Command::RepairShare(body) => return to_outcome(self.repair_share(body, entry)),
            Command::ResetClock(body) => return to_outcome(self.reset_clock(body, entry)),
            Command::RevokeCertificate(body) => return to_outcome(self.revoke_certificate(body)),
            Command::RaiseLevel(body) => return to_outcome(self.raise_level(body, entry)),
            Command::SetRetention(body) => {
                self.set_retention(body, entry);
                return Outcome::Done;
            }
            Command::Trust(body) => return to_outcome(self.trust(body)),
            Command::Distrust(body) => return to_outcome(self.distrust(body)),
            Command::RotateRoot(body) => return to_outcome(self.rotate_root(body)),
            Command::RemoveLicense(body) => return to_outcome(self.remove_license(body, entry)),
            Command::PolicyPart(body) => return to_outcome(self.stage_policy(body)),
            Command::ApplyPolicy(body) => return to_outcome(self.apply_policy(body, entry)),
            Command::Consume(body) => return to_outcome(self.consume(body.into(), entry)),
            Command::ConsumeFor(body, project) => {
                let order = Order { project: Some(project), ..body.into() };
                return to_outcome(self.consume(order, entry));
            }
            Command::Access(body) => return to_outcome(self.change_access(body, entry)),
            Command::StartEmergency(body) => return to_outcome(self.start_emergency(body, entry)),
            Command::AddNamedUser(body) => return to_outcome(self.add_named_user(body, entry)),
            Command::RemoveNamedUser(body) => {
                return to_outcome(self.remove_named_user(body, entry));
            }
            Command::Device(body) => return to_outcome(self.change_devices(body, entry)),
            Command::Account(body) => return to_outcome(self.change_account(body, entry)),
            Command::RecordPortal(body) => {
                self.record_portal(body);
                return Outcome::Done;
            }
            Command::SetMaintenance(body) => {
                self.set_maintenance(body);
                return Outcome::Done;
            }
            // A retry changes nothing, so it gets no second record.
            Command::RecordChange(_) if !entry.has_changed => return Outcome::Done,
            Command::RecordAction(body) | Command::RecordChange(body) => {
                self.record_action(body, entry);
                return Outcome::Done;
            }
            Command::NoteRequest(route) => {
                self.note_request(*route);
                return Outcome::Done;
            }
        };
        answer.unwrap_or_else(Outcome::Refused)
    }

    /// Runs a command of level 6.
    pub(crate) fn run_later(
        &mut self,
        command: &LaterCommand,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        match command {
            LaterCommand::NarrowFreeze => self.narrow_freeze(entry),
            LaterCommand::ConsumePinned(body) => self.consume_pinned(body, entry)?,
        }
        Ok(())
    }

    /// Records the state hash at regular log indexes, where the nodes compare it (S18).
    fn take_checkpoint(&mut self, index: u64) {
        let last = self.state.scalars.checkpoints.last().map_or(0, |(index, _)| *index);
        if index / CHECKPOINT_EVERY <= last / CHECKPOINT_EVERY {
            return;
        }
        let hash = self.hash();
        let checkpoints = &mut self.state.scalars.checkpoints;
        checkpoints.push((index, hash));
        if checkpoints.len() > CHECKPOINTS_KEPT {
            checkpoints.remove(0);
        }
    }

    /// Returns the hash of the whole state (S18). It is cheap, because it is kept incrementally.
    pub fn hash(&self) -> [u8; 32] {
        self.state.hash()
    }

    /// Encodes the whole state deterministically (S19).
    pub fn snapshot(&self) -> Vec<u8> {
        self.still().into_pieces().fold(Vec::new(), |mut bytes, piece| {
            bytes.extend(piece);
            bytes
        })
    }

    /// Returns a snapshot view, which can be written out while the ledger keeps changing.
    pub fn still(&self) -> Still {
        Still(self.state.clone())
    }

    /// Decodes a snapshot, and verifies its checksum, state hash and invariants.
    ///
    /// # Errors
    /// A [`CodecError`] that says what is wrong. Nothing is repaired.
    pub fn restore(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut state = codec::decode_snapshot(bytes)?;
        state.attach_checkouts();
        if !state.payments_add_up() {
            let detail = "a lease's tokens do not match its seats".to_owned();
            return Err(CodecError::Damaged { what: "snapshot", detail });
        }
        let index = Index::of(&state);
        let mut ledger = Self { state, index };
        if !ledger.index.policy.is_empty() {
            ledger.evaluate_policy_for_all();
        }
        // The hash and the index were just computed from this state, so they need no check.
        match ledger.check_counts() {
            Ok(()) => Ok(ledger),
            Err(invariant) => {
                Err(CodecError::Damaged { what: "snapshot", detail: invariant.to_owned() })
            }
        }
    }

    /// Checks the invariants that hold between entries. The error names the violated one.
    ///
    /// This reads the whole ledger, and is meant for tests.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.state.hash() != self.state.recomputed_hash() {
            return Err("S18: the kept hash is wrong");
        }
        if self.index != Index::of(&self.state) {
            return Err("the index is not that of the state");
        }
        self.state.check_ranges()?;
        self.check_counts()
    }

    /// Checks the invariants other than those of the hash, the index and the counters' ranges.
    fn check_counts(&self) -> Result<(), &'static str> {
        let counters = &self.state.scalars.counters;
        let ended = [counters.released, counters.expired, counters.revoked].into_iter();
        // The sum wraps, because a restore in a stored log must replay with the same outcome.
        if counters.granted != ended.fold(self.index.seats.len() as u64, u64::wrapping_add) {
            return Err("S2: seats are not conserved");
        }
        let last = self.index.seats.last_key_value();
        if last.is_some_and(|(token, _)| token.0 > self.state.scalars.last_token) {
            return Err("S5: a live token is ahead of the counter");
        }
        if self.state.level_needed() > self.level() {
            return Err("S22: the state holds data above its feature level");
        }
        let tagged = &self.state.tagged;
        let with_options =
            tagged.checkouts.iter().map(|(id, _)| id).chain(tagged.priced.iter().map(|(id, _)| id));
        let with_options = with_options.chain(tagged.counted.iter().map(|(id, _)| id));
        let with_options = with_options.chain(tagged.payments.iter().map(|(id, _)| id));
        let mut with_rows = with_options.chain(tagged.accounting.iter().map(|(id, _)| id));
        let mut survivors = tagged.survivors.iter();
        let mut with_features = tagged.needed_features.iter();
        if with_rows.any(|id| self.state.demand(*id).is_none())
            || survivors
                .any(|(id, _)| self.state.requests.get(id).and_then(Request::rank).is_none())
            || with_features
                .any(|(id, _)| self.state.requests.get(id).and_then(Request::features).is_none())
        {
            return Err("S26: options outlive their request");
        }
        Ok(())
    }
}

fn to_outcome(result: Result<(), Refusal>) -> Outcome {
    result.map_or_else(Outcome::Refused, |()| Outcome::Done)
}
