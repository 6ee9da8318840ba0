//! When licenses start and end. The doctor and the metrics both use this, so they agree.

use std::collections::BTreeMap;

use ledger::Ledger;
use ledger::view::Entitlement;
use license::product::{LicenseId, ProductName, WallTime};
use license::terms::{Counting, Terms};
use wire::v2::revision::Phase;
use wire::v2::{Revision, Validity};

/// Reads the validity of the licenses of one listing.
#[derive(Default)]
pub(super) struct Reader {
    /// For products with an expired license: whether another is active.
    has_active: BTreeMap<ProductName, bool>,
}

impl Reader {
    pub(super) fn read(&mut self, ledger: &Ledger, id: LicenseId) -> Option<Validity> {
        let license = ledger.entitlement(id)?;
        let (date, current) = (ledger.date_of(id.firm), current(ledger, &license));
        let pending = ledger.pending_terms(id).map(|update| {
            let period_end = period_end(&license, update);
            let end = update.expiration.into_iter().chain(period_end).min();
            revision(update, end, period_end.is_some(), date)
        });
        Some(Validity {
            license: id.to_string(),
            product: license.terms.pool().to_string(),
            date_ms: date.map(|date| date.0),
            end_ms: end_ms(&current, pending.as_ref()),
            returned: ledger.is_returned(id),
            required: match current.phase() {
                _ if ledger.is_returned(id) => false,
                Phase::NotYetActive => false,
                // A customer who does not renew is no outage of the cluster that hosts it.
                Phase::Expired if license.terms.account().is_some() => false,
                Phase::Expired => !self.has_active(ledger, &license.terms.name),
                Phase::Active | Phase::Unspecified => true,
            },
            current: Some(current),
            pending,
        })
    }

    fn has_active(&mut self, ledger: &Ledger, product: &ProductName) -> bool {
        *self.has_active.entry(product.clone()).or_insert_with(|| {
            let mut all =
                ledger.licenses_of(product).iter().filter_map(|id| ledger.entitlement(*id));
            all.any(|license| current(ledger, &license).phase() == Phase::Active)
        })
    }
}

fn current(ledger: &Ledger, license: &Entitlement) -> Revision {
    let date = ledger.date_of(license.terms.license.firm);
    revision(&license.terms, license.end, license.usage_period_end.is_some(), date)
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
