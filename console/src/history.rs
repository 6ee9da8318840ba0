//! Usage reports, computed in the background and shared among pages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use common::failure::Failure;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use license::product::WallTime;
use reports::{Query, Report};
use serde::Deserialize;
use tokio::sync::Semaphore;

use crate::App;
use crate::cache::{Cache, Loaded, Pace};
use crate::inventory::Inventory;
use crate::show::{self, DAY_MS};

/// The query value, label and length of each selectable period.
pub(crate) const PERIODS: [(&str, &str, i64); 6] = [
    ("1h", "Hour", DAY_MS / 24),
    ("24h", "24 hours", DAY_MS),
    ("7d", "7 days", 7 * DAY_MS),
    ("30d", "30 days", 30 * DAY_MS),
    ("90d", "90 days", 90 * DAY_MS),
    ("1y", "Year", 365 * DAY_MS),
];
const RUNNING_MAX: usize = 2;
const PACE: Pace = Pace {
    // A page left open spends at most a twentieth of its time reading history.
    reuse: |took| (took * 20).clamp(Duration::from_secs(10), Duration::from_secs(3_600)),
    wait: Duration::ZERO,
    stale_after: Duration::MAX,
    keys_max: 32,
};

pub(crate) struct History {
    cache: Cache<Report>,
    running: Semaphore,
    /// The `time_zone` of the site policy.
    pub(crate) site_zone: Cache<Option<TimeZone>>,
}

/// A report's parameters as typed. Dates replace the period.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Selection {
    pub(crate) vendor: String,
    pub(crate) product: String,
    pub(crate) user: String,
    pub(crate) project: String,
    pub(crate) period: String,
    pub(crate) from: String,
    pub(crate) through: String,
    pub(crate) zone: String,
}

impl History {
    pub(crate) fn new() -> Self {
        let site_zone = Cache::new(Pace { reuse: |_| Duration::from_secs(10), ..Pace::LIVE });
        Self { cache: Cache::new(PACE), running: Semaphore::new(RUNNING_MAX), site_zone }
    }
}

impl Selection {
    /// Does not wait for the report. Fails if a parameter is invalid.
    pub(crate) async fn load(&self, app: &Arc<App>) -> Result<Loaded<Report>, String> {
        Ok(self.filter_by_vendor(app, self.load_all_vendors(app).await?).await)
    }

    pub(crate) async fn load_all_vendors(&self, app: &Arc<App>) -> Result<Loaded<Report>, String> {
        let (query, key) = self.query(app).await?;
        Ok(app.history.cache.get(&key, |percent| compute(app.clone(), query, percent)).await)
    }

    /// Copies the report if a vendor is chosen.
    pub(crate) async fn filter_by_vendor(
        &self,
        app: &Arc<App>,
        all: Loaded<Report>,
    ) -> Loaded<Report> {
        if self.vendor.is_empty() {
            return all;
        }
        // The history does not name vendors, so the installed licenses decide.
        let Loaded { value, freshness } = Inventory::load(app).await;
        let Some(inventory) = value else { return Loaded { value: None, freshness } };
        let value = all.value.map(|report| Arc::new(of_vendor(&report, &inventory, &self.vendor)));
        Loaded { value, freshness: all.freshness }
    }

    /// Whether it covers only one user's or one project's part of the use.
    pub(crate) fn is_personal(&self) -> bool {
        !self.user.trim().is_empty() || !self.project.trim().is_empty()
    }

    /// Makes the next load compute the report again.
    pub(crate) async fn make_due(&self, app: &Arc<App>) {
        app.history.site_zone.make_due("");
        if let Ok((_, key)) = self.query(app).await {
            app.history.cache.make_due(&key);
        }
    }

