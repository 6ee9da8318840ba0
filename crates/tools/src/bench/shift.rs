//! A shift: clients at work for a time, and what came of it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use admin::world::World;
use common::failure::Failure;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use trine_client::Ticket;

use super::pace::Pace;
use super::tally::Tally;
use super::worker::Worker;

/// Clients at work. Dropping it stops them where they are.
pub(super) struct Shift {
    common: Common,
    rate: Option<u32>,
    workers: JoinSet<(Worker, Pace)>,
}

/// What all clients of a shift have in common.
#[derive(Clone)]
struct Common {
    now: fn() -> Instant,
    /// Operations that were due before are not counted.
    from: Instant,
    over: CancellationToken,
    tally: Arc<Mutex<Tally>>,
}

impl Shift {
    /// A shift that counts from `from` on, and ends early when `stop` says so.
    pub(super) fn new(
        from: Instant,
        rate: Option<u32>,
        world: World,
        stop: &CancellationToken,
    ) -> Result<Self, Failure> {
        let tally = Arc::new(Mutex::new(Tally::new()?));
        let common = Common { now: world.monotonic, from, over: stop.child_token(), tally };
        Ok(Self { common, rate, workers: JoinSet::new() })
    }

    pub(super) fn begin(&mut self, workers: Vec<Worker>) {
        let start = (self.common.now)();
        let clients = u32::try_from(workers.len()).unwrap_or(u32::MAX);
        for (number, worker) in (0..).zip(workers) {
            let pace = Pace::of(self.rate, start, number, clients);
            self.workers.spawn(work(worker, pace, self.common.clone()));
        }
    }

    /// Nobody begins another operation; waits for those that have begun. Gives
    /// what was counted, and the leases that the clients still have.
    pub(super) async fn end(mut self) -> Result<(Tally, Vec<Ticket>), Failure> {
        let ended = (self.common.now)();
        self.common.over.cancel();
        let (mut held, mut paces) = (Vec::new(), Vec::new());
        while let Some(finished) = self.workers.join_next().await {
            let (worker, pace) = finished.map_err(Failure::failed)?;
            held.extend(worker.held);
            paces.push(pace);
        }
        let mut tally = lock(&self.common.tally).clone();
        let behind = paces.iter().flat_map(|pace| pace.behind(ended));
        let behind = behind.filter(|due| *due >= self.common.from);
        behind.for_each(|due| tally.note_behind(due, ended));
        tally.close(ended.saturating_duration_since(self.common.from));
        Ok((tally, held))
    }
}

async fn work(mut worker: Worker, mut pace: Pace, common: Common) -> (Worker, Pace) {
    while let Some(due) = pace.due(common.now, &common.over).await {
        // What the warm-up is behind with must not fill the time that counts.
        if due < common.from && (common.now)() >= common.from {
            continue;
        }
        let told = worker.operate(common.now).await;
        let ended = (common.now)();
        if due >= common.from {
            lock(&common.tally).note(told, due, ended);
        }
    }
    (worker, pace)
}

fn lock(tally: &Mutex<Tally>) -> std::sync::MutexGuard<'_, Tally> {
    // A count is never left half made.
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}
