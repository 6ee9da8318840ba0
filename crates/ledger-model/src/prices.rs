//! Token pools. A listed product has one pool here, and no license of its own.

use super::counts::Parts;
use super::{Ask, Edition, Known, Model};

impl Model {
    pub(super) fn price_in(&self, edition: &Edition, product: &str) -> Option<u64> {
        self.terms(edition).prices.iter().find(|it| it.0 == product).map(|it| it.1)
    }

    /// Turns a request for a listed product into one for tokens, at the highest price.
    pub(super) fn in_tokens(&self, mut line: Known) -> Known {
        let ask = line.ask.as_mut().unwrap();
        let (product, count) = line.options.priced.unwrap_or((ask.product, line.extras.count));
        let offers = self.licenses.iter().filter_map(|(it, _)| {
            Some((self.price_in(it, product)?, self.installed(it.id)?.product))
        });
        if let Some((price, pool)) = offers.max() {
            (ask.product, line.extras.count) = (pool, count * price);
            line.options.priced = Some((product, count));
        }
        line
    }

    /// From level 5, an extended borrow takes the tokens by which its price has risen. False if too
    /// few are free and unreserved.
    pub(super) fn pay_risen_price(&mut self, ask: &Ask, parts: &mut Parts) -> bool {
        let known = self.known[&ask.id].clone();
        let (paid, is_by_product) = (known.extras.count, known.options.is_by_product);
        let missing = self.in_tokens(known).extras.count.saturating_sub(paid);
        if missing == 0 || !is_by_product {
            return true;
        }
        let mut editions = self.editions(ask.product);
        editions.retain(|it| self.suits(it, ask).and(self.serves(it)).is_ok());
        let more = self.gather(editions, missing, &Parts::new());
        let (own, others) = self.unused_reservations(ask, true);
        let is_free = more.iter().map(|it| it.1).sum::<u64>() == missing
            && missing + own + others <= self.free(ask.product, &Parts::new());
        if is_free {
            for (license, tokens) in more {
                match parts.iter_mut().find(|it| it.0 == license) {
                    Some(part) => part.1 += tokens,
                    None => parts.push((license, tokens)),
                }
            }
            self.get_mut(ask.id).unwrap().extras.count += missing;
        }
        is_free
    }

    /// Waiters follow the price list. Holders keep their price.
    pub(super) fn reprice(&mut self) {
        for id in self.queue.clone() {
            if self.options(id).priced.is_some() {
                self.known.insert(id, self.in_tokens(self.known[&id].clone()));
            }
        }
    }
}
