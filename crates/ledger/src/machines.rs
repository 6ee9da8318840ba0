//! Recognizes a machine after it is renamed or reimaged, and distinguishes clones (level 5).
//!
//! A machine is counted under a *label*: the name that it had when it was first seen, with a suffix
//! if another machine has that label. The label of a machine that never changes is therefore its
//! name, under which earlier levels counted it.
//!
//! A request identifies its machine by a [`MachineClaim`]: an unverified host fingerprint and a
//! boot id. A request without one, as from an older library, belongs to the machine that was last
//! seen under its name. Here, a *container* is an operating-system container, as in Docker.

pub(crate) mod counted;

use license::local::{MachineClaim, MachineId};
use license::product::WallTime;
use license::traits::TraitKind;
use serde::{Deserialize, Serialize};

use crate::ledger::Ledger;
use crate::limits::{KNOWN_MACHINES_MAX, MACHINE_UNUSED_MILLIS, SCOPE_MACHINES_MAX};
use crate::name::{Name, Subject};
use crate::state::encoding;
use crate::time::wall::add_millis;

const DAY_MILLIS: u64 = 86_400_000;
/// How long an unused machine is kept once its scope is half full. No seat lingers longer.
const CROWDED_UNUSED_MILLIS: u64 = 35 * DAY_MILLIS;
/// How many leases under a machine's name are read to decide whether the machine is active.
const LEASES_READ_MAX: usize = 256;

/// The account that a machine is known in, if any.
pub(crate) type Scope = Option<String>;

/// A lookup key, which maps to the label of the last machine that reported it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum LookupKey {
    Name(Name),
    /// The hash of a fingerprint property, or a boot id.
    Hash([u8; 16]),
    /// The machine's station name for anonymous requests.
    Station(Name),
}

/// A machine as it was last seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownMachine {
    name: Name,
    /// Whether `name` is that of a container on the machine.
    has_container_name: bool,
    id: MachineId,
    /// The latest boot id.
    boot: [u8; 16],
    /// The boot id before that one.
    earlier_boot: Option<[u8; 16]>,
    /// The last use, to within a day.
    used: WallTime,
    /// When the previous boot id last reappeared, which shows that two systems have this label.
    cloned: Option<WallTime>,
    /// The machine's subject for anonymous requests, which changes with its name, and the station
    /// that this subject counts as.
    anonymous: Option<(Subject, Name)>,
}

fn lookup_keys(name: Option<&Name>, id: &MachineId, boot: [u8; 16]) -> Vec<LookupKey> {
    let hashes = id.trait_hashes().chain([boot]).map(LookupKey::Hash);
    name.cloned().map(LookupKey::Name).into_iter().chain(hashes).collect()
}

impl KnownMachine {
    fn lookup_keys(&self) -> impl Iterator<Item = LookupKey> + use<> {
        let station = self.anonymous.as_ref().map(|it| LookupKey::Station(it.1.clone()));
        lookup_keys(Some(&self.name), &self.id, self.boot).into_iter().chain(station)
    }
}

/// Returns `name` with the suffix `#` and eight hex digits of the hash of `distinction`.
pub(crate) fn suffixed(name: &str, distinction: &impl Serialize) -> Name {
    let digest = encoding::digest(distinction);
    let suffix = u32::from_be_bytes(std::array::from_fn(|at| digest[at]));
    let name = &name[..name.floor_char_boundary(Name::LENGTH_MAX - 9)];
    Name::parse(&format!("{name}#{suffix:08x}")).expect("the name was truncated to fit the suffix")
}

impl Ledger {
    fn known(&self, scope: &Scope, label: &Name) -> Option<&KnownMachine> {
        self.state.tagged.known_machines.get(&(scope.clone(), label.clone()))
    }

    fn known_by(&self, scope: &Scope, lookup_key: LookupKey) -> Option<(&Name, &KnownMachine)> {
        let label = self.state.tagged.machine_lookup.get(&(scope.clone(), lookup_key))?;
        Some((label, self.known(scope, label)?))
    }

