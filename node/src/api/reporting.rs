//! Answers the reporting API from this node's own history, one request at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use common::failure::Failure;
use http::StatusCode;
use license::account::AccountName;
use license::product::ProductName;
use reports::{Access, Consumer, Months, Outcome, Period, Query, View};
use rest::Problem;
use rest::reports::{
    LicenseUsage, LicenseUsageReply, ProductUsage, ProductUsageReply, Reporting, SeatUsage,
    SeatUsageReply, SeatUsageRequest, UsageFilter, UsageTime,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::licensing::reporter::Reporter;
use crate::raft::service::Service;

const ROWS_MAX: usize = 100_000;
/// How long a request may wait for another report to finish. Together with `READ_MAX`, it is less
/// than `CALL_MAX`.
const WAIT_MAX: Duration = Duration::from_secs(3);
const READ_MAX: Duration = Duration::from_secs(25);

pub(super) fn routes(service: Service, reporter: Arc<Reporter>) -> axum::Router {
    rest::reports::router(Usage { service, reporter, report_slot: Semaphore::new(1) })
}

struct Usage {
    service: Service,
    reporter: Arc<Reporter>,
    report_slot: Semaphore,
}

impl Reporting for Usage {
    async fn license_usage(&self, filter: UsageFilter) -> Result<LicenseUsageReply, Problem> {
        let mut rows = Vec::new();
        let take = |_, row, times: u64| {
            rows.extend(std::iter::repeat_n(row, (times as usize).min(ROWS_MAX + 1 - rows.len())));
            rows.len() <= ROWS_MAX
        };
        let incomplete_before = self.for_each_row(&filter, take).await?;
        if rows.len() > ROWS_MAX {
            return Err(too_large(&format!("has more than {ROWS_MAX} rows")));
        }
        rows.sort_by_key(|row| row.access_time);
        Ok(LicenseUsageReply { error_code: 0, license_usage_list: rows, incomplete_before })
    }

    async fn product_usage(&self, filter: UsageFilter) -> Result<ProductUsageReply, Problem> {
        let cluster = self.cluster()?;
        let mut sums = BTreeMap::<ProductName, ProductUsage>::new();
        let take = |product, row: LicenseUsage, _| {
            if row.success == 0 {
                return true;
            }
            let sum = sums.entry(product).or_insert_with_key(|product| {
                let licensed = self.service.peek(|ledger| ledger.product_named(product));
                ProductUsage {
                    customer: product.account().unwrap_or(&cluster).to_owned(),
                    item: product.bare().to_string(),
                    name: licensed.map_or(product.bare().to_string(), |it| it.display_name),
                    user: row.user_identification.clone(),
                    seconds: 0,
                    success: 0,
                }
            });
            if sum.user != row.user_identification {
                sum.user.clear();
            }
            (sum.seconds, sum.success) = (sum.seconds + row.seconds, sum.success + 1);
            true
        };
        let incomplete_before = self.for_each_row(&filter, take).await?;
        let product_usage_list = sums.into_values().collect();
        Ok(ProductUsageReply { error_code: 0, product_usage_list, incomplete_before })
    }

    async fn seat_usage(&self, request: SeatUsageRequest) -> Result<SeatUsageReply, Problem> {
        let view = request.by.parse::<View>().ok().filter(|view| {
            matches!(view, View::Project | View::Machine | View::Month | View::User | View::Product)
        });
        let view = view.ok_or_else(|| {
            Problem::invalid("by", "choose project, machine, month, user or product")
        })?;
        let (query, mut history) = (self.query(request)?, self.reporter.history());
        let report = self.read(reports::report(&mut history, &query, &|_, _| Vec::new())).await?;
        let rows = match view {
            View::Project => report.projects,
            View::Machine => report.machines,
            View::Month => report.months,
            View::User => report.users,
            _ => report.totals(),
        };
        let row = |Consumer {
                       product,
                       name,
                       granted,
                       peak_seats,
                       seat_hours,
                       idle_hours,
                       idle_share,
                       ..
                   }| {
            SeatUsage { product, name, granted, peak_seats, seat_hours, idle_hours, idle_share }
        };
        Ok(SeatUsageReply {
            time_zone: report.time_zone,
            rows: rows.into_iter().map(row).collect(),
            notes: report.notes,
        })
    }
}

impl Usage {
    /// Passes each matching row to `take`, with its product and how often it repeats, until `take`
    /// returns `false`. Returns the time before which the history is incomplete, if there is one.
    async fn for_each_row(
        &self,
        filter: &UsageFilter,
        mut take: impl FnMut(ProductName, LicenseUsage, u64) -> bool + Send,
    ) -> Result<Option<UsageTime>, Problem> {
        let (from, to) = filter.period()?;
        let cluster = self.cluster()?;
        let mut take = |mut access: Access| {
            let installed = || self.service.peek(|ledger| ledger.license(access.license?));
            access.feature_map =
                access.feature_map.or_else(|| Some(installed()?.terms.feature.map));
            let (product, times, row) = (access.product.clone(), access.times, row(access));
            let customer = product.account().unwrap_or(&cluster);
            !matches(filter, customer, &product.bare(), &row) || take(product, row, times)
        };
        let mut history = self.reporter.history();
        let read = reports::accesses(&mut history, Period { from, to }, &mut take);
        Ok(self.read(read).await?.map(UsageTime))
    }

    fn query(&self, request: SeatUsageRequest) -> Result<Query, Problem> {
        let mut query = Query::default();
        let site =
            || self.service.peek(|ledger| ledger.policy().policy().time_zone().map(str::to_owned));
        if let Some(zone) = request.time_zone.or_else(site) {
            query.zone =
                common::dates::time_zone(&zone).map_err(|why| Problem::invalid("timeZone", why))?;
        }
        if let Some(months) = request.month {
            let months = months.parse::<Months>().map_err(|why| Problem::invalid("month", why))?;
            (query.from, query.to) = months.period(&query.zone);
        }
        let account = request.account.as_deref().map(AccountName::parse).transpose();
        query.account = account.map_err(|why| Problem::invalid("account", why.to_string()))?;
        let product = request.product.as_deref().map(common::text::parse_product).transpose();
        let product = product.map_err(|why| Problem::invalid("product", why.to_string()))?;
        query.product = product.map(|it| it.in_account(request.account.as_deref()));
        query.project = request.project;
        Ok(query)
    }

    /// Waits until no other report is running, then runs `read` with a timeout.
    async fn read<T>(&self, read: impl Future<Output = Result<T, Failure>>) -> Result<T, Problem> {
        let _permit = timeout(WAIT_MAX, self.report_slot.acquire()).await.map_err(|_| {
            Problem::new("OVERLOADED", "not-done", "another report is in progress; try again")
        })?;
        match timeout(READ_MAX, read).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(why)) => Err(Problem::new(why.reason(), "not-done", why.message())),
            Err(_) => Err(too_large(&format!("takes more than {} s", READ_MAX.as_secs()))),
        }
    }

    fn cluster(&self) -> Result<String, Problem> {
        let id = self.service.peek(|ledger| Some(ledger.charter()?.cluster.to_string()));
        id.ok_or_else(|| Problem::new("NOT_FORMED", "not-done", "the cluster is not formed yet"))
    }
}

