//! Adds up a replay. Memory grows with the leases live at once, not with the records.

mod accounts;
mod chart;
mod demand;
pub(crate) mod denials;
mod gauge;
mod idle;
mod license;
mod pool;
mod tokens;

use std::collections::BTreeMap;
use std::ops::Range;

use ::license::product::{LicenseId, ProductName};
use common::dates::show_date;
use common::failure::Failure;
use jiff::Timestamp;
use ledger::command::{Ending, Requester, Token};
use ledger::name::{HolderName, Name, Subject};
use ledger::policy::project_key;
use ledger::time::ClusterTime;
use ledger::usage::detail::Detail;
use ledger::usage::{Fact, Held};
use ledger::view::Payment;

use self::accounts::{Accounts, Kind, NONE, OTHERS, ROWS_MAX};
use self::chart::{Calendar, Slot};
use self::denials::Denials;
use self::gauge::{Charge, Clock, add, hours};
use self::idle::{Idleness, Span};
use self::license::License;
use self::pool::Pool;
use self::tokens::Prices;
use crate::history::{History, Lease, Period};
use crate::query::{Query, user_name};
use crate::report::{Product, Report};
use crate::scan::{Coverage, Moment, Reader, scan};
use crate::totals::PoolUsage;

/// Names the groups that a caller belongs to.
pub type Groups<'a> = &'a (dyn Fn(&Subject, &Requester) -> Vec<&'a str> + Sync);

/// Computes a report.
pub async fn report(
    history: &mut impl History,
    query: &Query,
    groups: Groups<'_>,
) -> Result<Report, Failure> {
    let mut tally = Tally::new(query, Some(groups));
    let period = Period { from: query.from, to: query.to };
    let coverage = scan(history, period, tally.window_ms, &mut tally).await?;
    Ok(tally.into_report(&coverage))
}

/// Beyond this many products, a product's chart starts with its first use.
const CHARTS_MAX: usize = 5_000;

pub(crate) struct Tally<'a> {
    query: Query,
    window_ms: u64,
    /// `None` if no accounts are wanted.
    groups: Option<Groups<'a>>,
    clock: Clock,
    calendar: Calendar,
    slot: Option<Slot>,
    pools: BTreeMap<ProductName, Box<Pool>>,
    /// The product of every license.
    products: BTreeMap<LicenseId, ProductName>,
    has_charts: bool,
    accounts: Accounts,
    denials: Denials,
    /// Each live lease, in each product and token pool that passes the filters.
    live: BTreeMap<Token, Vec<Live>>,
    prices: Prices,
    /// The tokens that pay for live leases.
    payments: BTreeMap<Token, Vec<Payment>>,
    /// The projects of all live leases.
    projects: BTreeMap<Token, Name>,
    /// What the live leases of token pools pay for, if they were granted at feature level 4.
    paid_for: BTreeMap<Token, ProductName>,
    /// Whether tokens have paid for the selected product.
    is_priced: bool,
    /// The project of the units that are recorded next.
    units_project: Option<Name>,
    /// That of the latest slot.
    month: String,
    spans: Vec<Span>,
}

struct Live {
    product: ProductName,
    charges: Vec<Charge>,
    /// The last is that of the current month.
    accounts: Vec<usize>,
    idleness: Idleness,
    /// The meter's reading up to which the accounts are charged.
    charged: f64,
}

impl Live {
    fn charge_accounts(&mut self, pool: &Pool, accounts: &mut Accounts, now: Clock) {
        let reading = pool.meter(&self.charges, now);
        let millis = reading - std::mem::replace(&mut self.charged, reading);
        self.accounts.iter().for_each(|row| accounts.rows[*row].seat_ms += millis);
    }
}

struct Caller<'a> {
    subject: &'a Subject,
    holder: Option<&'a HolderName>,
    requester: &'a Requester,
    /// Denials record none.
    project: Option<&'a Name>,
}

