//! The running figures of one product.

use std::collections::BTreeMap;

use ledger::name::Name;
use ledger::time::ClusterTime;
use ledger::usage::Licensed;
use ledger::usage::detail::Detail;
use license::model::Station;
use license::product::LicenseId;
use license::report::Usage;
use license::terms::Counting;

use super::chart::{Chart, Grid, Slot};
use super::demand::Demand;
use super::gauge::{Charge, Clock, Division, Gauge, Stations, hours};
use super::idle::IdleShare;
use super::license::{License, capacity};
use super::tokens::Prices;
use crate::history::Lease;
use crate::report::{LicenseUse, Product};

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The plain counts; `finish` adds the rest.
    pub(super) counts: Product,
    pub(super) wait_ms: u64,
    pub(super) licenses: BTreeMap<LicenseId, License>,
    pub(super) demand: Demand,
    pub(super) seats: Gauge,
    pub(super) idle: IdleShare,
    seats_in_slot: Gauge,
    leases: Gauge,
    overdraft: Gauge,
    /// The part of it from below feature level 7, which belongs to no particular license.
    pooled_overdraft: Gauge,
    emergency: Gauge,
    stations: Stations,
    divisions: BTreeMap<(LicenseId, Name), Division>,
    /// The seats that token pools can pay for, as one license.
    paid: Option<License>,
    /// The names of those pools.
    pub(super) paid_by: Vec<String>,
    chart: Option<Box<Chart>>,
    /// Whether it existed during the period.
    pub(super) is_listed: bool,
}

impl Pool {
    pub(super) fn license(&mut self, licensed: &Licensed, detail: Option<&Detail>, now: Clock) {
        let share = self.licenses.remove(&licensed.license).map(|it| it.share).unwrap_or_default();
        self.licenses.insert(licensed.license, License { share, ..License::new(licensed, detail) });
        self.measure_excess(now);
    }

    pub(super) fn set_paid(&mut self, seats: License, now: Clock) {
        self.paid = Some(seats);
        self.measure_excess(now);
    }

    /// How a lease's seats are spread over the licenses.
    pub(super) fn charges(
        &self,
        Lease { seat, detail, .. }: &Lease,
        prices: &Prices,
    ) -> Vec<Charge> {
        let station = |license: &License| {
            let claimed = license.model.station.and_then(|station| match station {
                Station::Machine => detail.requester.machine.clone(),
                Station::User => detail.requester.user.clone(),
            });
            detail.station.clone().or(claimed).or_else(|| Name::parse(seat.subject.as_str()).ok())
        };
        let own = detail.spill.iter().fold(detail.count, |own, part| own.saturating_sub(part.1));
        let parts = [(seat.license, own)].into_iter().chain(detail.spill.iter().copied());
        let charge = |(license, count)| {
            let known =
                self.licenses.get(&license).or_else(|| Some(&prices.licenses.get(&license)?.1));
            let shared = known.filter(|known| known.counting == Counting::PerStation);
            Charge { license, count, station: shared.and_then(station) }
        };
        parts.filter(|(_, count)| *count > 0).map(charge).collect()
    }

    /// A meter of the seat milliseconds of a live lease. Only its differences have a meaning.
    pub(super) fn meter(&self, charges: &[Charge], now: Clock) -> f64 {
        let meter = |Charge { license, count, station }: &Charge| {
            let shared = station.clone().and_then(|it| self.divisions.get(&(*license, it)));
            f64::from(*count) * shared.map_or(now.millis as f64, |it| it.at(now).millis)
        };
        charges.iter().map(meter).sum()
    }

    /// Adds a lease (`sign` 1) or removes it (-1).
    pub(super) fn apply(&mut self, charges: &[Charge], sign: i64, time: ClusterTime, now: Clock) {
        self.leases.change(sign, now);
        self.idle.apply(charges, sign, now);
        for charge in charges {
            let change = self.stations.apply(charge, sign);
            self.seats.change(change, now);
            if let Some(key) = charge.station.clone().map(|it| (charge.license, it)) {
                let mut division = self.divisions.remove(&key).unwrap_or_default().at(now);
                division.asked =
                    division.asked.saturating_add_signed(sign * i64::from(charge.count));
                division.taken = division.taken.saturating_add_signed(change);
                self.divisions.extend((division.asked > 0).then_some((key, division)));
            }
            if let Some(License { share, .. }) = self.licenses.get_mut(&charge.license) {
                share.used = share.used.saturating_add_signed(change);
                share.added = change.try_into().unwrap_or(0);
                share.demand.note_use(time, share.used);
            }
        }
        self.demand.note_use(time, self.seats.value);
        self.seats_in_slot.set(self.seats.value, now);
        self.measure_excess(now);
    }

    /// Follows the demand of a grant that has added `taken` seats on these licenses. With
    /// `is_request`, it counts as a request of the period.
    pub(super) fn note_grant(
        &mut self,
        (time, waited_ms): (ClusterTime, Option<u64>),
        (licenses, taken): (&[LicenseId], u64),
        is_request: bool,
    ) {
        for id in licenses {
            let Some(license) = self.licenses.get_mut(id) else { continue };
            let share = &mut license.share;
            let needed = share.demand.grant(time, (share.added, share.used), waited_ms);
            if is_request {
                share.demand.request(needed);
            }
        }
        let needed = self.demand.grant(time, (taken, self.seats.value), waited_ms);
        if is_request {
            self.demand.request(needed);
        }
    }

