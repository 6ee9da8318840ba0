//! What a ticket sells, and its translation to license terms. Pure.

use std::collections::BTreeMap;

use common::dates::{parse_date, parse_duration, show_date, show_millis};
use license::addendum::{Addendum, check_fields, check_prices};
use license::hosting::{self, Placement};
use license::model::{DeviceQuota, Model, NamedUsers, Station};
use license::product::{Version, WallTime};
use license::terms::{Counting, Feature};
use license::traits::Tolerance;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use vendor::directory::Sold;

use super::{DAY_MS, PeriodEnd, Place, Schedule};
use crate::error::{Checks, Error, Result, parse};

keywords!(
    /// What takes a seat.
    SeatCounting {
        PerInstance = "per-instance",
        PerMachine = "per-machine",
        PerUser = "per-user",
        PerStation = "per-station",
        ExclusivePerMachine = "exclusive-per-machine",
        ExclusivePerUser = "exclusive-per-user",
        ExclusivePerStation = "exclusive-per-station",
        Unlimited = "unlimited",
    }
);

impl SeatCounting {
    fn parts(self) -> (Counting, Option<Station>) {
        match self {
            Self::PerInstance => (Counting::PerInstance, None),
            Self::PerMachine => (Counting::PerStation, Some(Station::Machine)),
            Self::PerUser => (Counting::PerStation, Some(Station::User)),
            Self::PerStation => (Counting::PerStation, None),
            Self::ExclusivePerMachine => (Counting::ExclusivePerStation, Some(Station::Machine)),
            Self::ExclusivePerUser => (Counting::ExclusivePerStation, Some(Station::User)),
            Self::ExclusivePerStation => (Counting::ExclusivePerStation, None),
            Self::Unlimited => (Counting::Unlimited, None),
        }
    }
}

keywords!(
    /// Where a license runs. A server's also runs in a cluster, and a drive's on a machine.
    Hosting { Cluster = "cluster", Server = "server", Machine = "machine", Drive = "drive" }
);

impl Hosting {
    pub(crate) fn of(hosting: hosting::Hosting) -> Self {
        Self::ALL.iter().copied().find(|it| it.in_license() == hosting).unwrap_or(Self::Cluster)
    }

    pub(crate) fn is_local(self) -> bool {
        self.in_license().is_local()
    }

    pub(crate) fn allows(self, site: Self) -> bool {
        self.in_license().allows(site.in_license())
    }

    fn in_license(self) -> hosting::Hosting {
        match self {
            Self::Cluster => hosting::Hosting::Cluster,
            Self::Server => hosting::Hosting::Server,
            Self::Machine => hosting::Hosting::Machine,
            Self::Drive => hosting::Hosting::Drive,
        }
    }
}

keywords!(
    /// The portal installs the license on one of the vendor's clusters. A personal license is
    /// for one user on up to three devices, and an enterprise license for a group.
    Hosted { Personal = "personal", Enterprise = "enterprise" }
);

keywords!(
    /// How much of a machine's hardware may change.
    Binding { Loose = "loose", Medium = "medium", Tight = "tight" }
);

