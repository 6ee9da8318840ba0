//! Lists licenses or products one page at a time. Log entries wait while the ledger is read,
//! so no listing holds it for longer than a page.

use std::fmt::Display;

use common::text::parse_product;
use ledger::Ledger;
use license::product::{LicenseId, ProductName};
use wire::v2::Page;

use super::error::{self, No};
use crate::raft::service::Service;

const PAGE_MAX: usize = 1_000;

/// What a listing is ordered by.
pub(super) trait Key: Clone + Display + Sized {
    fn from_cursor(cursor: &str) -> Option<Self>;
    /// The first page of keys above `after` that `name` selects.
    fn page(ledger: &Ledger, name: &str, after: Option<Self>) -> Vec<Self>;
}

impl Key for LicenseId {
    fn from_cursor(cursor: &str) -> Option<Self> {
        Self::parse(cursor).ok()
    }

    fn page(ledger: &Ledger, name: &str, after: Option<Self>) -> Vec<Self> {
        if name.is_empty() {
            return ledger.license_ids(after).take(PAGE_MAX).collect();
        }
        let mut ids = match parse_product(name) {
            Ok(product) => ledger.licenses_of(&product).to_vec(),
            Err(_) => Self::parse(name).into_iter().collect(),
        };
        ids.retain(|id| Some(*id) > after);
        ids.sort_unstable();
        ids.truncate(PAGE_MAX);
        ids
    }
}

impl Key for ProductName {
    fn from_cursor(cursor: &str) -> Option<Self> {
        Self::parse(cursor).ok()
    }

    fn page(ledger: &Ledger, name: &str, after: Option<Self>) -> Vec<Self> {
        if name.is_empty() {
            return ledger.product_names(after).take(PAGE_MAX).cloned().collect();
        }
        parse_product(name).into_iter().filter(|name| Some(name) > after.as_ref()).collect()
    }
}

/// A listing under way.
pub(super) struct Listing<K, T> {
    name: String,
    /// Whether the caller asked for one page, or for all.
    is_paged: bool,
    is_begun: bool,
    after: Option<K>,
    entries: Vec<T>,
}

impl<K: Key, T> Listing<K, T> {
    /// The whole listing.
    pub(super) fn all() -> Self {
        Self { name: String::new(), is_paged: false, is_begun: false, after: None, entries: vec![] }
    }

    /// The listing that a request asks for.
    pub(super) fn of(page: Option<Page>) -> Result<Self, No> {
        let Some(Page { name, cursor }) = page else { return Ok(Self::all()) };
        let after = K::from_cursor(&cursor);
        if after.is_none() && !cursor.is_empty() {
            return Err(error::invalid("cursor: send `next` of the previous page, or nothing"));
        }
        Ok(Self { name, is_paged: true, after, ..Self::all() })
    }

    /// Adds the next page.
    pub(super) fn step(&mut self, ledger: &Ledger, mut show: impl FnMut(&Ledger, &K) -> Option<T>) {
        let keys = K::page(ledger, &self.name, self.after.take());
        self.entries.extend(keys.iter().filter_map(|key| show(ledger, key)));
        (self.is_begun, self.after) = (true, keys.get(PAGE_MAX - 1).cloned());
    }

    /// Reads what is left from this node's ledger. Returns the entries and the next cursor.
    pub(super) async fn finish(
        mut self,
        service: &Service,
        mut show: impl FnMut(&Ledger, &K) -> Option<T>,
    ) -> (Vec<T>, String) {
        while !self.is_begun || (!self.is_paged && self.after.is_some()) {
            if self.is_begun {
                tokio::task::yield_now().await;
            }
            service.peek(|ledger| self.step(ledger, &mut show));
        }
        (self.entries, self.after.map(|key| key.to_string()).unwrap_or_default())
    }
}
