//! Accounts, and the license terms besides the seat count and the expiration.
//!
//! The model assumes that:
//! - a product with an overdraft or a linger time has one license, and its requests take one seat;
//! - a product has at most one license for named users, and no machine is unused for a week;
//! - no update changes the limit on a named user's machines;
//! - no run lasts until emergency mode ends.

use std::collections::BTreeMap;

use super::counts::Parts;
use super::pools::above;
use super::{Ask, Edition, Id, Model, Options, Seat, Subject};

/// The seat limit of a license in emergency mode.
const UNLIMITED: u64 = 1 << 32;
const DAY: u64 = 86_400_000;

/// Further terms of a license revision. Dates and periods are in milliseconds.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    /// The activation date.
    pub from: Option<i64>,
    /// The number of seats that may be granted beyond those sold.
    pub overdraft: u64,
    /// How long a seat stays with its user and machine after its lease ends.
    pub linger: u64,
    /// The maximum number of named users, and of machines for each user.
    pub named: Option<(usize, usize)>,
    /// How long the license serves after its first use.
    pub usage_period: Option<u64>,
    /// The end of maintenance. The license covers only programs released before this date.
    pub maintenance_until: Option<i64>,
    /// Whether emergency mode may be started.
    pub allows_emergency: bool,
    /// The shortest idle timeout that the site policy can set.
    pub idle_min: u64,
    /// The kind of station whose leases share a seat.
    pub station: Station,
    /// The feature bits that the license grants.
    pub features: u32,
    /// Whether it is used after all other licenses, as a trial is from level 4.
    pub is_last: bool,
    /// The device quota.
    pub devices: Option<u64>,
    /// The price list of a token pool: the tokens that one seat of each product takes.
    pub prices: &'static [(&'static str, u64)],
}

/// The meaning of a station in per-station counting.
#[derive(Debug, Clone, Copy, Default)]
pub enum Station {
    /// Each subject is a station.
    #[default]
    Credential,
    /// Each user is a station.
    User,
    /// Each machine is a station.
    Machine,
}

/// The usage state of a license. It is kept across updates.
#[derive(Debug, Clone, Default)]
pub(super) struct Used {
    pub(super) first: Option<i64>,
    in_emergency: bool,
    is_removed: bool,
    /// The machines of each named user.
    users: BTreeMap<Subject, Vec<Subject>>,
    /// The times of each user's machine changes, in the 24-hour window that the first one began.
    changes: BTreeMap<Subject, Vec<u64>>,
}

impl Model {
    /// Sets the further terms of a license revision.
    pub fn set_terms(&mut self, edition: &Edition, terms: Terms) {
        self.terms.insert((edition.id, edition.serial), terms);
    }

    /// Returns the pool of a license, or `None` if it is not installed.
    pub fn product_of(&self, license: u32) -> Option<&'static str> {
        Some(self.installed(license)?.product)
    }

    /// Starts emergency mode, if the license allows it.
    pub fn start_emergency(&mut self, license: u32) {
        let allowed = self.installed(license).is_some_and(|it| self.terms(it).allows_emergency);
        self.used.entry(license).or_default().in_emergency |= allowed;
    }

    /// Removes a license. Its leases last until their deadlines, or move to another license.
    pub fn remove(&mut self, license: u32) {
        self.used.entry(license).or_default().is_removed |= self.installed(license).is_some();
        if let Some((edition, _)) = self.licenses.iter().find(|(it, _)| it.id == license) {
            self.forget_bits(edition.product);
        }
    }

    /// Removes a named user from a license, and revokes that user's leases on it.
    pub fn remove_user(&mut self, license: u32, user: Subject) {
        let used = self.used.entry(license).or_default();
        used.changes.remove(&user);
        if used.users.remove(&user).is_some() {
            self.revoke_where(|model, id, on| {
                on == license && model.options(id).user == Some(user)
            });
        }
    }

    /// Replaces an account's devices, and revokes the seats that they may no longer use.
    pub fn set_devices(
        &mut self,
        account: &'static str,
        devices: Vec<(Subject, Option<Vec<u32>>)>,
    ) {
        self.reviewed.retain(|pool, _| account_of(pool) != Some(account));
        self.access.retain(|_, (of, _)| *of != account);
        self.access.extend(devices.into_iter().map(|(device, ids)| (device, (account, ids))));
        self.revoke_where(|model, id, on| {
            !model.may_use(model.get(id).unwrap().subject, model.current(on))
        });
    }

    /// Removes an account's devices, and then its licenses.
    pub fn remove_account(&mut self, account: &'static str) {
        self.set_devices(account, Vec::new());
        self.hand_on();
        for (edition, _) in self.licenses.clone() {
            if account_of(edition.product) == Some(account) {
                self.remove(edition.id);
            }
        }
    }
}

