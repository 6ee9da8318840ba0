//! Replays a log in the reference model, and keeps the model's replies to the last batch.

use std::collections::BTreeMap;

use ledger::command::{Batch, Command, LeaseId, Outcome, Refusal, Standing};
use ledger::{Applied, Event, Ledger};
use paper::{Id, Said, Stands};

use super::choices::choices;
use super::cluster::Cluster;
use crate::invariants::CheckResult;

/// An operation on a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseOp {
    Acquire,
    Renew,
    Release,
    Cancel,
}

/// A reply of the model in one batch.
pub(super) struct ModelReply {
    op: LeaseOp,
    request: Id,
    /// The caller, or `None` if the reply ends the wait of a queued request.
    pub(super) to: Option<ledger::name::Subject>,
    pub(super) what: Said,
}

#[derive(Default)]
pub(super) struct Replayer {
    cluster: Option<Cluster>,
    /// A real ledger, whose choices of licenses the model checks.
    ledger: Ledger,
    /// The log index of the last batch applied.
    index: u64,
    replies: Vec<ModelReply>,
    /// The expected reply to each command of that batch, or `None` if it is not compared.
    answers: Vec<Option<Said>>,
    /// The log index at which each fencing token was granted.
    granted: BTreeMap<u64, u64>,
}

impl Replayer {
    /// Returns the model's replies to this operation on this request in entry `index`. The result
    /// is empty unless that entry was the last one applied.
    pub(super) fn replies_to(&self, index: u64, op: LeaseOp, request: Id) -> Vec<&ModelReply> {
        if self.index != index {
            return Vec::new();
        }
        // In an account, the ledger derives its lease id from the caller's id.
        let subjects = self.cluster.iter().flat_map(|cluster| cluster.accounts.values());
        let ids: Vec<_> =
            subjects.map(|it| it.scope(LeaseId(request)).0).chain([request]).collect();
        self.replies.iter().filter(|reply| reply.op == op && ids.contains(&reply.request)).collect()
    }

    /// Returns the cluster time in milliseconds.
    pub(super) fn clock(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.model.clock)
    }

    /// Returns the fencing token and the deadline of each live lease.
    pub(super) fn seats(&self) -> Vec<(u64, u64)> {
        self.cluster.iter().flat_map(|cluster| cluster.model.seats()).collect()
    }

    /// Returns the numbers of seats taken, waiters, units consumed and devices spent.
    pub(super) fn totals(&self) -> [u64; 4] {
        let Some(Cluster { model, .. }) = &self.cluster else { return [0; 4] };
        let (taken, waiting) = model.load();
        [taken, waiting, model.units_used(), model.devices_spent()]
    }

    /// Returns the log index at which a fencing token was granted.
    pub(super) fn granted_at(&self, token: u64) -> Option<u64> {
        self.granted.get(&token).copied()
    }

    /// Applies the next batch to the model.
    ///
    /// # Errors
    /// The batch has a command or an option that the model does not support.
    pub(super) fn apply(&mut self, index: u64, term: u64, batch: &Batch) -> Result<(), String> {
        (self.index, self.replies, self.answers) = (index, Vec::new(), Vec::new());
        let stamp = batch.stamp;
        // A batch stamped in another term has no effect (S16).
        if stamp.term != term {
            return Ok(());
        }
        let applied = self.ledger.apply(index, term, batch);
        // A license is installed in an earlier entry than its first grant.
        let licenses = self.cluster.as_ref().map_or(&[][..], |it| &it.licenses);
        let number = |id| licenses.iter().position(|it| *it == id).unwrap_or(0) as u32;
        let mut choices = choices(&applied, number).into_iter();
        let at_first = choices.next().unwrap_or_default();
        if let Some(cluster) = &mut self.cluster {
            cluster.model.observe(at_first);
            cluster.model.begin(stamp.time.0, term, stamp.withheld);
        }
        for (command, choices) in batch.commands.iter().zip(choices) {
            let mut answer = None;
            match (command, &mut self.cluster) {
                (Command::Genesis(genesis), None) => {
                    let mut cluster = Cluster::formed(genesis)?;
                    cluster.model.begin(stamp.time.0, term, stamp.withheld);
                    self.cluster = Some(cluster);
                }
                (_, Some(cluster)) => {
                    cluster.model.observe(choices);
                    answer = cluster.apply(command)?;
                    let call = lease_call(command).zip(answer.clone());
                    self.replies.extend(call.map(|((op, lease, to), what)| ModelReply {
                        op,
                        request: lease.0,
                        to: Some(to.clone()),
                        what,
                    }));
                    cluster.model.hand_on();
                }
                (_, None) => {}
            }
            self.answers.push(answer);
        }
        let settled = self.cluster.iter().flat_map(|cluster| &cluster.model.settled);
        self.replies.extend(settled.map(|(request, reply)| ModelReply {
            op: LeaseOp::Acquire,
            request: *request,
            to: None,
            what: reply.clone(),
        }));
        for reply in &self.replies {
            if let Said::Granted { token, .. } = &reply.what {
                self.granted.entry(*token).or_insert(index);
            }
        }
        Ok(())
    }

    /// Compares the ledger's replies to the last batch, and the waits that it ended, with the
    /// model's.
    pub(super) fn check(&self, batch: &Batch, applied: &Applied) -> CheckResult {
        let Some(cluster) = &self.cluster else {
            return Ok(());
        };
        let index = self.index;
        for ((command, reply), expected) in
            batch.commands.iter().zip(&applied.replies).zip(&self.answers)
        {
            let found = &reply.outcome;
            if expected.as_ref().is_some_and(|predicted| !agrees(predicted, found, cluster)) {
                return Err(format!(
                    "at entry {index}, {command:?} got {found:?}; the model expects {expected:?}"
                ));
            }
        }
        let settled = applied.events.iter().filter_map(|event| match event {
            Event::Settled { lease, reply } => Some((lease.0, &reply.outcome)),
            _ => None,
        });
        let found: Vec<_> = settled.collect();
        let expected: Vec<_> = self
            .replies
            .iter()
            .filter(|it| it.to.is_none())
            .map(|it| (it.request, &it.what))
            .collect();
        let is_expected = |(id, outcome): &(Id, &Outcome)| {
            expected
                .iter()
                .any(|(other, predicted)| other == id && agrees(predicted, outcome, cluster))
        };
        if found.len() == expected.len() && found.iter().all(is_expected) {
            return Ok(());
        }
        Err(format!(
            "entry {index} settled the queued requests {found:?}; the model expects {expected:?}"
        ))
    }
}

