//! S30, idempotency keys.

use std::collections::BTreeMap;

use ledger::command::{AcquireWith, Command};

use super::observed::grants;
use super::{End, Held, KeyAnswer, Law};

pub(super) struct Keys;

impl Law for Keys {
    fn name(&self) -> &'static str {
        "S30"
    }

    fn sentence(&self) -> &'static str {
        "An idempotency key is granted one lease at most, and none after it was refused."
    }

    fn end(&mut self, end: &End<'_>) -> Held {
        let Some((observed, replay)) = end.site else { return Ok(()) };
        let commands = end.log.batches.iter().flat_map(|(.., batch)| &batch.commands);
        let holders: BTreeMap<_, _> = commands
            .filter_map(|command| match command {
                Command::Acquire(acquire) | Command::AcquireWith(AcquireWith { acquire, .. }) => {
                    Some((acquire.lease, acquire.holder.as_str()))
                }
                _ => None,
            })
            .collect();
        let last_grants: BTreeMap<_, _> = (replay.applied.iter().flat_map(grants))
            .map(|grant| (holders[&grant.lease], grant.log_id.index))
            .collect();
        for (key, answers) in &observed.keys {
            let is_broken = |(at, answer): (usize, &KeyAnswer)| match answer {
                KeyAnswer::Granted(id) => answers[..at]
                    .iter()
                    .any(|earlier| !matches!(earlier, KeyAnswer::Granted(same) if same == id)),
                KeyAnswer::Refused { index, .. } => index
                    .zip(last_grants.get(key.as_str()))
                    .is_some_and(|(refused, granted)| *granted > refused),
            };
            if answers.iter().enumerate().any(is_broken) {
                let entry = last_grants.get(key.as_str());
                return Err(format!(
                    "key {key} got {answers:?}, and its last grant is in entry {entry:?}"
                ));
            }
        }
        Ok(())
    }
}
