//! How many seats a product or a license would have needed to serve each request at once.

use std::collections::{BTreeMap, VecDeque};

use ledger::time::ClusterTime;

/// Changes that are remembered. A request that waited through more is measured from the oldest.
const CHANGES_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Demand {
    /// Seats that were denied for a shortage and are still wanted.
    pub(super) unmet: u64,
    /// Seats granted from the queue so far.
    dequeued: u64,
    /// The seats in use and `dequeued`, from each time on.
    changes: VecDeque<(ClusterTime, u64, u64)>,
    /// Requests by the number of seats needed.
    requests: BTreeMap<u64, u64>,
}

impl Demand {
    pub(super) fn note_use(&mut self, time: ClusterTime, seats: u64) {
        self.changes.pop_back_if(|(last, ..)| *last == time);
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back((time, seats, self.dequeued));
    }

    /// The seats that were in use `waited_ms` ago, plus those granted from the queue since.
    fn ahead(&self, now: ClusterTime, waited_ms: u64) -> u64 {
        let arrival = ClusterTime(now.0.saturating_sub(waited_ms));
        let after = self.changes.partition_point(|(time, ..)| *time <= arrival);
        let then = self.changes.get(after.saturating_sub(1));
        then.map_or(0, |(_, seats, dequeued)| seats + (self.dequeued - dequeued))
    }

    /// Follows a grant of `taken` seats, after which `in_use` are in use. Returns the seats that
    /// would have served it at once.
    pub(super) fn grant(
        &mut self,
        now: ClusterTime,
        (taken, in_use): (u64, u64),
        waited_ms: Option<u64>,
    ) -> u64 {
        let needed = waited_ms.map_or(in_use, |waited| self.ahead(now, waited) + taken);
        self.dequeued += taken * u64::from(waited_ms.is_some());
        self.note_use(now, in_use);
        needed
    }

    /// Counts a request that needed `seats` in addition to the unmet demand.
    pub(super) fn request(&mut self, seats: u64) {
        *self.requests.entry(seats + self.unmet).or_default() += 1;
    }

    /// Counts a request that lacked `count` seats after it had waited.
    pub(super) fn deny(&mut self, (now, waited_ms): (ClusterTime, u64), count: u64) {
        self.unmet += count;
        self.request(self.ahead(now, waited_ms));
    }

    /// The fewest seats that cover `percent` of the requests; `None` without requests.
    pub(super) fn covering(&self, percent: u64) -> Option<u64> {
        let mut left = (self.requests.values().sum::<u64>() * percent).div_ceil(100);
        self.requests.iter().find_map(|(seats, requests)| {
            left = left.saturating_sub(*requests);
            (left == 0).then_some(*seats)
        })
    }
}
