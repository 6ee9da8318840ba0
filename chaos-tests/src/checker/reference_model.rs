//! The reference model check (`PAPER`): an independent ledger replays the log, and must give the
//! same replies as the real one.
//!
//! The [log-order check](super::log_order) knows only the replies that clients received. The
//! reference model has every command and the state of the licenses, so it can predict each reply
//! exactly.
//!
//! The model is in `crates/ledger-model`, and is imported as `paper`. Its [`Said`] is a reply.

#[path = "../../../crates/ledger/tests/support/choices.rs"]
mod choices;
mod cluster;
mod replay;
mod translate;

use std::collections::BTreeMap;

use ledger::name::Subject;
use paper::{Said, Stands};

use self::replay::{LeaseOp, Replayer};
use crate::invariants::{CheckResult, Invariant, RunRecord, StepState};
use crate::report::history::attempt::{self, Attempt};
use crate::report::history::{Answer, Op, Place, Standing};

#[derive(Default)]
pub(crate) struct ReferenceModel {
    /// For each log index, the real ledger's totals of held seats, waiters, consumed units and
    /// spent devices.
    totals: BTreeMap<u64, [u64; 4]>,
}

impl Invariant for ReferenceModel {
    fn name(&self) -> &'static str {
        "PAPER"
    }

    fn description(&self) -> &'static str {
        "Every reply matches that of a reference model that replays the same log: grants, refusals, queue positions, deadlines and listings. No caller is mistaken for another."
    }

    fn step(&mut self, state: &StepState<'_>) -> CheckResult {
        for node in state.nodes.iter().filter(|node| node.has_advanced) {
            let Some(applied) = node.applied else { continue };
            self.totals.entry(applied.index).or_insert_with(|| {
                let pools = || node.summary().pools.iter();
                let (units, devices) = node.view.look(|ledger| {
                    let counts = ledger.device_accounts().map(|(_, it)| it.counts);
                    let devices = counts.map(|it| u64::from(it.issued + it.held)).sum();
                    (ledger.entitlements().iter().map(|it| it.units_used).sum(), devices)
                });
                [
                    pools().map(|it| it.seats).sum(),
                    pools().map(|it| u64::from(it.waiting)).sum(),
                    units,
                    devices,
                ]
            });
        }
        Ok(())
    }

    fn end(&mut self, end: &RunRecord<'_>) -> CheckResult {
        let mut received: BTreeMap<u64, Vec<(Place, Attempt)>> = BTreeMap::new();
        for attempt in attempt::pair(end.history) {
            let Some(place) = attempt.place() else { continue };
            received.entry(place.log_id.index).or_default().push((place, attempt));
        }
        let mut replayer = Replayer::default();
        let mut callers = Callers::default();
        let mut received = received.into_iter().peekable();
        for (number, (index, term, batch)) in end.log.batches.iter().enumerate() {
            // `<`, not `==`: a listing can name an entry that is not a batch.
            while let Some((_, received)) = received.next_if(|(at, _)| at < index) {
                compare(&replayer, &received, &mut callers)?;
            }
            replayer.apply(*index, *term, batch)?;
            if let Some((_, replay)) = end.site {
                replayer.check(batch, &replay.applied[number])?;
            }
            let expected = replayer.totals();
            if let Some(found) = self.totals.get(index).filter(|found| **found != expected) {
                return Err(format!(
                    "after entry {index}, seats, waiters, units and devices are {found:?}; the model has {expected:?}"
                ));
            }
        }
        for (at, received) in received {
            if at <= end.log.last {
                compare(&replayer, &received, &mut callers)?;
            } else if end.is_complete {
                return Err(format!(
                    "clients got replies from entry {at}, but the recorded log ends at {}",
                    end.log.last
                ));
            }
        }
        Ok(())
    }
}

/// The subject of each client in the ledger. Several clients can have the same subject.
type Callers = BTreeMap<String, Subject>;

