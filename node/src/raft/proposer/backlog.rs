//! The commands that wait for a batch, by priority.

use std::collections::VecDeque;
use std::time::Duration;

use ledger::command::Command;

use super::load::Commands;
use super::{BATCH_COMMANDS_TARGET, SUBMISSIONS_MAX, Submission};
use crate::base::outcome::NotAnswered;
use crate::raft::service::PROPOSE_WAIT_MAX;

/// While renewals wait, other commands go first once in this many pops. A flood of renewals must
/// not block releases, or the revocation that would stop it.
const OTHERS_EVERY: u64 = 8;

#[derive(Default)]
pub(super) struct Backlog {
    /// One FIFO queue for each priority, highest first. Each has its own limit.
    queues: [VecDeque<Submission>; 3],
    popped: u64,
}

fn priority(command: &Command) -> usize {
    match command {
        // No license serves without these.
        Command::Heartbeat(_)
        | Command::SignTerm(_)
        | Command::SignNodeTerm(_)
        | Command::Attest(_) => 0,
        // A late renewal stops a running application; a late acquire only delays a start.
        Command::Renew(_) | Command::RenewIdle(_) | Command::RenewLonger(_) => 1,
        _ => 2,
    }
}

/// Counts the commands of `batch` in the same way as [`Backlog::client_commands`].
pub(super) fn client_commands(batch: &[Command]) -> Commands {
    let count = |wanted| batch.iter().filter(|command| priority(command) == wanted).count();
    Commands { renewals: count(1), others: count(2) }
}

impl Backlog {
    /// Queues a submission, or refuses it at once if its queue is full, or is so slow that it
    /// would probably be refused later.
    pub(super) fn push(&mut self, submission: Submission) {
        let queue = &mut self.queues[priority(&submission.command)];
        let is_slow = queue.len() >= BATCH_COMMANDS_TARGET
            && queue.front().is_some_and(|oldest| oldest.arrived.elapsed() >= PROPOSE_WAIT_MAX / 2);
        if queue.len() < SUBMISSIONS_MAX && !is_slow {
            queue.push_back(submission);
        } else {
            let _ = submission.answer.send(Err(NotAnswered::Overloaded));
        }
    }

    pub(super) fn pop(&mut self) -> Option<Submission> {
        self.popped += 1;
        let order = if self.popped.is_multiple_of(OTHERS_EVERY) { [0, 2, 1] } else { [0, 1, 2] };
        order.into_iter().find_map(|priority| self.queues[priority].pop_front())
    }

    pub(super) fn len(&self) -> usize {
        self.queues.iter().map(VecDeque::len).sum()
    }

    /// Counts the waiting commands of clients, which excludes those that nodes submit for their
    /// shares.
    pub(super) fn client_commands(&self) -> Commands {
        Commands { renewals: self.queues[1].len(), others: self.queues[2].len() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Submission> {
        self.queues.iter().flatten()
    }

    pub(super) fn longest_wait(&self) -> Duration {
        let oldest = self.queues.iter().filter_map(VecDeque::front);
        oldest.map(|it| it.arrived.elapsed()).max().unwrap_or_default()
    }

    /// Refuses every submission that has waited at least `age`.
    pub(super) fn refuse_older(&mut self, age: Duration, reason: &NotAnswered) {
        for queue in &mut self.queues {
            while let Some(submission) = queue.pop_front_if(|it| it.arrived.elapsed() >= age) {
                let _ = submission.answer.send(Err(reason.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ledger::command::{Cancel, LeaseId, Renew, Token};
    use tokio::sync::oneshot;
    use tokio::time::Instant;

    use super::*;
    use crate::net::identity::application;

    #[tokio::test(start_paused = true)]
    async fn a_long_stalled_queue_refuses_new_submissions_at_once() {
        let subject = application("cad").expect("a name");
        let command = Command::Cancel(Cancel { lease: LeaseId(1), subject });
        let mut backlog = Backlog::default();
        let mut is_queued = || {
            let (answer, mut answered) = oneshot::channel();
            let (command, arrived) = (command.clone(), Instant::now());
            backlog.push(Submission { command, record: None, lazy: false, arrived, answer });
            answered.try_recv().is_err()
        };
        assert!(is_queued());
        tokio::time::sleep(PROPOSE_WAIT_MAX / 2).await;
        assert!((1..BATCH_COMMANDS_TARGET).all(|_| is_queued()), "they fit into one batch");
        assert!(!is_queued());
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_overtake_a_full_queue_of_other_work_without_starving_it() {
        let subject = application("cad").expect("a name");
        let lease = LeaseId(1);
        let other = Command::Cancel(Cancel { lease, subject: subject.clone() });
        let renew = Command::Renew(Renew { lease, subject, token: Token(1), hold_ended: false });
        let mut backlog = Backlog::default();
        let mut refusal = |command: &Command| {
            let (answer, mut answered) = oneshot::channel();
            let (command, arrived) = (command.clone(), Instant::now());
            backlog.push(Submission { command, record: None, lazy: false, arrived, answer });
            answered.try_recv().ok()
        };
        assert!((0..SUBMISSIONS_MAX).all(|_| refusal(&other).is_none()));
        assert!(matches!(refusal(&other), Some(Err(NotAnswered::Overloaded))));
        assert!((0..100).all(|_| refusal(&renew).is_none()));
        let first: Vec<_> = (0..8).filter_map(|_| Some(backlog.pop()?.command)).collect();
        assert_eq!(first, [vec![renew; 7], vec![other]].concat());
    }
}
