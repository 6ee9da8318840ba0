//! A request for seats as plain data. The client validates it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use trine_client::{Acquire, Client};

use crate::{Error, Result};

/// The end of the year 9999.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;

/// Seats of one product.
#[derive(Debug, Clone)]
pub struct Item {
    /// The product name.
    pub product: String,
    /// The number of seats.
    pub count: u32,
    /// Such as `2.1` or `2.1.4`; empty for none.
    pub version: String,
    /// The feature bits that the license must have.
    pub features: u32,
}

/// Products to acquire, all or none. `None` keeps the client's default.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// At least one product.
    pub items: Vec<Item>,
    /// Products to take instead of the only item, in order of preference.
    pub alternatives: Vec<Item>,
    /// What the use is charged to.
    pub project: Option<String>,
    /// How long a seat stays taken after its holder dies.
    pub ttl: Option<Duration>,
    /// How long to queue, or to wait for the end of an outage.
    pub wait: Duration,
    /// The label shown to operators.
    pub holder: Option<String>,
    /// The claimed user.
    pub user: Option<String>,
    /// The claimed machine.
    pub machine: Option<String>,
    /// When this build of the application was released, in seconds since 1970.
    pub release_date: Option<i64>,
    /// Whether a seat may come back from a pause with other features.
    pub reacquire: bool,
    /// How long a seat may be overdue before it is lost.
    pub pause_limit: Option<Duration>,
    /// Whether the task reports queue positions, which costs one more call.
    pub report_queue: bool,
}

impl Request {
    /// The builder for the first product, and the other products.
    pub(crate) fn prepare(&self, client: &Client) -> Result<(Acquire, Vec<trine_client::Item>)> {
        let (first, others) =
            self.items.split_first().ok_or_else(|| Error::invalid("name at least one product"))?;
        let mut acquire = client
            .acquire(&first.product)
            .count(first.count)
            .version(&first.version)
            .features(first.features)
            .wait(self.wait);
        if self.reacquire {
            acquire = acquire.reacquire();
        }
        if let Some(limit) = self.pause_limit {
            acquire = acquire.pause_limit(limit);
        }
        if let Some(ttl) = self.ttl {
            acquire = acquire.ttl(ttl);
        }
        if let Some(holder) = &self.holder {
            acquire = acquire.holder(holder);
        }
        if let Some(user) = &self.user {
            acquire = acquire.user(user);
        }
        if let Some(machine) = &self.machine {
            acquire = acquire.machine(machine);
        }
        if let Some(seconds) = self.release_date {
            acquire = acquire.release_date(release_date(seconds)?);
        }
        if let Some(project) = &self.project {
            acquire = acquire.project(project);
        }
        let item = |it: &Item| {
            let item = trine_client::Item::new(&it.product).count(it.count);
            item.version(&it.version).features(it.features)
        };
        acquire = self.alternatives.iter().map(item).fold(acquire, Acquire::or);
        Ok((acquire, others.iter().map(item).collect()))
    }
}

fn release_date(seconds: i64) -> Result<SystemTime> {
    match u64::try_from(seconds) {
        Ok(seconds @ ..=UNIX_SECONDS_MAX) => Ok(UNIX_EPOCH + Duration::from_secs(seconds)),
        _ => Err(Error::invalid("the release date must be in the years 1970 to 9999")),
    }
}

/// Seconds since 1970, limited to the years 1970 to 9999.
pub fn unix_seconds(time: SystemTime) -> i64 {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    seconds.min(UNIX_SECONDS_MAX).cast_signed()
}
