//! Audits the seat invariants: every seat that ends was granted, and no grant exceeds the licensed
//! seats.

use std::collections::{BTreeMap, BTreeSet};

use license::product::{LicenseId, ProductName, WallTime};

use super::Charged;
use super::license_use::{Holder, LicenseUse};
use crate::command::{Ending, Token};
use crate::name::Name;
use crate::time::ClusterTime;
use crate::usage::detail::{Detail, LicenseDetail, SeatDetail};
use crate::usage::{Held, Licensed};
use crate::view::{Payment, Service};

/// The totals of a history that passed the audit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Pages read.
    pub pages: u64,
    /// Records read.
    pub records: u64,
    /// Seats granted.
    pub granted: u64,
    /// Seats released by their holders.
    pub released: u64,
    /// Seats that expired.
    pub expired: u64,
    /// Seats that ended after a revocation.
    pub revoked: u64,
    /// Requests denied, including repeats.
    pub denied: u64,
    /// The earliest and the latest date of any page.
    pub dates: Option<(WallTime, WallTime)>,
    /// The peak use of each product.
    pub products: BTreeMap<ProductName, Peak>,
}

/// The most seats of a product that were taken at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peak {
    /// The number of seats.
    pub seats: u64,
    /// When the peak was first reached.
    pub time: ClusterTime,
    /// The licensed seats at that time; `None` if unlimited.
    pub licensed: Option<u64>,
}

/// The held seats and the licenses, according to the records read so far.
#[derive(Debug, Clone)]
pub(super) struct Seats {
    last_token: Token,
    licenses: BTreeMap<LicenseId, LicenseUse>,
    by_product: BTreeMap<ProductName, BTreeSet<LicenseId>>,
    details: BTreeMap<Token, SeatDetail>,
    /// The machine and the station that each lease counts as, if not its own.
    counted: BTreeMap<Token, (Name, Name)>,
    payments: BTreeMap<Token, Vec<Payment>>,
    /// Whether one license's overdraft leaves the regular seats of the others free (level 7).
    has_own_overdrafts: bool,
    pub(super) live: BTreeMap<Token, Charged>,
    pub(super) report: Report,
}

impl Seats {
    /// Starts with the seats that were held at the beginning of the history.
    pub(super) fn new(opening: BTreeMap<Token, Charged>) -> Self {
        Self {
            last_token: opening.keys().next_back().copied().unwrap_or(Token(0)),
            licenses: BTreeMap::new(),
            by_product: BTreeMap::new(),
            details: BTreeMap::new(),
            counted: BTreeMap::new(),
            payments: BTreeMap::new(),
            has_own_overdrafts: false,
            live: opening,
            report: Report::default(),
        }
    }

    /// Starts a part. Fencing tokens up to `last_token` were issued before it.
    pub(super) fn begin_part(&mut self, last_token: Token) -> Result<(), String> {
        if self.last_token > last_token {
            return Err(format!("token {} was issued before", self.last_token));
        }
        self.last_token = last_token;
        Ok(())
    }

    /// After a restore, no license serves until its shares are proved again.
    pub(super) fn restore(&mut self) {
        self.licenses.values_mut().for_each(|it| it.terms.service = Service::SharesMissing);
    }

    /// Records a license's new service status.
    pub(super) fn set_service(
        &mut self,
        license: &LicenseId,
        service: Service,
    ) -> Result<(), String> {
        self.license_mut(license)?.terms.service = service;
        Ok(())
    }

    fn license_mut(&mut self, license: &LicenseId) -> Result<&mut LicenseUse, String> {
        self.licenses.get_mut(license).ok_or_else(|| unlicensed(license))
    }

    pub(super) fn apply_license(
        &mut self,
        licensed: &Licensed,
        detail: LicenseDetail,
    ) -> Result<(), String> {
        let (license, mut terms) = (licensed.license, licensed.clone());
        if let Some(known) = self.licenses.get(&license) {
            let counted_terms =
                |it: &Licensed| (it.serial, it.counting, it.seats, it.service == Service::Serving);
            let used = |it: &LicenseDetail| (it.units_used, it.emergency_end.is_some());
            let is_same = counted_terms(&known.terms) == counted_terms(licensed)
                && known.detail.model == detail.model;
            if (licensed.again && !is_same) || used(&known.detail) != used(&detail) {
                return Err(format!("license {license} does not match the earlier records"));
            }
            if licensed.again {
                return Ok(());
            }
            if known.terms.serial >= licensed.serial {
                return Err(format!(
                    "serial {} of {license} is not a newer one",
                    licensed.serial.0
                ));
            }
            (terms.service, terms.product) = (known.terms.service, known.terms.product.clone());
        }
        // Recount: the counting mode may have changed, or seats may predate the retained history.
        let mut counted = LicenseUse::new(terms, detail);
        for (token, seat) in &self.live {
            let holder = Holder {
                subject: &seat.subject,
                detail: self.details.get(token),
                counted: self.counted.get(token),
            };
            let parts = parts(seat, holder, self.payments.get(token));
            for (.., count) in parts.filter(|(_, id, _)| *id == license) {
                counted.change(holder, count, 1);
            }
        }
        self.by_product.entry(counted.terms.product.clone()).or_default().insert(license);
        self.licenses.insert(license, counted);
        Ok(())
    }

