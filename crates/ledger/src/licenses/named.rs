//! Named users, assigned on first use or by an operator.
//!
//! A named-user license serves only a limited number of users, each on a limited number of
//! machines, which are called the user's *devices*.

mod devices;
mod last_use;
mod succession;

use std::collections::BTreeSet;

use license::model::NamedUsers;
use license::product::LicenseId;
use license::terms::Terms;
use serde::{Deserialize, Serialize};

use self::devices::{Change, Devices};
pub(crate) use self::last_use::LastUse;
pub(crate) use self::succession::Succession;
use crate::command::{NamedUser, Refusal, Requester, Revoke, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{NAMED_REMOVALS_MILLIS, NAMED_REMOVALS_MIN};
use crate::machines::counted::{Counted, containers};
use crate::name::{Name, Subject};
use crate::time::ClusterTime;
use crate::usage::detail::Detail;

/// A named user's entry on one license.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Assignment {
    since: ClusterTime,
    /// The labels of the user's machines, in order of assignment.
    machines: Vec<Name>,
}

/// Counts a license's removals, or a user's changes of machine. Without a limit on them, a script
/// could turn named users into floating seats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    count: u32,
    end: ClusterTime,
}

impl Window {
    /// Counts one event, or returns the milliseconds until the limit allows it. The first event
    /// starts the window.
    fn count(self, now: ClusterTime, limit: u32, length_ms: u64) -> Result<Self, u64> {
        if self.end <= now {
            Ok(Self { count: 1, end: now.plus_millis(length_ms) })
        } else if self.count < limit {
            Ok(Self { count: self.count + 1, ..self })
        } else {
            Err(self.end.millis_since(now))
        }
    }
}

impl Ledger {
    /// Returns a license's named users after `after`, ordered by name, each with its machines.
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

    /// Returns the number of a license's named users.
    pub(crate) fn assigned(&self, license: LicenseId) -> u32 {
        self.index.named.get(&license).copied().unwrap_or(0)
    }

    fn named_limits(&self, license: LicenseId) -> Option<NamedUsers> {
        self.rules(license)?.model.named_users
    }

    fn assignment(&self, license: LicenseId, user: &Name) -> Option<&Assignment> {
        self.state.tagged.named.get(&(license, user.clone()))
    }

    pub(crate) fn has_named_users(&self, license: LicenseId) -> bool {
        self.named_limits(license).is_some()
    }

    /// Returns whether the user with this normalized name is a named user of the license.
    pub(crate) fn has_name(&self, license: LicenseId, user: &Name) -> bool {
        self.assigned(license) > 0 && self.assignment(license, user).is_some()
    }

    /// Returns whether the requester's user is a named user of the license.
    pub(crate) fn is_named(&self, license: LicenseId, requester: &Requester) -> bool {
        let is_assigned = |user| self.has_name(license, &self.normalized_user(user));
        self.assigned(license) > 0 && requester.user.as_ref().is_some_and(is_assigned)
    }

    /// Returns whether the request must wait for the user's own license, which lacks only the
    /// term's signature. Using another license would assign the user a second time.
    pub(crate) fn must_wait_for_own_license(
        &self,
        license: LicenseId,
        requester: &Requester,
        why: &Refusal,
    ) -> bool {
        matches!(why, Refusal::TermUnsigned { .. }) && self.is_named(license, requester)
    }

