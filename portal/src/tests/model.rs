//! Who bought what, until when, and what they used. It shares no code with the portal.
//!
//! Times are days since the start. Where the manual allows several outcomes, the model gives the
//! least and the most that may work.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::steps::{Extra, Holder, Kind, Plan};
use super::time::month_after;

/// Sites 0 to 3 are machines. Servers follow, and then the accounts of the two customers.
pub(super) const SERVERS: usize = 4;
pub(super) const ACCOUNTS: usize = 6;
pub(super) const CONTACT_DAYS: i64 = 30;
pub(super) const BORROW_DAYS: i64 = 30;
pub(super) const GRACE_DAYS: i64 = 10;
pub(super) const REFILL_BELOW: u64 = 600;
pub(super) const REFILL_BY: u64 = 400;
pub(super) const REFILL_MAX: u64 = 2_000;
/// The item whose product is `cam`. All others are for `cad`.
pub(super) const CAM: usize = 3;
const YEAR: i64 = 365;
const NOTICE_DAYS: i64 = 30;

/// What a license states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Terms {
    pub seats: u64,
    pub units: Option<u64>,
    /// Exclusive.
    pub end: Option<i64>,
    pub trial_days: Option<i64>,
    pub is_stopped: bool,
    /// It serves its last version after its end.
    pub falls_back: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Sale {
    pub kind: Kind,
    pub plan: Plan,
    pub customer: usize,
    pub holder: Holder,
    pub item: usize,
    pub terms: Terms,
    pub machines: usize,
    pub needs_contact: bool,
    pub refills: bool,
    pub has_prices: bool,
    pub has_places: bool,
    pub is_tight: bool,
    pub is_monthly: bool,
    pub had_both_plans: bool,
    /// It was sold for 14 days.
    pub starts_short: bool,
    /// It was stopped while all its seats were borrowed elsewhere, so no license changed.
    pub is_stop_unsigned: bool,
    pub had_both_products: bool,
    pub has_quota: bool,
    /// The units that automatic refills gave to one of several machines.
    pub single_refills: u64,
    /// The first day of a subscription.
    pub first: i64,
    pub is_public_trial: bool,
    /// The file from which it was imported.
    pub file: Option<String>,
    pub is_revoked: bool,
    pub is_canceled: bool,
    /// The last day of a subscription, and the day on which it renews itself.
    pub paid: i64,
    pub renewal: i64,
    /// Of a hosted ticket.
    pub first_use: Option<i64>,
    /// It was sold after the backup from which the portal was restored.
    pub is_lost: bool,
    /// The units that a restore may have given back, or taken from its site.
    pub forgotten: u64,
}

