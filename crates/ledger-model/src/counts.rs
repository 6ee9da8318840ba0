//! Seat counts and borrowing, for products that count every instance.

use super::terms::account_of;
use super::{
    Ask, Edition, Extras, Id, Mode, Model, Rank, Request, RequestState, Said, Seat, Subject,
};

/// Pairs of a license id and a number of seats or units.
pub(super) type Parts = Vec<(u32, u64)>;

/// The reason of a refusal, and whether the request may wait in the queue instead.
pub(super) type Refused = (&'static str, bool);

/// If several licenses refuse a request, the reply has the reason that comes first here.
const PRECEDENCE: [&str; 17] = [
    "term_unsigned",
    "no_seat_free",
    "shares_missing",
    "identity_required",
    "named_users_full",
    "too_many_devices",
    "borrow_refused",
    "units_exhausted",
    "withheld",
    "never_lent",
    "maintenance_expired",
    "version_too_high",
    "not_yet_active",
    "license_expired",
    "usage_period_over",
    "feature_missing",
    "policy_denied",
];

pub(super) fn first_of(whys: &[&str]) -> Option<&'static str> {
    PRECEDENCE.into_iter().find(|why| whys.contains(why)).map(|why| match why {
        "withheld" => "policy_denied",
        "never_lent" => "borrow_refused",
        why => why,
    })
}

pub(super) fn on(parts: &Parts, license: u32) -> u64 {
    parts.iter().filter(|(id, _)| *id == license).map(|(_, seats)| seats).sum()
}

fn total(parts: &Parts) -> u64 {
    parts.iter().map(|(_, seats)| seats).sum()
}

impl Model {
    /// Returns the numbers of seats taken and of requests waiting, over all products.
    pub fn load(&self) -> (u64, u64) {
        let taken = self.licenses.iter().map(|(it, _)| self.taken(it.id, it.product)).sum();
        (taken, self.queue.len() as u64)
    }

    /// Returns the count and borrowing period of a request, or the defaults for an unknown id.
    pub fn extras(&self, id: Id) -> Extras {
        self.get(id).map(|known| known.extras).unwrap_or_default()
    }

    /// Renews a lease. A borrowed lease is extended to `period` milliseconds from now, but not
    /// past the end of its licenses.
    pub fn extend_borrow(&mut self, id: Id, subject: Subject, token: u64, period: u64) -> Said {
        let renewed = self.renew(id, subject, token, 0);
        let (Said::Renewed(_), Some(known)) = (&renewed, self.get(id).cloned()) else {
            return renewed;
        };
        let (RequestState::Live(mut seat), Some(ask), Some(_)) =
            (known.state, known.ask, known.extras.borrow)
        else {
            return renewed;
        };
        if self.is_frozen(ask.product) {
            return Said::Refused("restored");
        }
        if self.denies(&ask, &known.options, Some(period)) {
            return Said::Refused("policy_denied");
        }
        if self.borrows_too_many(&ask, 0) || self.leaves_too_few_unborrowed(&ask, &seat.parts) {
            return Said::Refused("policy_maximum");
        }
        let mut lasts = self.extensible(&ask, &seat.parts, period);
        if lasts != Ok(period) && self.chosen(&ask, Some(token)).is_some_and(|it| *it != seat.parts)
        {
            // The ledger has moved the borrow. Its new licenses must suit, and last longer.
            let mut without = self.clone();
            let request = without.get_mut(id).unwrap();
            (request.state, request.extras.borrow) = (RequestState::Open, Some(period));
            request.options.features |= request.options.granted_features;
            let moved = without.fit(&ask, &Parts::new(), Some((token, seat.parts[0].0)));
            let longer = moved.clone().and_then(|parts| without.extensible(&ask, &parts, period));
            if longer.ok() <= Some(lasts.unwrap_or(0).max(seat.deadline - self.clock)) {
                return Said::Refused("invalid_placement");
            }
            (seat.parts, lasts) = (moved.unwrap(), longer);
            self.seat_mut(id).parts.clone_from(&seat.parts);
        }
        let lasts = match lasts {
            Ok(lasts) => lasts,
            Err(why) => return Said::Refused(why),
        };
        if let Err(why) = self.charge_price_increase(&ask, &mut seat.parts) {
            return Said::Refused(why);
        }
        seat.deadline = seat.deadline.max(self.clock + lasts);
        let deadline = seat.deadline;
        self.get_mut(id).unwrap().state = RequestState::Live(seat);
        Said::Renewed(deadline)
    }