macro_rules! optional_terms {
    ($($(#[doc = $doc:tt])* $name:ident: $kind:ident $(<$($of:ident),+>)?,)+) => {
        /// The flags of `trine vendor issue`, and a subscription. Dates are `2027-01-31` or
        /// RFC 3339; periods are `15m` or `7d`.
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct Terms {
            $($(#[doc = $doc])*
            #[serde(skip_serializing_if = "Option::is_none")]
            pub $name: Option<$kind $(<$($of),+>)?>,)+
        }

        impl Terms {
            pub(super) const NAMES: &[&str] = &[$(stringify!($name)),+];
        }
    };
}

optional_terms! {
    seats: u32,
    counting: SeatCounting,
    subscription: PeriodEnd,
    /// The first month of the fiscal year, 1 to 12.
    fiscal_start_month: u32,
    /// The length of a period that is not monthly: 1 to 10, by default 1.
    years: u32,
    /// The cancellation period: 7 to 300, by default 30. Monthly: 1 to 20, by default 7.
    notice_days: u32,
    /// The subscription renews only through `renew`.
    renew_on_payment: bool,
    /// How long the license outlasts a period whose renewal is not paid: 0 to 90.
    grace_days: u32,
    /// After the subscription has lapsed, the versions released by its last paid day keep working.
    perpetual_fallback: bool,
    hosting: Hosting,
    hosted: Hosted,
    /// Where the customer may take the ticket. It is in one of these places at a time.
    places: Vec<Place>,
    /// Of a license on a machine; by default medium.
    binding: Binding,
    /// How many machines or drives may activate the ticket: 1 to 1,000, by default 1.
    machines: u32,
    /// How often the customer may leave a cluster or free a lost machine; by default once.
    moves: u32,
    /// How many machines may deactivate the ticket in 365 days, for each of its `machines`:
    /// 0 to 1,000, by default any number.
    machine_changes: u32,
    /// A node-locked license stops this long after its last contact with the portal.
    contact_every: String,
    /// How many clones or installations of one machine may run: 1 to 50, by default any number.
    copies: u32,
    /// Counted from the first use.
    trial_days: u32,
    activation: String,
    /// Exclusive: with `2028-01-01`, the last valid day is 2027-12-31 in UTC.
    expiration: String,
    version_max: String,
    /// Exclusive.
    maintenance_until: String,
    feature_map: u32,
    text: String,
    /// Signed values for the application, of 1,024 bytes together.
    fields: BTreeMap<String, String>,
    /// Makes a token pool: the seats of this license that one seat of each product takes.
    prices: BTreeMap<String, u32>,
    borrow: String,
    /// With `borrow`, a borrowed seat opens protected files offline.
    borrow_content: bool,
    usage_period: String,
    linger: String,
    /// The shortest idle timeout that the customer's site may apply.
    min_idle_timeout: String,
    outage_tolerance: String,
    named_users: u32,
    devices_per_user: u32,
    overdraft: u32,
    /// Starts of emergency mode, with all refills.
    emergencies: u32,
    /// Units for pay per use, with all refills.
    units: u64,
    /// The production quota, with all refills.
    devices: u64,
    /// The portal sells more units or devices when fewer than this are left.
    refill_below: u64,
    /// How many each automatic refill adds.
    refill_by: u64,
    /// The total at which automatic refills stop.
    refill_max: u64,
    /// Marks the production quota as not invoiced.
    development: bool,
    /// Whether stations may draw devices to issue offline; by default true.
    offline_stations: bool,
}

impl Terms {
    /// These terms with `changes`, in which null removes a term.
    pub(crate) fn patched(&self, changes: Map<String, Value>) -> Result<Self> {
        let mut terms = json!(self);
        for (name, value) in changes {
            terms[name] = value;
        }
        parse(terms)
    }

    pub(super) fn schedule(&self) -> Option<Schedule> {
        let start_month = match self.subscription? {
            PeriodEnd::Monthly | PeriodEnd::Anniversary => None,
            PeriodEnd::CalendarYear => Some(1),
            PeriodEnd::FiscalYear => self.fiscal_start_month.map(|month| month as i8),
        };
        let years = (!self.is_monthly()).then_some(self.years.unwrap_or(1) as i16);
        let notice_days = self.notice_days.unwrap_or(if self.is_monthly() { 7 } else { 30 });
        Some(Schedule { years, start_month, notice_days: notice_days.into() })
    }

    fn is_monthly(&self) -> bool {
        self.subscription == Some(PeriodEnd::Monthly)
    }

    pub(crate) fn hosting(&self) -> Hosting {
        self.hosting.unwrap_or(Hosting::Cluster)
    }

    pub(crate) fn is_node_locked(&self) -> bool {
        self.hosting().is_local()
    }

    pub(crate) fn machines(&self) -> u32 {
        self.machines.unwrap_or(1)
    }

    /// For terms that [`Self::sold`] has accepted.
    pub(crate) fn placement(&self) -> Placement {
        let contact = self.contact_every.as_ref().and_then(|text| parse_duration(text).ok());
        let mut placement = Placement::default();
        placement.hosting = self.hosting().in_license();
        placement.contact_ms =
            contact.filter(|_| self.is_node_locked()).map(|period| period.as_millis() as u64);
        placement
    }

    /// Without the licensee, which is the ticket's customer.
    pub(crate) fn addendum(&self) -> Addendum {
        let mut addendum = Addendum::default();
        addendum.fields = self.fields.clone().unwrap_or_default();
        addendum.prices = self.prices.clone().unwrap_or_default();
        addendum.binding = match self.binding.filter(|_| self.is_node_locked()) {
            Some(Binding::Loose) => Tolerance::Loose,
            Some(Binding::Tight) => Tolerance::Tight,
            _ => Tolerance::Medium,
        };
        addendum
    }

    /// These terms with the fields and prices of a license.
    pub(crate) fn with_lists(self, Addendum { fields, prices, .. }: Addendum) -> Self {
        Self {
            fields: (!fields.is_empty()).then_some(fields),
            prices: (!prices.is_empty()).then_some(prices),
            ..self
        }
    }

    /// Validates the terms, so that a ticket that was sold can also be issued.
    pub(crate) fn sold(&self) -> Result<(Sold, Model)> {
        let mut checks = Checks::default();
        self.check_numbers(&mut checks);
        self.check_combinations(&mut checks);
        self.check_refills(&mut checks);
        self.check_places(&mut checks);
        let Addendum { fields, prices, .. } = self.addendum();
        checks.ok("fields", check_fields(&fields));
        checks.ok("prices", check_prices(&prices, ""));
        let mut model = Model::default();
        let mut date = |field, text: &Option<String>| checks.ok(field, parse_date(text.as_ref()?));
        let activation_ms = date("activation", &self.activation);
        let expiration_ms = date("expiration", &self.expiration);
        model.maintenance_until = date("maintenance_until", &self.maintenance_until);
        let ordered = expiration_ms.is_none_or(|end| activation_ms.unwrap_or(WallTime(0)) < end);
        checks.require("expiration", ordered, "Enter a date after the activation.");

        let mut period = |field, text: &Option<String>, days: u64| {
            let period = checks.ok(field, parse_duration(text.as_ref()?))?.as_millis();
            let fits = (1_000..=u128::from(days * DAY_MS as u64)).contains(&period);
            checks.require(field, fits, format!("Enter a period from 1s to {days}d."));
            u64::try_from(period).ok()
        };
        let trial = self.trial_days.map(|days| u64::from(days) * DAY_MS as u64);
        model.trial = trial.is_some();
        let usage_period = period("usage_period", &self.usage_period, 3_660);
        model.usage_period_ms = usage_period.into_iter().chain(trial).min();
        model.borrow_max_ms = period("borrow", &self.borrow, 366);
        period("contact_every", &self.contact_every, 366);
        model.linger_ms = period("linger", &self.linger, 30).unwrap_or(0);
        model.idle_timeout_min_ms =
            period("min_idle_timeout", &self.min_idle_timeout, 366).unwrap_or(0);
        model.outage_tolerance_ms =
            period("outage_tolerance", &self.outage_tolerance, 30).unwrap_or(0);
        let devices = self.devices_per_user.unwrap_or(NamedUsers::DEVICES_DEFAULT);
        model.named_users = self.named_users.map(|users| NamedUsers { users, devices });
        model.overdraft = self.overdraft.unwrap_or(0);
        model.emergencies = self.emergencies.unwrap_or(0);
        model.units = self.units;
        model.devices = self.devices.map(|total| DeviceQuota {
            total: total as u32,
            development: self.development.unwrap_or(false),
            stations: self.offline_stations.unwrap_or(true),
        });
        if self.is_node_locked() {
            // A ticket with several places keeps these terms for the others.
            (
                model.borrow_max_ms,
                model.idle_timeout_min_ms,
                model.overdraft,
                model.outage_tolerance_ms,
            ) = Default::default();
        }
        let (counting, station) = self.seat_counting().parts();
        model.station = station;

        let version =
            self.version_max.as_ref().and_then(|it| checks.ok("version_max", Version::parse(it)));
        let text = self.text.clone().unwrap_or_default();
        let fits = text.len() <= Feature::TEXT_MAX && !text.contains(char::is_control);
        checks.require("text", fits, "Enter one line of at most 1,024 bytes.");
        checks.finish()?;
        let sold = Sold {
            seats: self
                .seats
                .unwrap_or((self.has_one_seat() && counting != Counting::Unlimited).into()),
            counting,
            activation_ms,
            expiration_ms,
            version_max: version.map(|version| version.to_string()),
            feature_map: self.feature_map.unwrap_or(0),
            text,
        };
        Ok((sold, model))
    }

    /// Nobody could use a personal license of a group.
    pub(super) fn check_group(&self, group: Option<i64>, field: &str) -> Result<()> {
        match (self.hosted, group) {
            (Some(Hosted::Personal), Some(_)) => {
                Err(Error::field(field, "A personal license belongs to a person, not a group."))
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::sold`], but a product may leave the number of seats to the sale.
    pub(super) fn check_as_defaults(&self) -> Result<()> {
        let seats = self.seats.or((self.seat_counting() != SeatCounting::Unlimited).then_some(1));
        Self { seats, ..self.clone() }.sold().map(drop)
    }

    fn seat_counting(&self) -> SeatCounting {
        self.counting.unwrap_or(match self.hosted {
            Some(Hosted::Personal) => SeatCounting::PerUser,
            _ => SeatCounting::PerInstance,
        })
    }

    /// Unless it names a number.
    fn has_one_seat(&self) -> bool {
        self.is_node_locked() || self.hosted == Some(Hosted::Personal)
    }

    fn check_numbers(&self, checks: &mut Checks) {
        let seats_max = license::terms::Terms::SEATS_MAX.into();
        let notice = if self.is_monthly() { (1, 20) } else { (7, 300) };
        for (field, value, min, max) in [
            ("seats", self.seats.map(u64::from), 1, seats_max),
            ("overdraft", self.overdraft.map(u64::from), 0, seats_max),
            ("fiscal_start_month", self.fiscal_start_month.map(u64::from), 1, 12),
            ("notice_days", self.notice_days.map(u64::from), notice.0, notice.1),
            ("years", self.years.map(u64::from), 1, 10),
            ("grace_days", self.grace_days.map(u64::from), 0, 90),
            ("machines", self.machines.map(u64::from), 1, 1_000),
            ("copies", self.copies.map(u64::from), 1, 50),
            ("moves", self.moves.map(u64::from), 0, 10_000),
            ("machine_changes", self.machine_changes.map(u64::from), 0, 1_000),
            ("trial_days", self.trial_days.map(u64::from), 1, 3_660),
            ("named_users", self.named_users.map(u64::from), 1, 100_000),
            ("devices_per_user", self.devices_per_user.map(u64::from), 1, 16),
            ("units", self.units, 1, 10_u64.pow(15)),
            ("devices", self.devices, 1, DeviceQuota::TOTAL_MAX.into()),
        ] {
            let fits = value.is_none_or(|value| (min..=max).contains(&value));
            checks.require(field, fits, format!("Enter a number from {min} to {max}."));
        }
    }

    pub(super) fn check_combinations(&self, checks: &mut Checks) {
        let mut refuse = |field, broken: bool, message| checks.require(field, !broken, message);
        if self.seat_counting() == SeatCounting::Unlimited {
            let message = "Leave this out when counting is unlimited.";
            refuse("seats", self.seats.is_some(), message);
            refuse("overdraft", self.overdraft > Some(0), message);
        } else if self.devices.is_none() && !self.has_one_seat() {
            refuse("seats", self.seats.is_none(), "Enter the number of seats.");
        }
        if let Some(end) = self.subscription {
            let message = "Leave this out for a subscription, which has its own dates.";
            refuse("activation", self.activation.is_some(), message);
            refuse("expiration", self.expiration.is_some(), message);
            refuse("trial_days", self.trial_days.is_some(), message);
            refuse("usage_period", self.usage_period.is_some(), message);
            let missing = end == PeriodEnd::FiscalYear && self.fiscal_start_month.is_none();
            refuse("fiscal_start_month", missing, "Enter the first month of the fiscal year.");
        }
        let stray = self.years.is_some() && (self.subscription.is_none() || self.is_monthly());
        refuse("years", stray, "This applies only to a subscription that is not monthly.");
        let on_payment = self.renew_on_payment == Some(true);
        let stray = on_payment && self.subscription.is_none();
        refuse("renew_on_payment", stray, "This applies only to a subscription.");
        let falls_back = self.perpetual_fallback == Some(true);
        let stray = self.subscription.is_none() || self.hosted.is_some();
        refuse(
            "perpetual_fallback",
            falls_back && stray,
            "This applies only to a subscription that is not hosted.",
        );
        let stray = self.grace_days.is_some() && !on_payment;
        refuse("grace_days", stray, "This applies only to renewal on payment.");
        refuse(
            "linger",
            self.linger.is_some() && self.prices.is_some(),
            "Leave this out for a token pool.",
        );
        let stays = self.places.is_none();
        if self.is_node_locked() {
            let message = "Leave this out for a license on a machine or drive.";
            refuse("counting", self.seat_counting().parts().0 == Counting::PerStation, message);
            let exclusive = self.seat_counting().parts().0 == Counting::ExclusivePerStation;
            refuse("counting", exclusive, message);
            refuse("prices", self.prices.is_some(), message);
            refuse("borrow", stays && self.borrow.is_some(), message);
            refuse("named_users", self.named_users.is_some(), message);
            refuse("linger", self.linger.is_some(), message);
            refuse("min_idle_timeout", stays && self.min_idle_timeout.is_some(), message);
            refuse("overdraft", stays && self.overdraft > Some(0), message);
            refuse("outage_tolerance", stays && self.outage_tolerance.is_some(), message);
            refuse("devices", self.devices.is_some(), message);
        } else {
            let message = "This applies only to a license on a machine or drive.";
            refuse("machines", self.machines.is_some(), message);
            refuse("binding", stays && self.binding.is_some(), message);
            refuse("contact_every", stays && self.contact_every.is_some(), message);
        }
        if self.hosted.is_some() {
            let message = "Leave this out for a hosted license.";
            refuse("hosting", self.is_node_locked(), message);
            refuse("moves", stays && self.moves.is_some(), message);
            refuse("named_users", self.named_users.is_some(), message);
            refuse("emergencies", self.emergencies > Some(0), message);
            refuse("devices", self.devices.is_some(), message);
            let is_shared = self.hosted == Some(Hosted::Personal) && self.seats > Some(1);
            refuse("seats", is_shared, "A personal license has one seat.");
        }
        let stray = self.copies.is_some() && self.contact_every.is_none();
        refuse("copies", stray, "A copy stops only if the ticket also requires regular contact.");
        let stray = self.devices_per_user.is_some() && self.named_users.is_none();
        refuse("devices_per_user", stray, "This applies only to named users.");
        let stray = self.development == Some(true) && self.devices.is_none();
        refuse("development", stray, "This applies only to a quota of devices.");
    }

    /// The terms of a license that `trine vendor issue` sold.
    pub(crate) fn from_sold(sold: &Sold, model: &Model, placement: &Placement) -> Self {
        let positive = |number: u32| (number > 0).then_some(number);
        let period = |millis: u64| (millis > 0).then(|| show_millis(millis.max(1_000)));
        let counting = (sold.counting, model.station);
        let days = model.usage_period_ms.map_or(3_660, |ms| ms.div_ceil(DAY_MS as u64) as u32);
        let usage_period =
            model.usage_period_ms.filter(|ms| !model.trial || ms % DAY_MS as u64 != 0);
        Self {
            seats: positive(sold.seats),
            counting: SeatCounting::ALL.iter().copied().find(|it| it.parts() == counting),
            trial_days: model.trial.then_some(days),
            activation: sold.activation_ms.map(show_date),
            expiration: sold.expiration_ms.map(show_date),
            version_max: sold.version_max.clone(),
            maintenance_until: model.maintenance_until.map(show_date),
            feature_map: positive(sold.feature_map),
            text: Some(sold.text.clone()).filter(|text| !text.is_empty()),
            borrow: model.borrow_max_ms.and_then(period),
            usage_period: usage_period.and_then(period),
            linger: period(model.linger_ms),
            min_idle_timeout: period(model.idle_timeout_min_ms),
            outage_tolerance: period(model.outage_tolerance_ms),
            named_users: model.named_users.map(|named| named.users),
            devices_per_user: model.named_users.map(|named| named.devices),
            overdraft: positive(model.overdraft),
            emergencies: positive(model.emergencies),
            units: model.units,
            devices: model.devices.map(|quota| quota.total.into()),
            development: model.devices.map(|quota| quota.development),
            offline_stations: model.devices.map(|quota| quota.stations),
            hosting: Some(Hosting::of(placement.hosting)).filter(|it| *it != Hosting::Cluster),
            contact_every: placement.contact_ms.and_then(period),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_license_term_survives_the_translation() {
        let terms: Terms = parse(json!({
            "seats": 5, "counting": "exclusive-per-user", "trial_days": 1, "usage_period": "4h",
            "activation": "2027-01-01T00:00:00Z", "expiration": "2028-01-01T12:00:00Z",
            "version_max": "3.1", "maintenance_until": "2027-06-01T00:00:00Z", "feature_map": 9,
            "text": "gold", "borrow": "7d", "linger": "15m", "outage_tolerance": "2h",
            "named_users": 8, "devices_per_user": 2, "overdraft": 3, "emergencies": 1, "units": 70,
            "devices": 500, "development": true, "offline_stations": false, "hosting": "server",
            "min_idle_timeout": "30m",
        }))
        .unwrap();
        let (sold, model) = terms.sold().unwrap();
        assert_eq!(Terms::from_sold(&sold, &model, &terms.placement()), terms);
    }
}
