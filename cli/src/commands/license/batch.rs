//! Applies one change to many licenses.

use std::cell::Cell;

use admin::progress::Progress;
use admin::summary;
use common::exit::Exit;
use common::failure::Failure;
use futures_util::{StreamExt as _, future, stream};

use super::Call;

/// Nodes apply changes one after the other, so a renewal waits behind at most this many.
const IN_FLIGHT: usize = 8;
/// The most refused licenses that an error names.
const NAMED_MAX: usize = 1_000;

/// What became of the changes.
pub(super) struct Batch<T> {
    pub(super) done: Vec<T>,
    /// Each with the name of its license.
    failures: Vec<(Failure, String)>,
    total: usize,
}

/// Makes a change for each item. A refusal does not hold up the others, but a failure of the
/// cluster does. A full ledger still takes updates.
pub(super) async fn run<I, T>(
    call: &Call,
    step: &'static str,
    items: &[I],
    change: impl AsyncFn(&I) -> Result<T, (Failure, String)>,
) -> Batch<T> {
    let mut batch = Batch { done: Vec::new(), failures: Vec::new(), total: items.len() };
    let (is_stopped, progress) = (Cell::new(false), Progress::new(call));
    let begun = stream::iter(items).take_while(|_| future::ready(!is_stopped.get()));
    let mut results = begun.map(|item| change(item)).buffered(IN_FLIGHT);
    while let Some(result) = results.next().await {
        match result {
            Ok(done) => batch.done.push(done),
            Err(failed) => {
                is_stopped.set(is_stopped.get() || stops_all(&failed.0));
                batch.failures.push(failed);
            }
        }
        progress.set(step, (batch.done.len() + batch.failures.len()) as u64, items.len() as u64);
    }
    batch
}

fn stops_all(failure: &Failure) -> bool {
    failure.exit() != Exit::Refused || failure.reason() == "LEVEL_TOO_LOW"
}

impl<T> Batch<T> {
    /// Fails unless all were `done`, which is a word such as "installed".
    pub(super) fn check(&self, done: &str) -> Result<(), Failure> {
        let Some((first, _)) = self.failures.first() else { return Ok(()) };
        if self.total == 1 {
            return Err(first.clone());
        }
        let mut message = format!("{} of {} licenses are {done}", self.done.len(), self.total);
        let refused = || self.failures.iter().filter(|(failure, _)| !stops_all(failure));
        let named = refused().take(NAMED_MAX).map(|(why, name)| (why.to_string(), name.as_str()));
        for (why, names) in summary::groups(named) {
            message += &format!("\n  {}: {}", names.join(", "), why.replace("\n  ", "; "));
        }
        if let more @ 1.. = refused().count().saturating_sub(NAMED_MAX) {
            message += &format!("\n  and {more} more were refused");
        }
        let Some((cause, _)) = self.failures.iter().find(|(failure, _)| stops_all(failure)) else {
            return Err(Failure::refused(first.reason(), message));
        };
        message += &format!("\n  stopped: {cause}");
        Err(Failure::refused(cause.reason(), message)
            .with_exit(cause.exit())
            .next("afterwards, run the same command again; repeating it is safe"))
    }
}