    /// Returns the label of the machine with this normalized name and claim.
    pub(crate) fn label(&self, scope: &Scope, name: &Name, claim: Option<&MachineClaim>) -> Name {
        let Some(claim) = claim.filter(|claim| !claim.is_container) else {
            return self
                .known_by(scope, LookupKey::Name(name.clone()))
                .map_or(name, |it| it.0)
                .clone();
        };
        let lookup_keys = lookup_keys(Some(name), &claim.id, claim.boot).into_iter();
        let candidates = lookup_keys.filter_map(|lookup_key| self.known_by(scope, lookup_key));
        let best = candidates.filter(|it| self.is_same(scope, *it, name, claim)).max_by_key(|it| {
            let KnownMachine { id, boot, .. } = it.1;
            (
                id.shares_unique_trait(&claim.id),
                id.is_same(&claim.id),
                it.1.name == *name,
                *boot == claim.boot,
            )
        });
        match best {
            Some((label, _)) => label.clone(),
            None if self.has_room_for_machine(scope) && self.known(scope, name).is_some() => {
                suffixed(name.as_str(), claim)
            }
            None => name.clone(),
        }
    }

    /// Returns whether a known machine is the one that now reports this name and claim.
    fn is_same(
        &self,
        scope: &Scope,
        (label, known): (&Name, &KnownMachine),
        name: &Name,
        claim: &MachineClaim,
    ) -> bool {
        let (same_name, same_system) = (known.name == *name, known.id.is_same(&claim.id));
        let same_boot = known.boot == claim.boot;
        let is_idle = || !self.has_active_lease(scope, label, &known.name);
        let shares_trait =
            || known.id.trait_hashes().any(|it| claim.id.trait_hashes().any(|own| own == it));
        if known.id.is_other_hardware(&claim.id) {
            false
        } else if same_system && known.id.shares_unique_trait(&claim.id) {
            true
        } else if known.id.differs_in(TraitKind::Network, &claim.id) {
            // Clones of a virtual machine may differ only in their network adapters. One machine
            // needs a reboot to get a new adapter.
            same_name && shares_trait() && !same_boot && is_idle()
        } else if same_system {
            // Clones may also differ only in their names. A container with its host's machine id
            // has another name too, but lacks the host's adapters.
            same_name
                || same_boot
                || known.id.has_unique_trait() != claim.id.has_unique_trait()
                || ((claim.has_host_id || known.has_container_name) && is_idle())
        } else {
            same_name
                && (shares_trait() || !known.id.has_unique_trait())
                && (same_boot || is_idle())
        }
    }

    /// Returns whether the machine with the label `name` could be the one that sent `claim`.
    fn could_match_claim(&self, scope: &Scope, name: &Name, claim: &MachineClaim) -> bool {
        self.known(scope, name).is_some_and(|KnownMachine { id, .. }| {
            (!id.has_unique_trait() || id.is_same(&claim.id)) && !id.is_other_hardware(&claim.id)
        })
    }

    /// Returns the number of known machines in a scope, and the scope's limit.
    fn machines_in(&self, scope: &Scope) -> (u64, u64) {
        let limit = if scope.is_none() { SCOPE_MACHINES_MAX.0 } else { SCOPE_MACHINES_MAX.1 };
        (self.state.tagged.machine_counts.get(scope).copied().unwrap_or(0), limit)
    }

    fn has_room_for_machine(&self, scope: &Scope) -> bool {
        let (known, limit) = self.machines_in(scope);
        known < limit && self.state.tagged.known_machines.len() < KNOWN_MACHINES_MAX
    }

    /// Returns whether the machine has a lease that is neither lingering nor borrowed.
    fn has_active_lease(&self, scope: &Scope, label: &Name, name: &Name) -> bool {
        self.leases_named(name).take(LEASES_READ_MAX).any(|(lease, subject)| {
            lease.wanted.by(subject).machine() == Some(label)
                && subject.account() == scope.as_deref()
                && lease.lingering().is_none()
                && !lease.is_borrowed()
        })
    }

    /// Returns the label of the machine that a container runs on, if it is known.
    fn host_of(&self, scope: &Scope, claim: &MachineClaim) -> Option<Name> {
        let lookup_keys = lookup_keys(None, &claim.id, claim.boot).into_iter().rev();
        let mut candidates = lookup_keys.filter_map(|lookup_key| self.known_by(scope, lookup_key));
        candidates.find(|(_, known)| !known.id.is_other_hardware(&claim.id)).map(|it| it.0.clone())
    }