    /// Checks and applies a detail that belongs to no fact.
    pub(super) fn apply_detail(&mut self, detail: &Detail) -> Result<(), String> {
        match detail {
            Detail::Reduced { seat, from, detail, .. }
                if detail.count >= self.details.get(&seat.token).map_or(*from, |it| it.count) =>
            {
                return Err(format!("seat {} is not reduced to fewer seats", seat.token));
            }
            Detail::Carried { seat, detail, .. } | Detail::Reduced { seat, detail, .. } => {
                self.check_held(seat)?;
                self.count(seat.token, -1);
                self.details.insert(seat.token, detail.clone());
                self.count(seat.token, 1);
            }
            Detail::Counted { seat, machine, station } => {
                self.count(*seat, -1);
                self.counted.insert(*seat, (machine.clone(), station.clone()));
                self.count(*seat, 1);
            }
            Detail::Paid { seat, payments } => {
                if !payments.iter().all(Payment::adds_up) {
                    return Err(format!("the tokens of seat {seat} do not match its price"));
                }
                self.count(*seat, -1);
                self.payments.insert(*seat, payments.clone());
                self.count(*seat, 1);
            }
            Detail::Lingering { seat, .. }
            | Detail::Idle { seat, .. }
            | Detail::Active { seat, .. }
            | Detail::Reclaimed { seat, .. } => self.check_held(seat)?,
            Detail::EmergencyStarted { license, end, .. } => {
                let known = &mut self.license_mut(license)?.detail;
                if known.model.emergencies == 0 {
                    return Err(format!("license {license} does not allow emergency mode"));
                }
                known.emergency_end = Some(*end);
            }
            Detail::EmergencyEnded { license } => {
                self.license_mut(license)?.detail.emergency_end = None
            }
            Detail::UnitsConsumed { license, units, used, .. } => {
                let known = &mut self.license_mut(license)?.detail;
                if known.units_used.checked_add(*units) != Some(*used)
                    || Some(*used) > known.model.units
                {
                    return Err(format!("license {license} cannot have used {used} units"));
                }
                known.units_used = *used;
            }
            Detail::OwnOverdraft { .. } => self.has_own_overdrafts = true,
            Detail::UnitsCarriedOver { license, used } => {
                let known = &mut self.license_mut(license)?.detail;
                known.units_used = known.units_used.max(*used);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks and applies a grant. Its fencing token must be the highest so far, and it must fit
    /// its licenses and pools.
    pub(super) fn grant(
        &mut self,
        seat: &Held,
        detail: Option<&SeatDetail>,
        time: ClusterTime,
    ) -> Result<(), String> {
        if seat.token <= self.last_token {
            return Err(format!("token {} is not greater than {}", seat.token, self.last_token));
        }
        self.last_token = seat.token;
        let payments = self.payments.get(&seat.token).into_iter().flatten();
        let pools = payments.map(|it| &it.pool).chain([&seat.product]);
        let pools = Vec::from_iter(pools.map(|it| (it.clone(), self.taken(it))));
        self.charge(seat.token, seat.into(), detail)?;
        self.report.granted += 1;
        let may_overdraw = self.has_own_overdrafts || detail.is_some_and(|it| it.flags.overdraft);
        for (product, before) in pools.into_iter().filter(|it| self.by_product.contains_key(&it.0))
        {
            let (taken, licensed) = (self.taken(&product), self.sum(&product, LicenseUse::seats));
            let limit = if may_overdraw { self.sum(&product, LicenseUse::limit) } else { licensed };
            // In an account each license counts alone, which `charge` has checked.
            if let Some(licensed) = limit.filter(|_| product.account().is_none())
                && taken > before
                && taken > licensed
            {
                return Err(format!(
                    "it brings the seats taken of {product} to {taken}, but {licensed} are licensed"
                ));
            }
            let peak = self.report.products.entry(product).or_default();
            if taken > peak.seats {
                *peak = Peak { seats: taken, time, licensed };
            }
        }
        Ok(())
    }

    pub(super) fn move_seat(
        &mut self,
        seat: &Held,
        to: LicenseId,
        detail: Option<&SeatDetail>,
    ) -> Result<(), String> {
        self.discharge(seat)?;
        self.charge(seat.token, Charged { license: to, ..seat.into() }, detail)
    }

    pub(super) fn end(&mut self, seat: &Held, ending: Ending) -> Result<(), String> {
        self.discharge(seat)?;
        self.counted.remove(&seat.token);
        self.payments.remove(&seat.token);
        match ending {
            Ending::Released => self.report.released += 1,
            Ending::Expired => self.report.expired += 1,
            Ending::Revoked => self.report.revoked += 1,
        }
        Ok(())
    }

    /// Checks that the seat is held, with the subject, product and license that the record states.
    pub(super) fn check_held(&self, seat: &Held) -> Result<(), String> {
        match self.live.get(&seat.token) {
            None => Err(format!("seat {} was not granted, or has ended", seat.token)),
            Some(known) if *known != Charged::from(seat) => {
                Err(format!("seat {} has another holder in the earlier records", seat.token))
            }
            Some(_) => Ok(()),
        }
    }

    /// Adds a lease, which must fit each of its licenses.
    fn charge(
        &mut self,
        token: Token,
        seat: Charged,
        detail: Option<&SeatDetail>,
    ) -> Result<(), String> {
        let (counted, paid) =
            (self.counted.get(&token).cloned(), self.payments.get(&token).cloned());
        let holder = Holder { subject: &seat.subject, detail, counted: counted.as_ref() };
        let held_in = |product| {
            let exclusive = self.licenses_of(product).filter(|known| known.is_exclusive());
            exclusive.map(|known| known.leases_of(holder)).sum::<u64>() + 1
        };
        let parts =
            Vec::from_iter(parts(&seat, holder, paid.as_ref()).map(|it| (it, held_in(it.0))));
        for ((product, license, count), held) in parts {
            let known = self.license_mut(&license)?;
            if known.terms.product != *product {
                return Err(format!(
                    "license {license} is of {}, not of {product}",
                    known.terms.product
                ));
            }
            if known.terms.service != Service::Serving {
                return Err(format!("license {license} was not able to grant seats"));
            }
            known.change(holder, count, 1);
            let taken = known.taken;
            if let Some(seats) = known.limit().filter(|seats| taken > *seats) {
                return Err(format!(
                    "it brings the seats taken of license {license} to {taken}, but the license has {seats}"
                ));
            }
            if let Some(station) =
                known.station(holder).filter(|_| known.is_exclusive() && held > 1)
            {
                return Err(format!("{station} holds {held} seats of an exclusive license"));
            }
        }
        self.details.extend(detail.map(|detail| (token, detail.clone())));
        self.live.insert(token, seat);
        Ok(())
    }

    fn discharge(&mut self, seat: &Held) -> Result<(), String> {
        self.check_held(seat)?;
        self.count(seat.token, -1);
        self.live.remove(&seat.token);
        self.details.remove(&seat.token);
        Ok(())
    }

    /// Adds a live lease to the counts of its licenses, or removes it from them.
    fn count(&mut self, token: Token, leases: i64) {
        let Some(seat) = self.live.get(&token) else { return };
        let holder = Holder {
            subject: &seat.subject,
            detail: self.details.get(&token),
            counted: self.counted.get(&token),
        };
        for (_, license, count) in parts(seat, holder, self.payments.get(&token)) {
            if let Some(known) = self.licenses.get_mut(&license) {
                known.change(holder, count, leases);
            }
        }
    }

    fn licenses_of(&self, product: &ProductName) -> impl Iterator<Item = &LicenseUse> {
        self.by_product.get(product).into_iter().flatten().filter_map(|id| self.licenses.get(id))
    }

    fn taken(&self, product: &ProductName) -> u64 {
        self.licenses_of(product).map(|known| known.taken).sum()
    }

    /// Sums the seats of the product's serving licenses. Returns `None` if any is unlimited.
    fn sum(&self, product: &ProductName, seats: fn(&LicenseUse) -> Option<u64>) -> Option<u64> {
        self.licenses_of(product)
            .filter(|known| known.terms.service == Service::Serving)
            .map(seats)
            .sum()
    }
}

/// Returns a lease's seats or tokens on each license, with the license's pool.
fn parts<'a>(
    seat: &'a Charged,
    holder: Holder<'a>,
    payments: Option<&'a Vec<Payment>>,
) -> impl Iterator<Item = (&'a ProductName, LicenseId, u32)> {
    let (count, spill) = holder.detail.map_or((1, &[][..]), |it| (it.count, &it.spill[..]));
    let payments = payments.map_or(&[][..], |it| it);
    let elsewhere = spill.iter().map(|it| it.1).chain(payments.iter().map(|it| it.seats));
    let rest = (seat.license, elsewhere.fold(count, u32::saturating_sub));
    let own = spill.iter().copied().chain((rest.1 > 0 || payments.is_empty()).then_some(rest));
    let paid =
        payments.iter().flat_map(|it| it.licenses.iter().map(|part| (&it.pool, part.0, part.1)));
    own.map(|(license, seats)| (&seat.product, license, seats)).chain(paid)
}

fn unlicensed(license: &LicenseId) -> String {
    format!("license {license} is not in force according to the earlier records")
}