    /// Returns how much of a period these licenses allow a borrow.
    fn extensible(&self, ask: &Ask, parts: &Parts, period: u64) -> Result<u64, &'static str> {
        let mut lasts = period;
        for edition in parts.iter().map(|(license, _)| self.current(*license)) {
            if self.withholds(edition.id, ask, self.options(ask.id)) {
                return Err("policy_denied");
            }
            if Some(period) > self.sold(edition).borrow_max {
                return Err("borrow_refused");
            }
            if self.taken(edition.id, ask.product) > self.limit(edition) {
                return Err("license_gone");
            }
            if let Some((until, date)) = edition.until.zip(self.date.at(self.clock)) {
                lasts = lasts.min((until - date) as u64);
            }
        }
        Ok(lasts)
    }

    pub(super) fn counts_instances(&self, product: &str) -> bool {
        self.editions(product).iter().all(|it| it.mode == Mode::Instance)
    }

    pub(super) fn leases(&self, product: &str) -> impl Iterator<Item = (&Request, &Seat)> {
        self.held.iter().map(|id| &self.known[id]).filter_map(move |known| match &known.state {
            RequestState::Live(seat) if known.ask.as_ref()?.product == product => {
                Some((known, seat))
            }
            _ => None,
        })
    }

    /// Finds seats for a new or waiting request.
    pub(super) fn decide(&self, ask: &Ask) -> Result<Parts, Refused> {
        let (Extras { count, borrow }, claimants) = (self.extras(ask.id), self.claimants(ask));
        let possible = self.possible_claims(ask, &claimants);
        let claims = match possible.clone() {
            Some(_) if self.chosen(ask, None).is_some() => Parts::new(),
            Some(claims) => claims,
            None => self.claims(ask.product, &claimants),
        };
        if self.is_unknown(ask.product) {
            return Err(("unknown_product", false));
        }
        if self.denies(ask, self.options(ask.id), borrow) {
            return Err(("policy_denied", false));
        }
        if borrow.is_some() && self.borrows_too_many(ask, count) {
            return Err(("policy_maximum", false));
        }
        let why = match self.fit(ask, &claims, None) {
            // A request takes over its lingering seats, which are not free.
            Ok(_) | Err("no_seat_free" | "invalid_placement")
                if let Some((_, parts)) = self.lingering_for(ask) =>
            {
                return Ok(parts);
            }
            Ok(_) if self.exceeds_maximum(ask) => "policy_maximum",
            Ok(parts) => {
                let reserved = self.reserved_against(ask, true);
                if reserved == 0 || count + reserved <= self.free(ask.product, &claims) {
                    if self.leaves_too_few_unborrowed(ask, &parts) {
                        return Err(("policy_maximum", false));
                    }
                    return Ok(parts);
                }
                "seats_reserved"
            }
            Err("no_seat_free") if possible.is_some() && self.choices.is_reserved => {
                "seats_reserved"
            }
            Err(why @ "no_seat_free") => why,
            Err(why) => return Err((why, why == "term_unsigned")),
        };
        if count > 1 && self.could_hold(ask).is_none() {
            return Err(("count_too_high", false));
        }
        let reserved = self.reserved_against(ask, false);
        if reserved > 0
            && count + reserved > self.unexpired(ask.product).map(|it| self.limit(it)).sum()
        {
            return Err(("seats_reserved", false));
        }
        Err((why, true))
    }

    /// Returns whether a product has no license, holder or waiter.
    pub(super) fn is_unknown(&self, product: &str) -> bool {
        self.editions(product).is_empty()
            && self.leases(product).next().is_none()
            && self.queue_of(product).is_empty()
    }

    /// Chooses the licenses for a request: the first that has enough free seats, or else several
    /// in order. At level 6, less scarce seats are used first. From level 7, the ledger's choice
    /// comes first. `from` is the fencing token and the current license of a lease that moves.
    pub(super) fn fit(
        &self,
        ask: &Ask,
        claims: &Parts,
        from: Option<(u64, u32)>,
    ) -> Result<Parts, &'static str> {
        let leaves = from.map(|it| it.1).filter(|_| self.extras(ask.id).count == 1);
        let chosen = self.chosen(ask, from.map(|it| it.0));
        if !self.counts_instances(ask.product) {
            return self
                .admit(ask, leaves, chosen.map(|it| it[0].0))
                .map(|license| vec![(license, 1)]);
        }
        let (mut usable, mut whys) = (Vec::new(), Vec::new());
        for edition in self.editions(ask.product).into_iter().filter(|it| leaves != Some(it.id)) {
            let serves = self.suits(edition, ask).and(self.serves(edition));
            let allowed = match self.allows_borrowing(edition, ask) {
                false if self.sold(edition).borrow_max.is_none() => Err("never_lent"),
                false => Err("borrow_refused"),
                true if self.withholds(edition.id, ask, self.options(ask.id)) => Err("withheld"),
                true => self.check_named_user(edition, ask),
            };
            whys.push(match serves.and(allowed) {
                Err(why) => why,
                Ok(()) => {
                    usable.push(edition);
                    "no_seat_free"
                }
            });
        }
        let count = self.extras(ask.id).count;
        let free = match from {
            Some(_) if self.level >= 4 => self.free_for_move(ask.product),
            _ => self.free(ask.product, claims),
        };
        if let Some(parts) = chosen {
            let is_allowed = self.is_allowed(parts, &self.by_features(usable, ask), claims);
            return if is_allowed && count <= free {
                Ok(parts.clone())
            } else {
                Err("invalid_placement")
            };
        }
        usable.sort_by_key(|it| !self.is_named(it, ask));
        if let Some(place) = usable.iter().position(|it| self.free_on(it, claims) >= count) {
            let whole = usable[place];
            usable.truncate(place);
            usable.retain(|it| self.free_on(it, claims) > 0 && self.is_used_before(it, whole));
            usable.push(whole);
        }
        let sets = self.by_features(usable, ask).into_iter();
        let mut found = sets.map(|set| self.gather(set, count, claims));
        if let Some(parts) = found.find(|parts| total(parts) == count)
            && count <= free
        {
            return Ok(parts);
        }
        Err(first_of(&whys).unwrap_or("unknown_product"))
    }

    /// Returns, for each license, the licenses with the same features. One lease can span only
    /// those. From level 7, a locked one also needs them to have the same vendor root.
    fn by_features<'a>(&self, editions: Vec<&'a Edition>, ask: &Ask) -> Vec<Vec<&'a Edition>> {
        let is_locked = self.level >= 7 && self.options(ask.id).lock.is_some();
        let root = |it: &Edition| self.roots.get(&(it.id, it.serial)).filter(|_| is_locked);
        let features = |it: &Edition| (self.terms(it).features, root(it));
        let like =
            |one| editions.iter().copied().filter(|it| features(it) == features(one)).collect();
        editions.iter().copied().map(like).collect()
    }

    /// Collects up to `count` free seats from these licenses, in order.
    pub(super) fn gather(&self, editions: Vec<&Edition>, count: u64, claims: &Parts) -> Parts {
        let mut parts = Parts::new();
        for edition in editions {
            parts.push((edition.id, self.free_on(edition, claims).min(count - total(&parts))));
        }
        parts.retain(|(_, seats)| *seats > 0);
        parts
    }

    /// Returns the multi-seat waiters ahead of this request that releases alone can satisfy.
    fn claimants(&self, ask: &Ask) -> Vec<&Ask> {
        let product = ask.product;
        let line = self.queue_of(product).into_iter().take_while(|id| *id != ask.id);
        let waiters = line.filter_map(|id| self.asked(id));
        // A new request of a program that survived a restore goes before all waiters.
        let is_first = self.options(ask.id).rank == Rank::Running && !self.queue.contains(&ask.id);
        let ahead = waiters.filter(|waiter| !is_first && self.turn(waiter) <= self.turn(ask));
        let may_claim = |waiter: &&Ask| {
            let (count, reserved) =
                (self.extras(waiter.id).count, self.reserved_against(waiter, true));
            let away = self.leases(product).filter(|(known, seat)| {
                known.extras.borrow.is_some() && Some(seat.deadline) >= waiter.wait_until
            });
            let away: u64 = away.map(|(known, _)| known.extras.count).sum();
            count > 1
                && self.could_hold(waiter).is_some()
                && count + reserved + away <= self.unexpired(product).map(|it| self.limit(it)).sum()
        };
        ahead.filter(may_claim).collect()
    }

    /// Returns the free seats that are held back for these waiters.
    fn claims(&self, product: &str, waiters: &[&Ask]) -> Parts {
        let mut claims = Parts::new();
        for waiter in waiters {
            let free =
                self.free(product, &claims).saturating_sub(self.reserved_against(waiter, true));
            let seats = self.extras(waiter.id).count.min(free);
            claims.extend(self.gather(self.could_hold(waiter).unwrap(), seats, &claims));
        }
        claims
    }

    pub(super) fn unexpired(&self, product: &str) -> impl Iterator<Item = &Edition> {
        self.editions(product).into_iter().filter(|it| self.not_in_force_reason(it).is_none())
    }

    /// Returns the first set of licenses that could serve a request if all their seats were free.
    fn could_hold(&self, ask: &Ask) -> Option<Vec<&Edition>> {
        let suitable = self
            .unexpired(ask.product)
            .filter(|it| !self.withholds(it.id, ask, self.options(ask.id)))
            .filter(|it| self.check_named_user(it, ask).is_ok())
            .filter(|it| self.suits(it, ask).is_ok() && self.allows_borrowing(it, ask));
        let mut sets = self.by_features(suitable.collect(), ask).into_iter();
        sets.find(|set| self.extras(ask.id).count <= set.iter().map(|it| self.limit(it)).sum())
    }

    fn allows_borrowing(&self, edition: &Edition, ask: &Ask) -> bool {
        self.extras(ask.id).borrow <= self.sold(edition).borrow_max
    }

    pub(super) fn free_on(&self, edition: &Edition, claims: &Parts) -> u64 {
        self.limit(edition)
            .saturating_sub(self.taken(edition.id, edition.product) + on(claims, edition.id))
    }

    pub(super) fn free(&self, product: &str, claims: &Parts) -> u64 {
        let serving = self.editions(product).into_iter().filter(|it| self.serves(it).is_ok());
        if account_of(product).is_some() {
            // An account's licenses may belong to different people, so each counts alone.
            return serving.map(|it| self.free_on(it, claims)).sum();
        }
        let taken: u64 = self.leases(product).map(|(known, _)| known.extras.count).sum();
        serving.map(|it| self.limit(it)).sum::<u64>().saturating_sub(taken + total(claims))
    }

    /// Returns the free seats of the serving licenses, minus the borrowed seats that no license
    /// covers.
    fn free_for_move(&self, product: &str) -> u64 {
        let (mut free, mut uncovered) = (0, 0);
        for (edition, _) in self.licenses.iter().filter(|(it, _)| it.product == product) {
            let serves = self.installed(edition.id).is_some() && self.serves(edition).is_ok();
            let limit = if serves { self.limit(edition) } else { 0 };
            let away = self.leases(product).filter(|(known, _)| known.extras.borrow.is_some());
            let away: u64 = away.map(|(_, seat)| on(&seat.parts, edition.id)).sum();
            free += limit.saturating_sub(self.taken(edition.id, product));
            uncovered += away.saturating_sub(limit);
        }
        free.saturating_sub(uncovered)
    }

    /// Returns the duration of a new lease: its TTL, or its borrowing period limited to the
    /// expiration of its licenses.
    pub(super) fn duration_ms(&self, ask: &Ask, parts: &Parts) -> u64 {
        let left = |(id, _): &(u32, u64)| {
            Some((self.current(*id).until? - self.date.at(self.clock)?) as u64)
        };
        self.extras(ask.id)
            .borrow
            .map_or(self.ttl(ask), |period| parts.iter().filter_map(left).fold(period, u64::min))
    }
}