impl Reader for Tally<'_> {
    fn carried(&mut self, at: Moment, lease: Lease) {
        self.projects.extend(lease.project.clone().map(|project| (lease.seat.token, project)));
        self.paid_for.extend(lease.paid_for.clone().map(|it| (lease.seat.token, it)));
        if !lease.payments.is_empty() {
            self.payments.insert(lease.seat.token, lease.payments.clone());
        }
        self.views(&lease).iter().for_each(|view| _ = self.hold(at, view));
    }

    fn elapse(&mut self, mut dates: Range<i64>, mut since: ClusterTime) {
        self.settle_prices(None);
        while dates.start < dates.end {
            let slot = self.enter(dates.start);
            let end = slot.dates.end.min(dates.end);
            let millis = end.abs_diff(dates.start);
            slot.millis += millis;
            self.clock.millis += millis;
            self.clock.steps += 1;
            self.note_span(since.0..since.plus_millis(millis).0);
            (dates.start, since) = (end, since.plus_millis(millis));
        }
    }

    fn record(&mut self, at: Moment, fact: Option<&Fact>, detail: Option<&Detail>) {
        match at.date.filter(|_| at.within) {
            Some(date) => _ = self.enter(date.0),
            None => self.close_slot(),
        }
        self.clock.within = at.within;
        self.clock.steps += u64::from(at.within);
        self.expire_denials(Some(at.time));
        let (project, unserved) = (self.units_project.take(), self.denials.unserved.take());
        self.settle_prices(detail);
        match (fact, detail) {
            (Some(fact @ (Fact::Denied(_) | Fact::GaveUp { .. })), _) if at.within => {
                self.deny(at, fact, detail, unserved);
            }
            (Some(fact), _) => self.fact(at, fact, detail),
            (_, Some(Detail::Unserved { licenses, lacks_seats })) => {
                self.denials.unserved = Some((licenses.clone(), *lacks_seats));
            }
            (_, Some(Detail::OwnOverdraft { .. })) if self.clock.own_overdrafts_since.is_none() => {
                self.clock.own_overdrafts_since = Some(self.clock.steps);
                self.pools.values_mut().for_each(|pool| pool.measure_excess(self.clock));
            }
            (_, Some(Detail::UnitsProject { project, .. })) => {
                self.units_project = Some(project.clone())
            }
            (_, Some(Detail::Reduced { seat, since, .. })) => {
                self.replace(at, &Lease::new(seat.clone(), *since, detail));
            }
            (_, Some(Detail::Project { seat, project })) => {
                self.projects.insert(seat.token, project.clone());
            }
            (_, Some(Detail::Priced { seat, priced })) => {
                self.paid_for.insert(*seat, priced.product.clone());
                self.is_priced |= self.query.product.as_ref() == Some(&priced.product);
            }
            (_, Some(Detail::Paid { seat, payments })) => {
                self.payments.insert(*seat, payments.clone());
            }
            (_, Some(Detail::Prices { license, prices })) => self.set_prices(*license, prices),
            (_, Some(Detail::Idle { seat, since })) => self.begin_idle(seat.token, *since),
            (_, Some(Detail::Active { seat, at })) => self.end_idle(seat.token, *at),
            (_, Some(Detail::Lingering { seat, .. })) => self.end_idle(seat.token, at.time),
            (_, Some(Detail::Reclaimed { seat, .. })) if at.within => {
                self.count(seat.token, |it| it.reclaimed += 1);
            }
            (_, Some(Detail::EmergencyStarted { license, .. })) => {
                self.update(license, |it| it.in_emergency = true);
            }
            (_, Some(Detail::EmergencyEnded { license })) => {
                self.update(license, |it| it.in_emergency = false);
            }
            (
                _,
                Some(Detail::UnitsConsumed { product, license, subject, requester, units, .. }),
            ) if at.within => {
                let caller = Caller { subject, holder: None, requester, project: project.as_ref() };
                let Some(accounts) = self.accounts_of(product, &caller) else { return };
                add(&mut self.counts(product).units, *units);
                if let Some(it) =
                    self.pools.get_mut(product).and_then(|it| it.licenses.get_mut(license))
                {
                    add(&mut it.share.units, *units);
                }
                accounts
                    .into_iter()
                    .for_each(|row| add(&mut self.accounts.rows[row].units, *units));
            }
            _ => {}
        }
    }
}

impl<'a> Tally<'a> {
    pub(crate) fn new(query: &Query, groups: Option<Groups<'a>>) -> Self {
        Self {
            query: Query {
                user: query.user.as_deref().map(str::to_lowercase),
                project: query.project.as_deref().map(project_key),
                ..query.clone()
            },
            window_ms: u64::try_from(query.window.as_millis()).unwrap_or(u64::MAX),
            groups,
            clock: Clock::default(),
            calendar: Calendar::new(query.zone.clone(), query.points),
            slot: None,
            pools: BTreeMap::new(),
            products: BTreeMap::new(),
            has_charts: true,
            accounts: Accounts::default(),
            denials: Denials::default(),
            live: BTreeMap::new(),
            prices: Prices::default(),
            payments: BTreeMap::new(),
            projects: BTreeMap::new(),
            paid_for: BTreeMap::new(),
            is_priced: false,
            units_project: None,
            month: String::new(),
            spans: Vec::new(),
        }
    }