/// A ticket on a machine or server.
#[derive(Debug, Clone, Default)]
pub(super) struct Place {
    pub customer: usize,
    pub is_active: bool,
    /// The terms as of the last contact, if the license is installed.
    pub held: Option<Terms>,
    pub contact: i64,
    pub activated: i64,
    /// The day on which a machine gave it up, unless a restore may have lost that.
    pub deactivated: Option<i64>,
    /// Seats that were borrowed elsewhere, as far as the portal knew at the last contact.
    pub deducted: u64,
    pub was_reinstalled: bool,
    /// It continues the trial and the units of a machine that left.
    pub is_successor: bool,
    /// Its server was restored from a backup that may lack the license.
    pub may_be_missing: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Device {
    pub machine: usize,
    pub customer: usize,
    pub person: Option<usize>,
    pub is_approved: bool,
    pub codes: BTreeSet<usize>,
    /// Its machine was reinstalled, which nobody told the portal.
    pub is_wiped: bool,
    /// The portal's name for it.
    pub uid: String,
    /// A restored portal knows it only from its cluster, and so not its machine.
    pub is_adopted: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Borrow {
    pub sale: usize,
    pub site: usize,
    pub end: i64,
    /// It stays in the model until its site has told the portal.
    pub is_returned: bool,
    pub is_written_off: bool,
    /// Its ticket has changed hands since. A hosted one that comes back gets a new license.
    pub was_transferred: bool,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub today: i64,
    pub sales: Vec<Sale>,
    /// By sale and site.
    pub places: BTreeMap<(usize, usize), Place>,
    pub offline: BTreeSet<usize>,
    pub devices: Vec<Device>,
    /// Enabled users and the members of the customer's group, by customer and person.
    pub users: BTreeSet<(usize, usize)>,
    pub members: BTreeSet<(usize, usize)>,
    pub borrows: Vec<Borrow>,
    /// By vendor and item.
    pub prices: [[u64; 4]; 2],
    /// Units by sale and site.
    pub used: BTreeMap<(usize, usize), u64>,
    /// Units and their price, by sale and customer.
    pub charges: BTreeMap<(usize, usize), (u64, u64)>,
    /// The sale, site, item and units of each use that a machine has yet to report.
    pub unreported: Vec<(usize, usize, usize, u64)>,
    /// By sale, the use whose booking a restore may have lost.
    pub doubtful: BTreeMap<usize, u64>,
    /// The largest request for units that was refused.
    pub refused: u64,
    /// The customers of the first vendor's reseller.
    pub resold: BTreeSet<usize>,
    pub was_restored: bool,
    /// Whether servers also report the use that costs nothing. By default they need not.
    pub sends_all_reports: bool,
    pub changes: super::turnover::Changes,
}

impl Terms {
    fn serves(&self, today: i64) -> bool {
        !self.is_stopped && (self.falls_back || self.end.is_none_or(|end| today < end))
    }

    fn trial_is_over(&self, start: Option<i64>, today: i64) -> bool {
        start.zip(self.trial_days).is_some_and(|(start, days)| start + days <= today)
    }
}

impl Sale {
    pub(super) fn new(
        kind: Kind,
        plan: Plan,
        customer: usize,
        extras: &[Extra],
        today: i64,
    ) -> Self {
        // A server's trial starts when the portal cannot see it.
        let plan = if (kind, plan) == (Kind::Server, Plan::Trial) { Plan::Fixed } else { plan };
        let terms = Terms {
            seats: if matches!(kind, Kind::Server | Kind::Team) { 2 } else { 1 },
            units: extras
                .iter()
                .any(|it| matches!(it, Extra::Units | Extra::Refills))
                .then_some(1_000),
            end: (plan == Plan::Fixed).then_some(today + 100),
            trial_days: (plan == Plan::Trial).then_some(30),
            is_stopped: false,
            falls_back: false,
        };
        let has_places = extras.contains(&Extra::Places)
            && plan != Plan::Trial
            && matches!(kind, Kind::Machine | Kind::Server | Kind::Team);
        let mut sale = Self {
            kind,
            plan,
            customer,
            holder: Holder::Nobody,
            item: extras.contains(&Extra::Gratis).into(),
            terms,
            machines: 1,
            needs_contact: false,
            refills: extras.contains(&Extra::Refills),
            has_prices: extras.contains(&Extra::Tokens)
                && matches!(kind, Kind::Server | Kind::Team),
            has_places,
            is_tight: false,
            is_monthly: extras.contains(&Extra::Monthly),
            had_both_plans: false,
            starts_short: extras.contains(&Extra::Short)
                && plan == Plan::Paid
                && !extras.contains(&Extra::Imported),
            has_quota: extras.contains(&Extra::Quota)
                && kind == Kind::Server
                && terms.units.is_none()
                && !has_places,
            single_refills: 0,
            is_stop_unsigned: false,
            had_both_products: false,
            first: today,
            is_public_trial: false,
            file: None,
            is_revoked: false,
            is_canceled: false,
            paid: today - 1,
            renewal: 0,
            first_use: None,
            is_lost: false,
            forgotten: 0,
        };
        if sale.is_local() && !has_places {
            sale.is_tight = extras.contains(&Extra::Tight);
            sale.machines += usize::from(extras.contains(&Extra::TwoMachines));
            sale.needs_contact = extras.contains(&Extra::Contact);
        }
        if extras.contains(&Extra::Cam) && plan != Plan::Trial {
            sale.item = CAM;
        }
        sale.terms.falls_back =
            extras.contains(&Extra::Fallback) && sale.is_subscription() && !sale.is_hosted();
        sale.paid = if sale.starts_short { today + 13 } else { sale.next_end() };
        sale.schedule(today);
        sale
    }

    pub(super) fn product(&self) -> &'static str {
        if self.item == CAM { "cam" } else { "cad" }
    }

    pub(super) fn is_subscription(&self) -> bool {
        matches!(self.plan, Plan::Paid | Plan::Auto)
    }

    /// Valid, and not merely by its fallback.
    pub(super) fn is_running(&self, today: i64) -> bool {
        self.is_valid(today) && self.terms.end.is_none_or(|end| today < end)
    }

    fn next_end(&self) -> i64 {
        if self.is_monthly { month_after(self.paid + 1, self.first) - 1 } else { self.paid + YEAR }
    }

    pub(super) fn vendor(&self) -> usize {
        (self.kind == Kind::OtherVendor).into()
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self.kind, Kind::Machine | Kind::OtherVendor)
    }

