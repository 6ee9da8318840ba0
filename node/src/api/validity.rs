//! When licenses start and end. The doctor and the metrics both use this, so they agree.

use std::collections::BTreeSet;

use ledger::Ledger;
use ledger::view::LicenseView;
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
    let licenses = ledger.licenses();
    let active_products: BTreeSet<_> = licenses
        .iter()
        .filter(|license| phase(&license.terms, date_of(&license.terms)) == Phase::Active)
        .map(|license| &license.terms.name)
        .collect();
    let validity = |LicenseView { terms, .. }: &LicenseView| {
        let date = date_of(terms);
        let current = revision(terms, date);
        // The package was verified when it was installed.
        let pending = ledger.packages(terms.license).get(1).and_then(|update| {
            Some(revision(Package::decode(update.package).ok()?.claimed_terms(), date))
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

fn revision(terms: &Terms, date: Option<WallTime>) -> Revision {
    Revision {
        serial: terms.serial.0,
        seats: terms.seats.into(),
        unlimited: terms.counting == Counting::Unlimited,
        activation_ms: terms.activation.map(|time| time.0),
        expiration_ms: terms.expiration.map(|time| time.0),
        phase: phase(terms, date).into(),
    }
}

fn phase(terms: &Terms, date: Option<WallTime>) -> Phase {
    if terms.expiration.is_some_and(|end| date >= Some(end)) {
        Phase::Expired
    } else if date < terms.activation {
        Phase::NotYetActive
    } else {
        Phase::Active
    }
}

/// An update replaces the current revision at its activation, even if it ends sooner. One
/// that is active and still pending lacks shares, and may never take effect.
fn end_ms(current: &Revision, pending: Option<&Revision>) -> Option<i64> {
    let follows = |update: &&Revision| {
        update.phase() == Phase::NotYetActive
            && current.expiration_ms.is_none_or(|end| update.activation_ms <= Some(end))
    };
    pending.filter(follows).unwrap_or(current).expiration_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_update_that_follows_without_a_gap_moves_the_end() {
        let end = |expiration_ms, phase: Phase, from, until| {
            let current = Revision { expiration_ms, ..Revision::default() };
            let (activation_ms, phase) = (Some(from), phase.into());
            let update = Revision { activation_ms, expiration_ms: until, phase, ..current };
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
