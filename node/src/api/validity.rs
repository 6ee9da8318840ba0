//! Computes when licenses start and end. `trine cluster doctor`, the metrics and the catalog share
//! this code, so that they agree.

use std::collections::BTreeMap;

use ledger::Ledger;
use ledger::name::Name;
use ledger::view::Entitlement;
use license::product::{LicenseId, ProductName, WallTime};
use license::succession::{Held, Succession};
use license::terms::{Counting, Terms};
use wire::v2::revision::Phase;
use wire::v2::{ProductLicense, Revision, SeatLoss, Validity};

/// Reads the validity of the licenses of one listing.
#[derive(Default)]
pub(super) struct Reader {
    /// For products with an expired license: whether another is active.
    has_active: BTreeMap<ProductName, bool>,
    successions: BTreeMap<ProductName, Succession>,
    without_place: BTreeMap<ProductName, BTreeMap<LicenseId, Vec<Name>>>,
}

impl Reader {
    pub(super) fn read(&mut self, ledger: &Ledger, id: LicenseId) -> Option<Validity> {
        let license = ledger.entitlement(id)?;
        let (date, current) = (ledger.date_of(id.firm), current(ledger, &license));
        let pending = pending(ledger, &license);
        Some(Validity {
            units_unused: license.model.units.unwrap_or(0).saturating_sub(license.units_used),
            license: id.to_string(),
            product: license.terms.pool().to_string(),
            date_ms: date.map(|date| date.0),
            end_ms: end_ms(&current, pending.as_ref()),
            successors: self.successors(ledger, &license.terms),
            returned: ledger.is_returned(id),
            required: match current.phase() {
                _ if ledger.is_returned(id) => false,
                Phase::NotYetActive => false,
                // A hosted customer's expired license is not an outage of the cluster.
                Phase::Expired if license.terms.account().is_some() => false,
                Phase::Expired => !self.has_active(ledger, &license.terms.name),
                Phase::Active | Phase::Unspecified => true,
            },
            current: Some(current),
            pending,
            ..Validity::default()
        })
    }

    /// Also looks for named users without a place, which takes time.
    pub(super) fn read_all(&mut self, ledger: &Ledger, id: LicenseId) -> Option<Validity> {
        let pool = self.without_place.entry(ledger.entitlement(id)?.terms.pool());
        let users = pool.or_insert_with_key(|it| ledger.users_without_place(it)).remove(&id);
        let users = users.unwrap_or_default();
        Some(Validity {
            users_without_place: users.len() as u32,
            first_users_without_place: users.iter().take(20).map(Name::to_string).collect(),
            ..self.read(ledger, id)?
        })
    }

    /// Returns the ids of the licenses that replace this one when it ends.
    fn successors(&mut self, ledger: &Ledger, terms: &Terms) -> Vec<String> {
        let pool = terms.pool();
        // An account's licenses may be assigned to different people.
        if terms.account().is_some() || ledger.licenses_of(&pool).len() < 2 {
            return Vec::new();
        }
        let succession = self.successions.entry(pool).or_insert_with_key(|pool| {
            succession(ledger, pool, ledger.licenses_of(pool).iter().copied())
        });
        let own = succession.successors.iter().filter(|(old, _)| *old == terms.license);
        own.map(|(_, new)| new.to_string()).collect()
    }

    fn has_active(&mut self, ledger: &Ledger, product: &ProductName) -> bool {
        *self.has_active.entry(product.clone()).or_insert_with(|| {
            let mut all =
                ledger.licenses_of(product).iter().filter_map(|id| ledger.entitlement(*id));
            all.any(|license| current(ledger, &license).phase() == Phase::Active)
        })
    }
}

pub(super) fn next_loss(succession: &Succession) -> SeatLoss {
    succession.next_loss.map_or_else(SeatLoss::default, |loss| SeatLoss {
        at_ms: Some(loss.at.0),
        seats: loss.seats,
        partial: loss.is_partial,
    })
}

/// Returns when the seats of `license` end, counting a renewal that follows without a gap. The
/// seats that a renewal drops are an entry of their own.
pub(super) fn seat_ends(ledger: &Ledger, license: &Entitlement) -> Vec<ProductLicense> {
    let version = license.terms.version_max.map(|it| it.to_string()).unwrap_or_default();
    let entry = |seats, ends_ms| ProductLicense { seats, version: version.clone(), ends_ms };
    let (seats, current) = (u64::from(license.terms.seats), current(ledger, license));
    let Some(renewal) = pending(ledger, license).filter(|it| follows(&current, it)) else {
        return vec![entry(seats, current.end_ms)];
    };
    if renewal.unlimited || renewal.seats >= seats {
        return vec![entry(seats, renewal.end_ms)];
    }
    vec![entry(seats - renewal.seats, renewal.activation_ms), entry(renewal.seats, renewal.end_ms)]
}