    /// For totals, which need no heat map or timeline.
    pub(crate) fn without_charts(self) -> Self {
        Self { has_charts: false, ..self }
    }

    fn fact(&mut self, at: Moment, fact: &Fact, detail: Option<&Detail>) {
        match fact {
            Fact::Licensed(licensed) => {
                if self.wants(&licensed.product) {
                    let pool = self.pools.entry(licensed.product.clone()).or_default();
                    pool.license(licensed, detail, self.clock);
                    self.products.insert(licensed.license, licensed.product.clone());
                }
                if self.groups.is_some() && self.wants_account(licensed.product.account()) {
                    let license = (licensed.product.clone(), License::new(licensed, detail));
                    self.prices.licenses.insert(licensed.license, license);
                    self.prices.awaited = Some(licensed.license);
                }
            }
            Fact::ServiceChanged { license, service } => {
                self.update(license, |it| it.service = *service);
            }
            Fact::Granted { seat, waited_ms, .. } => {
                let lease = Lease::new(seat.clone(), at.time, detail);
                let was_counted = self.serve(&lease);
                for view in self.views(&lease) {
                    // Totals count a lease once, under its first license.
                    match self.groups.is_some() || view.seat.license == seat.license {
                        true => self.grant(at, &view, *waited_ms, was_counted),
                        false => _ = self.hold(at, &view),
                    }
                }
            }
            Fact::Moved { seat, to } => {
                self.replace(
                    at,
                    &Lease::new(Held { license: *to, ..seat.clone() }, at.time, detail),
                );
            }
            Fact::Ended { seat, ending, .. } => {
                self.projects.remove(&seat.token);
                self.paid_for.remove(&seat.token);
                self.payments.remove(&seat.token);
                self.end_idle(seat.token, at.time);
                self.count(seat.token, |counts| {
                    counts.expired += u64::from(at.within && *ending == Ending::Expired);
                    counts.revoked += u64::from(at.within && *ending == Ending::Revoked);
                });
                self.release(at, seat.token);
            }
            Fact::RenewedLate { seat, .. } if at.within => {
                self.count(seat.token, |it| it.renewed_late += 1);
            }
            _ => {}
        }
    }

    fn grant(&mut self, at: Moment, lease: &Lease, waited_ms: Option<u64>, was_counted: bool) {
        let Some(pool) = self.pools.get(&lease.seat.product) else { return };
        let before = pool.seats.value;
        let Some(live) = self.hold(at, lease) else { return };
        let licenses = Vec::from_iter(live.charges.iter().map(|it| it.license));
        let accounts = live.accounts.clone();
        let pool = self.pools.entry(lease.seat.product.clone()).or_default();
        let (taken, waited) = (pool.seats.value - before, u64::from(waited_ms.is_some()));
        pool.note_grant((at.time, waited_ms), (&licenses, taken), at.within && !was_counted);
        if !at.within {
            return;
        }
        add(&mut pool.wait_ms, waited_ms.unwrap_or(0));
        if let Some(License { share, .. }) = pool.licenses.get_mut(&lease.seat.license) {
            share.granted += 1;
            share.borrowed += u64::from(lease.detail.flags.borrowed);
            share.emergency_grants += u64::from(lease.detail.flags.emergency);
        }
        let counts = &mut pool.counts;
        counts.granted += 1;
        counts.waited += waited;
        counts.longest_wait_ms = counts.longest_wait_ms.max(waited_ms.unwrap_or(0));
        counts.borrowed += u64::from(lease.detail.flags.borrowed);
        counts.emergency_grants += u64::from(lease.detail.flags.emergency);
        for row in accounts {
            self.accounts.rows[row].granted += 1;
            self.accounts.rows[row].waited += waited;
        }
    }

    /// Counts one of the views of a lease. `None` if the filters exclude it.
    fn hold(&mut self, at: Moment, lease: &Lease) -> Option<&mut Live> {
        let Held { token, product, subject, holder, .. } = &lease.seat;
        let project = self.projects.get(token).cloned();
        let project = project.as_ref();
        let caller =
            Caller { subject, holder: Some(holder), requester: &lease.detail.requester, project };
        let mut accounts = self.accounts_of(product, &caller)?;
        let pool = self.pools.entry(product.clone()).or_default();
        if let Some(name) = lease.paid_for.as_ref().filter(|_| self.groups.is_some()) {
            accounts.insert(0, self.accounts.row(Kind::Token, product, name.bare().as_str()));
            pool.counts.in_tokens = true;
        }
        let (charges, idleness) = (pool.charges(lease, &self.prices), Idleness::default());
        let mut live = Live { product: product.clone(), charges, accounts, idleness, charged: 0.0 };
        self.apply(at, &live, 1);
        live.charged = self.pools[product].meter(&live.charges, self.clock);
        let views = self.live.entry(*token).or_default();
        views.reserve_exact(1);
        views.push(live);
        views.last_mut()
    }

