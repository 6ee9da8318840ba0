//! Leases that last longer than their TTL, so that holders survive a server outage (level 4).
//!
//! The site enables this with a maintenance window or a minimum TTL. A holder rejects a proof that
//! lasts longer than it expects, so only [`Command::RenewLonger`](crate::command::Command) extends
//! a lease.

use super::requests::Lease;
use crate::command::{LeaseId, Outcome, Refusal, RenewIdle, SetMaintenance};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::MAINTENANCE_MILLIS_MAX;
use crate::policy::Effect;
use crate::time::{ClusterTime, Ttl};

impl Lease {
    /// Returns the site's minimum TTL for this lease, or 0 if there is none.
    pub(crate) fn minimum_ms(&self) -> u64 {
        self.wanted.evaluation().ttl_min_ms.unwrap_or(0).min(self.wanted.ttl_limit_ms())
    }
}

impl Ledger {
    pub(crate) fn set_maintenance(&mut self, body: &SetMaintenance) {
        let until = self.clock().plus_millis(body.length_ms.min(MAINTENANCE_MILLIS_MAX));
        self.state.tagged.maintenance.insert((), until);
        self.state.tagged.extended = Default::default();
    }

    /// Returns the remaining time of the maintenance window, or 0 if there is none.
    pub fn maintenance_ms(&self) -> u64 {
        self.state.tagged.maintenance.get(&()).map_or(0, |until| until.millis_since(self.clock()))
    }

    /// Returns the remaining time that a lease needs to outlast the window. It includes a margin of
    /// 20%, because holders stop before their deadline.
    pub(crate) fn maintenance_hold_ms(&self) -> u64 {
        self.maintenance_ms() * 6 / 5
    }

    /// Returns the length of an extended renewal, or `None` if it would not exceed the TTL.
    pub(crate) fn extended_renewal_ms(&self, lease: &Lease) -> Option<u64> {
        let (window_ms, ttl_ms) = (self.maintenance_hold_ms(), lease.wanted.ttl().millis());
        let wanted = (window_ms + ttl_ms).max(lease.minimum_ms());
        if wanted == ttl_ms || lease.is_borrowed() {
            return None;
        }
        let until_license_ends =
            lease.parts().filter_map(|(license, _)| self.borrowable_ms(license));
        // The grant freeze after a restore lasts at most `Ttl::MILLIS_MAX`, so no lease
        // may exceed it.
        Some(until_license_ends.fold(wanted.min(Ttl::MILLIS_MAX), u64::min))
            .filter(|millis| *millis > ttl_ms)
    }

    /// Returns whether a maintenance window or a minimum TTL is in effect.
    pub fn extends_some(&self) -> bool {
        let mut rules = self.index.policy.policy().rules.iter();
        self.maintenance_ms() > 0 || rules.any(|rule| matches!(rule.effect, Effect::MinimumTtl(_)))
    }

    /// Returns whether this lease could be renewed beyond its TTL.
    pub fn extends(&self, id: LeaseId) -> bool {
        self.state.lease(id).is_some_and(|(lease, _)| self.extended_renewal_ms(lease).is_some())
    }

    /// Renews a lease, and extends it beyond its TTL if a maintenance window or a minimum TTL
    /// applies.
    pub(crate) fn renew_longer(
        &mut self,
        body: &RenewIdle,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        let (id, renewed) = (body.renew.lease, self.renew_idle(&body.renew, body.idle_ms, entry)?);
        let Some((lease, _)) = self.state.lease(id) else { return Ok(renewed) };
        let Some(extended_renewal_ms) = self.extended_renewal_ms(lease) else { return Ok(renewed) };
        let before = lease.deadline;
        let deadline = before.max(self.clock().plus_millis(extended_renewal_ms));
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

    /// Returns the leases whose holders would stop if all servers were down for the window, soonest
    /// first.
    pub fn unextended(&self) -> impl Iterator<Item = LeaseId> {
        let safe = self.clock().plus_millis(self.maintenance_hold_ms());
        let is_used = |lease: &Lease| {
            !lease.is_borrowed() && lease.lingering().is_none() && lease.revoked.is_none()
        };
        let checks_all = self.level() >= Level::FIVE && self.maintenance_ms() > 0;
        let last = if checks_all { ClusterTime(u64::MAX) } else { safe };
        let would_stop = move |id: &LeaseId| {
            self.state.lease(*id).is_some_and(|(lease, _)| {
                is_used(lease)
                    && (lease.deadline < safe || !self.got_deadline_this_term(*id, lease))
            })
        };
        self.index.deadlines.range(..(last, LeaseId(0))).map(|(_, id)| *id).filter(would_stop)
    }

    /// Returns whether the holder received its deadline in this term. Cluster time stops while the
    /// servers are down, so a holder that received it earlier has less time than the ledger shows.
    fn got_deadline_this_term(&self, id: LeaseId, lease: &Lease) -> bool {
        let renewed = ClusterTime(lease.deadline.0.saturating_sub(lease.wanted.ttl().millis()));
        (self.state.scalars.term_since..=self.clock()).contains(&renewed)
            || self.state.tagged.extended.get(&id) == Some(&self.term())
    }
}
