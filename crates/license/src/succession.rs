//! Computes when a product's seats end, and which installed licenses replace them.
//!
//! Product listings and renewal warnings both use this, so they agree.

use crate::model::{DAY_MS, Model};
use crate::product::{LicenseId, WallTime};
use crate::terms::{Counting, Terms};

/// How long before a license's end its successor may start. An earlier one is an additional
/// purchase. Renewal warnings begin at the same time.
const OVERLAP_MS: i64 = 28 * DAY_MS as i64;

/// The seat count that stands for an unlimited license.
const UNLIMITED: u64 = u64::MAX;

/// One license of a product.
#[derive(Debug, Clone)]
pub struct Held {
    /// The terms in force.
    pub terms: Terms,
    /// The effective end of `terms`.
    pub end: Option<WallTime>,
    /// An installed update that follows without a gap, and its effective end.
    pub renewal: Option<(Terms, Option<WallTime>)>,
}

/// Seats that end and are not replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    /// The first moment without the seats.
    pub at: WallTime,
    /// The number of seats lost; `None` if they are unlimited.
    pub seats: Option<u64>,
    /// Whether the product has other seats afterward.
    pub is_partial: bool,
}

/// The replacements and the next loss of seats among one product's licenses.
#[derive(Debug, Default)]
pub struct Succession {
    /// Each license whose seats are all replaced at its end, with one of its successors.
    pub successors: Vec<(LicenseId, LicenseId)>,
    /// The earliest loss after `now`.
    pub next_loss: Option<Loss>,
}

impl Succession {
    /// Matches ending seats with successors. `licenses` must include those that have ended, so
    /// that each seat of a successor is used as a replacement only once.
    pub fn of(licenses: &[Held], now: WallTime) -> Self {
        let mut endings: Vec<_> = licenses.iter().flat_map(Held::endings).collect();
        endings.sort_by_key(|it| (it.at, it.terms.license));
        let mut spare: Vec<_> = licenses.iter().map(|it| (it, seats(&it.terms))).collect();
        // Successors with the fewest features, then the lowest version limit, are used first.
        spare.sort_by_key(|(it, _)| {
            let Terms { feature, version_max, .. } = &it.terms;
            (feature.map.count_ones(), version_max.is_none(), *version_max)
        });
        let mut found = Self::default();
        for ending in endings {
            let (mut missing, mut successors) = (ending.seats, Vec::new());
            for (next, left) in &mut spare {
                let is_enough = *left == UNLIMITED || missing < UNLIMITED;
                if missing > 0 && *left > 0 && is_enough && next.succeeds(&ending, now) {
                    let taken = missing.min(*left);
                    missing -= taken;
                    *left -= if *left == UNLIMITED { 0 } else { taken };
                    successors.push((ending.terms.license, next.terms.license));
                }
            }
            if missing == 0 && ending.is_last {
                found.successors.extend(successors);
            } else if missing > 0 && ending.at > now {
                let loss = found.next_loss.get_or_insert_with(|| Loss {
                    at: ending.at,
                    seats: Some(0),
                    is_partial: licenses.iter().any(|it| it.is_valid_at(ending.at)),
                });
                if loss.at == ending.at {
                    loss.seats = loss.seats.filter(|_| missing < UNLIMITED).map(|it| it + missing);
                }
            }
        }
        found
    }
}

/// Seats of one license that end together.
struct Ending<'a> {
    terms: &'a Terms,
    at: WallTime,
    seats: u64,
    /// `true` if the license ends, and `false` if a renewal reduces its seats.
    is_last: bool,
}

impl Held {
    fn last(&self) -> (&Terms, Option<WallTime>) {
        self.renewal.as_ref().map_or((&self.terms, self.end), |(terms, end)| (terms, *end))
    }

    fn endings(&self) -> impl Iterator<Item = Ending<'_>> {
        let (terms, end) = self.last();
        let dropped = match seats(&self.terms) {
            UNLIMITED if seats(terms) < UNLIMITED => UNLIMITED,
            before => before.saturating_sub(seats(terms)),
        };
        let reduction = terms.activation.filter(|_| dropped > 0);
        let reduction =
            reduction.map(|at| Ending { terms: &self.terms, at, seats: dropped, is_last: false });
        let last = end.map(|at| Ending { terms, at, seats: seats(terms), is_last: true });
        reduction.into_iter().chain(last)
    }

    fn is_valid_at(&self, time: WallTime) -> bool {
        self.terms.activation <= Some(time) && self.last().1.is_none_or(|end| time < end)
    }

    fn succeeds(&self, ending: &Ending<'_>, now: WallTime) -> bool {
        let start = first_start(&self.terms, now);
        // A license that was bought together with a short one adds seats, and replaces none.
        let halfway = first_start(ending.terms, now).map(|it| WallTime(it.0.midpoint(ending.at.0)));
        let is_new = start >= Some(ending.at.plus_millis(-OVERLAP_MS))
            && (start > Some(now) || start > halfway);
        (is_new || seats(&self.terms) == UNLIMITED)
            && self.terms.license != ending.terms.license
            && self.is_valid_at(ending.at)
            && can_replace(&self.terms, ending.terms)
    }
}

fn seats(terms: &Terms) -> u64 {
    if terms.counting == Counting::Unlimited { UNLIMITED } else { terms.seats.into() }
}

/// Returns when a license first serves. Returns `None` for an update in force, because its dates
/// do not show when the original license started.
fn first_start(terms: &Terms, now: WallTime) -> Option<WallTime> {
    let start = terms.activation.unwrap_or(terms.issued);
    (terms.serial.0 <= 1 || terms.activation > Some(now)).then_some(start)
}

/// Returns whether `new` serves every request that `old` does.
fn can_replace(new: &Terms, old: &Terms) -> bool {
    let (after, before) = (new.model(), old.model());
    let counts_alike = (new.counting, after.station) == (old.counting, before.station);
    let names = |model: &Model| model.named_users.map(|it| it.users);
    let devices = |model: &Model| model.named_users.map(|it| it.devices);
    let keeps_price = |(product, price)| new.price(product).is_some_and(|it| it <= price);
    new.name == old.name
        && runs_as_much(new, old)
        && (counts_alike || new.counting == Counting::Unlimited)
        && is_at_least(after.usage_period_ms, before.usage_period_ms)
        && is_at_least(names(&after), names(&before))
        && is_at_least(devices(&after), devices(&before))
        && after.borrow_max_ms >= before.borrow_max_ms
        && (after.units.is_some() || before.units.is_none())
        && (after.devices.is_some() || before.devices.is_none())
        && old.prices().into_iter().all(keeps_price)
}

/// Returns whether a seat of `new` runs every program that a seat of `old` does. The ledger moves
/// leases by this rule, so a change needs a feature level.
pub fn runs_as_much(new: &Terms, old: &Terms) -> bool {
    let (after, before) = (new.model(), old.model());
    old.feature.map & !new.feature.map == 0
        && (old.feature.text.is_empty() || new.feature.text == old.feature.text)
        && is_at_least(new.version_max, old.version_max)
        && is_at_least(after.maintenance_until, before.maintenance_until)
        && (before.trial || !after.trial)
}

/// Returns whether the limit `new` is at least as high as `old`. `None` means no limit.
fn is_at_least<T: Ord>(new: Option<T>, old: Option<T>) -> bool {
    new.is_none() || (old.is_some() && new >= old)
}
