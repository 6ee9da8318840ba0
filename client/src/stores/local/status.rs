//! Lists node-locked licenses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use license::product::WallTime;
use license::sort::sort_by_key;
use license::succession::{Held, Succession};
use wire::v2::{Product, ProductLicense, SeatLoss};

use super::Store;
use super::entry::{Entry, Phase, wall};
use super::installation::State;
use super::instances::Instances;
use super::store::read;
use crate::types::error::{Failure, Reason};
use crate::types::proof::Terms;
use crate::types::time::millis;

/// A node-locked license, for display. To enforce one, acquire a seat with a pinned root.
///
/// If the license's file cannot be read, only `file` and `problem` are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct License {
    /// The product, in lower case.
    pub product: String,
    /// The license id: `FIRM:PRODUCT:TMR`.
    pub license: String,
    /// The name in the vendor's root.
    pub vendor: String,
    /// The customer's name; may be empty.
    pub licensee: String,
    /// The vendor's custom fields.
    pub fields: BTreeMap<String, String>,
    /// How many instances may run at once; `None` is unlimited.
    pub seats: Option<u32>,
    /// How many seats are in use now.
    pub seats_used: u32,
    /// The remaining units; `None` if the license has no unit counter.
    pub units_left: Option<u64>,
    /// When the license or its usage period ends.
    pub end: Option<SystemTime>,
    /// When the license stops serving unless it is [synchronized](Store::sync).
    pub contact_due: Option<SystemTime>,
    /// The license is a trial.
    pub trial: bool,
    /// When [emergency mode](Store::start_emergency) ends, while it is on.
    pub emergency_end: Option<SystemTime>,
    /// How often emergency mode can still be started.
    pub emergencies_left: u32,
    /// The license is bound to a drive instead of this machine.
    pub on_drive: bool,
    /// The license is also bound to this machine's TPM.
    pub tpm: bool,
    /// The file that stores the license.
    pub file: PathBuf,
    /// Why the license cannot be used now; `None` if it can.
    pub problem: Option<Failure>,
    terms: Option<Terms>,
    /// The digest of its vendor's root key.
    root: Vec<u8>,
}

impl License {
    /// Returns the last valid day in UTC, such as `2027-12-31`.
    pub fn valid_through(&self) -> Option<String> {
        self.end.map(crate::types::time::last_day)
    }
}

impl Store {
    /// Lists the installed licenses, valid or not, sorted by product.
    pub fn status(&self) -> Vec<License> {
        let mut all: Vec<_> = self.files().iter().flat_map(|path| self.status_of(path)).collect();
        sort_by_key(&mut all, |license| license.product.clone());
        all
    }

    /// Returns whether [`status`](Self::status) would list anything, without unsealing any file.
    #[doc(hidden)]
    pub fn has_licenses(&self) -> bool {
        let is_unused = |state: State| state.entries.iter().all(|it| it.phase == Phase::Returned);
        self.files().iter().any(|path| !read(path).is_ok_and(|file| is_unused(file.state)))
    }

    /// Returns whether a [request](Self::request) was made, so that a license can be installed.
    #[doc(hidden)]
    pub fn has_request(&self) -> bool {
        !self.files().is_empty()
    }

    pub(crate) fn has(&self, product: &str) -> bool {
        self.files_with(&product.to_ascii_lowercase()).any(|path| path.is_ok())
    }

    pub(crate) fn status_of(&self, path: &Path) -> Vec<License> {
        let opened = self.update(path, |state, keys| {
            let used = |entry: &Entry| {
                Instances::of(path, state, keys, entry.license).map_or(0, |it| it.used())
            };
            Ok(describe(path, state, self.clock.date_ms(), used))
        });
        opened.unwrap_or_else(|failure| {
            let listed = match read(path) {
                Ok(file) => describe(path, &file.state, self.clock.date_ms(), |_| 0),
                Err(_) => vec![License { file: path.to_owned(), ..License::default() }],
            };
            listed.into_iter().map(|it| License { problem: Some(failure.clone()), ..it }).collect()
        })
    }

    /// Lists the products by name, as a server would. Only licenses that serve add to a product's
    /// totals, but a product without one is still listed.
    pub(crate) fn products(&self) -> BTreeMap<String, Product> {
        let mut licenses = self.status();
        sort_by_key(&mut licenses, |license| (license.problem.is_some(), license.trial));
        let mut products = BTreeMap::new();
        for license in &licenses {
            let Some(terms) = &license.terms else { continue };
            let first = products.entry(license.product.clone());
            let product = first.or_insert_with(|| empty_product(license, terms));
            if !product.vendor_roots.contains(&license.root) {
                product.vendor_roots.push(license.root.clone());
            }
            if license.problem.is_none() {
                add(product, license, terms);
            }
        }
        let now = wall(self.clock.date_ms());
        for product in products.values_mut().filter(|it| it.state == "serving") {
            let own = licenses.iter().filter(|it| it.product == product.name);
            product.next_loss = Some(next_loss(own, now));
        }
        products
    }
}