impl Model {
    pub(super) fn terms(&self, edition: &Edition) -> Terms {
        self.terms.get(&(edition.id, edition.serial)).copied().unwrap_or_default()
    }

    pub(super) fn installed(&self, license: u32) -> Option<&Edition> {
        let is_removed = self.used.get(&license).is_some_and(|used| used.is_removed);
        self.licenses.iter().map(|(it, _)| it).find(|it| it.id == license).filter(|_| !is_removed)
    }

    fn in_emergency(&self, edition: &Edition) -> bool {
        self.used.get(&edition.id).is_some_and(|used| used.in_emergency)
    }

    /// Returns the most seats that may be taken of a license.
    pub(super) fn limit(&self, edition: &Edition) -> u64 {
        if self.in_emergency(edition) {
            UNLIMITED
        } else {
            edition.seats + self.terms(edition).overdraft
        }
    }

    /// Returns the milliseconds until a license or its usage period ends. In emergency mode this is
    /// `None`, because that mode outlasts any test.
    pub(super) fn time_left(&self, edition: &Edition) -> Option<u64> {
        let first = self.used.get(&edition.id).and_then(|used| used.first);
        let period = first.zip(self.terms(edition).usage_period).map(|(at, span)| at + span as i64);
        let end = period.into_iter().chain(edition.until).min();
        let left = end.filter(|_| !self.in_emergency(edition))? - self.date.at(self.clock)?;
        Some(left.max(0) as u64)
    }

