//! When licenses start and end. The doctor and the metrics both use this, so they agree.

use std::collections::BTreeSet;

use ledger::Ledger;
use ledger::view::Entitlement;
use license::package::Package;
use license::product::WallTime;
use license::terms::{Counting, Terms};
use wire::v2::revision::Phase;
use wire::v2::{Revision, Validity};

/// One entry for each license, in the order of [`Ledger::licenses`].
pub(super) fn of_licenses(ledger: &Ledger) -> Vec<Validity> {
    let firm_dates = ledger.firm_dates();
    let date_of = |terms: &Terms| {
        let own = firm_dates.iter().find(|date| date.firm == terms.license.firm);
        own.map(|own| own.date).or(ledger.wall())
    };
    let current = |it: &Entitlement| {
        revision(&it.terms, it.end, it.usage_period_end.is_some(), date_of(&it.terms))
    };
    let licenses = ledger.entitlements();
    let active_products: BTreeSet<_> = licenses
        .iter()
        .filter(|license| current(license).phase() == Phase::Active)
        .map(|license| &license.terms.name)
        .collect();
    let validity = |license: &Entitlement| {
        let terms = &license.terms;
        let (date, current) = (date_of(terms), current(license));
        // The package was verified when it was installed.
        let pending = ledger.packages(terms.license).get(1).and_then(|update| {
            let package = Package::decode(update.package).ok()?;
            let update = package.claimed_terms();
            let period_end = period_end(license, update);
            let end = update.expiration.into_iter().chain(period_end).min();
            Some(revision(update, end, period_end.is_some(), date))
        });
        Validity {
            license: terms.license.to_string(),
            product: terms.name.to_string(),
            date_ms: date.map(|date| date.0),
            end_ms: end_ms(&current, pending.as_ref()),
            required: match current.phase() {
                Phase::NotYetActive => false,
                Phase::Expired => !active_products.contains(&terms.name),
                Phase::Active | Phase::Unspecified => true,
            },
            current: Some(current),
            pending,
        }
    };
    licenses.iter().map(validity).collect()
}

/// The end of an update's usage period, which counts from the license's first use.
fn period_end(license: &Entitlement, update: &Terms) -> Option<WallTime> {
    let added = update.model().usage_period_ms?.checked_signed_diff(license.model.usage_period_ms?);
    Some(license.usage_period_end?.plus_millis(added?))
}

fn revision(
    terms: &Terms,
    end: Option<WallTime>,
    is_used: bool,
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
        unstarted_period_ms: terms.model().usage_period_ms.filter(|_| !is_used),
        revoked: terms.is_revocation(),
        phase: phase.into(),
    }
}

/// An update replaces the current revision at its activation, even if it ends sooner. One
/// that is active and still pending lacks shares, and may never take effect.
fn end_ms(current: &Revision, pending: Option<&Revision>) -> Option<i64> {
    let follows = |update: &&Revision| {
        update.phase() == Phase::NotYetActive
            && current.end_ms.is_none_or(|end| update.activation_ms <= Some(end))
    };
    pending.filter(follows).unwrap_or(current).end_ms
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
