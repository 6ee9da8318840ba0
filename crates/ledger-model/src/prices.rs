//! Token pools. A listed product has one pool here, and no license of its own.

use super::{Edition, Known, Model};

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

    /// Waiters follow the price list. Holders keep their price.
    pub(super) fn reprice(&mut self) {
        for id in self.queue.clone() {
            if self.options(id).priced.is_some() {
                self.known.insert(id, self.in_tokens(self.known[&id].clone()));
            }
        }
    }
}
