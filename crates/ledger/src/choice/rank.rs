//! The order in which licenses are used. `docs/vendor/terms.md` explains it to users.

use license::product::{LicenseId, WallTime};

use crate::command::Requester;
use crate::ledger::Ledger;
use crate::name::Name;
use crate::policy::Effect;
use crate::seats::charge::Rules;
use crate::seats::checkout::Demand;
use crate::seats::pool::{Pool, VersionLimit};
use crate::state::index::Index;

/// The part of a need that decides the order.
#[derive(Clone)]
pub(super) struct Preferences {
    /// The caller's normalized name. It is `None` while no license has named users assigned.
    pub(super) user: Option<Name>,
    pub(super) bits: u32,
    /// Whether the program reads its features from the seat, because it names none.
    pub(super) wants_most_bits: bool,
    pub(super) borrow_ms: Option<u64>,
    /// Whether the license with the caller's name ends during the borrow. The name would then pass
    /// to a successor anyway, so it does not count as new there.
    pub(super) loses_name: bool,
    /// The licenses on which the request takes a name, or starts a usage period, in any case.
    pub(super) first_uses: Vec<LicenseId>,
}

impl Default for Preferences {
    fn default() -> Self {
        let (user, bits, borrow_ms, loses_name, first_uses) = Default::default();
        Self { user, bits, wants_most_bits: true, borrow_ms, loses_name, first_uses }
    }
}

impl Preferences {
    pub(super) fn of(ledger: &Ledger, demand: Demand<'_>) -> Self {
        let (bits, checkout) = (demand.wanted.features, demand.checkout());
        let of_requester = Self::of_requester(ledger, &checkout.requester);
        Self { bits, wants_most_bits: bits == 0, borrow_ms: checkout.borrow_ms, ..of_requester }
    }

    pub(super) fn of_requester(ledger: &Ledger, requester: &Requester) -> Self {
        let user = requester.user.as_ref().filter(|_| !ledger.index.named.is_empty());
        Self { user: user.map(|it| ledger.normalized_user(it)), ..Self::default() }
    }
}

/// A license's sort key for one need. Earlier fields weigh more, and lower values come first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) first_use: FirstUse,
    /// The part of the borrow that is after the license's end.
    pub(super) uncovered_ms: u64,
    audience: Audience,
    /// The scarce bits that it has besides those needed.
    scarce_bits: u32,
    is_tokens: bool,
    /// Its bits besides those needed. The count is negative if the need prefers more.
    other_bits: i32,
    reach: Reach,
    end: Date,
}

/// What a grant costs the site besides a seat.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FirstUse {
    is_trial: bool,
    starts_usage_period: bool,
    takes_name: bool,
}

impl FirstUse {
    /// Returns whether there is a cost that does not grow with the number of seats.
    pub(super) fn has_fixed_cost(self) -> bool {
        self.starts_usage_period || self.takes_name
    }
}

/// Who can use a license that the caller can use, from the fewest to the most.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    /// This many named users, of whom the caller is one.
    Named(u32),
    Allowed,
    NotDenied,
    #[default]
    Anyone,
}

/// What else a license's seats can be used for.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Reach {
    version: VersionLimit,
    maintenance: Date,
    listed_products: usize,
    borrow_max_ms: Option<u64>,
    linger_ms: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Date {
    At(WallTime),
    #[default]
    Never,
}

impl From<Option<WallTime>> for Date {
    fn from(date: Option<WallTime>) -> Self {
        date.map_or(Self::Never, Self::At)
    }
}

/// A license in the order of use.
pub(super) struct Ranked<'a> {
    pub(super) rank: Rank,
    pub(super) id: LicenseId,
    pub(super) rules: &'a Rules,
    /// The position of its pool among those that were ranked.
    pub(super) payer: usize,
}

