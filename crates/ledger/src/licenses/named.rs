//! Named users and their devices, assigned on first use or by an operator.

use std::collections::BTreeSet;

use license::model::NamedUsers;
use license::product::LicenseId;
use license::terms::Terms;
use serde::{Deserialize, Serialize};

use crate::command::{NamedUser, Refusal, Requester, Revoke, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{NAMED_REMOVALS_MILLIS, NAMED_REMOVALS_MIN};
use crate::machines::counted::{Counted, containers};
use crate::name::{Name, Subject};
use crate::seats::checkout::Demand;
use crate::time::ClusterTime;
use crate::usage::detail::Detail;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Assignment {
    since: ClusterTime,
    /// Their labels, in order of first use.
    machines: Vec<Name>,
}

/// Removals in the current window. Without a limit, a script could turn named users into
/// floating seats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removals {
    count: u32,
    window_end: ClusterTime,
}

/// How many leases under a user's name are read to find the user's containers.
const LEASES_READ_MAX: usize = 1_024;

impl Ledger {
    /// A license's named users after `after`, by name, each with its machines.
    pub fn named_users<'a>(
        &'a self,
        license: LicenseId,
        after: Option<&Name>,
    ) -> impl Iterator<Item = (&'a Name, &'a [Name])> + use<'a> {
        self.assignments(license, after).map(|(user, assigned)| (user, &assigned.machines[..]))
    }

    fn assignments<'a>(
        &'a self,
        license: LicenseId,
        after: Option<&Name>,
    ) -> impl Iterator<Item = (&'a Name, &'a Assignment)> + use<'a> {
        let start = (license, after.cloned().unwrap_or_else(Name::lowest));
        let rows =
            self.state.tagged.named.after(start).take_while(move |((id, _), _)| *id == license);
        rows.map(|((_, user), assigned)| (user, assigned))
    }

    pub(crate) fn assigned(&self, license: LicenseId) -> u32 {
        self.index.named.get(&license).copied().unwrap_or(0)
    }

    fn named_limits(&self, license: LicenseId) -> Option<NamedUsers> {
        self.rules(license)?.model.named_users
    }

    fn assignment(&self, license: LicenseId, user: &Name) -> Option<&Assignment> {
        self.state.tagged.named.get(&(license, user.clone()))
    }

    pub(crate) fn is_named(&self, license: LicenseId, requester: &Requester) -> bool {
        let is_assigned = |user| self.assignment(license, &self.normalized_user(user)).is_some();
        self.assigned(license) > 0 && requester.user.as_ref().is_some_and(is_assigned)
    }

    /// A user's own license serves again in a moment; using another would take a second name.
    pub(crate) fn must_await(
        &self,
        license: LicenseId,
        requester: &Requester,
        why: &Refusal,
    ) -> bool {
        matches!(why, Refusal::TermUnsigned { .. }) && self.is_named(license, requester)
    }

    /// Whether the user and machine are assigned to the license, or could be.
    pub(crate) fn check_named(
        &self,
        terms: &Terms,
        requester: &Requester,
        counted: Option<&Counted>,
    ) -> Result<(), Refusal> {
        let license = terms.license;
        let Some(NamedUsers { users, devices }) = self.named_limits(license) else { return Ok(()) };
        let requester = self.normalized(requester);
        let (Some(user), Some(machine)) = (&requester.user, &requester.machine) else {
            return Err(
                RuleRefusal::IdentityRequired { product: terms.name.clone(), license }.into()
            );
        };
        let Some(Assignment { machines, .. }) = self.assignment(license, user) else {
            return self.check_name_free(license, user, users);
        };
        // An update may have lowered the limit below the number assigned.
        let place = self.device_place(machines, machine, counted).unwrap_or_else(|| {
            let mut running = self.running_containers(license, user, machines);
            running.remove(counted.map_or(machine, |it| &it.machine));
            self.lasting_devices(machines).count() + running.len()
        });
        if place < devices as usize {
            return Ok(());
        }
        Err(RuleRefusal::TooManyDevices { license, user: user.clone(), devices }.into())
    }

    /// The assigned machines that keep their places. Below level 5, all do.
    fn lasting_devices<'a>(
        &self,
        machines: &'a [Name],
    ) -> impl Iterator<Item = &'a Name> + use<'a> {
        let containers = (self.level() >= Level::FIVE).then(containers);
        machines.iter().filter(move |it| Some(*it) != containers.as_ref())
    }

    /// The place of a request's machine, or of the machine that its container runs on.
    fn device_place(
        &self,
        machines: &[Name],
        machine: &Name,
        counted: Option<&Counted>,
    ) -> Option<usize> {
        let (own, host) = counted.map_or((machine, None), |it| (&it.machine, it.host.as_ref()));
        self.lasting_devices(machines).position(|known| known == own || Some(known) == host)
    }

    /// A container has a place only while it has a lease, unless it runs on an assigned machine.
    fn running_containers(
        &self,
        license: LicenseId,
        user: &Name,
        machines: &[Name],
    ) -> BTreeSet<&Name> {
        let has_had_any = self.lasting_devices(machines).count() < machines.len();
        let leases = self.leases_named(user).take(if has_had_any { LEASES_READ_MAX } else { 0 });
        let demands = leases.filter_map(|(lease, subject)| {
            let is_running = lease.lingering().is_none() && lease.parts().any(|it| it.0 == license);
            is_running.then(|| lease.wanted.by(subject))
        });
        let own = demands.filter(|it| it.requester().user.as_ref() == Some(user));
        own.filter_map(Demand::counted)
            .filter(|it| {
                it.is_container && self.device_place(machines, &it.machine, Some(it)).is_none()
            })
            .map(|it| &it.machine)
            .collect()
    }

    fn check_name_free(&self, license: LicenseId, user: &Name, users: u32) -> Result<(), Refusal> {
        if self.assigned(license) < users {
            return Ok(());
        }
        Err(RuleRefusal::NamedUsersFull { license, user: user.clone(), users }.into())
    }

    /// The requester has passed [`Self::check_named`].
    pub(crate) fn assign_on_use(
        &mut self,
        license: LicenseId,
        requester: &Requester,
        counted: Option<&Counted>,
        entry: &mut Entry,
    ) {
        if self.named_limits(license).is_none() {
            return;
        }
        let requester = self.normalized(requester);
        let (Some(user), Some(machine)) = (&requester.user, &requester.machine) else { return };
        let known = self.assignment(license, user).map_or(&[][..], |it| &it.machines);
        let device = match counted {
            // It takes no place, but shows that the name was used.
            Some(counted) if counted.is_container => containers(),
            counted => counted.map_or(machine, |it| &it.machine).clone(),
        };
        if self.device_place(known, machine, counted).is_none() && !known.contains(&device) {
            self.assign(license, user.clone(), Some(device), None, entry);
        }
    }

    fn assign(
        &mut self,
        license: LicenseId,
        user: Name,
        machine: Option<Name>,
        by: Option<Subject>,
        entry: &mut Entry,
    ) {
        let mut assignment = self.assignment(license, &user).cloned().unwrap_or_else(|| {
            *self.index.named.entry(license).or_default() += 1;
            Assignment { since: self.clock(), machines: Vec::new() }
        });
        assignment.machines.extend(machine.clone());
        self.state.tagged.named.insert((license, user.clone()), assignment);
        entry.note_detail(Detail::NamedUserAdded { license, user, machine, by });
        // Waiters that are not assigned can no longer be served.
        if self.named_limits(license).is_some_and(|limits| limits.users == self.assigned(license)) {
            self.mark_freed(license, entry);
        }
    }

    fn unassign(&mut self, license: LicenseId, user: Name, by: Option<Subject>, entry: &mut Entry) {
        self.state.tagged.named.remove(&(license, user.clone()));
        match self.assigned(license) {
            0 | 1 => self.index.named.remove(&license),
            assigned => self.index.named.insert(license, assigned - 1),
        };
        entry.note_detail(Detail::NamedUserRemoved { license, user, by });
    }

    fn users_sold(&self, license: LicenseId) -> Result<u32, Refusal> {
        self.terms(license).ok_or(Refusal::UnknownLicense { license })?;
        Ok(self.named_limits(license).ok_or(RuleRefusal::NoNamedUsers { license })?.users)
    }

    pub(crate) fn add_named_user(
        &mut self,
        body: &NamedUser,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let NamedUser { license, by, .. } = body.clone();
        let user = self.normalized_user(&body.user);
        let users = self.users_sold(license)?;
        if self.assignment(license, &user).is_none() {
            self.check_name_free(license, &user, users)?;
            self.assign(license, user, None, Some(by), entry);
        }
        Ok(())
    }

    /// Frees the name and its devices, and revokes the user's leases on the license.
    pub(crate) fn remove_named_user(
        &mut self,
        body: &NamedUser,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let NamedUser { license, by, .. } = body.clone();
        let user = self.normalized_user(&body.user);
        let limit = self.users_sold(license)?.max(NAMED_REMOVALS_MIN);
        let Some(assignment) = self.assignment(license, &user) else { return Ok(()) };
        // Removing a name that was never used only corrects a mistake.
        if !assignment.machines.is_empty() {
            self.count_removal(license, limit)?;
        }
        let pool = self.terms(license).and_then(|terms| self.index.pools.get(&terms.pool()));
        let leases = pool.into_iter().flat_map(|pool| pool.leases.values());
        let held = leases.filter_map(|id| self.state.lease(*id)).filter(|(lease, _)| {
            self.normalized(&lease.wanted.checkout().requester).user.as_ref() == Some(&user)
                && lease.parts().any(|(id, _)| id == license)
        });
        for seat in held.map(|(lease, _)| lease.grant.token).collect::<Vec<_>>() {
            // Fails only for a lease that is no longer in use.
            let _ = self.revoke(&Revoke { seat, by: by.clone() }, entry);
        }
        self.unassign(license, user, Some(by), entry);
        self.mark_freed(license, entry);
        Ok(())
    }

    fn count_removal(&mut self, license: LicenseId, limit: u32) -> Result<(), Refusal> {
        let (mut removals, now) = (self.state.used(license).removals, self.clock());
        if removals.window_end <= now {
            removals = Removals { count: 0, window_end: now.plus_millis(NAMED_REMOVALS_MILLIS) };
        }
        if removals.count >= limit {
            let wait_ms = removals.window_end.millis_since(now);
            return Err(RuleRefusal::TooManyRemovals { license, limit, wait_ms }.into());
        }
        removals.count += 1;
        self.state.update_used(license, |used| used.removals = removals);
        Ok(())
    }

    /// Joins the assignments that are now spellings of one user or machine. This counts as no
    /// removal, and revokes nothing.
    pub(crate) fn merge_named_users(&mut self, entry: &mut Entry) {
        let misspelled = self.state.tagged.named.iter().filter(|((_, user), assigned)| {
            self.normalized_user(user) != *user
                || assigned.machines.iter().any(|it| self.normalized_machine(it) != *it)
        });
        for (license, old) in misspelled.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let (user, named) = (self.normalized_user(&old), &mut self.state.tagged.named);
            let Some(mut first) = named.remove(&(license, old.clone())) else { continue };
            if let Some(mut second) = self.assignment(license, &user).cloned() {
                if second.since < first.since {
                    std::mem::swap(&mut first, &mut second);
                }
                first.machines.extend(second.machines);
                self.unassign(license, old, None, entry);
            }
            let mut seen = BTreeSet::new();
            let machines = first.machines.iter().map(|machine| self.normalized_machine(machine));
            let machines = machines.filter(|machine| seen.insert(machine.clone())).collect();
            self.state.tagged.named.insert((license, user), Assignment { machines, ..first });
        }
    }

    /// After an update for fewer users, removes those assigned last. Their leases go on.
    pub(crate) fn trim_named_users(&mut self, license: LicenseId, entry: &mut Entry) {
        let users = self.named_limits(license).map_or(0, |limits| limits.users);
        if self.assigned(license) <= users {
            return;
        }
        let by_age = self.assignments(license, None).map(|(user, it)| (it.since, user.clone()));
        for (_, user) in by_age.collect::<BTreeSet<_>>().into_iter().skip(users as usize) {
            self.unassign(license, user, None, entry);
        }
    }
}