    /// Returns the reason why a license is not in force at the cluster date, or `None` if it is.
    pub(super) fn not_in_force_reason(&self, edition: &Edition) -> Option<&'static str> {
        let (terms, date) = (self.terms(edition), self.date.at(self.clock));
        let used = self.used.get(&edition.id);
        let period = used.and_then(|used| used.first).zip(terms.usage_period);
        let has_passed =
            |end: Option<i64>| end.is_some() && date >= end && !self.in_emergency(edition);
        [
            (used.is_some_and(|used| used.is_removed), "license_gone"),
            (has_passed(period.map(|(first, period)| first + period as i64)), "usage_period_over"),
            (has_passed(edition.until), "license_expired"),
            (date < terms.from, "not_yet_active"),
        ]
        .into_iter()
        .find_map(|(applies, why)| applies.then_some(why))
    }

    /// Checks that the caller may use a license, and that the license covers the caller's program.
    pub(super) fn suits(&self, edition: &Edition, ask: &Ask) -> Result<(), &'static str> {
        if self.may_use(ask.subject, edition) {
            self.covers(edition, ask)
        } else {
            Err("policy_denied")
        }
    }

    pub(super) fn covers(&self, edition: &Edition, ask: &Ask) -> Result<(), &'static str> {
        let dates = self.options(ask.id).released.zip(self.terms(edition).maintenance_until);
        let priced = self.options(ask.id).priced;
        match dates {
            _ if priced.is_some_and(|it| self.price_in(edition, it.0).is_none()) => {
                Err("unknown_product")
            }
            _ if self.lacks_features(edition, ask) => Err("feature_missing"),
            _ if above(ask.version, edition.version) => Err("version_too_high"),
            Some((released, until)) if released >= until => Err("maintenance_expired"),
            _ => Ok(()),
        }
    }

    pub(super) fn lacks_features(&self, edition: &Edition, ask: &Ask) -> bool {
        let options = self.options(ask.id);
        let has_read = self.level >= 7 && options.features == 0;
        let needed = if has_read { options.granted_features } else { options.features };
        self.terms(edition).features & needed != needed
    }

    pub(super) fn may_use(&self, subject: Subject, edition: &Edition) -> bool {
        let Some(account) = account_of(edition.product) else { return true };
        self.access.get(&subject).is_some_and(|(of, licenses)| {
            *of == account && licenses.as_ref().is_none_or(|ids| ids.contains(&edition.id))
        })
    }

    /// Checks that the request's user and machine are assigned to a license, or could be.
    pub(super) fn check_named_user(
        &self,
        edition: &Edition,
        ask: &Ask,
    ) -> Result<(), &'static str> {
        let Some((users, devices)) = self.terms(edition).named else { return Ok(()) };
        let options = self.options(ask.id);
        let (user, machine) = options.user.zip(options.machine).ok_or("identity_required")?;
        let named = self.used.get(&edition.id).map(|it| it.users.clone()).unwrap_or_default();
        match named.get(&user) {
            None if named.len() >= users => Err("named_users_full"),
            Some(own) if !own.contains(&machine) && own.len() >= devices => {
                let may_change = self.changes(edition.id, user).len() < 10 * devices - 9;
                let has_idle_machine =
                    self.level >= 6 && self.idle_machine(edition.id, user).is_some();
                if may_change && has_idle_machine { Ok(()) } else { Err("too_many_devices") }
            }
            _ => Ok(()),
        }
    }

    /// Returns the times of the user's machine changes in the current 24-hour window.
    fn changes(&self, license: u32, user: Subject) -> Vec<u64> {
        let times = self.used[&license].changes.get(&user);
        times.filter(|times| self.clock < times[0] + DAY).cloned().unwrap_or_default()
    }

    /// Returns the machine that a new one can replace: the user's last machine without a seat of
    /// this license in use. The first of several machines is never replaced.
    fn idle_machine(&self, license: u32, user: Subject) -> Option<Subject> {
        let is_used = |machine| {
            self.leases(self.current(license).product).any(|(known, seat)| {
                (known.options.user, known.options.machine) == (Some(user), Some(machine))
                    && seat.lingering.is_none()
                    && seat.parts.iter().any(|(on, _)| *on == license)
            })
        };
        let machines = &self.used[&license].users[&user];
        let replaceable = if machines.len() == 1 { machines } else { &machines[1..] };
        replaceable.iter().copied().rfind(|machine| !is_used(*machine))
    }

    pub(super) fn is_named(&self, edition: &Edition, ask: &Ask) -> bool {
        let known = self.used.get(&edition.id).zip(self.options(ask.id).user);
        known.is_some_and(|(used, user)| used.users.contains_key(&user))
    }

    /// Raises the cluster date to the activation date of a license that has served, so that undoing
    /// a jump cannot go below it.
    pub(super) fn record_license_start(&mut self, license: u32) {
        if let Some(start) = self.terms(self.current(license)).from {
            self.date.raise(start, self.clock);
        }
    }

    /// Records a grant, which starts the usage period and assigns a named user.
    pub(super) fn note_use(&mut self, license: u32, options: &Options) {
        self.record_license_start(license);
        let (terms, date) = (self.terms(self.current(license)), self.date.at(self.clock));
        let used = self.used.entry(license).or_default();
        used.first = used.first.or(terms.usage_period.and(date));
        let Some(((_, devices), (user, machine))) =
            terms.named.zip(options.user.zip(options.machine))
        else {
            return;
        };
        let mut machines = used.users.get(&user).cloned().unwrap_or_default();
        if machines.contains(&machine) {
            return;
        }
        if machines.len() >= devices {
            let idle = self.idle_machine(license, user);
            machines.retain(|it| Some(*it) != idle);
            let changes = [self.changes(license, user), vec![self.clock]].concat();
            self.used.entry(license).or_default().changes.insert(user, changes);
        }
        machines.push(machine);
        self.used.entry(license).or_default().users.insert(user, machines);
    }

    /// Returns the station of a request under this license. A request that does not name the
    /// counted user or machine is a station of its own.
    pub(super) fn station(&self, edition: &Edition, id: Id) -> Subject {
        let known = self.get(id).unwrap();
        let named = match self.terms(edition).station {
            Station::Credential => Some(known.subject),
            Station::User => known.options.user,
            Station::Machine => known.options.machine,
        };
        named.unwrap_or(id as Subject | 1 << 31)
    }

    pub(super) fn end_or_linger(&mut self, id: Id, how: &'static str) {
        let (seat, is_borrowed) = (self.seat_mut(id).clone(), self.extras(id).borrow.is_some());
        let edition = self.current(seat.parts[0].0);
        let linger = self.terms(edition).linger;
        let timeouts =
            self.get(id).and_then(|it| it.ask.as_ref()).map(|it| self.idle_timeouts(it, &seat));
        let shortest = timeouts.into_iter().flatten().map(|(timeout, _)| timeout).min();
        let has_lingered = self.level >= 5 && seat.reclaiming && shortest >= Some(linger);
        let is_exempt = has_lingered || is_borrowed || seat.surplus || seat.lingering.is_some();
        if linger == 0 || is_exempt || self.not_in_force_reason(edition).is_some() {
            return self.end(id, how);
        }
        let (deadline, how) = (self.clock + linger, if seat.revoked { "revoked" } else { how });
        *self.seat_mut(id) = Seat { deadline, lingering: Some(how), reclaiming: false, ..seat };
    }

    /// Returns the id and the seats of the lingering lease that a request takes over.
    pub(super) fn lingering_for(&self, ask: &Ask) -> Option<(Id, Parts)> {
        let owner = |id| {
            let known = self.get(id).unwrap();
            (known.options.user.unwrap_or(known.subject), known.options.machine)
        };
        let lingering = self.leases(ask.product).filter(|(_, seat)| seat.lingering.is_some());
        let own = lingering.filter(|(known, _)| owner(known.id) == owner(ask.id));
        own.map(|(known, seat)| (known.id, seat.parts.clone())).min()
    }

    fn revoke_where(&mut self, is_barred: impl Fn(&Self, Id, u32) -> bool) {
        for id in self.held.clone() {
            let parts = self.seat_mut(id).parts.clone();
            self.seat_mut(id).revoked |= parts.iter().any(|(on, _)| is_barred(self, id, *on));
        }
    }
}

