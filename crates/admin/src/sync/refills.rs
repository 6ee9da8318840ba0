//! Asks for automatic refills, and notices between two syncs that one may be due.

use std::collections::{BTreeMap, BTreeSet};

use common::failure::Failure;
use license::product::WallTime;
use trine_activation::{File, LowStock};

use super::{Round, Task};
use crate::connection::Connection;

/// A license's units or devices.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stock {
    total: u64,
    left: u64,
    /// How many more a refused request needed.
    missing: u64,
}

/// By license id.
pub(super) type Stocks = BTreeMap<String, Stock>;

pub(super) async fn stocks(connection: &Connection) -> Result<Stocks, Failure> {
    let (operator, unread) = (connection.operator(), |error| connection.unread(&error));
    let licenses = operator.list_terms().await.map_err(unread)?.licenses;
    let units = licenses.into_iter().filter(|it| !super::is_hosted(&it.product)).filter_map(|it| {
        let left = it.units?.saturating_sub(it.units_used);
        Some((it.license, Stock { total: it.units?, left, missing: it.units_missing }))
    });
    let quotas = operator.device_quotas(None).await.map_err(unread)?;
    let devices = quotas.into_iter().map(|it| {
        (it.license, Stock { total: it.granted.into(), left: it.remaining.into(), missing: 0 })
    });
    Ok(units.chain(devices).collect())
}

impl Round<'_> {
    /// Tells the portal of the licenses that are below their thresholds, or have refused a request.
    pub(super) async fn ask_for_refills(
        &mut self,
        thresholds: &BTreeMap<String, u64>,
        tasks: &mut [Task<'_>],
    ) -> Result<(), Failure> {
        if thresholds.is_empty() {
            return Ok(());
        }
        let (stocks, mut refilled) = (stocks(self.connection).await?, BTreeSet::new());
        let ask = async |task: &mut Task<'_>| {
            let (license, product) = (&task.own.license, &task.own.product);
            let Some((stock, below)) = stocks.get(license).zip(thresholds.get(license)) else {
                return Ok(());
            };
            // A request can take its units from any license of the product.
            let missing = if refilled.contains(product) { 0 } else { stock.missing };
            if stock.left < *below || missing > 0 {
                let end = WallTime(self.now.0 / 1_000 * 1_000);
                let report = File(
                    self.signer
                        .report(product, license, (end.plus_millis(-1_000), end), &|_, _| ())
                        .await?,
                );
                if self.portal.refill(&LowStock { report, left: stock.left, missing }).await? {
                    refilled.insert(product.clone());
                }
            }
            Ok(())
        };
        super::each(self.call, "Checking stocks", tasks, ask).await;
        self.has_informed |= !refilled.is_empty();
        Ok(())
    }
}

/// The stocks at the last sync that one of them caused.
#[derive(Debug, Default)]
pub(super) struct StockWatch(Stocks);

impl StockWatch {
    /// Whether a stock has halved or has refused a request.
    pub(super) fn has_fallen(&mut self, stocks: Stocks) -> bool {
        let mut has_fallen = false;
        for (license, now) in stocks {
            let full = Stock { left: now.total, missing: 0, ..now };
            let known = self.0.entry(license).or_insert(full);
            if known.total != now.total {
                *known =
                    Stock { left: (known.left + now.total).saturating_sub(known.total), ..full };
            }
            // If the portal had no refill for a request, it has none for a larger one.
            let is_due = (known.left > 0 && now.left <= known.left / 2)
                || (now.missing > 0 && !(1..=now.missing).contains(&known.missing));
            if is_due || now.left > known.left {
                *known = now;
            }
            has_fallen |= is_due;
        }
        has_fallen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_halved_stock_or_a_new_refusal_starts_one_sync() {
        let mut watch = StockWatch::default();
        for (total, left, missing, is_due) in [
            (100, 51, 0, false),
            (100, 50, 0, true),
            (100, 30, 20, true),
            (100, 30, 25, false),
            (200, 30, 20, true),
            (300, 130, 0, false),
            (300, 65, 0, true),
            (300, 0, 0, true),
            (300, 0, 0, false),
            (400, 0, 0, true),
        ] {
            let stocks = [("1:2:3".to_owned(), Stock { total, left, missing })];
            assert_eq!(watch.has_fallen(stocks.into()), is_due, "{left}, {missing}");
        }
    }
}