    pub(super) fn is_hosted(&self) -> bool {
        matches!(self.kind, Kind::Team | Kind::Personal)
    }

    pub(super) fn is_valid(&self, today: i64) -> bool {
        self.terms.serves(today) && !self.terms.trial_is_over(self.first_use, today)
    }

    /// Sets a subscription's end and its next renewal.
    pub(super) fn schedule(&mut self, today: i64) {
        if self.is_subscription() {
            let notice = if self.is_monthly { 7 } else { NOTICE_DAYS };
            let has_grace = self.plan == Plan::Paid && !self.is_canceled;
            self.terms.end = Some(self.paid + 1 + GRACE_DAYS * i64::from(has_grace));
            self.renewal = ((self.paid - notice).max(today) + 1).min(self.paid);
        }
    }

    /// A payment for one more period, or through a day.
    pub(super) fn pay(&mut self, through: Option<i64>, today: i64) {
        let has_lapsed = self.terms.end <= Some(today);
        if has_lapsed && through.is_some_and(|day| day < today) {
            return;
        }
        if has_lapsed {
            (self.first, self.paid, self.is_canceled) = (today, today - 1, false);
        }
        self.paid = through.map_or(self.next_end(), |day| day.max(self.paid));
        self.schedule(today);
        self.renew_if_due(today);
    }

    pub(super) fn renew_if_due(&mut self, today: i64) {
        let renews = self.plan == Plan::Auto && !self.is_canceled && !self.is_revoked;
        while renews && !self.is_lost && self.renewal <= today {
            self.paid = self.next_end();
            self.schedule(self.renewal);
        }
    }
}

impl Model {
    pub(super) fn places_of(&self, sale: usize) -> impl Iterator<Item = (usize, &Place)> + Clone {
        self.places.range((sale, 0)..(sale + 1, 0)).map(|(key, place)| (key.1, place))
    }

    pub(super) fn active_sites(&self, sale: usize) -> Vec<usize> {
        self.places_of(sale).filter(|it| it.1.is_active).map(|it| it.0).collect()
    }

    /// A site has exchanged news with the portal.
    pub(super) fn synced(&mut self, site: usize) {
        self.borrows.retain(|it| !(it.is_returned && it.site == site));
        for (index, _, item, units) in
            Vec::from_iter(self.unreported.extract_if(.., |it| it.1 == site))
        {
            self.charge(index, item, units);
        }
        for (&(index, at), place) in &mut self.places {
            let sale = &self.sales[index];
            if at == site && place.held.is_some() && !sale.is_lost {
                let is_stopped = sale.terms.is_stopped || !place.is_active;
                (place.held, place.contact) =
                    (Some(Terms { is_stopped, ..sale.terms }), self.today);
                let elsewhere =
                    self.borrows.iter().filter(|it| it.sale == index && it.site != site);
                place.deducted = elsewhere.count() as u64;
            }
        }
    }

    /// Whether a paying user must be able to activate a ticket here.
    pub(super) fn must_activate(&self, index: usize, site: usize, has_move: bool) -> bool {
        let (sale, place) = (&self.sales[index], self.places.get(&(index, site)));
        let has_place =
            place.is_some_and(|it| it.is_active) || self.active_sites(index).len() < sale.machines;
        let borrowed = self.borrows.iter().filter(|it| it.sale == index && it.site != site);
        let has_rest = match sale.is_local() {
            true if sale.terms.trial_days.is_some() => {
                !sale.terms.trial_is_over(self.earliest_trial(index, site), self.today)
                    && !self.is_successor(index, site)
            }
            true => (borrowed.count() as u64) < sale.terms.seats,
            false => {
                (borrowed.count() as u64) < sale.terms.seats
                    && sale.terms.units.is_none_or(|units| self.units_used(index, site) < units)
            }
        };
        // A reinstall would bring back units that were not reported, so it takes a move.
        let needs_move = sale.terms.units.is_some() && place.is_some_and(|it| it.was_reinstalled);
        sale.is_valid(self.today) && has_place && has_rest && (has_move || !needs_move)
    }

    pub(super) fn activated(&mut self, index: usize, site: usize) {
        let (is_successor, sale) = (self.is_successor(index, site), &self.sales[index]);
        let new = Place { activated: self.today, ..Place::default() };
        let place = self.places.entry((index, site)).or_insert(new);
        (place.is_active, place.held, place.customer) = (true, Some(sale.terms), sale.customer);
        (place.is_successor, place.may_be_missing) = (is_successor, false);
        place.deactivated = None;
        self.synced(site);
    }