/// Returns the account of a pool. An account's pools are named `ACCOUNT/PRODUCT`.
pub(super) fn account_of(pool: &str) -> Option<&str> {
    Some(pool.split_once('/')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mode, Said};

    /// A node that has not yet applied a raise from level 1 logs requests without their user.
    #[test]
    fn a_request_without_the_counted_user_shares_no_seat() {
        let (mut model, nodes) = (Model::new([1, 2, 3]), [1, 2, 3].into());
        let edition = Edition {
            id: 1,
            serial: 1,
            product: "viewer",
            mode: Mode::Station,
            seats: 1,
            issued: 0,
            until: None,
            version: None,
            holders: nodes,
            attested: [1, 2].into(),
            withdrawn: [].into(),
            signed: Some(0),
        };
        model.set_terms(&edition, Terms { station: Station::User, ..Terms::default() });
        model.install(&edition);
        (1..=2).for_each(|node| _ = model.beat(node, 1, 0));
        let ask = |id| Ask {
            id,
            subject: 0,
            product: "viewer",
            version: None,
            ttl: 1_000,
            not_after: 0,
            wait_until: None,
        };
        assert!(matches!(
            model.acquire(&ask(1), Default::default(), Default::default()),
            Said::Granted { .. }
        ));
        assert_eq!(
            model.acquire(&ask(2), Default::default(), Default::default()),
            Said::Refused("no_seat_free")
        );
    }
}