fn next_loss<'a>(licenses: impl Iterator<Item = &'a License>, now: WallTime) -> SeatLoss {
    let held = licenses.filter_map(|license| {
        let end = end_ms(license).map(WallTime);
        let is_usable = license.problem.as_ref().is_none_or(|it| it.reason == Reason::NotYetActive);
        let terms = license.terms.as_ref().filter(|_| is_usable || end.is_some_and(|it| it <= now));
        Some(Held { terms: Terms::clone(terms?), end, renewal: None })
    });
    let loss = Succession::of(&Vec::from_iter(held), now).next_loss;
    loss.map_or_else(SeatLoss::default, |loss| SeatLoss {
        at_ms: Some(loss.at.0),
        seats: loss.seats,
        partial: loss.is_partial,
    })
}

fn describe(path: &Path, state: &State, now_ms: u64, used: impl Fn(&Entry) -> u32) -> Vec<License> {
    let license = |entry: &Entry| {
        let terms = entry.terms().ok()?;
        let time = |date_ms| {
            UNIX_EPOCH.checked_add(Duration::from_millis(entry.on_clock(date_ms, now_ms)))
        };
        let problem = entry.check(&terms, now_ms).err();
        // If the license is refused or the clock is impossible, do not adjust the license's dates
        // for the clock's lag.
        let is_wrong = problem.is_some() || entry.calendar().is_impossible(now_ms);
        let limit = |date_ms| match is_wrong {
            true => UNIX_EPOCH.checked_add(Duration::from_millis(date_ms)),
            false => time(date_ms),
        };
        let has_ended = problem.as_ref().is_some_and(|it| {
            matches!(it.reason, Reason::LicenseExpired | Reason::UsagePeriodOver)
        });
        Some(License {
            product: entry.product.clone(),
            license: entry.license.to_string(),
            vendor: state.root.name.clone(),
            licensee: terms.licensee(),
            fields: terms.fields(),
            seats: entry.seats(&terms, now_ms),
            emergency_end: time(entry.emergency.end_ms)
                .filter(|_| entry.is_in_emergency(&terms, now_ms)),
            emergencies_left: terms.model().emergencies.saturating_sub(entry.emergency.starts),
            seats_used: used(entry),
            units_left: entry.units_left(&terms).map(|left| if has_ended { 0 } else { left }),
            end: entry.end_ms(&terms).and_then(limit),
            contact_due: entry.contact_due_ms(&terms).and_then(limit),
            trial: terms.model().trial,
            on_drive: state.on_drive,
            tpm: state.tpm,
            file: path.to_owned(),
            problem,
            terms: Some(terms),
            root: state.root.key.digest().to_vec(),
        })
    };
    state.entries.iter().filter(|it| it.phase != Phase::Returned).filter_map(license).collect()
}

/// Returns a product without seats, with the terms of its first license.
fn empty_product(license: &License, terms: &Terms) -> Product {
    let state = match license.problem.as_ref().map(|problem| problem.reason) {
        None => "serving",
        Some(Reason::NotYetActive) => "not-yet-active",
        Some(_) => "expired",
    };
    Product {
        name: license.product.clone(),
        display_name: terms.display_name(),
        state: state.to_owned(),
        total: Some(0),
        free: Some(0),
        starts_ms: terms.activation.map(|start| start.0),
        ends_ms: end_ms(license),
        version: terms.version_max.map(|version| version.to_string()).unwrap_or_default(),
        feature_map: terms.feature.map,
        feature_text: terms.feature.text.clone(),
        trial: license.trial,
        node_locked: if license.on_drive { "drive" } else { "machine" }.to_owned(),
        emergency_used: license.emergencies_left < terms.model().emergencies,
        revoked: terms.is_revocation(),
        suspended: terms.is_suspension(),
        usage_period_ms: terms.model().usage_period_ms.filter(|_| license.end.is_none()),
        ..Product::default()
    }
}

fn add(product: &mut Product, license: &License, terms: &Terms) {
    let (seats, used) = (license.seats.map(u64::from), u64::from(license.seats_used));
    product.total = product.total.zip(seats).map(|(total, seats)| total + seats);
    product.used += used;
    product.emergency |= license.emergency_end.is_some();
    product.emergency_ends_ms = product.emergency_ends_ms.max(date_ms(license.emergency_end));
    product.free = product.total.map(|total| total.saturating_sub(product.used));
    product.ends_ms = product.ends_ms.zip(end_ms(license)).map(|(one, other)| one.max(other));
    if let Some((sold, left)) = terms.model().units.zip(license.units_left) {
        *product.units_total.get_or_insert(0) += sold;
        *product.units_left.get_or_insert(0) += left;
    }
    product.licenses.push(ProductLicense {
        seats: seats.unwrap_or(0),
        version: terms.version_max.map(|version| version.to_string()).unwrap_or_default(),
        ends_ms: end_ms(license),
    });
}

fn end_ms(license: &License) -> Option<i64> {
    date_ms(license.end)
}

fn date_ms(time: Option<SystemTime>) -> Option<i64> {
    Some(wall(millis(time?.duration_since(UNIX_EPOCH).ok()?)).0)
}
