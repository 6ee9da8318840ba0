//! The device limit of a named user. From level 6, a new machine can replace an idle one.
//!
//! In this module, a container is an operating-system container, not a node's identity file.

use std::collections::BTreeSet;

use license::product::LicenseId;

use super::Window;
use crate::command::{Refusal, RuleRefusal};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::limits::{DEVICE_CHANGES_MILLIS, DEVICE_CHANGES_PER_DEVICE, DEVICE_UNUSED_MILLIS};
use crate::machines::counted::{Counted, containers};
use crate::name::Name;
use crate::seats::checkout::Demand;
use crate::time::wall::add_millis;

/// How many leases under a user's name are read to find the machines in use.
const LEASES_READ_MAX: usize = 1_024;

/// A named user's devices on one license.
pub(super) struct Devices<'a> {
    pub(super) ledger: &'a Ledger,
    pub(super) license: LicenseId,
    pub(super) user: &'a Name,
    /// Their labels, in order of assignment.
    pub(super) machines: &'a [Name],
    pub(super) limit: u32,
}

/// The change that frees a device slot for a machine.
pub(super) struct Change {
    /// The idle machines that lose their slots.
    pub(super) idle: Vec<Name>,
    /// The user's count of changes, including this one.
    pub(super) changes: Window,
}

impl<'a> Devices<'a> {
    /// Returns the change that frees a slot for the machine, or `None` if it needs none.
    pub(super) fn admit(
        &self,
        machine: &Name,
        counted: Option<&Counted>,
    ) -> Result<Option<Change>, Refusal> {
        let (own, limit) = (self.assigned_machine(machine, counted), self.limit as usize);
        // An update may have lowered the limit below the number assigned.
        if own.is_some_and(|own| self.assigned().take(limit).any(|it| it == own)) {
            return Ok(None);
        }
        let mut containers = self.running_containers();
        containers.remove(counted.map_or(machine, |it| &it.machine));
        let others: Vec<_> = self.assigned().filter(|it| Some(*it) != own).collect();
        let excess = (others.len() + containers.len() + 1).saturating_sub(limit);
        if excess == 0 {
            return Ok(None);
        }
        let (license, user, devices) = (self.license, self.user.clone(), self.limit);
        // With more leases than are read, no machine is known to be idle.
        if self.ledger.level() < Level::SIX
            || self.ledger.leases_named(self.user).nth(LEASES_READ_MAX).is_some()
        {
            return Err(RuleRefusal::TooManyDevices { license, user, devices }.into());
        }
        let changes = self.count_change()?;
        let in_use: BTreeSet<_> = self.running().filter_map(|it| self.machine_of(it)).collect();
        // Long-unused machines are replaced first, and then the newest. If the limit is above one,
        // the first machine is otherwise never replaced, so that jobs which use up the changes
        // cannot lock the user out of the desktop.
        let unused = others.iter().copied().filter(|it| self.is_long_unused(it));
        let newest = others.iter().copied().skip((limit > 1).into()).rev();
        let idle = unused.chain(newest.filter(|it| !self.is_long_unused(it)));
        let idle = idle.filter(|it| !in_use.contains(it));
        let idle: Vec<_> = idle.take(excess).cloned().collect();
        if idle.len() < excess {
            return Err(RuleRefusal::DevicesInUse { license, user, devices }.into());
        }
        Ok(Some(Change { idle, changes }))
    }

    /// Returns the assigned machine that a request comes from, or that its container runs on.
    pub(super) fn assigned_machine(
        &self,
        machine: &Name,
        counted: Option<&Counted>,
    ) -> Option<&'a Name> {
        let (own, host) = counted.map_or((machine, None), |it| (&it.machine, it.host.as_ref()));
        self.assigned().find(|known| *known == own || Some(*known) == host)
    }

    fn is_long_unused(&self, machine: &Name) -> bool {
        let last = self.ledger.last_use_on(self.license, self.user, machine);
        last.is_some_and(|last| Some(add_millis(last, DEVICE_UNUSED_MILLIS)) <= self.ledger.wall())
    }

    /// Returns the entry among the user's machines that a lease counts as.
    pub(super) fn label_of(&self, demand: Demand<'_>) -> Option<Name> {
        let is_container = demand.counted().is_some_and(|it| it.is_container);
        self.machine_of(demand).cloned().or_else(|| is_container.then(containers))
    }

    fn machine_of(&self, demand: Demand<'_>) -> Option<&'a Name> {
        self.assigned_machine(demand.machine()?, demand.counted())
    }

    /// Returns the machines that take a slot. The entry for containers takes one only below
    /// level 5.
    fn assigned(&self) -> impl Iterator<Item = &'a Name> + use<'a> {
        let containers = (self.ledger.level() >= Level::FIVE).then(containers);
        self.machines.iter().filter(move |it| Some(*it) != containers.as_ref())
    }

    /// Returns the user's leases on the license, except those that only linger.
    fn running(&self) -> impl Iterator<Item = Demand<'a>> + use<'a> {
        let (license, user) = (self.license, self.user);
        let leases = self.ledger.leases_named(user).take(LEASES_READ_MAX);
        let demands = leases.filter_map(move |(lease, subject)| {
            let is_running = lease.lingering().is_none() && lease.parts().any(|it| it.0 == license);
            is_running.then(|| lease.wanted.by(subject))
        });
        demands.filter(move |it| it.requester().user.as_ref() == Some(user))
    }

    /// Returns the containers that take a slot: those that have a lease and do not run on an
    /// assigned machine.
    fn running_containers(&self) -> BTreeSet<&'a Name> {
        let has_had_any = self.assigned().count() < self.machines.len();
        if !has_had_any {
            return BTreeSet::new();
        }
        let unassigned = self.running().filter(|it| self.machine_of(*it).is_none());
        let containers = unassigned.filter_map(Demand::counted).filter(|it| it.is_container);
        containers.map(|it| &it.machine).collect()
    }

    /// Counts a change of machine, or refuses it.
    ///
    /// A limit of one device allows one change a day, so two people cannot take turns. With more
    /// devices they could each keep one anyway, so the limit allows for jobs on a compute cluster.
    fn count_change(&self) -> Result<Window, RuleRefusal> {
        let (license, user) = (self.license, self.user.clone());
        let limit = 1 + self.limit.saturating_sub(1).saturating_mul(DEVICE_CHANGES_PER_DEVICE);
        let changes = self.ledger.state.tagged.device_changes.get(&(license, user.clone()));
        let changes = changes.copied().unwrap_or_default();
        changes
            .count(self.ledger.clock(), limit, DEVICE_CHANGES_MILLIS)
            .map_err(|wait_ms| RuleRefusal::TooManyDeviceChanges { license, user, limit, wait_ms })
    }
}
