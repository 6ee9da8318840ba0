//! Units that the cluster cannot prove, and therefore refuses to programs that pin their vendor.

use std::time::Duration;

use super::finding::Finding;
use super::observations::Observations;
use crate::connection::Connection;

const ANSWER_MAX: Duration = Duration::from_secs(4);
/// The first feature level that proves a charge.
const LEVEL_MIN: u32 = 6;

pub(super) async fn unproved(connection: &Connection, seen: &Observations) -> Option<Finding> {
    let level = seen.cluster.as_ref().ok().map(|it| it.level).filter(|it| *it < LEVEL_MIN)?;
    let listed = tokio::time::timeout(ANSWER_MAX, connection.operator().list_terms()).await;
    let product = listed.ok()?.ok()?.licenses.into_iter().find(|it| it.units.is_some())?.product;
    Some(Finding::warning(
        "UNITS_UNPROVED",
        "cluster",
        format!(
            "feature level {level} cannot prove units, so programs that pin their vendor get none of {product}"
        ),
        "run `trine cluster upgrade`",
    ))
}
