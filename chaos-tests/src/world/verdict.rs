//! What a run is held to, and what it came to.

use std::time::Duration;

use super::World;
use super::sometimes::{Sometimes, Tally};
use crate::laws::{Broken, End, JUMP, Observed, Recovery, Replay};
use crate::linear::{self, Opinion};
use crate::model::Counts;
use crate::oracle::{self, Figures};

/// What a run of bad weather was found to be.
pub(super) struct Judged {
    pub(super) broken: Vec<Broken>,
    /// Whether the second check left the question open.
    pub(super) open: bool,
    pub(super) figures: Figures,
    pub(super) sometimes: Tally,
}

impl World {
    /// Holds all laws to the whole run. `ended`: why it ended early, if it did.
    ///
    /// # Panics
    /// When nobody inspected it.
    pub(super) fn judged(
        &self,
        ended: Option<Broken>,
        recovery: &Recovery,
        seats: u32,
        site: Option<&Observed>,
    ) -> Judged {
        let (verdict, history) = (self.verdict(seats), self.inner.history.events());
        let (most, least) = self.counts(seats).bounds();
        let jumped_us = u64::try_from(self.jumped().as_micros()).unwrap_or(u64::MAX);
        let searched = if site.is_some() { &[] } else { &history[..] };
        let opinion = linear::search(searched, least..=most, jumped_us);
        let mut inspector = self.inner.inspector.take().expect("bad weather is inspected");
        let is_whole = ended.is_none();
        let log = inspector.laws.take_log();
        let replay = site.map(|_| Replay::of(&log));
        let end = End {
            log: &log,
            site: site.zip(replay.as_ref()),
            verdict: &verdict,
            recovery,
            opinion: &opinion,
            history: &history,
            seats,
            is_whole,
        };
        let found = inspector.laws.end(&end);
        let found = found.into_iter().filter(|found| is_whole || !found.is_of_liveness());
        Judged {
            broken: ended.into_iter().chain(found).collect(),
            open: matches!(opinion, Opinion::Open { .. }),
            figures: verdict.figures,
            sometimes: inspector.watcher.tally,
        }
    }

    /// Holds the history of a story to the laws.
    ///
    /// # Panics
    /// When one was broken.
    pub(super) fn judge(&self, seats: u32) {
        let verdict = self.verdict(seats);
        let broken: Vec<_> = verdict.violations.iter().map(ToString::to_string).collect();
        assert!(broken.is_empty(), "laws were broken:\n{}", broken.join("\n"));
    }

    /// Counts what must happen now and then.
    pub(super) fn saw(&self, what: impl IntoIterator<Item = Sometimes>) {
        if let Some(inspector) = &mut *self.inner.inspector.borrow_mut() {
            what.into_iter().for_each(|what| inspector.watcher.count(what));
        }
    }

    fn verdict(&self, seats: u32) -> oracle::Verdict {
        let jumped_ms = u64::try_from(self.jumped().as_millis()).unwrap_or(u64::MAX);
        oracle::check_after_jumps(&self.inner.history.events(), self.counts(seats), jumped_ms)
    }

    /// The seats sold, along the log.
    fn counts(&self, seats: u32) -> Counts {
        let mut counts = Counts::fixed(seats as usize);
        if let Some(inspector) = &*self.inner.inspector.borrow() {
            for (from, by, seats) in &inspector.watcher.counts {
                counts.change(*from, *by, *seats as usize);
            }
        }
        counts
    }

    /// What clocks that jumped may have added to cluster time in all.
    fn jumped(&self) -> Duration {
        let jumps: u64 = self.machines().iter().map(|machine| machine.clock().jumps()).sum();
        JUMP * u32::try_from(jumps).unwrap_or(u32::MAX)
    }
}
