//! The figures that nodes sign.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use common::failure::Failure;
use license::product::{LicenseId, ProductName, WallTime};
use license::report::{Body, Statement, Usage};

use crate::history::{History, Period};
use crate::query::Query;
use crate::scan::{Coverage, scan};
use crate::tally::Tally;

/// A pool's totals, and those of each license that was used.
pub type PoolUsage = (Usage, Vec<(LicenseId, Usage)>);

/// Every product's totals for a past period. Later records do not change them, so nodes
/// agree however far each has applied the log.
#[derive(Debug, Clone)]
pub struct Totals {
    from: WallTime,
    to: WallTime,
    coverage: Coverage,
    products: Arc<BTreeMap<ProductName, PoolUsage>>,
}

impl Totals {
    /// Computes the totals. The history must have a record dated `to` or later.
    pub async fn compute(
        history: &mut impl History,
        from: WallTime,
        to: WallTime,
    ) -> Result<Self, Failure> {
        let (coverage, products) = add_up(history, from, to).await?;
        if from >= to || coverage.last.date < Some(to) {
            return Err(Failure::usage("the period is empty or has not ended"));
        }
        Ok(Self { from, to, coverage, products: Arc::new(products) })
    }

    /// The statement about one product.
    pub fn statement(&self, product: &ProductName) -> Statement {
        let Coverage { epoch, incomplete_before, observed_ms, .. } = self.coverage;
        let usage = self.products.get(product).map(|it| it.0.clone()).unwrap_or_default();
        let body = Body::Usage(Usage { observed_ms, ..usage });
        Statement { from: self.from, to: self.to, epoch, incomplete_before, body }
    }

    /// The same, divided among the product's licenses. Without use, `signer` is listed, so that the
    /// statement still says how long the cluster ran.
    pub fn full_statement_by_license(&self, product: &ProductName, signer: LicenseId) -> Statement {
        let mut licenses = self.licenses(product);
        if licenses.is_empty() {
            let observed_ms = self.coverage.observed_ms;
            licenses.push((signer, Usage { observed_ms, ..Usage::default() }));
        }
        Statement { body: Body::Licenses(licenses), ..self.statement(product) }
    }

    /// The fewer figures that nodes of feature levels 4 and 5 agree on.
    pub fn statement_by_license(&self, product: &ProductName) -> Statement {
        let mut licenses = self.licenses(product);
        for (_, usage) in &mut licenses {
            (usage.borrowed, usage.overdraft_peak, usage.emergency_grants) = (0, 0, 0);
        }
        Statement { body: Body::Licenses(licenses), ..self.statement(product) }
    }

    fn licenses(&self, product: &ProductName) -> Vec<(LicenseId, Usage)> {
        self.products.get(product).map(|it| it.1.clone()).unwrap_or_default()
    }
}

/// Each pool's use in a period that ends no later than the cluster date. It needs no later record.
pub async fn usage_by_pool(
    history: &mut impl History,
    from: WallTime,
    to: WallTime,
) -> Result<BTreeMap<ProductName, PoolUsage>, Failure> {
    Ok(add_up(history, from, to).await?.1)
}

async fn add_up(
    history: &mut impl History,
    from: WallTime,
    to: WallTime,
) -> Result<(Coverage, BTreeMap<ProductName, PoolUsage>), Failure> {
    let query = Query { window: Duration::ZERO, points: 2, ..Query::default() };
    let mut tally = Tally::new(&query, None).without_charts();
    let coverage = scan(history, Period { from: Some(from), to: Some(to) }, 0, &mut tally).await?;
    Ok((coverage, tally.into_totals()))
}
