//! Passes the named users of an ended license to its successors (level 7).
//!
//! The *successors* are the pool's other licenses for named users that have all its feature bits,
//! or all of them if none has. The ended license keeps its names, because a late renewal may bring
//! it back. The successors then return the names that they got.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use license::product::{LicenseId, ProductName};
use serde::{Deserialize, Serialize};

use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::SUCCESSION_MILLIS;
use crate::machines::counted::containers;
use crate::name::{Name, Subject};
use crate::policy::Who;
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

/// Licenses that have ended, or soon will, each with its successors in order.
type Successors = BTreeMap<LicenseId, Vec<LicenseId>>;

/// A named user of the license `from`, and the successor that has a place for the user, if any.
struct Place {
    from: LicenseId,
    user: Name,
    to: Option<LicenseId>,
}

impl Ledger {
    /// Passes names on or takes them back, after licenses have begun, ended or got new terms.
    pub(crate) fn follow_names(&mut self, changed: &[LicenseId], entry: &mut Entry) {
        if self.level() < Level::SEVEN {
            return;
        }
        let pools = changed.iter().filter_map(|id| self.update_succession(*id, entry));
        for pool in BTreeSet::from_iter(pools) {
            let mut named = self.named_licenses(&pool);
            named.retain(|it| self.is_current(it.0));
            if named.iter().all(|it| self.free_names(it.0) == 0) {
                continue;
            }
            let ended = self.predecessors(&pool).into_iter();
            let successors = ended.map(|from| (from, self.successors(&named, from, |_| true)));
            let mut passed = BTreeMap::<_, Vec<_>>::new();
            for Place { from, user, to } in self.places(&pool, &successors.collect()) {
                let Some(to) = to else { continue };
                self.pass_name(&user, from, to, entry);
                passed.entry((pool.clone(), Some(from))).or_default().push((user, to));
            }
            for (key, names) in passed {
                self.state.tagged.successions.update(&key, |it| it.passed.extend(names));
            }
        }
    }

    /// Begins or undoes the succession of a license for named users, and returns its pool.
    fn update_succession(&mut self, id: LicenseId, entry: &mut Entry) -> Option<ProductName> {
        let known = self.known_license(id).filter(|_| self.has_named_users(id))?;
        let terms = known.current.license.terms();
        let (pool, end) = (terms.pool(), self.state.end_of(terms));
        let is_recent =
            end.is_none_or(|end| Some(add_millis(end, SUCCESSION_MILLIS)) > self.date_of(id.firm));
        let key = (pool.clone(), Some(id));
        if self.is_current(id) {
            let passed = self.state.tagged.successions.remove(&key).map(|it| it.passed);
            passed.into_iter().flatten().for_each(|it| self.take_back(id, it, entry));
        } else if self.service(id) == Service::Expired
            && is_recent
            && self.assigned(id) > 0
            && self.state.tagged.successions.get(&key).is_none()
        {
            let succession = Succession { since: self.clock(), passed: Vec::new() };
            self.state.tagged.successions.insert(key, succession);
        }
        Some(pool)
    }

