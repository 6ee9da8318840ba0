//! The grant freeze of each product, as `status` and `restore` show it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use admin::connection::Connection;
use admin::summary;
use common::dates::show_millis;
use serde::Serialize;

/// Milliseconds of cluster time by product. 0 means that a product is not frozen.
#[derive(Debug, Default, Serialize)]
pub(super) struct Freezes(BTreeMap<String, u64>);

impl Freezes {
    /// Empty if all products have the longest freeze, or if the cluster does not say.
    pub(super) async fn read(connection: &Connection) -> Self {
        let products = connection.client.products().await.unwrap_or_default();
        let all =
            Self::from_iter(products.into_iter().filter_map(|it| Some((it.name, it.freeze_ms?))));
        // This is read later, so only a product with an earlier end can have less time left.
        let status = connection.operator().status_without_licenses().await;
        let longest_ms = status.ok().and_then(|status| status.quiet_ms).unwrap_or(0);
        if all.0.values().any(|left_ms| *left_ms < longest_ms) { all } else { Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(String, u64)> for Freezes {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(products: I) -> Self {
        Self(products.into_iter().collect())
    }
}

impl fmt::Display for Freezes {
    /// The longest come first, because a long list is cut short.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut products = Vec::from_iter(&self.0);
        products.sort_by_key(|(_, left_ms)| Reverse(**left_ms));
        let show = |(name, left_ms): (&String, &u64)| match left_ms {
            0 => format!("{name} not frozen"),
            _ => format!("{name} {}", show_millis(left_ms.next_multiple_of(1_000))),
        };
        f.write_str(&summary::some_of(&Vec::from_iter(products.into_iter().map(show))))
    }
}
