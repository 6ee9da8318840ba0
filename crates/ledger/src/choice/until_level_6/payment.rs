//! Chooses what pays for a product's seats: first its own licenses, then token pools, then
//! overdrafts (level 5).

use license::product::LicenseId;

use super::placement::PlacementScope;
use crate::choice::suits::keep_most_useful;
use crate::command::Refusal;
use crate::ledger::Ledger;
use crate::level::Level;
use crate::seats::charge::Rules;
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::payment::Payer;
use crate::seats::placement::{Placement, Stage};
use crate::seats::pool::{Availability, Pool, Turn};
use crate::view::Service;

/// Why seats are needed: for a request with this turn, or for a lease that moves.
#[derive(Clone, Copy)]
pub(super) enum Occasion {
    Request(Turn),
    /// A lease leaves this license.
    Move(LicenseId),
}

/// The seats that one pool pays for, and their placement.
type PoolPart = Option<(u32, Placement)>;

/// Checks a token pool's part against the rules that name the pool.
type PoolRuleCheck<'a> = &'a mut dyn FnMut(Payer<'_>, &Placement) -> bool;

impl Ledger {
    /// Chooses the licenses that pay for a request, or returns why none can.
    pub(super) fn pay(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        claims: &Claims,
        occasion: Occasion,
    ) -> Result<Placement, Refusal> {
        let (turn, from) = match occasion {
            Occasion::Request(turn) => (Some(turn), None),
            Occasion::Move(from) => (None, Some(from)),
        };
        if demand.wanted.payments.is_none() && claims.reservation().is_none() {
            return self.place_seats(pool, demand, claims, from, PlacementScope::ALL);
        }
        let (mut payers, mut refusal) = (Vec::new(), None);
        for (payer, part) in self.payers(demand).filter(|(it, _)| !it.licenses.is_empty()) {
            // From level 6, a pool that shares the cost is checked again when its part is known.
            let pays_all = self.minimum_from_pool(payer, demand) == part.count();
            let least = if pays_all || self.level() < Level::SIX { part } else { part.of_seats(0) };
            match turn.and(part.payment).map_or(Ok(()), |_| self.check_allowed(payer, least)) {
                Ok(()) => payers.push((payer, part)),
                Err(why) => keep_most_useful(&mut refusal, why),
            }
        }
        let requester = &demand.checkout().requester;
        payers.sort_by_key(|(it, _)| !it.licenses.iter().any(|id| self.is_named(*id, requester)));

        let mut limit = None;
        let mut allows = |(payer, part): Payer<'_>, placement: &Placement| {
            let Some(turn) = turn.filter(|_| part.evaluation_in_pool().is_some()) else {
                return true;
            };
            let free = self.availability(payer).less(claims.of(payer)).free();
            let checked = self
                .check_limits(payer, part, placement, (free, turn))
                .and_then(|()| self.check_unborrowed(part, placement.parts(part.count())));
            checked.map_err(|why| _ = limit.get_or_insert(why)).is_ok()
        };
        if let Some(placement) = self.divide(pool, &payers, (claims, from), &mut allows) {
            return Ok(placement);
        }
        if let Some(why) = limit.or_else(|| claims.reservation().cloned()) {
            let unreserved = (&claims.without_reservations(), from);
            if self.divide(pool, &payers, unreserved, &mut |_, _| true).is_some() {
                return Err(why);
            }
        }

        let product = || pool.name.bare();
        let capacity = self.seats_where(pool, |id| self.service(id) == Service::Serving).capacity;
        for (payer, part) in payers {
            let why = match self.place_seats(payer, part, claims, from, PlacementScope::ALL) {
                Ok(_) | Err(Refusal::NoSeatFree { .. }) => Refusal::NoSeatFree {
                    product: product(),
                    capacity: capacity.unwrap_or(u64::MAX),
                },
                Err(why) => why,
            };
            keep_most_useful(&mut refusal, why);
        }
        Err(refusal.unwrap_or_else(|| Refusal::UnknownProduct { product: product() }))
    }

    /// Divides a request among the pools that may pay. Leases that remain on an ended or shrunk
    /// license of the product count against all those pools, until they move or end.
    fn divide(
        &self,
        pool: &Pool,
        payers: &[Payer<'_>],
        (claims, from): (&Claims, Option<LicenseId>),
        allows: PoolRuleCheck<'_>,
    ) -> Option<Placement> {
        let count = payers.first()?.1.checkout().count;
        let mut place = |at: usize, seats, within| {
            let (payer, part) = (payers[at].0, payers[at].1.of_seats(seats));
            let placement = self.place_seats(payer, part, claims, from, within).ok()?;
            allows((payer, part), &placement).then_some((seats, placement))
        };
        let pool_parts = match payers {
            [_] => vec![Some(place(0, count, PlacementScope::ALL)?)],
            _ => self.scopes_to_try(payers).into_iter().find_map(|last| {
                let (mut pool_parts, mut left) = (vec![None; payers.len()], count);
                for stage in Stage::ALL.into_iter().filter(|stage| *stage <= last.stage) {
                    for (at, pool_part) in pool_parts.iter_mut().enumerate() {
                        left -= grow(pool_part, left, |seats| {
                            place(at, seats, PlacementScope { stage, ..last })
                        });
                    }
                }
                (left == 0).then_some(pool_parts)
            })?,
        };
        let parts = payers.iter().zip(pool_parts).filter_map(|((_, part), it)| Some((*part, it?)));
        let parts = Vec::from_iter(parts);
        // A station that has most of a price already needs no whole seat to be free.
        let cost: u64 = parts.iter().map(|(part, it)| u64::from(it.1.cost / part.price())).sum();
        let mut placement = Placement::sum(parts.into_iter())?;
        if from.is_none() && (payers.len() > 1 || pool.taken() > 0) {
            if cost > self.pooled_free(pool, claims, Stage::Overdraft) {
                return None;
            }
            placement.overdraft |=
                cost > self.pooled_free(pool, &Claims::default(), Stage::Regular);
        }
        Some(placement)
    }

    /// Returns the scopes in which to try dividing a request, the best first. Each allows one set
    /// of features, because a lease has only one.
    fn scopes_to_try(&self, payers: &[Payer<'_>]) -> Vec<PlacementScope<'_>> {
        let licenses = || payers.iter().flat_map(|(payer, _)| &payer.licenses);
        let has = |is: fn(&Rules) -> bool| licenses().filter_map(|id| self.rules(*id)).any(is);
        let stages = [
            has(Rules::counts_stations).then_some((Stage::Shared, true)),
            has(|it| it.model.trial).then_some((Stage::Regular, false)),
            Some((Stage::Regular, true)),
            has(|it| it.model.overdraft > 0).then_some((Stage::Overdraft, true)),
        ];
        let mut features = Vec::new();
        for feature in licenses().filter_map(|id| self.index.features.get(id)) {
            if !features.contains(&Some(&**feature)) {
                features.push(Some(&**feature));
            }
        }
        let of = |(stage, with_trials)| {
            features.iter().map(move |&feature| PlacementScope { stage, with_trials, feature })
        };
        stages.into_iter().flatten().flat_map(of).collect()
    }

    /// Returns the product's free seats in all pools that pay for it.
    ///
    /// Seats in excess of its own licenses reduce the result. So does a token pool's use of its
    /// overdraft, up to the seats that tokens pay for this product.
    pub(in crate::choice) fn pooled_free(&self, pool: &Pool, claims: &Claims, stage: Stage) -> u64 {
        let left = |availability: Availability| {
            i128::from(availability.up_to(stage).limit()) - i128::from(availability.taken)
        };
        let mut seats = left(self.availability(pool).less(claims.of(pool)));
        for (payer, price) in self.token_pools(pool) {
            let serving =
                self.listing(payer, pool).filter(|id| self.service(*id) == Service::Serving);
            let listed =
                serving.map(|id| left(self.availability_on(payer, id).less(claims.on(id))).max(0));
            let tokens = left(self.availability(payer).less(claims.of(payer))).min(listed.sum());
            let availability = self.availability(payer);
            let overdraft =
                (availability.limit() - availability.up_to(stage).limit()).div_ceil(price.into());
            seats +=
                tokens.div_euclid(price.into()).max(-i128::from(overdraft.min(pool.paid_seats())));
        }
        seats.clamp(0, u64::MAX.into()) as u64
    }
}

/// Adds as many of `left` seats to `pool_part` as fit, by binary search, and returns their number.
fn grow(pool_part: &mut PoolPart, left: u32, mut place: impl FnMut(u32) -> PoolPart) -> u32 {
    let had = pool_part.as_ref().map_or(0, |(seats, _)| *seats);
    let (mut least, mut most, mut tried) = (0, left, left);
    while least < most {
        match place(had + tried) {
            Some(placed) => (least, *pool_part) = (tried, Some(placed)),
            None => most = tried - 1,
        }
        tried = least + (most - least).div_ceil(2);
    }
    least
}