/// Compares the replies that clients got from one entry with the model's replies.
fn compare(
    replayer: &Replayer,
    received: &[(Place, Attempt)],
    callers: &mut Callers,
) -> CheckResult {
    for (place, attempt) in received {
        let Some(answer) = &attempt.answer else { continue };
        let (op, request) = match &attempt.op {
            Op::Acquire { request, .. } => (LeaseOp::Acquire, request),
            Op::Renew { request, .. } => (LeaseOp::Renew, request),
            Op::Release { request, .. } => (LeaseOp::Release, request),
            Op::Cancel { request } => (LeaseOp::Cancel, request),
            Op::Seats => {
                compare_listing(replayer, *place, answer)?;
                continue;
            }
        };
        let expected = replayer.replies_to(place.log_id.index, op, request.0);
        let matching = expected.iter().filter(|reply| is_same(&reply.what, answer, replayer));
        let subjects: Vec<_> = matching.map(|reply| reply.to.as_ref()).collect();
        let (at, clock) = (place.log_id, replayer.clock());
        if place.stamp_ms != clock || subjects.is_empty() {
            let expected: Vec<_> = expected.iter().map(|reply| &reply.what).collect();
            return Err(format!(
                "at {at}: {op:?} of {request} got {answer:?}; the model has cluster time {clock} ms and the replies {expected:?}"
            ));
        }
        let client = &attempt.client;
        match callers.get(client) {
            Some(known)
                if subjects
                    .iter()
                    .all(|subject| subject.is_some_and(|subject| subject != known)) =>
            {
                return Err(format!(
                    "at {at}: {client} was identified as {subjects:?}, but is {known}"
                ));
            }
            Some(_) => {}
            // If several subjects got the same reply, a later reply identifies this client.
            None => {
                if let [Some(subject)] = subjects[..] {
                    callers.insert(client.clone(), subject.clone());
                }
            }
        }
    }
    Ok(())
}

fn compare_listing(replayer: &Replayer, place: Place, answer: &Answer) -> CheckResult {
    let Answer::Seats { seats, .. } = answer else { return Ok(()) };
    let mut listed: Vec<_> = seats.iter().map(|seat| (seat.token, seat.until_ms)).collect();
    let mut held = replayer.seats();
    listed.sort_unstable();
    held.sort_unstable();
    if listed == held {
        return Ok(());
    }
    let at = place.log_id;
    Err(format!("at {at}: the listed seats and deadlines are {listed:?}; the model has {held:?}"))
}

/// Returns whether a client's reply equals the model's.
fn is_same(expected: &Said, answer: &Answer, replayer: &Replayer) -> bool {
    match (expected, answer) {
        (
            Said::Granted { token, at, deadline, stands: status, .. },
            Answer::Granted { grant, standing, .. },
        ) => {
            let same_status = match (status, standing) {
                (Stands::Live(deadline), Standing::Live(received)) => deadline == received,
                (Stands::Ended("released"), Standing::Released) => true,
                (Stands::Ended("expired"), Standing::Expired) => true,
                (Stands::Ended("revoked"), Standing::Revoked) => true,
                _ => false,
            };
            let granted = (grant.token, grant.granted.stamp_ms, grant.deadline_ms);
            same_status
                && granted == (*token, *at, *deadline)
                && replayer.granted_at(*token) == Some(grant.granted.log_id.index)
        }
        (Said::Renewed(deadline), Answer::Renewed { deadline_ms, .. }) => deadline == deadline_ms,
        (Said::Refused(why), Answer::Refused { reason, .. }) => why.eq_ignore_ascii_case(reason),
        (
            Said::Queued { position, length, ask_before },
            Answer::Queued { position: received, length: of, ask_before_ms, .. },
        ) => (position, length, ask_before) == (received, of, ask_before_ms),
        (Said::Released, Answer::Released { .. }) | (Said::Cancelled, Answer::Cancelled { .. }) => {
            true
        }
        _ => false,
    }
}
