//! Leases that last longer than their TTL, so that holders outlast stopped servers (level 4).
//!
//! The site asks for that with a maintenance window or a minimum TTL. A proof may last no longer
//! than its holder accepts, so only [`Command::RenewLonger`](crate::command::Command) extends one.

use super::requests::Lease;
use crate::command::{LeaseId, Outcome, Refusal, RenewIdle, SetMaintenance};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::MAINTENANCE_MILLIS_MAX;
use crate::policy::Effect;
use crate::time::{ClusterTime, Ttl};

impl Lease {
    /// The site's minimum TTL for this lease; 0 without one.
    pub(crate) fn minimum_ms(&self) -> u64 {
        self.wanted.ruling().ttl_min_ms.unwrap_or(0).min(self.wanted.ttl_limit_ms())
    }
}

impl Ledger {
    pub(crate) fn set_maintenance(&mut self, body: &SetMaintenance) {
        let until = self.clock().plus_millis(body.length_ms.min(MAINTENANCE_MILLIS_MAX));
        self.state.tagged.maintenance.insert((), until);
        self.state.tagged.extended = Default::default();
    }

    /// The time that is left of the maintenance window; 0 without one.
    #[doc(hidden)]
    pub fn maintenance_ms(&self) -> u64 {
        self.state.tagged.maintenance.get(&()).map_or(0, |until| until.millis_since(self.clock()))
    }

    /// The remaining time with which a lease outlasts the window. Holders stop before their
    /// deadline, so it has a margin.
    pub(crate) fn maintenance_hold_ms(&self) -> u64 {
        self.maintenance_ms() * 6 / 5
    }

    /// How long a renewal lasts if its holder accepts more than the TTL. `None` if no longer.
    pub(crate) fn longer_ms(&self, lease: &Lease) -> Option<u64> {
        let (window_ms, ttl_ms) = (self.maintenance_hold_ms(), lease.wanted.ttl().millis());
        let wanted = (window_ms + ttl_ms).max(lease.minimum_ms());
        if wanted == ttl_ms || lease.is_borrowed() {
            return None;
        }
        let ends = lease.parts().filter_map(|(license, _)| self.borrowable_ms(license));
        // A restore waits no longer than this for the leases that it does not know.
        Some(ends.fold(wanted.min(Ttl::MILLIS_MAX), u64::min)).filter(|millis| *millis > ttl_ms)
    }

    /// Whether the site extends any leases.
    #[doc(hidden)]
    pub fn extends_some(&self) -> bool {
        let mut rules = self.index.policy.policy().rules.iter();
        self.maintenance_ms() > 0 || rules.any(|rule| matches!(rule.effect, Effect::MinimumTtl(_)))
    }

    /// Whether the site would extend this lease.
    #[doc(hidden)]
    pub fn extends(&self, id: LeaseId) -> bool {
        self.state.lease(id).is_some_and(|(lease, _)| self.longer_ms(lease).is_some())
    }

    pub(crate) fn renew_longer(
        &mut self,
        body: &RenewIdle,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        let (id, renewed) = (body.renew.lease, self.renew_idle(&body.renew, body.idle_ms, entry)?);
        let Some((lease, _)) = self.state.lease(id) else { return Ok(renewed) };
        let Some(longer_ms) = self.longer_ms(lease) else { return Ok(renewed) };
        let before = lease.deadline;
        let deadline = before.max(self.clock().plus_millis(longer_ms));
        self.index.postpone(id, before, deadline);
        self.update_lease(id, |lease| lease.deadline = deadline);
        let term = self.term();
        if self.level() >= Level::FIVE
            && self.maintenance_ms() > 0
            && self.state.tagged.extended.get(&id) != Some(&term)
        {
            self.state.tagged.extended.insert(id, term);
        }
        Ok(Outcome::Renewed { deadline })
    }

    /// The leases whose holders would stop during the window if all servers did, soonest first.
    #[doc(hidden)]
    pub fn unextended(&self) -> impl Iterator<Item = LeaseId> {
        let safe = self.clock().plus_millis(self.maintenance_hold_ms());
        let is_used = |lease: &Lease| {
            !lease.is_borrowed() && lease.lingering().is_none() && lease.revoked.is_none()
        };
        let checks_all = self.level() >= Level::FIVE && self.maintenance_ms() > 0;
        let last = if checks_all { ClusterTime(u64::MAX) } else { safe };
        let would_stop = move |id: &LeaseId| {
            self.state.lease(*id).is_some_and(|(lease, _)| {
                is_used(lease) && (lease.deadline < safe || !self.knows_its_deadline(*id, lease))
            })
        };
        self.index.ends.range(..(last, LeaseId(0))).map(|(_, id)| *id).filter(would_stop)
    }

    /// Whether the holder has been told its deadline in this term. Cluster time stands still while
    /// the servers are stopped, so a holder that was told earlier has less time than its lease.
    fn knows_its_deadline(&self, id: LeaseId, lease: &Lease) -> bool {
        let renewed = ClusterTime(lease.deadline.0.saturating_sub(lease.wanted.ttl().millis()));
        (self.state.scalars.term_since..=self.clock()).contains(&renewed)
            || self.state.tagged.extended.get(&id) == Some(&self.term())
    }
}
