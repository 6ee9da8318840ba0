//! The order in which a product's licenses are used below level 7, and the feature bits that
//! requests have named.

use super::{Edition, Id, Model, RequestState};

impl Model {
    /// Returns a product's licenses in the order of use for units, and for seats below level 6.
    pub(super) fn by_expiry(&self, product: &str) -> Vec<&Edition> {
        let all = self.licenses.iter().map(|(current, _)| current);
        let mut editions: Vec<_> = all.filter(|it| it.product == product).collect();
        editions.retain(|it| self.installed(it.id).is_some());
        editions.sort_by_key(|it| {
            (
                self.terms(it).is_last,
                it.version.unwrap_or(u32::MAX),
                it.until.unwrap_or(i64::MAX),
                it.id,
            )
        });
        editions
    }

    /// Returns a product's licenses in the order in which their seats are used.
    pub(super) fn editions(&self, product: &str) -> Vec<&Edition> {
        let (mut left, mut ordered) = (self.by_expiry(product), Vec::new());
        if self.level != 6 {
            return left;
        }
        while let Some(least) = left.iter().map(|it| self.scarcity(it)).min() {
            // Take the least scarce licenses, and any earlier upgrade of one that is taken.
            let mut next: Vec<&Edition> = Vec::new();
            for &edition in left.iter().rev() {
                if self.scarcity(edition) == least
                    || next.iter().any(|it| self.is_upgrade(edition, it))
                {
                    next.insert(0, edition);
                }
            }
            left.retain(|edition| next.iter().all(|it| it.id != edition.id));
            ordered.extend(next);
        }
        ordered
    }

    /// Returns whether a multi-seat request uses the seats of `earlier` first, to keep the scarcer
    /// seats of `edition` free.
    pub(super) fn is_used_before(&self, earlier: &Edition, edition: &Edition) -> bool {
        self.level == 6
            && self.scarcity(earlier) < self.scarcity(edition)
            && !self.is_upgrade(edition, earlier)
    }

    fn scarcity(&self, edition: &Edition) -> [i64; 10] {
        let terms = self.terms(edition);
        [
            terms.is_last.into(),
            terms.usage_period.is_some().into(),
            terms.named.is_some().into(),
            (terms.features & self.named_bits(edition.product)).count_ones().into(),
            edition.version.map_or(i64::MAX, i64::from),
            terms.maintenance_until.unwrap_or(i64::MAX),
            terms.prices.len() as i64,
            self.sold(edition).borrow_max.unwrap_or(0) as i64,
            terms.linger as i64,
            self.rules.iter().all(|rule| !rule.licenses.contains(&edition.id)).into(),
        ]
    }

    fn is_upgrade(&self, edition: &Edition, other: &Edition) -> bool {
        let more = self.terms(edition).features & !self.terms(other).features;
        more != 0 && more & self.named_bits(edition.product) == 0
    }

    fn named_bits(&self, product: &str) -> u32 {
        self.named_bits.get(product).copied().unwrap_or(0)
    }

    /// Records the feature bits of a request that has found seats, or may wait for them.
    pub(super) fn note_bits(&mut self, product: &'static str, bits: u32, found_none: bool) {
        let has_borrow = self.leases(product).any(|(known, _)| known.extras.borrow.is_some());
        let is_whole_map = self.by_expiry(product).iter().any(|it| self.terms(it).features == bits);
        let may_be_replacement = is_whole_map && (has_borrow || self.lost.contains(product));
        if self.level >= 6 && (found_none || !may_be_replacement) {
            *self.named_bits.entry(product).or_default() |= bits;
        }
    }

    /// Records that a lease has expired, so its client library may ask for a replacement.
    pub(super) fn note_expiry(&mut self, id: Id) {
        let is_in_use =
            matches!(&self.known[&id].state, RequestState::Live(it) if it.lingering.is_none());
        if is_in_use && self.options(id).features == 0 {
            self.note_loss(self.asked(id).unwrap().product);
        }
    }

    pub(super) fn note_losses(&mut self) {
        for (edition, _) in self.licenses.clone() {
            self.note_loss(edition.product);
        }
    }

    fn note_loss(&mut self, product: &'static str) {
        if self.level >= 6 && !self.by_expiry(product).is_empty() {
            self.lost.insert(product);
        }
    }

    /// Forgets a product's named bits and lost leases, if its last license was removed.
    pub(super) fn forget_bits(&mut self, product: &str) {
        if self.by_expiry(product).is_empty() {
            self.named_bits.remove(product);
            self.lost.remove(product);
        }
    }
}