    /// Each of a ticket's machines has its own trial and units. Further ones take over another's.
    fn is_successor(&self, index: usize, site: usize) -> bool {
        let (sale, others) =
            (&self.sales[index], self.places_of(index).filter(|it| it.0 != site && it.0 < SERVERS));
        let was = self.places.get(&(index, site)).is_some_and(|it| it.is_successor);
        sale.is_local() && (was || others.count() >= sale.machines)
    }

    /// A machine gets one trial of a vendor's product, whichever ticket it is on.
    pub(super) fn earliest_trial(&self, index: usize, site: usize) -> Option<i64> {
        let is_trial = |other: &Sale| {
            other.terms.trial_days.is_some() && other.vendor() == self.sales[index].vendor()
        };
        let trials =
            self.places.iter().filter(|(key, _)| key.1 == site && is_trial(&self.sales[key.0]));
        trials.map(|(_, it)| if it.is_successor { i64::MIN / 2 } else { it.activated }).min()
    }

    /// How many seats of a ticket a machine or server may grant.
    pub(super) fn seats_at(&self, index: usize, site: usize) -> RangeInclusive<u64> {
        let (sale, today) = (&self.sales[index], self.today);
        let Some(place) = self.places.get(&(index, site)) else { return 0..=0 };
        let Some(held) = place.held.filter(|it| it.serves(today)) else { return 0..=0 };
        let earliest = self.earliest_trial(index, site);
        let latest =
            earliest.filter(|it| *it >= 0 && !self.was_restored).unwrap_or(place.activated);
        if (sale.needs_contact && place.contact + CONTACT_DAYS <= today)
            || held.trial_is_over(Some(latest), today)
        {
            return 0..=0;
        }
        let is_certain = !held.trial_is_over(earliest, today) && !place.may_be_missing;
        let (least, most) = self.less_borrowed(index, site, held.seats, place.deducted);
        least * u64::from(is_certain)..=most
    }

    /// A seat that is borrowed from an ended license also counts against others of its site.
    fn less_borrowed(&self, index: usize, site: usize, seats: u64, deducted: u64) -> (u64, u64) {
        let live = self.borrows.iter().filter(|it| !it.is_returned);
        let here = live.clone().filter(|it| it.site == site).count() as u64;
        let own = live.filter(|it| it.sale == index && (it.site == site || !it.is_written_off));
        let own = own.filter(|it| it.end > self.today);
        (seats.saturating_sub(here + deducted), seats.saturating_sub(own.count() as u64))
    }

    /// How many seats of a hosted ticket its customer's devices may get.
    pub(super) fn hosted_seats(&self, index: usize) -> RangeInclusive<u64> {
        let (sale, site) = (&self.sales[index], ACCOUNTS + self.sales[index].customer);
        let elsewhere = self.borrows.iter().filter(|it| it.sale == index && it.site != site);
        let (least, most) =
            self.less_borrowed(index, site, sale.terms.seats, elsewhere.count() as u64);
        // A seat that is borrowed from the account's earlier license is deducted only once.
        let are_own = self.borrows.iter().all(|it| it.sale == index);
        let rest = sale.terms.seats.saturating_sub(self.borrows.len() as u64);
        let least = if are_own { rest } else { least };
        if sale.is_valid(self.today) { least..=most } else { 0..=0 }
    }

    /// Whether all seats are borrowed from earlier licenses, so that a hosted ticket has none now.
    pub(super) fn is_borrowed_elsewhere(&self, index: usize) -> bool {
        let (sale, own) = (&self.sales[index], self.borrows.iter().filter(|it| it.sale == index));
        let elsewhere = own.filter(|it| it.was_transferred || it.site != ACCOUNTS + sale.customer);
        elsewhere.count() as u64 >= sale.terms.seats
    }

    pub(super) fn device_on(&self, machine: usize) -> Option<&Device> {
        self.devices.iter().find(|it| it.machine == machine && !it.is_wiped)
    }

    pub(super) fn is_entitled(&self, device: &Device, index: usize) -> bool {
        let sale = &self.sales[index];
        let is_holder = match sale.holder {
            Holder::Nobody => sale.kind == Kind::Team,
            Holder::Person(person) => device.person == Some(person),
            Holder::Group => {
                device.person.is_some_and(|it| self.members.contains(&(sale.customer, it)))
            }
        };
        sale.is_hosted()
            && device.customer == sale.customer
            && (device.codes.contains(&index) || (device.is_approved && is_holder))
    }

