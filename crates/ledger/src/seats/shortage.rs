//! The seat counts in a refusal for lack of seats, and why other free seats do not help (level 6).

use license::product::ProductName;

use crate::command::{Acquire, AcquireOption, Refusal, RuleRefusal};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::limits::UNSERVED_LICENSES_MAX;
use crate::policy::PolicyRefusal;
use crate::seats::admission::is_shortage;
use crate::seats::checkout::Demand;
use crate::seats::pool::Pool;
use crate::usage::detail::Detail;
use crate::view::Service;

impl Ledger {
    /// Returns the seats that suit a request. Returns `None` below level 6, or if there are none or
    /// they are unlimited.
    pub(crate) fn suitable_seats(&self, pool: &Pool, demand: Demand<'_>) -> Option<u64> {
        if self.level() < Level::SIX {
            return None;
        }
        let suits = self.suitability(demand);
        self.seats_where(pool, |id| suits(pool, id, demand).is_ok()).capacity.filter(|it| *it > 0)
    }

    /// Returns a product's seats in use. From level 6, it omits licenses that do not suit the
    /// request.
    pub(crate) fn taken_of_suitable(&self, pool: &Pool, demand: Demand<'_>) -> u64 {
        let suits = self.suitability(demand);
        let counts = |id| {
            self.level() < Level::SIX
                || self.service(id) != Service::Serving
                || suits(pool, id, demand).is_ok()
        };
        let charges = pool.charges.iter().chain(pool.paid.iter());
        charges.filter(|(id, _)| counts(**id)).map(|(_, charge)| charge.seats).sum()
    }

    /// Returns the free seats of `product` that a request cannot use, for each kind of reason.
    /// `u64::MAX` means unlimited. Licenses that are not assigned to the caller are omitted.
    pub fn unsuitable_seats(
        &self,
        body: &Acquire,
        options: &[AcquireOption],
        product: &ProductName,
    ) -> Vec<(u64, Refusal)> {
        let (lines, product) = (self.lines(body, options), body.subject.pool(product));
        let line = lines.iter().find(|it| it.wanted.product == product);
        let Some(line) = line.filter(|_| self.level() >= Level::SIX) else { return Vec::new() };
        let kind = |why: &Refusal| match why {
            Refusal::Rule(rule) => rule.code(),
            other => other.reason().label(),
        };
        let mut found: Vec<(u64, Refusal)> = Vec::new();
        let suits = self.suitability(line.wanted.by(&body.subject));
        for (pool, demand) in self.payers(line.wanted.by(&body.subject)) {
            for id in pool.licenses.iter().copied().filter(|id| self.may_use(&body.subject, *id)) {
                let availability = self.availability_on(pool, id).without_overdraft();
                let price = u64::from(demand.price());
                let free = availability.capacity.map_or(u64::MAX, |_| availability.free() / price);
                let counts = free > 0 && self.service(id) == Service::Serving;
                let Some(why) = suits(pool, id, demand).err().filter(|_| counts) else { continue };
                match found.iter_mut().find(|(_, known)| kind(known) == kind(&why)) {
                    Some((seats, _)) => *seats = seats.saturating_add(free),
                    None => found.push((free, why)),
                }
            }
        }
        // Tokens of a license that does not list the product are not its seats.
        found.retain(|(_, why)| !matches!(why, Refusal::UnknownProduct { .. }));
        found
    }

    /// Returns the record of the licenses that a refused request could have used, if it was
    /// refused for the moment or for its count (level 7).
    pub(crate) fn unserved(&self, demand: Demand<'_>, refusal: &Refusal) -> Option<Detail> {
        let is_about_seats = match refusal {
            Refusal::Rule(rule) if matches!(**rule, RuleRefusal::CountTooHigh { .. }) => true,
            Refusal::WaitedInVain { .. } | Refusal::QueueFull { .. } => true,
            other => is_shortage(other),
        };
        let mut licenses = is_about_seats.then(|| self.licenses_to_enlarge(demand))??;
        licenses.truncate(UNSERVED_LICENSES_MAX);
        let quotas = &self.index.pools.get(&demand.wanted.product)?.quotas;
        let is_limited = licenses.first().is_none_or(|id| {
            quotas
                .exceeded(demand.evaluation(), &self.sharing(*id, demand), demand.count())
                .is_some()
        });
        let cites_maximum =
            matches!(refusal, Refusal::Policy(it) if matches!(**it, PolicyRefusal::Maximum(..)));
        Some(Detail::Unserved { licenses, lacks_seats: !(is_limited || cites_maximum) })
    }
}