    /// Checks that the user and machine are assigned to the license, or could be.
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
        if self.assignment(license, user).is_some() {
            return self.devices_of(license, user, devices).admit(machine, counted).map(drop);
        }
        if self.level() >= Level::SIX && !requester.user_authenticated && !user.is_one_user() {
            return Err(RuleRefusal::NotOneUser { user: user.clone() }.into());
        }
        self.check_name_free(license, user, users)
    }

    fn devices_of<'a>(&'a self, license: LicenseId, user: &'a Name, limit: u32) -> Devices<'a> {
        let machines = self.assignment(license, user).map_or(&[][..], |it| &it.machines);
        Devices { ledger: self, license, user, machines, limit }
    }

    fn check_name_free(&self, license: LicenseId, user: &Name, users: u32) -> Result<(), Refusal> {
        if self.assigned(license) < users {
            return Ok(());
        }
        Err(RuleRefusal::NamedUsersFull { license, user: user.clone(), users }.into())
    }

    /// Assigns the requester's user and machine. They must have passed [`Self::check_named`].
    pub(crate) fn assign_on_use(
        &mut self,
        license: LicenseId,
        requester: &Requester,
        counted: Option<&Counted>,
        entry: &mut Entry,
    ) {
        let Some(limits) = self.named_limits(license) else { return };
        let requester = self.normalized(requester);
        let (Some(user), Some(machine)) = (&requester.user, &requester.machine) else { return };
        let known = self.devices_of(license, user, limits.devices);
        let device = match counted {
            // This entry takes no device slot, but records that the user has used the license.
            Some(counted) if counted.is_container => containers(),
            counted => counted.map_or(machine, |it| &it.machine).clone(),
        };
        let assigned = known.assigned_machine(machine, counted).cloned();
        let is_new = assigned.is_none() && !known.machines.contains(&device);
        if let Ok(Some(Change { idle, changes })) = known.admit(machine, counted) {
            let (key, tables) = ((license, user.clone()), &mut self.state.tagged);
            tables.named.update(&key, |it| it.machines.retain(|known| !idle.contains(known)));
            tables.device_changes.insert(key, changes);
        }
        if is_new {
            self.assign(license, user.clone(), Some(device.clone()), None, entry);
        }
        self.note_last_use(license, user, assigned.as_ref().unwrap_or(&device));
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
            self.mark_license_queues(license, entry);
        } else if let Some(terms) = self.terms(license).filter(|_| self.level() >= Level::SEVEN) {
            // The user's reservation may now be kept on this license, which frees other seats.
            entry.rechecks.mark_freed_seats(&terms.pool());
        }
    }

    fn unassign(&mut self, license: LicenseId, user: Name, by: Option<Subject>, entry: &mut Entry) {
        self.state.tagged.named.remove(&(license, user.clone()));
        self.state.tagged.device_changes.remove(&(license, user.clone()));
        self.state.tagged.last_use.remove(&(license, user.clone()));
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

    /// Removes the user with all devices, and revokes the user's leases on the license.
    pub(crate) fn remove_named_user(
        &mut self,
        body: &NamedUser,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let NamedUser { license, by, .. } = body.clone();
        let user = self.normalized_user(&body.user);
        self.users_sold(license)?;
        let Some(assignment) = self.assignment(license, &user) else { return Ok(()) };
        // Removing a user who never used the license only corrects a mistake, so it is not counted.
        if !assignment.machines.is_empty() {
            self.count_removal(license)?;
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
        self.unassign(license, user.clone(), Some(by.clone()), entry);
        self.remove_from_predecessors(license, &user, &by, entry);
        self.mark_license_queues(license, entry);
        Ok(())
    }

    fn count_removal(&mut self, license: LicenseId) -> Result<(), Refusal> {
        let limit = self.users_sold(license)?.max(NAMED_REMOVALS_MIN);
        let removals = self.state.used(license).removals;
        let removals = removals
            .count(self.clock(), limit, NAMED_REMOVALS_MILLIS)
            .map_err(|wait_ms| RuleRefusal::TooManyRemovals { license, limit, wait_ms })?;
        self.state.update_used(license, |used| used.removals = removals);
        Ok(())
    }

    /// Merges assignments whose names now normalize to the same user or machine. This does not
    /// count as a removal, and revokes no lease.
    pub(crate) fn merge_named_users(&mut self, entry: &mut Entry) {
        let changed = self.state.tagged.named.iter().filter(|((_, user), assigned)| {
            self.normalized_user(user) != *user
                || assigned.machines.iter().any(|it| self.normalized_machine(it) != *it)
        });
        for (license, old) in changed.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let (user, named) = (self.normalized_user(&old), &mut self.state.tagged.named);
            let Some(mut first) = named.remove(&(license, old.clone())) else { continue };
            self.rename_last_use(license, &old, &user);
            let changes = &mut self.state.tagged.device_changes;
            if let Some(own) = changes.remove(&(license, old.clone())) {
                let key = (license, user.clone());
                let latest = changes.get(&key).copied().filter(|it| it.end > own.end);
                changes.insert(key, latest.unwrap_or(own));
            }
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

    /// Removes the newest users beyond the limit, after an update has lowered it. Their leases
    /// stay.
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
