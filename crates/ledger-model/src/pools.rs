//! Whether a license can serve, how many of its seats are taken, and per-station counting.

use super::counts::on;
use super::{Ask, Edition, Mode, Model, Node, RequestState, Subject};

impl Model {
    /// Returns the per-station licenses besides `charged` on which the requesting station has a
    /// seat.
    fn other_station_licenses(&self, charged: u32, ask: &Ask) -> impl Iterator<Item = &Edition> {
        let others = self.licenses.iter().map(|(c, _)| c).filter(move |c| c.id != charged);
        others.filter(|other| {
            other.product == ask.product && other.mode == Mode::Station && self.holds(other.id, ask)
        })
    }

    pub(super) fn holds_other_license(&self, charged: u32, ask: &Ask) -> bool {
        self.other_station_licenses(charged, ask).next().is_some()
    }

    /// Returns whether the request may share its station's seat on a license besides `charged`.
    pub(super) fn shares_other_license(&self, charged: u32, ask: &Ask) -> bool {
        self.other_station_licenses(charged, ask)
            .any(|other| self.admit_to(other, ask, None).is_ok())
    }

    /// Chooses a license for one seat. If a lease moves, `leaves` is its current license. If the
    /// ledger has `chosen` one, only that is tried.
    pub(super) fn admit(
        &self,
        ask: &Ask,
        leaves: Option<u32>,
        chosen: Option<u32>,
    ) -> Result<u32, &'static str> {
        let is_candidate = |c: &&Edition| {
            c.product == ask.product && leaves != Some(c.id) && chosen.is_none_or(|id| id == c.id)
        };
        let mut of_product: Vec<&Edition> =
            self.licenses.iter().map(|(c, _)| c).filter(is_candidate).collect();
        if of_product.is_empty() {
            return Err("unknown_product");
        }
        let order = self.editions(ask.product);
        of_product.sort_by_key(|edition| {
            let shares = edition.mode == Mode::Station && self.holds(edition.id, ask);
            (!shares, order.iter().position(|it| it.id == edition.id))
        });
        let mut whys = Vec::new();
        for edition in of_product {
            match self.admit_to(edition, ask, leaves) {
                Ok(()) => return Ok(edition.id),
                Err(why) => whys.push(why),
            }
        }
        let precedence = [
            "term_unsigned",
            "no_seat_free",
            "station_holds",
            "shares_missing",
            "policy_denied",
            "version_too_high",
            "not_yet_active",
            "license_expired",
            "feature_missing",
        ];
        Err(precedence.into_iter().find(|why| whys.contains(why)).unwrap())
    }

    fn admit_to(
        &self,
        edition: &Edition,
        ask: &Ask,
        leaves: Option<u32>,
    ) -> Result<(), &'static str> {
        if self.lacks_features(edition, ask) {
            return Err("feature_missing");
        }
        if above(ask.version, edition.version) {
            return Err("version_too_high");
        }
        self.serves(edition)?;
        if self.withholds(edition.id, ask, self.options(ask.id)) {
            return Err("policy_denied");
        }
        let taken = self.taken(edition.id, ask.product);
        let of_product = || self.licenses.iter().filter(|(c, _)| c.product == ask.product);
        match edition.mode {
            Mode::Unlimited => return Ok(()),
            Mode::Station if self.holds(edition.id, ask) => {
                return if taken <= edition.seats { Ok(()) } else { Err("no_seat_free") };
            }
            Mode::Exclusive
                if of_product()
                    .any(|(c, _)| c.mode == Mode::Exclusive && self.holds(c.id, ask)) =>
            {
                return Err("station_holds");
            }
            _ => {}
        }
        let serving: Vec<&Edition> =
            of_product().map(|(c, _)| c).filter(|c| self.serves(c).is_ok()).collect();
        let unlimited = serving.iter().any(|c| c.mode == Mode::Unlimited);
        let capacity: u64 = serving.iter().map(|c| c.seats).sum();
        let all_taken: u64 = self.licenses.iter().map(|(c, _)| self.taken(c.id, ask.product)).sum();
        let follows = |id| self.current(id).mode == Mode::Station && self.holds(id, ask);
        let all_taken = all_taken - u64::from(leaves.is_some_and(follows));
        let moves_freely = leaves.is_some() && self.level >= 4;
        if taken < edition.seats && (unlimited || moves_freely || all_taken < capacity) {
            return Ok(());
        }
        Err("no_seat_free")
    }

    pub(super) fn serves(&self, edition: &Edition) -> Result<(), &'static str> {
        self.not_in_force_reason(edition).map_or(Ok(()), Err)?;
        let is_live =
            |node: &&Node| edition.is_in_service(**node) && self.has_recent_heartbeat(**node);
        if self.members.iter().filter(is_live).count() < 2 {
            return Err("shares_missing");
        }
        let has_signed = |node: &&Node| {
            edition.is_in_service(**node) && self.signed.get(*node) == Some(&self.term)
        };
        if edition.signed != Some(self.term) && self.members.iter().filter(has_signed).count() < 2 {
            return Err("term_unsigned");
        }
        Ok(())
    }

    pub(super) fn has_recent_heartbeat(&self, node: Node) -> bool {
        self.heard
            .get(&node)
            .and_then(|(heard, _)| *heard)
            .is_some_and(|heard| self.clock - heard <= 3_000)
    }

    pub(super) fn seats_on(&self, license: u32, product: &str) -> Vec<Subject> {
        let edition = self.current(license);
        let seats = self.leases(product).map(|(known, seat)| {
            vec![self.station(edition, known.id); on(&seat.parts, license) as usize]
        });
        seats.flatten().collect()
    }

    pub(super) fn taken(&self, license: u32, product: &str) -> u64 {
        let mut holders = self.seats_on(license, product);
        if self.current(license).mode == Mode::Station {
            holders.sort_unstable();
            holders.dedup();
        }
        holders.len() as u64
    }

    fn holds(&self, license: u32, ask: &Ask) -> bool {
        self.seats_on(license, ask.product).contains(&self.station(self.current(license), ask.id))
    }

    pub(super) fn mark_surplus(&mut self, id: u32) {
        let edition = self.current(id).clone();
        // Borrowed leases keep their seats first, then the oldest leases.
        let seats = self.leases(edition.product).map(|(known, seat)| {
            (
                known.extras.borrow.is_none(),
                seat.token,
                known.id,
                self.station(&edition, known.id),
                on(&seat.parts, id),
            )
        });
        let mut seats: Vec<_> = seats.filter(|(.., count)| *count > 0).collect();
        seats.sort_unstable();
        let (mut kept, mut seen): (Vec<Subject>, Vec<Subject>) = Default::default();
        let mut taken = 0;
        for (can_yield, _, lease, subject, count) in seats {
            if !kept.contains(&subject) && (kept.len() as u64) < edition.seats {
                kept.push(subject);
            }
            let surplus = match edition.mode {
                Mode::Unlimited => false,
                Mode::Station => !kept.contains(&subject),
                Mode::Instance => taken + count > self.limit(&edition),
                Mode::Exclusive => !kept.contains(&subject) || seen.contains(&subject),
            };
            seen.push(subject);
            taken += if surplus && can_yield { 0 } else { count };
            if let RequestState::Live(seat) = &mut self.get_mut(lease).unwrap().state {
                seat.surplus = surplus || (seat.surplus && seat.parts.len() > 1);
            }
        }
    }

    pub(super) fn current(&self, id: u32) -> &Edition {
        &self.licenses.iter().find(|(current, _)| current.id == id).unwrap().0
    }
}

pub(super) fn above(asked: Option<u32>, highest: Option<u32>) -> bool {
    matches!((asked, highest), (Some(asked), Some(highest)) if asked > highest)
}