/// Returns the operation, lease id and caller of a command, if it is an operation on a lease.
fn lease_call(command: &Command) -> Option<(LeaseOp, LeaseId, &ledger::name::Subject)> {
    Some(match command {
        Command::Acquire(it) => (LeaseOp::Acquire, it.lease, &it.subject),
        Command::AcquireWith(it) => (LeaseOp::Acquire, it.acquire.lease, &it.acquire.subject),
        Command::Renew(it) => (LeaseOp::Renew, it.lease, &it.subject),
        Command::RenewIdle(it) | Command::RenewLonger(it) => {
            (LeaseOp::Renew, it.renew.lease, &it.renew.subject)
        }
        Command::ExtendBorrow(it) => (LeaseOp::Renew, it.renew.lease, &it.renew.subject),
        Command::Release(it) => (LeaseOp::Release, it.lease, &it.subject),
        Command::Unlock(it) if it.token.is_some() => (LeaseOp::Release, it.lease, &it.subject),
        Command::Unlock(it) => (LeaseOp::Cancel, it.lease, &it.subject),
        Command::Cancel(it) => (LeaseOp::Cancel, it.lease, &it.subject),
        _ => return None,
    })
}

fn agrees(predicted: &Said, outcome: &Outcome, cluster: &Cluster) -> bool {
    match (predicted, outcome) {
        (
            Said::Granted { token, license, at, deadline, stands },
            Outcome::Granted(grant, standing),
        ) => {
            let same_status = match (stands, standing) {
                (Stands::Live(until), Standing::Live { deadline }) => *until == deadline.0,
                (Stands::Ended(how), Standing::Ended(ending)) => {
                    format!("{ending:?}").eq_ignore_ascii_case(how)
                }
                _ => false,
            };
            let expected = (*token, cluster.licenses[*license as usize], *at, *deadline);
            same_status
                && expected == (grant.token.0, grant.license, grant.granted.0, grant.deadline.0)
        }
        (Said::Queued { position, length, ask_before }, Outcome::Queued(place)) => {
            (*position, *length, *ask_before) == (place.position, place.length, place.ask_before.0)
        }
        (Said::Renewed(until), Outcome::Renewed { deadline }) => *until == deadline.0,
        (Said::Refused(why), Outcome::Refused(refusal)) => {
            why.eq_ignore_ascii_case(match refusal {
                Refusal::Rule(rule) => rule.code(),
                Refusal::Policy(rule) => rule.label(),
                Refusal::ReleaseLocked => "release_locked",
                other => other.reason().label(),
            })
        }
        (Said::Released, Outcome::Released)
        | (Said::Cancelled, Outcome::Cancelled)
        | (Said::Done, Outcome::Done) => true,
        _ => false,
    }
}
