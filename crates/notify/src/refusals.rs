//! The latest refusals. Each update reads only the history that is new.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use admin::connection::Connection;
use admin::usage::listing::{Entry, Listing};
use admin::usage::row::{Filter, Row};
use common::failure::Failure;
use wire::v1;

const AGE_MS_MAX: u64 = 24 * 3_600_000;
const ENTRIES_MAX: usize = 10_000;
/// An update skips to about this much of the newest history.
const READ_BYTES_MAX: u64 = 16 << 20;

/// Denied requests and those that left the queue unserved, for the last 24 hours.
#[derive(Debug, Clone, Default)]
pub struct Refusals {
    /// Oldest first.
    pub entries: VecDeque<Arc<Entry>>,
    /// The cluster time of the last update.
    pub now_ms: u64,
    /// The cluster and its epoch. A restore starts another history.
    origin: (String, u64),
    next_page: u64,
}

impl Refusals {
    pub(crate) async fn update(&mut self, connection: &Connection) -> Result<(), Failure> {
        let read = async |from, until| {
            let (from_page, until_page) = (Some(from), Some(until));
            let request = v1::UsagePagesRequest { from_page, until_page, ..Default::default() };
            let reply = connection.operator().usage_pages(request).await;
            reply.map_err(|error| connection.unread(&error))
        };
        let extent = read(0, 0).await?;
        let (reach, as_of) = (extent.reach.unwrap_or_default(), extent.as_of.unwrap_or_default());
        let origin = (reach.cluster_id, as_of.epoch);
        if origin != self.origin {
            *self = Self { origin, ..Self::default() };
        }
        let page_bytes = reach.bytes / reach.pages.saturating_sub(reach.kept).max(1);
        let newest = reach.pages.saturating_sub(READ_BYTES_MAX / page_bytes.max(1));
        (self.next_page, self.now_ms) = (self.next_page.max(newest), as_of.stamp_ms);
        while self.next_page < reach.pages {
            let reply = read(self.next_page, reach.pages).await?;
            if reply.pages.is_empty() {
                break;
            }
            self.add(&reply.pages)?;
            self.next_page = reply.first_page + reply.pages.len() as u64;
        }
        let oldest = self.now_ms.saturating_sub(AGE_MS_MAX);
        self.entries.retain(|entry| entry.row.time_ms >= oldest);
        Ok(())
    }

    fn add(&mut self, pages: &[Vec<u8>]) -> Result<(), Failure> {
        let (mut listing, mut read) = (Listing::new(Filter::default(), Duration::ZERO), Vec::new());
        for page in pages {
            read.extend(listing.read(&reports::decode(page)?));
        }
        let refused = read.into_iter().chain(listing.finish()).filter(|it| is_refusal(&it.row));
        self.entries.extend(refused.map(Arc::new));
        self.entries.drain(..self.entries.len().saturating_sub(ENTRIES_MAX));
        Ok(())
    }
}

fn is_refusal(row: &Row) -> bool {
    row.what == "denied" || (row.what == "gave-up" && row.reason.as_deref() != Some("withdrawn"))
}
