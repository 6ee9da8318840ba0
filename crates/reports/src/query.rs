//! What a report is asked to cover.

use std::str::FromStr;
use std::time::Duration;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use ledger::name::{HolderName, Name, Subject};
use license::account::AccountName;
use license::product::{ProductName, WallTime};

/// The period, filters and settings of a report.
#[derive(Debug, Clone)]
pub struct Query {
    /// The start of the period; `None` for the start of the history.
    pub from: Option<WallTime>,
    /// Its end, exclusive; `None` for now.
    pub to: Option<WallTime>,
    /// Only the pools of this account.
    pub account: Option<AccountName>,
    /// Only this product.
    pub product: Option<ProductName>,
    /// Only this [user](user_name), in any case.
    pub user: Option<String>,
    /// Only this holder.
    pub holder: Option<HolderName>,
    /// Only this credential.
    pub subject: Option<Subject>,
    /// Only the leases of this project.
    pub project: Option<String>,
    /// A denial is not a true denial if a grant follows within this time.
    pub window: Duration,
    /// The time zone of the months, the heat map and the timeline.
    pub zone: TimeZone,
    /// The most points in a timeline: 2 to 10,000.
    pub points: usize,
}

impl Default for Query {
    fn default() -> Self {
        Self {
            from: None,
            to: None,
            account: None,
            product: None,
            user: None,
            holder: None,
            subject: None,
            project: None,
            window: Duration::from_mins(10),
            zone: TimeZone::UTC,
            points: 200,
        }
    }
}

/// Whole months: `2026-11`, or `2026-01..2026-12` with both ends.
#[derive(Debug, Clone, Copy)]
pub struct Months {
    start: Date,
    end: Date,
}

impl FromStr for Months {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let day = |month: &str| format!("{}-01", month.trim()).parse::<Date>().ok();
        let end = day(last).and_then(|last| last.last_of_month().tomorrow().ok());
        let months = day(first).zip(end).map(|(start, end)| Self { start, end });
        months
            .filter(|it| it.start < it.end)
            .ok_or("write a month as 2026-11, or several as 2026-01..2026-12")
    }
}

impl Months {
    /// Their start and exclusive end in a time zone.
    pub fn period(self, zone: &TimeZone) -> (Option<WallTime>, Option<WallTime>) {
        // A date beyond the range of timestamps is as good as no limit.
        let midnight = |day: Date| {
            let outside = if day.year() < 0 { i64::MIN } else { i64::MAX };
            Some(WallTime(
                day.to_zoned(zone.clone()).map_or(outside, |it| it.timestamp().as_millisecond()),
            ))
        };
        (midnight(self.start), midnight(self.end))
    }
}

/// The name that use is listed under: the user, else the holder, else the credential.
pub fn user_name<'a>(
    user: Option<&'a Name>,
    holder: Option<&'a HolderName>,
    subject: Option<&'a Subject>,
) -> &'a str {
    let holder = holder.map(HolderName::as_str).filter(|holder| !holder.is_empty());
    user.map(Name::as_str).or(holder).or(subject.map(Subject::as_str)).unwrap_or_default()
}