impl Ledger {
    /// Sorts the licenses of a product's pool, which comes first, and of its token pools.
    pub(super) fn ranked<'a>(
        &'a self,
        preferences: &Preferences,
        pools: impl Iterator<Item = &'a Pool>,
    ) -> Vec<Ranked<'a>> {
        let (mut ranked, mut of_product) = (Vec::new(), None);
        for (payer, pool) in pools.enumerate() {
            let of_pool = self.requested_bits(&pool.name);
            let scarce = of_pool | *of_product.get_or_insert(of_pool);
            ranked.reserve(pool.licenses.len());
            for id in pool.licenses.iter().copied() {
                let Some(rules) = self.rules(id) else { continue };
                let rank =
                    Rank { is_tokens: payer > 0, ..self.rank_of(preferences, id, rules, scarce) };
                ranked.push(Ranked { rank, id, rules, payer });
            }
        }
        ranked.sort_by(|one, other| one.rank.cmp(&other.rank).then(one.id.cmp(&other.id)));
        ranked
    }

    /// Returns a license's sort key for units. Those that end first pay first.
    pub(super) fn rank_for_units(
        &self,
        preferences: &Preferences,
        id: LicenseId,
    ) -> impl Ord + use<> {
        let rank =
            self.rules(id).map(|it| self.rank_of(preferences, id, it, 0)).unwrap_or_default();
        (rank.first_use, rank.end, rank.audience, id)
    }

    fn rank_of(
        &self,
        preferences: &Preferences,
        id: LicenseId,
        rules: &Rules,
        scarce: u32,
    ) -> Rank {
        let model = &rules.model;
        let is_paid = preferences.first_uses.contains(&id);
        let is_own = || {
            preferences.loses_name
                || is_paid
                || preferences.user.as_ref().is_some_and(|user| self.has_name(id, user))
        };
        let has_name = model.named_users.map(|_| is_own());
        let period_end =
            model.usage_period_ms.map(|_| self.state.usage_period_end(self.terms(id)?));
        let other_bits = rules.feature_map & !preferences.bits;
        let sign = if preferences.wants_most_bits { -1 } else { 1 };
        Rank {
            first_use: FirstUse {
                is_trial: model.trial,
                starts_usage_period: period_end == Some(None) && !is_paid,
                takes_name: has_name == Some(false),
            },
            uncovered_ms: self.uncovered_ms(id, preferences.borrow_ms),
            audience: match has_name {
                Some(true) => Audience::Named(self.assigned(id)),
                _ => self.audience(id),
            },
            scarce_bits: (other_bits & scarce).count_ones(),
            is_tokens: false,
            other_bits: sign * other_bits.count_ones() as i32,
            reach: self.index.reach(id, rules),
            end: Date::from(rules.expiration).min(period_end.flatten().into()),
        }
    }

    fn audience(&self, id: LicenseId) -> Audience {
        let policy = self.policy();
        match policy.by_license().get(&id) {
            None => Audience::Anyone,
            Some(rules) if rules.iter().any(|it| policy.rule(*it).effect == Effect::Allow) => {
                Audience::Allowed
            }
            Some(_) => Audience::NotDenied,
        }
    }

    /// Returns the part of a borrow that is after a license's end.
    pub(super) fn uncovered_ms(&self, id: LicenseId, borrow_ms: Option<u64>) -> u64 {
        borrow_ms.and_then(|period| period.checked_sub(self.borrowable_ms(id)?)).unwrap_or(0)
    }
}

impl Index {
    fn reach(&self, id: LicenseId, rules: &Rules) -> Reach {
        Reach {
            version: rules.version_max.into(),
            maintenance: rules.model.maintenance_until.into(),
            listed_products: self.prices.products_of(id).len(),
            borrow_max_ms: rules.model.borrow_max_ms,
            linger_ms: rules.model.linger_ms,
        }
    }

    /// Sorts a pool's licenses by their terms. The ranking for a request then only has to merge a
    /// few sorted runs.
    pub(super) fn presort(&self, licenses: &mut [LicenseId]) {
        licenses.sort_by_cached_key(|id| {
            let rules = &self.rules.0[id];
            let kind = (rules.model.trial, std::cmp::Reverse(rules.feature_map));
            (kind, self.reach(*id, rules), Date::from(rules.expiration), *id)
        });
    }
}