    /// Returns its idle state, unless the lease was filtered out.
    fn release(&mut self, at: Moment, token: Token) -> Option<Idleness> {
        let mut views = self.live.remove(&token)?;
        for live in &mut views {
            live.charge_accounts(&self.pools[&live.product], &mut self.accounts, self.clock);
            self.apply(at, live, -1);
        }
        views.first().map(|live| live.idleness)
    }

    /// Charges a live lease anew.
    fn replace(&mut self, at: Moment, lease: &Lease) {
        let before = self.release(at, lease.seat.token);
        for view in self.views(lease) {
            if let Some((live, before)) = self.hold(at, &view).zip(before) {
                live.idleness = before;
            }
        }
    }

    /// Counts an event of a live lease in its product and its token pools.
    fn count(&mut self, token: Token, change: impl Fn(&mut Product)) {
        for live in self.live.get(&token).into_iter().flatten() {
            change(&mut self.pools.entry(live.product.clone()).or_default().counts);
        }
    }

    fn apply(&mut self, at: Moment, Live { product, charges, accounts, .. }: &Live, sign: i64) {
        let Some(pool) = self.pools.get_mut(product) else { return };
        pool.apply(charges, sign, at.time, self.clock);
        accounts.iter().for_each(|row| self.accounts.rows[*row].apply(charges, sign, self.clock));
    }

    /// The accounts of a caller, with the month's last; `None` if the filters exclude it.
    fn accounts_of(&mut self, product: &ProductName, caller: &Caller<'_>) -> Option<Vec<usize>> {
        let (query, &Caller { subject, holder, requester, project }) = (&self.query, caller);
        let user = user_name(requester.user.as_ref(), holder, Some(subject));
        let project =
            project.map(|it| it.as_str().trim()).filter(|it| !it.is_empty()).unwrap_or(NONE);
        let is_wanted = self.wants(product)
            && query.subject.as_ref().is_none_or(|wanted| wanted == subject)
            && query.holder.as_ref().is_none_or(|wanted| Some(wanted) == holder)
            && query.project.as_deref().is_none_or(|wanted| wanted == project_key(project))
            && query.user.as_ref().is_none_or(|wanted| *wanted == user.to_lowercase());
        is_wanted.then(|| {
            let Some(groups) = self.groups else { return Vec::new() };
            let groups = groups(subject, requester).into_iter().map(|name| (Kind::Group, name));
            let machine = requester.machine.as_ref().map_or(NONE, Name::as_str);
            let names = groups.chain([(Kind::User, user), (Kind::Machine, machine)]);
            let project = self.accounts.project(project);
            let names = names.chain([(Kind::Project, &*project)]);
            let mut rows: Vec<_> =
                names.map(|(kind, name)| self.accounts.row(kind, product, name)).collect();
            // Several groups can fall into the row for all others.
            rows.sort_unstable();
            rows.dedup();
            rows.push(self.accounts.row(Kind::Month, product, &self.month));
            rows
        })
    }

    fn wants(&self, product: &ProductName) -> bool {
        self.query.product.as_ref().is_none_or(|wanted| wanted == product)
            && self.wants_account(product.account())
    }

    fn wants_account(&self, account: Option<&str>) -> bool {
        self.query.account.as_ref().is_none_or(|wanted| Some(wanted.as_str()) == account)
    }

    fn counts(&mut self, product: &ProductName) -> &mut Product {
        &mut self.pools.entry(product.clone()).or_default().counts
    }

    fn update(&mut self, license: &LicenseId, change: impl Fn(&mut License)) {
        if let Some(pool) = self.products.get(license).and_then(|it| self.pools.get_mut(it))
            && let Some(license) = pool.licenses.get_mut(license)
        {
            change(license);
            pool.measure_excess(self.clock);
        }
        if let Some((_, known)) = self.prices.licenses.get_mut(license) {
            change(known);
            self.follow_pool(*license);
        }
    }