    /// A person has three devices for each personal license.
    pub(super) fn devices_max(&self, index: usize) -> usize {
        let own = &self.sales[index];
        let is_same = |it: &&Sale| {
            (it.kind, it.customer, it.holder, it.item)
                == (own.kind, own.customer, own.holder, own.item)
                && it.is_valid(self.today)
                && !it.is_lost
        };
        match (own.kind, own.holder) {
            (Kind::Personal, Holder::Person(_)) => {
                3 * self.sales.iter().filter(is_same).count().max(1)
            }
            (Kind::Personal, _) => 3,
            _ => usize::MAX,
        }
    }

    /// The devices after a sign-in, by a ticket's code or else by approval.
    pub(super) fn signed_in(&self, mut new: Device) -> Vec<Device> {
        let mut devices = self.devices.clone();
        devices.retain(|old| {
            let changes_hands = old.customer != new.customer
                || old.person.zip(new.person).is_some_and(|(old, new)| old != new);
            if old.machine == new.machine && !old.is_wiped && !changes_hands {
                new.codes.extend(&old.codes);
                new.person = new.person.or(old.person);
                new.is_approved |= old.is_approved;
            }
            old.machine != new.machine || old.is_wiped
        });
        // A reinstalled computer gets its own place back.
        devices.retain(|it| {
            it.is_adopted
                || (it.machine, it.customer, it.person) != (new.machine, new.customer, new.person)
        });
        devices.push(new);
        devices
    }

    /// Whether the last of these devices has a right to the ticket with its code, or to any.
    pub(super) fn must_sign_in(&self, devices: &[Device], code: Option<usize>) -> bool {
        let new = devices.last().unwrap();
        let is_usable = |index: &usize| {
            let sale = &self.sales[*index];
            self.is_entitled(new, *index) && sale.is_valid(self.today) && !sale.is_lost
        };
        let usable: Vec<_> = (0..self.sales.len()).filter(is_usable).collect();
        let has_room = |index: &usize| {
            devices.iter().filter(|it| self.is_entitled(it, *index)).count()
                <= self.devices_max(*index)
        };
        let is_allowed = new.person.is_none_or(|it| self.users.contains(&(new.customer, it)));
        is_allowed
            && match code {
                Some(index) => {
                    self.sales[index].holder != Holder::Group
                        && usable.contains(&index)
                        && has_room(&index)
                }
                None => usable.iter().any(has_room),
            }
    }

    /// The devices that showed a ticket's code lose it.
    pub(super) fn end_code(&mut self, index: usize) {
        self.devices
            .retain_mut(|it| !it.codes.remove(&index) || it.is_approved || !it.codes.is_empty());
    }

    /// Each machine has all the units. Servers and accounts share them.
    pub(super) fn units_used(&self, index: usize, site: usize) -> u64 {
        let used = self.used.range((index, 0)..(index + 1, 0));
        used.filter(|(key, _)| key.1 == site || key.1 >= SERVERS || !self.sales[index].is_local())
            .map(|it| it.1)
            .sum()
    }

    /// Whether the use so far can explain automatic refills up to `total`.
    pub(super) fn allows_refill(&self, index: usize, total: u64) -> bool {
        let used: u64 = self.used.range((index, 0)..(index + 1, 0)).map(|it| it.1).sum();
        total <= REFILL_MAX && total < used + REFILL_BELOW.max(self.refused) + REFILL_BY
    }

    /// The total that a ticket must have once its sites have reported.
    pub(super) fn refill_due(&self, index: usize) -> Option<u64> {
        let sale = &self.sales[index];
        (sale.refills && sale.is_running(self.today)).then_some(())?;
        let sites = if sale.is_hosted() { vec![ACCOUNTS] } else { self.active_sites(index) };
        sites
            .iter()
            .map(|it| {
                (self.units_used(index, *it).saturating_sub(sale.forgotten) + REFILL_BELOW)
                    .min(REFILL_MAX)
            })
            .max()
    }

    pub(super) fn consumed(&mut self, index: usize, site: usize, units: u64) {
        let item = self.sales[index].item;
        *self.used.entry((index, site)).or_default() += units;
        match site < SERVERS {
            true => self.unreported.push((index, site, item, units)),
            false => self.charge(index, item, units),
        }
    }

    /// Whether the portal must learn of a ticket's use at this royalty.
    pub(super) fn must_report(&self, index: usize, royalty: u64) -> bool {
        royalty > 0 || self.sends_all_reports || self.sales[index].kind != Kind::Server
    }

    fn charge(&mut self, index: usize, item: usize, units: u64) {
        let sale = &self.sales[index];
        let royalty = self.prices[sale.vendor()][item];
        if self.must_report(index, royalty) {
            let charge = self.charges.entry((index, sale.customer)).or_default();
            *charge = (charge.0 + units, charge.1 + units * royalty);
        }
    }
}