    /// Records the current name and fingerprint of the machine with this label.
    pub(crate) fn remember_machine(
        &mut self,
        key: (Scope, Name),
        name: Name,
        claim: &MachineClaim,
        anonymous: Option<(Subject, Name)>,
    ) {
        let Some(date) = self.wall() else { return };
        let old = self.state.tagged.known_machines.get(&key).cloned();
        let (id, boot, used) = (claim.id.clone(), claim.boot, date);
        let mut new = KnownMachine {
            name,
            has_container_name: claim.has_host_id,
            id,
            boot,
            earlier_boot: None,
            used,
            cloned: None,
            anonymous,
        };
        if let Some(old) = &old {
            // A container with its host's machine id does not see the host's adapters.
            if old.id.has_unique_trait() && !new.id.has_unique_trait() && old.id.is_same(&new.id) {
                new.id = old.id.clone();
            }
            new.earlier_boot = if old.boot == boot { old.earlier_boot } else { Some(old.boot) };
            new.cloned = if old.earlier_boot == Some(boot) { Some(date) } else { old.cloned };
            new.anonymous = new.anonymous.or_else(|| old.anonymous.clone());
            if old.used.0.abs_diff(date.0) < DAY_MILLIS {
                new.used = old.used;
            }
        } else {
            self.forget_unused_machines(&key, date);
        }
        let is_full = old.is_none() && !self.has_room_for_machine(&key.0);
        // Another machine may have had its name in the meantime.
        let has_name = || self.label(&key.0, &new.name, None) == key.1;
        if is_full || (old.as_ref() == Some(&new) && has_name()) {
            return;
        }
        self.forget_machine(&key);
        self.state.tagged.machine_counts.insert(key.0.clone(), self.machines_in(&key.0).0 + 1);
        for lookup_key in new.lookup_keys() {
            self.state.tagged.machine_lookup.insert((key.0.clone(), lookup_key), key.1.clone());
        }
        self.state.tagged.known_machines.insert(key, new);
    }

    /// Removes the long-unused machines among the eight that follow `near`. Each new machine does
    /// this, so no log entry has to scan the whole table.
    fn forget_unused_machines(&mut self, near: &(Scope, Name), date: WallTime) {
        let (table, (known, limit)) =
            (&self.state.tagged.known_machines, self.machines_in(&near.0));
        let kept = if known >= limit / 2 { CROWDED_UNUSED_MILLIS } else { MACHINE_UNUSED_MILLIS };
        let from = |start| table.after(start).take_while(|(key, _)| key.0 == near.0);
        let next = from(near.clone()).chain(from((near.0.clone(), Name::lowest()))).take(8);
        let unused = next.filter(|(_, known)| add_millis(known.used, kept) <= date);
        for key in unused.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.forget_machine(&key);
        }
    }

    pub(crate) fn forget_machines_of(&mut self, account: &str) {
        let scope = Some(account.to_owned());
        let later = self.state.tagged.known_machines.after((scope.clone(), Name::lowest()));
        let keys = later.map(|(key, _)| key.clone()).take_while(|key| key.0 == scope);
        keys.collect::<Vec<_>>().iter().for_each(|key| self.forget_machine(key));
    }

    fn forget_machine(&mut self, key: &(Scope, Name)) {
        let tagged = &mut self.state.tagged;
        let Some(known) = tagged.known_machines.remove(key) else { return };
        if tagged.machine_counts.update(&key.0, |count| std::mem::replace(count, *count - 1))
            == Some(1)
        {
            tagged.machine_counts.remove(&key.0);
        }
        for lookup_key in known.lookup_keys() {
            let lookup_key = (key.0.clone(), lookup_key);
            if tagged.machine_lookup.get(&lookup_key) == Some(&key.1) {
                tagged.machine_lookup.remove(&lookup_key);
            }
        }
    }
}

impl Ledger {
    /// Returns the current name of the machine with this label.
    pub fn machine_name<'a>(&'a self, account: Option<&str>, label: &'a Name) -> &'a Name {
        self.known(&account.map(str::to_owned), label).map_or(label, |known| &known.name)
    }

    /// Returns the names under which several systems count as one machine, each with the date when
    /// that was last detected.
    pub fn cloned_machines(&self) -> impl Iterator<Item = (&Name, WallTime)> {
        let known = self.state.tagged.known_machines.iter();
        known.filter_map(|(_, known)| Some((&known.name, known.cloned?)))
    }
}