    /// Updates the overdraft and emergency seats.
    pub(super) fn measure_excess(&mut self, now: Clock) {
        let (mut emergency, mut allowed, mut used, mut own_overdrafts) = (0, 0, 0, 0);
        let is_pooled = now.own_overdrafts_since.is_none();
        if let Some(paid) = &mut self.paid {
            let own = self.licenses.values().map(|it| it.share.used).sum();
            paid.share.used = self.seats.value.saturating_sub(own);
        }
        for license in self.licenses.values_mut().chain(&mut self.paid) {
            let License { seats, in_emergency, model, ref mut share, .. } = *license;
            let beyond = share.used.saturating_sub(seats).min(model.overdraft.into());
            share.seats.set(share.used, now);
            share.beyond_own.set(beyond * u64::from(is_pooled), now);
            share.overdraft.set(beyond * u64::from(!is_pooled && !in_emergency), now);
            share.emergency.set(share.used * u64::from(in_emergency), now);
            own_overdrafts += share.overdraft.value;
            if in_emergency {
                emergency += share.used;
            } else {
                used += share.used;
                allowed += u64::from(model.overdraft);
            }
        }
        let normal = || self.licenses.values().chain(&self.paid).filter(|it| !it.in_emergency);
        // Below level 7, seats beyond one license are no overdraft while another has as many free.
        let excess = capacity(normal()).map_or(0, |capacity| used.saturating_sub(capacity));
        let beyond_own = normal().map(|it| it.share.used.saturating_sub(it.seats)).sum();
        let pooled = excess.min(allowed).min(beyond_own) * u64::from(is_pooled);
        self.pooled_overdraft.set(pooled, now);
        self.overdraft.set(pooled + own_overdrafts, now);
        self.emergency.set(emergency, now);
    }

    pub(super) fn close_slot(&mut self, slot: &Slot, grid: Grid, now: Clock, charts_unused: bool) {
        (self.is_listed, self.counts.capacity) =
            (true, capacity(self.licenses.values().chain(&self.paid)));
        self.counts.pools.clone_from(&self.paid_by);
        self.licenses.values_mut().for_each(|it| it.list(now));
        if !self.licenses.is_empty() || self.paid.is_some() {
            let seats = self.seats_in_slot.restart(now);
            if charts_unused || seats.peak > 0 || self.chart.is_some() {
                self.chart.get_or_insert_default().add(slot, grid, seats, self.counts.capacity);
            }
        }
    }

    pub(super) fn totals(&self, now: Clock) -> Usage {
        let (seats, overdraft) = (self.seats.at(now), self.overdraft.at(now));
        Usage {
            observed_ms: now.millis,
            granted: self.counts.granted,
            peak_seats: seats.peak,
            seat_ms: seats.total,
            units: self.counts.units,
            borrowed: self.counts.borrowed,
            overdraft_peak: overdraft.peak,
            overdraft_ms: overdraft.total,
            emergency_grants: self.counts.emergency_grants,
            emergency_ms: self.emergency.at(now).total,
        }
    }

    /// The licenses that were used. Overdraft from below level 7 goes to the one that exceeded its
    /// seats most, and each states the product's peak of it.
    pub(super) fn totals_by_license(&self, now: Clock) -> Vec<(LicenseId, Usage)> {
        let Usage { observed_ms, peak_seats, .. } = self.totals(now);
        let most = self.licenses.iter().max_by_key(|(_, it)| it.share.beyond_own.at(now).total);
        let is_all_pooled = now.own_overdrafts_since.is_none_or(|since| since >= now.steps);
        let used = self.licenses.iter().filter_map(|(id, License { share, .. })| {
            let (own, pooled) = (share.overdraft.at(now), self.pooled_overdraft.at(now));
            let pooled_ms = most.filter(|it| it.0 == id).map_or(0, |_| pooled.total);
            let pooled_peak = if is_all_pooled || pooled_ms > 0 { pooled.peak } else { 0 };
            let usage = Usage {
                observed_ms,
                peak_seats,
                overdraft_peak: own.peak.max(pooled_peak),
                granted: share.granted,
                borrowed: share.borrowed,
                emergency_grants: share.emergency_grants,
                units: share.units,
                seat_ms: share.seats.at(now).total,
                overdraft_ms: own.total.saturating_add(pooled_ms),
                emergency_ms: share.emergency.at(now).total,
            };
            ([usage.granted, usage.units, usage.seat_ms] != [0; 3]).then_some((*id, usage))
        });
        used.collect()
    }

    pub(super) fn license_rows(&self, product: &str, now: Clock) -> Vec<LicenseUse> {
        let (totals, unused) = (BTreeMap::from_iter(self.totals_by_license(now)), Usage::default());
        let rows = self.licenses.iter().filter_map(|(id, license)| {
            let row = license.row(totals.get(id).unwrap_or(&unused), now)?;
            Some(LicenseUse { product: product.to_owned(), license: id.to_string(), ..row })
        });
        rows.collect()
    }

    pub(super) fn finish(self, now: Clock) -> Product {
        let (totals, leases) = (self.totals(now), self.leases.at(now));
        let covering = |percent| self.demand.covering(percent).unwrap_or(totals.peak_seats);
        let mut product = Product {
            peak: leases.peak,
            lease_hours: hours(leases.total),
            peak_seats: totals.peak_seats,
            seat_hours: hours(totals.seat_ms),
            seats_p95: covering(95),
            seats_p99: covering(99),
            peak_demand: covering(100).max(totals.peak_seats),
            mean_wait_ms: self.wait_ms / self.counts.waited.max(1),
            overdraft_peak: totals.overdraft_peak,
            overdraft_hours: hours(totals.overdraft_ms),
            emergency_hours: hours(totals.emergency_ms),
            idle_hours: self.idle.at(now) * hours(totals.seat_ms),
            idle_share: self.idle.at(now),
            ..self.counts
        };
        self.chart.unwrap_or_default().fill(&mut product);
        product
    }
}
