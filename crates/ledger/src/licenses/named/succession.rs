//! Passes the named users of an ended license to its successors (level 7).
//!
//! The *successors* are the pool's other licenses for named users that have all its feature bits,
//! or all of them if none has. The ended license keeps its names, because a late renewal may bring
//! it back. The successors then return the names that they got.

use std::cmp::Reverse;

use license::product::{LicenseId, ProductName};
use serde::{Deserialize, Serialize};

use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::SUCCESSION_MILLIS;
use crate::machines::counted::containers;
use crate::name::{Name, Subject};
use crate::time::ClusterTime;
use crate::time::wall::add_millis;
use crate::view::Service;

/// How long before a license's end its users without a place are reported, in milliseconds.
const NOTICE_MILLIS: u64 = 30 * 24 * 60 * 60 * 1_000;

/// A license that has ended with named users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Succession {
    since: ClusterTime,
    /// The names that it has passed on, each with the license that got it.
    passed: Vec<(Name, LicenseId)>,
}

impl Ledger {
    /// Passes names on or takes them back, after a license's terms or service have changed.
    pub(crate) fn follow_names(&mut self, id: LicenseId, entry: &mut Entry) {
        let known = self.known_license(id).filter(|_| self.has_named_users(id));
        let Some(known) = known.filter(|_| self.level() >= Level::SEVEN) else { return };
        let pool = known.current.license.terms().pool();
        let key = (pool.clone(), Some(id));
        if self.is_current(id) {
            let passed = self.state.tagged.successions.remove(&key).map(|it| it.passed);
            passed.into_iter().flatten().for_each(|it| self.take_back(id, it, entry));
        } else if self.service(id) == Service::Expired
            && self.assigned(id) > 0
            && self.state.tagged.successions.get(&key).is_none()
        {
            let succession = Succession { since: self.clock(), passed: Vec::new() };
            self.state.tagged.successions.insert(key, succession);
        }
        for from in self.predecessors(&pool) {
            let successors = self.successors(&pool, from, |id| self.is_current(id));
            let places = self.places(from, &successors).into_iter();
            let passed = Vec::from_iter(places.filter_map(|(user, to)| Some((user, to?))));
            passed.iter().for_each(|(user, to)| self.pass_name(user, from, *to, entry));
            let key = (pool.clone(), Some(from));
            self.state.tagged.successions.update(&key, |it| it.passed.extend(passed));
        }
    }

    /// Returns the named users of a license that has recently ended, or soon will, for whom its
    /// successors have no place. The most recent user comes first.
    pub fn users_without_place(&self, id: LicenseId) -> Vec<Name> {
        let terms =
            self.terms(id).filter(|_| self.level() >= Level::SEVEN && self.assigned(id) > 0);
        let Some(pool) = terms.map(|it| it.pool()) else { return Vec::new() };
        let has_ended = self.predecessors(&pool).contains(&id);
        let left_ms = self.borrowable_ms(id).unwrap_or(u64::MAX);
        if !(has_ended || self.is_current(id) && left_ms <= NOTICE_MILLIS) {
            return Vec::new();
        }
        let outlasts = |other| {
            self.service(other) != Service::Expired
                && self.borrowable_ms(other).is_none_or(|millis| millis > left_ms)
        };
        let successors = self.successors(&pool, id, outlasts);
        // A full license that began long before is no successor yet: updates may renew both.
        let end = self.terms(id).and_then(|it| self.state.end_of(it));
        let is_new = |other| {
            let start = self.terms(other).and_then(|it| it.activation);
            start.map(|start| add_millis(start, NOTICE_MILLIS)) >= end
        };
        let is_expected =
            successors.iter().any(|it| has_ended || self.free_names(*it) > 0 || is_new(*it));
        let places = is_expected.then(|| self.places(id, &successors)).into_iter().flatten();
        places.filter(|(_, to)| to.is_none()).map(|(user, _)| user).collect()
    }

