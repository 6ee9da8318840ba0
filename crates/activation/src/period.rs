//! The periods of usage reports.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use license::product::WallTime;

/// Splits a period where a UTC month ends, so that each report belongs to one invoice.
pub fn periods(mut from: WallTime, until: WallTime) -> impl Iterator<Item = (WallTime, WallTime)> {
    std::iter::from_fn(move || {
        let start = Timestamp::from_millisecond(from.0).ok().filter(|_| from < until)?;
        let next_month = TimeZone::UTC.to_datetime(start).date().last_of_month().tomorrow().ok()?;
        let to = WallTime(TimeZone::UTC.to_timestamp(next_month.into()).ok()?.as_millisecond())
            .min(until);
        Some((std::mem::replace(&mut from, to), to))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_period_spans_two_months() {
        let [a, b, c, d] = ["2027-12-30T08:00:00Z", "2028-01-01", "2028-02-01", "2028-02-29"]
            .map(|text| common::dates::parse_date(text).unwrap());
        assert_eq!(Vec::from_iter(periods(a, d)), [(a, b), (b, c), (c, d)]);
        assert_eq!(Vec::from_iter(periods(b, c)), [(b, c)]);
        assert_eq!(periods(c, c).chain(periods(d, a)).count(), 0);
    }
}