    fn enter(&mut self, date: i64) -> &mut Slot {
        if self.slot.as_ref().is_some_and(|slot| !slot.dates.contains(&date)) {
            self.close_slot();
        }
        if self.slot.is_none() {
            self.enter_month(self.calendar.month(date));
        }
        self.slot.get_or_insert_with(|| self.calendar.slot(date))
    }

    /// Moves the live leases to the accounts of a new month.
    fn enter_month(&mut self, month: String) {
        if month == self.month {
            return;
        }
        self.charge_accounts();
        for Live { product, charges, accounts, .. } in self.live.values_mut().flatten() {
            let Some(row) = accounts.last_mut() else { continue };
            self.accounts.rows[*row].apply(charges, -1, self.clock);
            *row = self.accounts.row(Kind::Month, product, &month);
            self.accounts.rows[*row].apply(charges, 1, self.clock);
        }
        self.month = month;
    }

    fn charge_accounts(&mut self) {
        for live in self.live.values_mut().flatten() {
            live.charge_accounts(&self.pools[&live.product], &mut self.accounts, self.clock);
        }
    }

    fn close_slot(&mut self) {
        let Some(slot) = self.slot.take().filter(|_| self.has_charts) else { return };
        let charts_unused = self.pools.len() <= CHARTS_MAX;
        for pool in self.pools.values_mut() {
            pool.close_slot(&slot, self.calendar.grid, self.clock, charts_unused);
        }
    }

    pub(crate) fn into_totals(self) -> BTreeMap<ProductName, PoolUsage> {
        let totals = |pool: &Pool| (pool.totals(self.clock), pool.totals_by_license(self.clock));
        self.pools.iter().map(|(name, pool)| (name.clone(), totals(pool))).collect()
    }

    fn into_report(mut self, coverage: &Coverage) -> Report {
        self.settle_prices(None);
        self.close_slot();
        self.expire_denials(None);
        self.charge_accounts();
        for token in Vec::from_iter(self.live.keys().copied()) {
            self.end_idle(token, ClusterTime(u64::MAX));
        }
        let (notes, now, zone) = (self.notes(coverage), self.clock, self.query.zone);
        let rows = self.pools.iter().flat_map(|(name, pool)| pool.license_rows(name.as_str(), now));
        let licenses = rows.collect();
        let listed = self.pools.into_iter().filter(|(_, pool)| pool.is_listed);
        let products =
            listed.map(|(name, pool)| Product { product: name.to_string(), ..pool.finish(now) });
        let offset = || zone.to_offset(Timestamp::UNIX_EPOCH).to_string();
        Report {
            from_ms: coverage.dates.map(|dates| dates.0),
            to_ms: coverage.dates.map(|dates| dates.1),
            incomplete_before_ms: coverage.incomplete_before.map(|date| date.0),
            observed_hours: hours(coverage.observed_ms),
            time_zone: zone.iana_name().map_or_else(offset, str::to_owned),
            step_ms: self.calendar.grid.step.unsigned_abs(),
            products: products.collect(),
            licenses,
            users: self.accounts.finish(Kind::User, now),
            groups: self.accounts.finish(Kind::Group, now),
            projects: self.accounts.finish(Kind::Project, now),
            machines: self.accounts.finish(Kind::Machine, now),
            tokens: self.accounts.finish(Kind::Token, now),
            months: self.accounts.finish(Kind::Month, now),
            notes,
            zone: Some(zone),
        }
    }

    fn notes(&self, coverage: &Coverage) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(date) = coverage.incomplete_before.map(show_date) {
            let restore = if coverage.epoch > 0 { "lost in a restore or " } else { "" };
            notes.push(format!("Records before {date} were {restore}dropped by retention."));
        }
        if self.is_priced {
            notes.push(
                "Use that tokens paid for at feature level 4 is under the name of their pool."
                    .to_owned(),
            );
        }
        if coverage.date_set_back {
            notes.push("The cluster date was reset. Earlier records keep their dates.".to_owned());
        }
        if let count @ 1.. = self.denials.unattributed {
            notes.push(format!(
                "Denied requests that could not be attributed to a product: {count}."
            ));
        }
        if self.denials.lack_licenses {
            notes.push(
                "Denials below feature level 7 are missing from the figures by license.".into(),
            );
        }
        if self.denials.overflowed {
            notes.push("There were too many denials to follow each for the whole window.".into());
        }
        if self.pools.len() > CHARTS_MAX {
            notes
                .push("Charts start at each product's first use. Select one for all of it.".into());
        }
        if self.accounts.overflowed {
            notes.push(format!("Names beyond {ROWS_MAX} rows are added up as {OTHERS}."));
        }
        notes
    }
}