/// Matches a product's `licenses`, which may belong to token pools, with their successors.
pub(super) fn succession(
    ledger: &Ledger,
    product: &ProductName,
    licenses: impl Iterator<Item = LicenseId>,
) -> Succession {
    let in_seats = |terms: &Terms| {
        let price =
            if terms.is_in(product) { Some(1) } else { terms.price(product.bare().as_str()) };
        Terms { seats: price.map_or(0, |price| terms.seats / price), ..terms.clone() }
    };
    let held = |license: Entitlement| {
        let (current, pending) = (current(ledger, &license), pending(ledger, &license));
        let renewal = pending.filter(|it| follows(&current, it));
        let renewal = ledger.pending_terms(license.terms.license).zip(renewal);
        let renewal = renewal.map(|(terms, it)| (in_seats(terms), it.end_ms.map(WallTime)));
        Held { terms: in_seats(&license.terms), end: license.end, renewal }
    };
    let mut all: Vec<_> = licenses.filter_map(|id| ledger.entitlement(id)).map(held).collect();
    let Some(now) = all.first().and_then(|it| ledger.date_of(it.terms.license.firm)) else {
        return Succession::default();
    };
    // Removing a license that has ended must not free its successor to replace another.
    if all.len() > 1 && product.account().is_none() {
        let has_ended = |it: &&Terms| it.expiration.is_some_and(|end| end <= now);
        let removed = ledger.removed_terms().filter(|it| it.is_in(product)).filter(has_ended);
        all.extend(removed.map(|it| Held { terms: it.clone(), end: it.expiration, renewal: None }));
    }
    Succession::of(&all, now)
}

/// Returns the installed update of a license that is not in force yet.
fn pending(ledger: &Ledger, license: &Entitlement) -> Option<Revision> {
    let update = ledger.pending_terms(license.terms.license)?;
    let period_end = period_end(license, update);
    let end = update.expiration.into_iter().chain(period_end).min();
    Some(revision(update, end, period_end.is_some(), ledger.date_of(update.license.firm)))
}

fn current(ledger: &Ledger, license: &Entitlement) -> Revision {
    let date = ledger.date_of(license.terms.license.firm);
    revision(&license.terms, license.end, license.usage_period_end.is_some(), date)
}

/// Returns the end of an update's usage period, which counts from the license's first use.
fn period_end(license: &Entitlement, update: &Terms) -> Option<WallTime> {
    let added = update.model().usage_period_ms?.checked_signed_diff(license.model.usage_period_ms?);
    Some(license.usage_period_end?.plus_millis(added?))
}

fn revision(
    terms: &Terms,
    end: Option<WallTime>,
    has_period_started: bool,
    date: Option<WallTime>,
) -> Revision {
    let phase = if end.is_some_and(|end| date >= Some(end)) {
        Phase::Expired
    } else if date < terms.activation {
        Phase::NotYetActive
    } else {
        Phase::Active
    };
    Revision {
        serial: terms.serial.0,
        seats: terms.seats.into(),
        unlimited: terms.counting == Counting::Unlimited,
        activation_ms: terms.activation.map(|time| time.0),
        expiration_ms: terms.expiration.map(|time| time.0),
        end_ms: end.map(|time| time.0),
        unstarted_period_ms: terms.model().usage_period_ms.filter(|_| !has_period_started),
        revoked: terms.is_revocation(),
        phase: phase.into(),
    }
}

/// Returns whether `update` takes over from `current` without a gap. An update replaces the current
/// revision at its activation, even if it ends sooner. An update that is active but still pending
/// lacks shares, and may never take effect.
fn follows(current: &Revision, update: &Revision) -> bool {
    update.phase() == Phase::NotYetActive
        && current.end_ms.is_none_or(|end| update.activation_ms <= Some(end))
}

/// Returns the license's end, counting a pending update that [`follows`] the current revision.
fn end_ms(current: &Revision, pending: Option<&Revision>) -> Option<i64> {
    pending.filter(|update| follows(current, update)).unwrap_or(current).end_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_update_that_follows_without_a_gap_moves_the_end() {
        let end = |own_end, phase: Phase, from, until| {
            let current = Revision { end_ms: own_end, ..Revision::default() };
            let (activation_ms, phase) = (Some(from), phase.into());
            let update = Revision { activation_ms, end_ms: until, phase, ..current };
            end_ms(&current, Some(&update))
        };
        assert_eq!(end(Some(10), Phase::NotYetActive, 10, Some(20)), Some(20));
        assert_eq!(end(Some(10), Phase::NotYetActive, 11, Some(20)), Some(10));
        assert_eq!(end(Some(10), Phase::NotYetActive, 5, None), None);
        assert_eq!(end(None, Phase::NotYetActive, 5, Some(8)), Some(8));
        assert_eq!(end(Some(10), Phase::Active, 1, Some(20)), Some(10));
        assert_eq!(end(Some(10), Phase::Expired, 1, Some(2)), Some(10));
    }
}
