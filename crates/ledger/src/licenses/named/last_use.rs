//! When named users last used a license, on each of their machines (level 7).

use std::collections::BTreeMap;

use license::product::{LicenseId, WallTime};
use serde::{Deserialize, Serialize};

use crate::command::LeaseId;
use crate::ledger::Ledger;
use crate::level::Level;
use crate::name::Name;

/// A renewal updates the date only if it is this old, in milliseconds.
const RENEWAL_STEP_MILLIS: u64 = 60 * 60 * 1_000;

/// The date of the last grant or renewal on each machine of a user. A machine from before level 7
/// has the date of the user's first use since.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastUse(pub(super) BTreeMap<Name, WallTime>);

impl Ledger {
    /// Returns when a named user last used a license, if that was at level 7 or later.
    pub fn last_use(&self, license: LicenseId, user: &Name) -> Option<WallTime> {
        self.state.tagged.last_use.get(&(license, user.clone()))?.0.values().max().copied()
    }

    pub(super) fn last_use_on(
        &self,
        license: LicenseId,
        user: &Name,
        machine: &Name,
    ) -> Option<WallTime> {
        self.state.tagged.last_use.get(&(license, user.clone()))?.0.get(machine).copied()
    }

    pub(super) fn note_last_use(&mut self, license: LicenseId, user: &Name, machine: &Name) {
        let Some(now) = self.wall().filter(|_| self.level() >= Level::SEVEN) else { return };
        let machines = self.assignment(license, user).into_iter().flat_map(|it| &it.machines);
        let dates = machines.map(|it| {
            let earlier = self.last_use_on(license, user, it).filter(|_| it != machine);
            (it.clone(), earlier.unwrap_or(now))
        });
        let dates = LastUse(dates.collect());
        self.state.tagged.last_use.insert((license, user.clone()), dates);
    }

    /// Counts the renewal of a lease as a use by its named user.
    pub(crate) fn note_renewal_by_name(&mut self, id: LeaseId) {
        let has_names = self.level() >= Level::SEVEN && !self.index.named.is_empty();
        let Some((lease, subject)) = has_names.then(|| self.state.lease(id)).flatten() else {
            return;
        };
        let (demand, now) = (lease.wanted.by(subject), self.wall());
        let Some(user) = demand.requester().user.clone() else { return };
        let due =
            lease.parts().filter(|it| self.has_name(it.0, &user)).filter_map(|(license, _)| {
                let machine = self.devices_of(license, &user, 0).label_of(demand)?;
                let age = self.last_use_on(license, &user, &machine).zip(now);
                let is_due =
                    age.is_none_or(|(last, now)| last.0.abs_diff(now.0) >= RENEWAL_STEP_MILLIS);
                is_due.then_some((license, machine))
            });
        for (license, machine) in Vec::from_iter(due) {
            self.note_last_use(license, &user, &machine);
        }
    }

    /// Adds the dates of a user's former spelling to those of the new one.
    pub(super) fn rename_last_use(&mut self, license: LicenseId, old: &Name, new: &Name) {
        let table = &mut self.state.tagged.last_use;
        let Some(mut dates) = table.remove(&(license, old.clone())) else { return };
        for (machine, date) in table.remove(&(license, new.clone())).unwrap_or_default().0 {
            dates.0.entry(machine).and_modify(|it| *it = date.max(*it)).or_insert(date);
        }
        table.insert((license, new.clone()), dates);
    }
}
