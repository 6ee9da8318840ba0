//! The grant freeze after a restore, which lasts until the leases that the backup lacks have ended.
//!
//! From level 5, the holders of such leases may take new ones during the freeze, and an operator
//! can end it. From level 6, each product can have a freeze of its own length. From level
//! 7, the freeze also lasts until those holders have had time to return: see [`precedence`].

mod length;
mod precedence;

use license::product::ProductName;

pub(crate) use self::length::FreezeLengths;
use crate::command::Refusal;
use crate::ledger::{Entry, Ledger};
use crate::seats::requests::{Lease, WantedSeats};
use crate::state::State;
use crate::time::ClusterTime;

impl Ledger {
    /// Returns when the grant freeze ends for the last product, or `None` if there is no freeze.
    pub fn quiet_until(&self) -> Option<ClusterTime> {
        let until = self.state.scalars.restored.as_ref()?.quiet_until.max(self.opening());
        (self.clock() < until).then_some(until)
    }

    /// Returns when a product's grant freeze ends, or `None` if the product is not frozen.
    pub fn frozen_until(&self, product: &ProductName) -> Option<ClusterTime> {
        self.freeze_end(product).filter(|until| self.clock() < *until)
    }

    /// Returns the end of a product's freeze, which may have passed. Returns `None` once no product
    /// is frozen.
    fn freeze_end(&self, product: &ProductName) -> Option<ClusterTime> {
        self.quiet_until()?;
        Some(self.lost_leases_end(product)?.max(self.opening()))
    }

    /// Returns when the leases of a product that the backup lacks must have ended.
    fn lost_leases_end(&self, product: &ProductName) -> Option<ClusterTime> {
        let (last, tagged) =
            (self.state.scalars.restored.as_ref()?.quiet_until, &self.state.tagged);
        if tagged.freeze_narrowed.len() == 0 {
            return Some(last);
        }
        // A token pool may have been installed since the restore.
        let pools = self.index.prices.pools(product).into_iter().chain([product]);
        pools.map(|pool| tagged.product_freezes.get(pool).map_or(last, |end| last.min(*end))).max()
    }

    /// Refuses a grant while any of these products is frozen.
    pub(crate) fn check_not_frozen<'a>(
        &self,
        products: impl IntoIterator<Item = &'a WantedSeats>,
    ) -> Result<(), Refusal> {
        match products.into_iter().filter_map(|wanted| self.frozen_until(&wanted.product)).max() {
            Some(until) => Err(Refusal::Restored { until, now: self.clock() }),
            None => Ok(()),
        }
    }

    /// Refuses a lease from the backup while its product is frozen. After the backup was taken, its
    /// seat may have been granted to another client.
    pub(crate) fn check_not_from_backup(&self, lease: &Lease) -> Result<(), Refusal> {
        if lease.grant.log_id.epoch == self.epoch() {
            return Ok(());
        }
        self.check_not_frozen([&lease.wanted])
    }

    pub(crate) fn end_freeze(&mut self, entry: &mut Entry) {
        let now = self.clock();
        if let Some(restored) = &mut self.state.scalars.restored {
            restored.quiet_until = restored.quiet_until.min(now);
            self.state.tagged.opening = Default::default();
            self.mark_all_queues(entry);
        }
    }

    /// Switches from one freeze for all products to the per-product ends that the restore computed.
    pub(crate) fn narrow_freeze(&mut self, entry: &mut Entry) {
        let tagged = &mut self.state.tagged;
        if tagged.product_freezes.len() > 0 && tagged.freeze_narrowed.len() == 0 {
            tagged.freeze_narrowed.insert((), true);
            self.index.queued.iter().for_each(|product| entry.rechecks.mark_all_waiters(product));
        }
    }

    /// Marks for a recheck the queues whose freeze has ended while other products are still frozen,
    /// and all queues if a suspension of grants has just ended. Once no product is frozen, it only
    /// drops the rows of the freeze. `since` and `was_withheld` are the time and the `withheld` flag
    /// of the previous entry.
    pub(crate) fn mark_unfrozen_queues(
        &mut self,
        since: ClusterTime,
        was_withheld: bool,
        entry: &mut Entry,
    ) {
        if self.quiet_until().is_none() {
            return self.state.forget_freeze();
        }
        let has_ended = |end| since < end && end <= self.clock();
        for product in &self.index.queued {
            if !self.withholds()
                && (was_withheld || self.freeze_end(product).is_some_and(has_ended))
            {
                entry.rechecks.mark_all_waiters(product);
            }
        }
    }
}

impl State {
    pub(crate) fn forget_freeze(&mut self) {
        if self.tagged.opening.len() > 0 {
            self.tagged.opening = Default::default();
        }
        if self.tagged.product_freezes.len() > 0 {
            self.tagged.product_freezes = Default::default();
            self.tagged.freeze_narrowed = Default::default();
        }
    }
}