fn row(access: Access) -> LicenseUsage {
    let codes = access.license.map_or([0; 3], |id| [id.firm.0, id.product.0, id.tmr.0]);
    let [firm_code, product_code, ticket_license_id] = codes.map(u64::from);
    LicenseUsage {
        access_time: UsageTime(access.date),
        release_time: access.ended.map(UsageTime),
        seconds: (access.held_ms + 500) / 1_000,
        success: (access.outcome == Outcome::Granted).into(),
        fail: (access.outcome == Outcome::NoSeat).into(),
        invalid: (access.outcome == Outcome::NotAllowed).into(),
        firm_code,
        product_code,
        feature_code: 0,
        feature_map: access.feature_map.unwrap_or(0).into(),
        ticket_license_id,
        user_identification: access.user,
    }
}

fn matches(
    filter: &UsageFilter,
    customer: &str,
    product: &ProductName,
    row: &LicenseUsage,
) -> bool {
    let is_code = |wanted: Option<u64>, code| wanted.is_none_or(|it| it == 0 || it == code);
    is_code(filter.firm_code, row.firm_code)
        && is_code(filter.product_code, row.product_code)
        && is_code(filter.ticket_license_id, row.ticket_license_id)
        && filter.feature_code.is_none_or(|bits| row.feature_map & bits == bits)
        && is_text(&filter.customer_identification, customer)
        && is_text(&filter.item_identification, product.as_str())
        && is_text(&filter.user_identification, &row.user_identification)
}

fn is_text(wanted: &Option<String>, text: &str) -> bool {
    wanted.as_ref().is_none_or(|it| it.is_empty() || it.to_lowercase() == text.to_lowercase())
}

fn too_large(why: &str) -> Problem {
    let detail = format!("the report {why}; ask for a shorter period, or use `trine usage`");
    Problem::new("REPORT_TOO_LARGE", "not-done", detail)
        .with_status(StatusCode::UNPROCESSABLE_ENTITY)
}