    /// Removes a user from the ended licenses of a pool too, so that the name does not return.
    pub(super) fn remove_from_predecessors(
        &mut self,
        license: LicenseId,
        user: &Name,
        by: &Subject,
        entry: &mut Entry,
    ) {
        let Some(pool) = self.terms(license).map(|it| it.pool()) else { return };
        for from in self.predecessors(&pool) {
            if self.has_name(from, user) && self.is_current(license) {
                self.unassign(from, user.clone(), Some(by.clone()), entry);
            }
        }
    }

    /// Returns the recently ended licenses of a pool that have named users.
    fn predecessors(&self, pool: &ProductName) -> Vec<LicenseId> {
        let rows = self.state.tagged.successions.after((pool.clone(), None));
        let rows = rows.take_while(|(key, _)| key.0 == *pool);
        let recent = rows.filter(|(_, it)| self.clock().millis_since(it.since) < SUCCESSION_MILLIS);
        recent.filter_map(|(key, _)| key.1).collect()
    }

    /// Returns the successors of a license among those that `counts` selects, the plainest first.
    fn successors(
        &self,
        pool: &ProductName,
        from: LicenseId,
        counts: impl Fn(LicenseId) -> bool,
    ) -> Vec<LicenseId> {
        let map = |id| self.rules(id).map_or(0, |it| it.feature_map);
        let mut all = self.licenses_of(pool).to_vec();
        all.retain(|id| *id != from && self.has_named_users(*id) && counts(*id));
        let covers = |id: &LicenseId| map(from) & !map(*id) == 0;
        if all.iter().any(covers) {
            all.retain(covers);
        }
        all.sort_by_key(|id| (self.rules(*id).map(|it| it.model.trial), map(*id).count_ones()));
        all
    }

    fn free_names(&self, id: LicenseId) -> u32 {
        self.named_limits(id).map_or(0, |it| it.users).saturating_sub(self.assigned(id))
    }

    /// Returns the users of a license that no successor has yet, the most recent first. Each comes
    /// with the successor that has a free place for it, if any.
    fn places(&self, from: LicenseId, successors: &[LicenseId]) -> Vec<(Name, Option<LicenseId>)> {
        let users = self.assignments(from, None).map(|(user, _)| user);
        let mut users =
            Vec::from_iter(users.filter(|it| !successors.iter().any(|id| self.has_name(*id, it))));
        users.sort_by_cached_key(|user| Reverse(self.last_use(from, user)));
        let mut free = successors.iter().flat_map(|id| (0..self.free_names(*id)).map(|_| *id));
        users.into_iter().map(|user| (user.clone(), free.next())).collect()
    }

    /// Assigns a user to a successor, with as many of the most recent machines as it allows.
    fn pass_name(&mut self, user: &Name, from: LicenseId, to: LicenseId, entry: &mut Entry) {
        let machines =
            self.assignment(from, user).map(|it| it.machines.clone()).unwrap_or_default();
        let mut recent = Vec::from_iter(machines.iter().filter(|it| **it != containers()));
        recent.sort_by_key(|machine| Reverse(self.last_use_on(from, user, machine)));
        let dropped = recent.get(self.named_limits(to).map_or(0, |it| it.devices as usize)..);
        self.assign(to, user.clone(), None, None, entry);
        for machine in machines.iter().filter(|it| !dropped.unwrap_or_default().contains(it)) {
            self.assign(to, user.clone(), Some(machine.clone()), None, entry);
        }
        let table = &mut self.state.tagged.last_use;
        if let Some(dates) = table.get(&(from, user.clone())).cloned() {
            table.insert((to, user.clone()), dates);
        }
    }

    /// Frees a name that `from` has passed on and now serves again, unless it is in use.
    fn take_back(&mut self, from: LicenseId, (user, to): (Name, LicenseId), entry: &mut Entry) {
        let is_in_use = self.leases_named(&user).any(|it| it.0.parts().any(|part| part.0 == to));
        if self.has_name(from, &user) && self.has_name(to, &user) && !is_in_use {
            self.unassign(to, user, None, entry);
            self.mark_license_queues(to, entry);
        }
    }
}
