//! Tokens that cannot pay for what their buyer expects.

use std::collections::BTreeSet;
use std::time::Duration;

use wire::v2::LicenseTerms;

use super::finding::Finding;
use crate::connection::Connection;
use crate::terms;

const ANSWER_MAX: Duration = Duration::from_secs(4);

/// Asks the leader. Other findings explain why it may not answer.
pub(super) async fn findings(connection: &Connection) -> Vec<Finding> {
    let listed = tokio::time::timeout(ANSWER_MAX, terms::fetch(&connection.operator())).await;
    check(&listed.ok().and_then(Result::ok).unwrap_or_default())
}

pub(crate) fn check(licenses: &[LicenseTerms]) -> Vec<Finding> {
    let pools = BTreeSet::from_iter(
        licenses.iter().filter(|it| !it.prices.is_empty()).map(|it| &it.product),
    );
    let finding = |it: &LicenseTerms| {
        let (code, what, advice) = if it.prices.is_empty() && pools.contains(&it.product) {
            let what =
                format!("it has no price list, so its tokens of {} pay for no product", it.product);
            (
                "TOKENS_UNPRICED",
                what,
                "ask the vendor for an update with the prices of the pool's other licenses",
            )
        } else if !it.left_out.is_empty() {
            let what = format!(
                "it does not pay for {}: another vendor has that name here",
                it.left_out.join(", ")
            );
            (
                "PRODUCT_NAME_TAKEN",
                what,
                "move one vendor's licenses to a second server, which can run on the same host",
            )
        } else {
            return None;
        };
        Some(Finding::warning(code, format_args!("license {}", it.license), what, advice))
    };
    licenses.iter().filter_map(finding).collect()
}
