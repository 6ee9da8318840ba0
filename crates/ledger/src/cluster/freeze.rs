//! The grant freeze after a restore, which lasts until the leases that the backup lacks have ended.
//!
//! From level 5, the ledger records how long its leases last, the holders of such leases may take
//! new ones during the freeze, and an operator can end it.

use crate::command::Refusal;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::seats::requests::Lease;
use crate::time::{ClusterTime, Ttl};

const DAY_MS: u64 = 86_400_000;
/// A weekly job's TTL is still known a week later.
const DAYS_KEPT: u64 = 8;
/// The default TTL of `trine run` and of REST, which a site may first use after its backup.
const FREEZE_MS_MIN: u64 = 60_000;

impl Ledger {
    /// Until when nothing is granted, while that is so.
    pub fn quiet_until(&self) -> Option<ClusterTime> {
        let until = self.state.scalars.restored.as_ref()?.quiet_until;
        (self.clock() < until).then_some(until)
    }

    /// The refusal of every grant during the freeze.
    pub(crate) fn check_not_quiet(&self) -> Result<(), Refusal> {
        match self.quiet_until() {
            Some(until) => Err(Refusal::Restored { until, now: self.clock() }),
            None => Ok(()),
        }
    }

    /// Refuses to hand out a lease of the backup, whose seat may have gone to somebody else since.
    pub(crate) fn check_not_from_backup(&self, lease: &Lease) -> Result<(), Refusal> {
        if lease.grant.log_id.epoch == self.epoch() { Ok(()) } else { self.check_not_quiet() }
    }

    pub(crate) fn end_freeze(&mut self, entry: &mut Entry) {
        let now = self.clock();
        if let Some(restored) = &mut self.state.scalars.restored {
            restored.quiet_until = restored.quiet_until.min(now);
            self.hand_on_again(entry);
        }
    }

    /// Records the length of a new lease.
    pub(crate) fn note_hold(&mut self, lease: &Lease) {
        if self.level() < Level::FIVE {
            return;
        }
        let (today, hold_ms) = (self.clock().0 / DAY_MS, lease.usual_hold_ms());
        let holds = &mut self.state.tagged.longest_holds;
        if holds.get(&today).is_none_or(|longest| *longest < hold_ms) {
            holds.insert(today, hold_ms);
        }
        if holds.len() > DAYS_KEPT {
            holds.pop_first();
        }
    }

    /// The freeze that outlasts the leases that this site grants. It reads every lease.
    #[doc(hidden)]
    pub fn default_freeze_ms(&self) -> u64 {
        let recorded = self.state.tagged.longest_holds.iter().map(|(_, hold_ms)| *hold_ms).max();
        let Some(recorded) = recorded else { return Ttl::MILLIS_MAX };
        let live = self.index.ends.iter().filter_map(|(_, id)| self.state.lease(*id));
        let longest = live.map(|(lease, _)| lease.usual_hold_ms()).fold(recorded, u64::max);
        (longest + self.maintenance_hold_ms()).clamp(FREEZE_MS_MIN, Ttl::MILLIS_MAX)
    }
}

impl Lease {
    /// How long a renewal lasts without a maintenance window. No freeze waits for a borrow.
    fn usual_hold_ms(&self) -> u64 {
        if self.is_borrowed() { 0 } else { self.wanted.ttl().millis().max(self.minimum_ms()) }
    }
}