    /// With its key in the cache.
    async fn query(&self, app: &Arc<App>) -> Result<(Query, String), String> {
        let query = self.parse(app.now_ms(), self.time_zone(app).await?)?;
        let filters = show::query(&[
            ("product", &self.product),
            ("user", &self.user),
            ("project", &self.project),
            ("period", &self.period),
            ("from", &self.from),
            ("through", &self.through),
            ("zone", &self.zone),
        ]);
        let key = format!("{filters} {:?}", query.zone);
        Ok((query, key))
    }

    /// The typed zone, or else the site's, or else this host's.
    pub(crate) async fn time_zone(&self, app: &Arc<App>) -> Result<TimeZone, String> {
        if !self.zone.trim().is_empty() {
            return common::dates::time_zone(self.zone.trim());
        }
        let operator = app.connection.operator();
        let read = |_| async move { admin::policy::time_zone(&operator).await };
        let site = app.history.site_zone.get("", read).await.value.and_then(Arc::unwrap_or_clone);
        Ok(site.or_else(|| TimeZone::try_system().ok()).unwrap_or(TimeZone::UTC))
    }

    fn parse(&self, now_ms: i64, zone: TimeZone) -> Result<Query, String> {
        let mut query = Query { zone, ..Query::default() };
        if !self.product.is_empty() {
            let product = admin::accounts::parse_pool(&self.product);
            query.product = Some(product.map_err(|error| error.to_string())?);
        }
        query.user = Some(self.user.trim().to_owned()).filter(|user| !user.is_empty());
        query.project = Some(self.project.trim().to_owned()).filter(|name| !name.is_empty());
        query.from = midnight(&self.from, Ok, &query.zone)?;
        query.to = midnight(&self.through, Date::tomorrow, &query.zone)?;
        if query.from.is_none() {
            let period = PERIODS.iter().find(|(name, ..)| *name == self.period);
            let (.., length) = period.ok_or("Choose one of the listed periods.")?;
            query.from = Some(WallTime(query.to.map_or(now_ms, |to| to.0) - length));
        }
        if query.to.is_some() && query.to <= query.from {
            return Err("The last day is before the first day.".into());
        }
        Ok(query)
    }
}

fn of_vendor(report: &Report, inventory: &Inventory, vendor: &str) -> Report {
    let products: BTreeSet<&str> =
        inventory.products_of(vendor).into_iter().map(|it| it.name.as_str()).collect();
    let mut report = report.clone();
    report.products.retain(|it| products.contains(it.product.as_str()));
    report.licenses.retain(|it| products.contains(it.product.as_str()));
    let Report { users, groups, projects, machines, months, tokens, .. } = &mut report;
    for rows in [users, groups, projects, machines, months, tokens] {
        rows.retain(|it| products.contains(it.product.as_str()));
    }
    report
}

fn midnight(
    date: &str,
    shift: fn(Date) -> Result<Date, jiff::Error>,
    zone: &TimeZone,
) -> Result<Option<WallTime>, String> {
    if date.is_empty() {
        return Ok(None);
    }
    let start = date.parse().and_then(shift).and_then(|day| day.to_zoned(zone.clone()));
    let start = start.map_err(|_| format!("{date:?} is not a date such as 2027-01-31."))?;
    Ok(Some(WallTime(start.timestamp().as_millisecond())))
}

async fn compute(app: Arc<App>, query: Query, percent: Arc<AtomicU64>) -> Result<Report, Failure> {
    let _turn = app.history.running.acquire().await;
    let progress = |done: u64, all: u64| percent.store(done * 100 / all.max(1), Ordering::Relaxed);
    admin::usage::report(&app.connection.operator(), &query, &progress).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_day_is_included_in_the_chosen_zone() {
        let (day, zone) = ("1970-01-02", common::dates::time_zone("+02:00").unwrap());
        let selection = Selection { from: day.into(), through: day.into(), ..Selection::default() };
        let query = selection.parse(0, zone).unwrap();
        let hours = [query.from, query.to].map(|time| time.unwrap().0 / 3_600_000);
        assert_eq!(hours, [22, 46]);
    }
}