    /// Returns a pool's licenses that have recently ended, or soon will, with the named users for
    /// whom their successors have no place. The most recent user comes first.
    pub fn users_without_place(&self, pool: &ProductName) -> BTreeMap<LicenseId, Vec<Name>> {
        let named = self.named_licenses(pool);
        if self.level() < Level::SEVEN || named.len() < 2 {
            return BTreeMap::new();
        }
        let left_ms = |id| self.borrowable_ms(id).unwrap_or(u64::MAX);
        let unexpired = named.iter().filter(|it| self.service(it.0) != Service::Expired);
        let left = BTreeMap::from_iter(unexpired.map(|it| (it.0, left_ms(it.0))));
        let ended = self.predecessors(pool).into_iter();
        let mut all = Successors::from_iter(
            ended.map(|id| (id, self.successors(&named, id, |it| left.contains_key(&it)))),
        );
        for (&id, millis) in
            left.iter().filter(|it| *it.1 <= NOTICE_MILLIS && self.is_current(*it.0))
        {
            let successors = self.successors(&named, id, |other| left.get(&other) > Some(millis));
            // A full license that began long before is no successor yet: updates may renew both.
            let end = self.terms(id).and_then(|it| self.state.end_of(it));
            let is_new = |other| {
                let start = self.terms(other).and_then(|it| it.activation);
                start.map(|start| add_millis(start, NOTICE_MILLIS)) >= end
            };
            if successors.iter().any(|it| self.free_names(*it) > 0 || is_new(*it)) {
                all.insert(id, successors);
            }
        }
        all.retain(|_, successors| !successors.is_empty());
        let mut users = BTreeMap::<_, Vec<_>>::new();
        for place in self.places(pool, &all).into_iter().filter(|it| it.to.is_none()) {
            users.entry(place.from).or_default().push(place.user);
        }
        users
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

    /// Returns a pool's licenses for named users with their feature maps, the plainest first.
    fn named_licenses(&self, pool: &ProductName) -> Vec<(LicenseId, u32)> {
        let all = self.licenses_of(pool).iter().filter_map(|id| Some((*id, self.rules(*id)?)));
        let mut named = Vec::from_iter(all.filter(|it| it.1.model.named_users.is_some()));
        named.sort_by_key(|(_, rules)| (rules.model.trial, rules.feature_map.count_ones()));
        named.into_iter().map(|(id, rules)| (id, rules.feature_map)).collect()
    }

    /// Returns the successors of a license among those of `named` that `counts` selects.
    fn successors(
        &self,
        named: &[(LicenseId, u32)],
        from: LicenseId,
        counts: impl Fn(LicenseId) -> bool,
    ) -> Vec<LicenseId> {
        let map = self.rules(from).map_or(0, |it| it.feature_map);
        let others = Vec::from_iter(named.iter().filter(|it| it.0 != from && counts(it.0)));
        let is_covered = others.iter().any(|it| map & !it.1 == 0);
        others.iter().filter(|it| !is_covered || map & !it.1 == 0).map(|it| it.0).collect()
    }

    fn free_names(&self, id: LicenseId) -> u32 {
        self.named_limits(id).map_or(0, |it| it.users).saturating_sub(self.assigned(id))
    }

    /// Finds places for the users whom no successor has yet, the most recent first.
    fn places(&self, pool: &ProductName, successors: &Successors) -> Vec<Place> {
        let (mut free, mut names) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for id in BTreeSet::from_iter(successors.values().flatten().copied()) {
            free.insert(id, self.free_names(id));
            self.assignments(id, None).for_each(|it| names.entry(it.0).or_default().push(id));
        }
        let of = |from: LicenseId| self.named_users(from, None).map(move |it| (from, it));
        let mut users = Vec::from_iter(successors.keys().copied().flat_map(of));
        users.sort_by_cached_key(|(from, (user, _))| Reverse(self.last_use(*from, user)));
        let (mut open, mut places) = (BTreeMap::new(), Vec::new());
        for (from, (user, machines)) in users {
            let own = names.entry(user).or_default();
            if own.iter().any(|id| successors[&from].contains(id)) {
                continue;
            }
            let open =
                open.entry(from).or_insert_with(|| VecDeque::from(successors[&from].clone()));
            while open.pop_front_if(|id| free[id] == 0).is_some() {}
            let has_place = |id: &_| free[id] > 0 && self.is_admitted(pool, *id, user, machines);
            let to = open.iter().copied().find(has_place);
            if let Some(id) = to {
                free.entry(id).and_modify(|it| *it -= 1);
                own.push(id);
            }
            places.push(Place { from, user: user.clone(), to });
        }
        places
    }

    /// Returns whether the policy's rules for a license admit a user, on any of the machines.
    fn is_admitted(
        &self,
        pool: &ProductName,
        id: LicenseId,
        user: &Name,
        machines: &[Name],
    ) -> bool {
        let policy = self.policy();
        let admits = |machine: Option<&Name>| {
            let (user, machine) = (Some(user.as_str()), machine.map(Name::as_str));
            let decision = policy.decide(&Who { user, machine, ..Who::default() }, pool);
            policy.withholding_rule(&decision.license_rules, id).is_none()
        };
        !policy.by_license().contains_key(&id)
            || machines.iter().map(Some).chain([None]).any(admits)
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
        let (tables, old) = (&mut self.state.tagged, (from, user.clone()));
        if let Some(dates) = tables.last_use.get(&old).cloned() {
            tables.last_use.insert((to, user.clone()), dates);
        }
        if let Some(changes) = tables.device_changes.get(&old).copied() {
            tables.device_changes.insert((to, user.clone()), changes);
        }
    }

    /// Frees a name that `from` has passed on and now serves again, unless it is in use. If it was
    /// used meanwhile, that counts as a removal. Otherwise a site could make names float.
    fn take_back(&mut self, from: LicenseId, (user, to): (Name, LicenseId), entry: &mut Entry) {
        let user = self.normalized_user(&user);
        let is_in_use = self.leases_named(&user).any(|it| it.0.parts().any(|part| part.0 == to));
        if !self.has_name(from, &user) || !self.has_name(to, &user) || is_in_use {
            return;
        }
        if self.last_use(to, &user) == self.last_use(from, &user) || self.count_removal(to).is_ok()
        {
            self.unassign(to, user, None, entry);
            self.mark_license_queues(to, entry);
        }
    }
}
