//! Mass expiry: many seats end at once. How soon they are free, and what those
//! feel who renew meanwhile.

use std::time::{Duration, Instant};

use admin::connection::Connection;
use admin::context::Target;
use admin::report::seats;
use common::failure::Failure;

use super::Measuring;
use super::crowd::Crowd;
use super::plan::Step;
use super::report::{Expiry, Run};
use super::shift::Shift;

/// The shortest time to live there is.
const TTL_MIN: Duration = Duration::from_secs(1);

/// Between two looks at how many seats are held.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// How long renewals are watched from the end of the seats on, however soon these
/// are free: fewer say little.
const WATCHED_MIN: Duration = Duration::from_secs(1);

/// Connections that take what is abandoned.
const STRANGERS: u32 = 4;

/// How long seats may stay taken after their end before the bench gives up.
const FREE_MAX: Duration = Duration::from_secs(60);

impl Measuring<'_> {
    /// The clients renew as on any day, then while the seats end.
    pub(super) async fn expire(&self, step: &Step) -> Result<Vec<Run>, Failure> {
        // Only operators see how many seats are held. What is abandoned is theirs too: one
        // identity may have 100,000 seats, and the clients have some.
        let operator = (self.ground.operator)()?;
        let held = self.crowd.take(&step.product, step.clients).await?;
        let before = self.work(step, held, "expire-before").await?;
        if self.stop.is_cancelled() {
            return Ok(vec![before]);
        }
        let strangers =
            Crowd::gather(&operator, None, STRANGERS, self.bench.alone, None, self.stop).await?;
        let during = self.renew_while_seats_end(step, &strangers, operator, &before).await;
        strangers.settle(self.call.console).await;
        Ok([before].into_iter().chain(during?).collect())
    }

    /// `None` when Ctrl-C came before any ended.
    async fn renew_while_seats_end(
        &self,
        step: &Step,
        strangers: &Crowd,
        operator: Target,
        before: &Run,
    ) -> Result<Option<Run>, Failure> {
        let operator = Connection::to(operator).await?;
        let others = seats_held(&operator, &step.product).await? + u64::from(step.clients);
        // All end at one moment. To take a seat is one write, as to renew one is, and over
        // few connections it is faster; so the time of so many renewals is enough.
        let taking = Duration::from_secs_f64(f64::from(step.leases) / before.per_second.max(100.0));
        let end = self.now() + taking + 2 * TTL_MIN;
        (self.say)(format!("  taking {} that will expire together", seats(step.leases.into())));
        let left = |_| end.saturating_duration_since(self.now()).max(TTL_MIN);
        let abandoned = strangers.take_what_is_free(&step.product, step.leases, left).await?;
        if self.stop.is_cancelled() {
            strangers.give_back(abandoned).await;
            return Ok(None);
        }

        let held = match self.crowd.take(&step.product, step.clients).await {
            Ok(held) => held,
            Err(failure) => {
                strangers.give_back(abandoned).await;
                return Err(failure);
            }
        };
        // As many renewals as before, or the two could not be compared.
        let rate = before.latency_at.due_per_second;
        let mut shift = Shift::new(end, rate, self.call.world, self.stop)?;
        shift.begin(self.crowd.workers(step, held));
        let used_before = self.sleep_and_weigh(end).await;
        let freed = self.until_free(&operator, step, others, end).await;
        let cost = self.spent(used_before, end + WATCHED_MIN).await;
        let (tally, held) = shift.end().await?;
        self.crowd.give_back(held).await;
        let ended = abandoned.len();
        if self.stop.is_cancelled() {
            strangers.give_back(abandoned).await;
        }
        let mut during = Run::new("expire", step, rate, tally, cost);
        during.expiry = freed?.map(|after| Expiry::new(ended, after));
        Ok(Some(during))
    }

    /// How long after `end` no more seats were held than the `others`; `None`
    /// when Ctrl-C came first.
    async fn until_free(
        &self,
        operator: &Connection,
        step: &Step,
        others: u64,
        end: Instant,
    ) -> Result<Option<Duration>, Failure> {
        while !self.stop.is_cancelled() {
            let held = seats_held(operator, &step.product).await?;
            let after = self.now().saturating_duration_since(end);
            if held <= others {
                return Ok(Some(after));
            }
            if after > FREE_MAX {
                return Err(Failure::failed(format!(
                    "{} seats of {} are still held {} s after their deadline",
                    held - others,
                    step.product,
                    after.as_secs()
                ))
                .next("see `trine seats`; somebody else may have taken some meanwhile"));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(None)
    }
}

pub(super) async fn seats_held(operator: &Connection, product: &str) -> Result<u64, Failure> {
    let listed = operator.operator().list_licenses().await;
    let licenses = listed.map_err(|error| operator.unread(&error))?.licenses;
    let of_it = licenses.iter().filter(|license| license.product == product);
    Ok(of_it.map(|license| license.seats_held).sum())
}
