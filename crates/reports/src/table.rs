//! The views of a report as tables and CSV.

use std::str::FromStr;

use common::text::csv_field;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::report::{Consumer, Product, Report};

/// The rows of a heat map.
pub const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/// What a table has a row for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    /// Each product.
    Product,
    /// Each license.
    License,
    /// Each product and user.
    User,
    /// Each product and group.
    Group,
    /// Each product and reason of true denials.
    Denial,
    /// Each product and hour of the week.
    Hour,
    /// Each product and step of the timeline.
    Time,
    /// Each product and project.
    Project,
    /// Each product and machine.
    Machine,
    /// Each product and month.
    Month,
    /// Each token pool and product that it paid for.
    Token,
}

impl FromStr for View {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Ok(match name.to_ascii_lowercase().trim_end_matches('s') {
            "product" => Self::Product,
            "license" => Self::License,
            "user" => Self::User,
            "group" => Self::Group,
            "denial" => Self::Denial,
            "hour" => Self::Hour,
            "time" => Self::Time,
            "project" => Self::Project,
            "machine" | "host" => Self::Machine,
            "month" => Self::Month,
            "token" => Self::Token,
            _ => {
                return Err(
                    "choose product, license, user, group, project, machine, month, token, denial, hour or time"
                        .to_owned(),
                );
            }
        })
    }
}

/// One view, as text that is not escaped.
#[derive(Debug, Clone)]
pub struct Table {
    /// The header.
    pub columns: Vec<&'static str>,
    /// The rows.
    pub rows: Vec<Vec<String>>,
}

/// A table whose columns are fields of its rows.
macro_rules! fields {
    ($rows:expr, $($field:ident)*) => {
        Table {
            columns: vec![$(stringify!($field)),*],
            rows: $rows.iter().map(|row| vec![$(row.$field.text()),*]).collect(),
        }
    };
}

impl Report {
    /// One view as a table.
    pub fn table(&self, view: View) -> Table {
        match view {
            View::Product => fields!(self.products,
                product capacity granted peak_seats seat_hours seats_p95 seats_p99 peak_demand
                true_denials denied served_later served_by_another waited mean_wait_ms
                longest_wait_ms gave_up borrowed units overdraft_peak overdraft_hours
                emergency_grants emergency_hours peak lease_hours renewed_late expired revoked
                idle_hours idle_share reclaimed),
            View::License => fields!(self.licenses,
                product license feature_map capacity ended granted peak_seats seat_hours seats_p95
                seats_p99 peak_demand seats_short true_denials units overdraft_peak
                overdraft_hours),
            View::User => consumers("user", &self.users),
            View::Group => consumers("group", &self.groups),
            View::Project => consumers("project", &self.projects),
            View::Machine => consumers("machine", &self.machines),
            View::Token => consumers("paid_for", &self.tokens),
            View::Month => consumers("month", &self.months),
            View::Denial => self.by_product(["reason", "true_denials"], |product| {
                let reasons = product.denial_reasons.iter();
                reasons.map(|(reason, count)| [reason.text(), count.text()]).collect()
            }),
            View::Hour => self.by_product(["weekday", "hour", "mean", "peak"], |product| {
                let cells = product.heat_map.as_flattened().iter().enumerate();
                let rows = cells.map(|(hour, cell)| {
                    let day = WEEKDAYS[hour / 24].to_owned();
                    [day, (hour % 24).to_string(), cell.mean.text(), cell.peak.text()]
                });
                rows.collect()
            }),
            View::Time => self.by_product(["time", "mean", "peak", "capacity"], |product| {
                let rows = product.timeline.iter().map(|it| {
                    [self.local(it.at_ms), it.mean.text(), it.peak.text(), it.capacity.text()]
                });
                rows.collect()
            }),
        }
    }

    /// The products in the shape of the other rows.
    pub fn totals(&self) -> Vec<Consumer> {
        let row = |it: &Product| {
            let Product {
                granted,
                peak_seats,
                seat_hours,
                true_denials,
                waited,
                units,
                idle_hours,
                idle_share,
                ..
            } = *it;
            let (product, name) = (it.product.clone(), it.product.clone());
            Consumer {
                product,
                name,
                granted,
                peak_seats,
                seat_hours,
                true_denials,
                waited,
                units,
                idle_hours,
                idle_share,
            }
        };
        self.products.iter().map(row).collect()
    }

    /// One view as CSV with a header. Names that look like formulas are escaped.
    pub fn csv(&self, view: View) -> String {
        const IN_MEMORY: &str = "rows of equal length are written to memory";
        let (table, mut writer) = (self.table(view), csv::Writer::from_writer(Vec::new()));
        writer.write_record(table.columns).expect(IN_MEMORY);
        for row in table.rows {
            writer.write_record(row.iter().map(|field| csv_field(field))).expect(IN_MEMORY);
        }
        String::from_utf8_lossy(&writer.into_inner().expect(IN_MEMORY)).into_owned()
    }

    fn by_product<const N: usize>(
        &self,
        columns: [&'static str; N],
        rows_of: impl Fn(&Product) -> Vec<[String; N]>,
    ) -> Table {
        let mut rows = Vec::new();
        for product in &self.products {
            for row in rows_of(product) {
                rows.push([product.product.clone()].into_iter().chain(row).collect());
            }
        }
        Table { columns: ["product"].into_iter().chain(columns).collect(), rows }
    }

    fn local(&self, date_ms: i64) -> String {
        let Ok(time) = Timestamp::from_millisecond(date_ms) else { return date_ms.to_string() };
        let zoned = time.to_zoned(self.zone.clone().unwrap_or(TimeZone::UTC));
        zoned.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
    }
}

fn consumers(kind: &'static str, rows: &[Consumer]) -> Table {
    let mut table = fields!(rows, product name granted peak_seats seat_hours true_denials waited units idle_hours idle_share);
    table.columns[1] = kind;
    table
}

trait Field {
    fn text(&self) -> String;
}

macro_rules! displayed_fields {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn text(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

displayed_fields!(String, u32, u64, bool);

impl Field for f64 {
    fn text(&self) -> String {
        format!("{self:.3}")
    }
}

impl Field for Option<u64> {
    fn text(&self) -> String {
        self.as_ref().map(u64::text).unwrap_or_default()
    }
}
