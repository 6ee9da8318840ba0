//! The batches that are on their way, and when the next may follow.
//!
//! An entry costs the cluster as much processor time as some forty commands in it. So who
//! comes while nothing is on its way leaves at once, and others wait until as many are
//! together as are on their way, or those are home: then few entries carry many commands,
//! however long a sync takes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::BATCH_COMMANDS_TARGET;
use super::load::{Commands, Load};

/// Batches that may be on their way at once.
const BATCHES_MAX: usize = 4;
/// The same on slow disks.
const SLOW_BATCHES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct InFlight(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    batches: AtomicUsize,
    commands: AtomicUsize,
    returned: Notify,
    load: Mutex<Load>,
}

impl Counts {
    fn load(&self) -> MutexGuard<'_, Load> {
        self.load.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InFlight {
    /// A place for a batch, if one is free.
    pub(super) fn place(&self) -> Option<Place> {
        self.place_among(BATCHES_MAX)
    }

    /// A place beyond the usual ones, for slow disks.
    pub(super) fn further_place(&self) -> Option<Place> {
        self.place_among(SLOW_BATCHES_MAX)
    }

    fn place_among(&self, batches_max: usize) -> Option<Place> {
        // One task takes places; others only give them back.
        if self.0.batches.load(Ordering::Acquire) >= batches_max {
            return None;
        }
        self.0.batches.fetch_add(1, Ordering::AcqRel);
        Some(Place { counts: Arc::clone(&self.0), commands: 0, of_callers: Commands::default() })
    }

    /// A place for a crowd of `waiting` commands, if it need not wait for a better moment.
    pub(super) fn place_for(&self, waiting: usize) -> Option<Place> {
        let in_flight = self.0.commands.load(Ordering::Acquire);
        // A batch gets no larger than its target.
        let is_large_enough = waiting >= in_flight.min(BATCH_COMMANDS_TARGET);
        is_large_enough.then(|| self.place()).flatten()
    }

    /// A place, if nothing is on its way.
    pub(super) fn place_alone(&self) -> Option<Place> {
        let is_free = self.0.batches.load(Ordering::Acquire) == 0;
        is_free.then(|| self.place()).flatten()
    }

    pub(super) fn load(&self) -> MutexGuard<'_, Load> {
        self.0.load()
    }

    /// Resolves when a batch has come home since it was last asked.
    pub(super) async fn returned(&self) {
        self.0.returned.notified().await;
    }
}

/// One batch's place. Dropping it means that the batch is home.
#[derive(Debug)]
pub(super) struct Place {
    counts: Arc<Counts>,
    commands: usize,
    of_callers: Commands,
}

impl Place {
    /// Says, once, how many commands the batch has that are not lazy.
    pub(super) fn carries(&mut self, commands: usize, of_callers: Commands) {
        self.counts.commands.fetch_add(commands, Ordering::AcqRel);
        self.counts.load().batch_sent(of_callers);
        (self.commands, self.of_callers) = (commands, of_callers);
    }

    pub(super) fn committed_in(&self, took: Duration) {
        self.counts.load().batch_committed(took);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.counts.commands.fetch_sub(self.commands, Ordering::AcqRel);
        self.counts.load().batch_ended(self.of_callers);
        self.counts.batches.fetch_sub(1, Ordering::AcqRel);
        self.counts.returned.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_request_leaves_at_once_and_a_crowd_gathers() {
        let in_flight = InFlight::default();
        let depart = |waiting| {
            let mut place = in_flight.place_for(waiting)?;
            place.carries(waiting, Commands::default());
            Some(place)
        };
        let first = depart(1).expect("nothing is on its way");
        let second = depart(1).expect("as many wait as are on their way");
        assert!(depart(1).is_none(), "two are on their way");
        let third = depart(20).expect("a larger crowd follows");
        assert!(depart(21).is_none(), "22 are on their way");
        drop((first, second));
        assert!(depart(19).is_none(), "20 are on their way");
        drop(third);
        assert!(depart(1).is_some(), "all are home");
    }

    #[test]
    fn only_so_many_are_in_flight() {
        let in_flight = InFlight::default();
        let places: Vec<_> = std::iter::from_fn(|| in_flight.place()).collect();
        assert_eq!(places.len(), BATCHES_MAX);
        assert!(in_flight.place_for(1_000).is_none());
        assert!(in_flight.place_alone().is_none());
        drop(places);
        assert!(in_flight.place_alone().is_some());
    }
}
