//! The terms and running figures of one license.

use ledger::usage::Licensed;
use ledger::usage::detail::Detail;
use ledger::view::Service;
use license::model::Model;
use license::report::Usage;
use license::terms::Counting;

use super::demand::Demand;
use super::gauge::{Clock, Gauge, hours};
use crate::report::LicenseUse;

#[derive(Debug)]
pub(super) struct License {
    pub(super) service: Service,
    pub(super) in_emergency: bool,
    pub(super) counting: Counting,
    pub(super) model: Model,
    pub(super) feature_map: u32,
    pub(super) seats: u64,
    pub(super) share: Share,
}

/// One license's part of the product's totals. It outlasts the license's updates.
#[derive(Debug, Default)]
pub(super) struct Share {
    pub(super) used: u64,
    /// The seats that the latest change of `used` has added.
    pub(super) added: u64,
    pub(super) demand: Demand,
    pub(super) true_denials: u64,
    /// Its terms, if it was valid or used in the period.
    listed: Option<LicenseUse>,
    pub(super) granted: u64,
    pub(super) borrowed: u64,
    pub(super) emergency_grants: u64,
    pub(super) units: u64,
    pub(super) seats: Gauge,
    /// The use beyond its seats, below feature level 7 and from then on.
    pub(super) beyond_own: Gauge,
    pub(super) overdraft: Gauge,
    pub(super) emergency: Gauge,
}

impl License {
    pub(super) fn new(licensed: &Licensed, detail: Option<&Detail>) -> Self {
        let Licensed { service, counting, seats, .. } = *licensed;
        let (model, feature_map, in_emergency) = match detail {
            Some(Detail::License(it)) => (it.model, it.feature_map, it.emergency_end.is_some()),
            _ => Default::default(),
        };
        let (seats, share) = (seats.into(), Share::default());
        Self { service, in_emergency, counting, model, feature_map, seats, share }
    }

    /// The seats that some token pools pay for, given the licenses and the price of each.
    pub(super) fn paid_by<'a>(pools: impl Iterator<Item = (Vec<&'a Self>, u32)>) -> Self {
        let mut sum = Self {
            service: Service::Serving,
            in_emergency: false,
            counting: Counting::PerInstance,
            model: Model::default(),
            seats: 0,
            feature_map: 0,
            share: Share::default(),
        };
        for (licenses, price) in pools {
            let Some(tokens) = capacity(licenses.iter().copied()) else {
                sum.counting = Counting::Unlimited;
                continue;
            };
            let limit =
                tokens + licenses.iter().map(|it| u64::from(it.model.overdraft)).sum::<u64>();
            let (seats, most) = (tokens / u64::from(price), limit / u64::from(price));
            sum.seats += seats;
            let overdraft = u64::from(sum.model.overdraft) + most - seats;
            sum.model.overdraft = overdraft.try_into().unwrap_or(u32::MAX);
            sum.in_emergency |= licenses.iter().any(|it| it.in_emergency);
        }
        sum
    }

    pub(super) fn is_valid(&self) -> bool {
        !matches!(self.service, Service::Expired | Service::NotYetActive)
    }

    /// Returns its seats, or `None` if they are unlimited.
    fn capacity(&self) -> Option<u64> {
        (self.counting != Counting::Unlimited).then_some(self.seats)
    }

    /// Notes its terms at a moment of the period.
    pub(super) fn list(&mut self, now: Clock) {
        let (feature_map, capacity, ended) = (self.feature_map, self.capacity(), !self.is_valid());
        let is_used = self.share.seats.at(now).peak > 0 || self.share.units > 0;
        match &mut self.share.listed {
            Some(listed) if ended => listed.ended = true,
            None if ended && !is_used => {}
            listed => {
                *listed = Some(LicenseUse { feature_map, capacity, ended, ..LicenseUse::default() })
            }
        }
    }

    /// Returns its row without its names, given its totals.
    pub(super) fn row(&self, totals: &Usage, now: Clock) -> Option<LicenseUse> {
        let (listed, peak_seats) = (self.share.listed.clone()?, self.share.seats.at(now).peak);
        let covering = |percent| self.share.demand.covering(percent).unwrap_or(peak_seats);
        let seats_p99 = covering(99);
        Some(LicenseUse {
            granted: totals.granted,
            peak_seats,
            seat_hours: hours(totals.seat_ms),
            seats_p95: covering(95),
            seats_p99,
            peak_demand: covering(100).max(peak_seats),
            seats_short: listed.capacity.map_or(0, |seats| seats_p99.saturating_sub(seats)),
            true_denials: self.share.true_denials,
            units: totals.units,
            overdraft_peak: if totals.overdraft_ms > 0 { totals.overdraft_peak } else { 0 },
            overdraft_hours: hours(totals.overdraft_ms),
            ..listed
        })
    }
}

pub(super) fn capacity<'a>(licenses: impl Iterator<Item = &'a License>) -> Option<u64> {
    licenses.filter(|it| it.is_valid()).map(License::capacity).sum()
}
