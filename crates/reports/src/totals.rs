//! The figures that nodes sign.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use common::failure::Failure;
use license::product::{ProductName, WallTime};
use license::report::{Body, Statement, Usage};

use crate::history::{History, Period};
use crate::query::Query;
use crate::scan::{Coverage, scan};
use crate::tally::Tally;

/// Every product's totals for a past period. Later records do not change them, so nodes
/// agree however far each has applied the log.
#[derive(Debug, Clone)]
pub struct Totals {
    from: WallTime,
    to: WallTime,
    coverage: Coverage,
    products: Arc<BTreeMap<ProductName, Usage>>,
}

impl Totals {
    /// Computes the totals. The history must have a record dated `to` or later.
    pub async fn compute(
        history: &mut impl History,
        from: WallTime,
        to: WallTime,
    ) -> Result<Self, Failure> {
        let query = Query { window: Duration::ZERO, points: 2, ..Query::default() };
        let (period, mut tally) =
            (Period { from: Some(from), to: Some(to) }, Tally::new(&query, None).without_charts());
        let coverage = scan(history, period, 0, &mut tally).await?;
        if from >= to || coverage.last.date < period.to {
            return Err(Failure::usage("the period is empty or has not ended"));
        }
        Ok(Self { from, to, coverage, products: Arc::new(tally.into_totals()) })
    }

    /// The statement about one product.
    pub fn statement(&self, product: &ProductName) -> Statement {
        let Coverage { epoch, incomplete_before, observed_ms, .. } = self.coverage;
        let usage = self.products.get(product).cloned().unwrap_or_default();
        let body = Body::Usage(Usage { observed_ms, ..usage });
        Statement { from: self.from, to: self.to, epoch, incomplete_before, body }
    }
}
