//! Dates and durations as people write them, and as `trine` writes them back.

mod duration;

use std::time::Duration;

use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use license::product::WallTime;
use license::span::Span;

/// Dates are computed from here in civil time, because [`Timestamp`] ends before 9999-12-31.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Reads RFC 3339, or `2027-01-31` or `31-jan-2027` for the first instant of that day in UTC.
pub fn parse_date(text: &str) -> Result<WallTime, String> {
    let text = text.trim();
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return Ok(WallTime(timestamp.as_millisecond()));
    }
    parse_day(text)
        .map(DateTime::from)
        .or_else(|| DateTime::strptime("%Y-%m-%dT%H:%M:%SZ", text).ok())
        .map(|time| WallTime(time.duration_since(EPOCH).as_secs() * 1_000))
        .ok_or_else(|| {
            "write a date as 2027-01-31 or 31-jan-2027 (UTC), or a time as 2027-01-31T18:00:00Z"
                .to_owned()
        })
}

/// Reads `2027-01-31`, or a day with its month in English, such as `31 Jan 2027`.
fn parse_day(text: &str) -> Option<Date> {
    let iso = text.parse::<Date>().ok().filter(|_| text.len() == "2027-01-31".len());
    let words = text.split(|it: char| it.is_whitespace() || "-.,/".contains(it));
    let words = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    let named = ["%d-%b-%Y", "%d-%B-%Y", "%b-%d-%Y", "%B-%d-%Y"].into_iter();
    // In 27-jan-31, either number could be the year.
    iso.or_else(|| {
        named.flat_map(|format| Date::strptime(format, &words)).find(|date| date.year() >= 1000)
    })
}

/// Whether an end date means "no end": `permanent`, or FlexNet's year 0, as in `1-jan-0`.
pub fn is_permanent(text: &str) -> bool {
    let text = text.trim();
    text.eq_ignore_ascii_case("permanent")
        || Date::strptime("%d-%b-%Y", text).is_ok_and(|date| date.year() == 0)
}

/// RFC 3339 in UTC, to the second; the bare number for what no calendar holds.
pub fn show_date(time: WallTime) -> String {
    match EPOCH.checked_add(SignedDuration::from_millis(time.0)) {
        Ok(civil) => civil.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        Err(_) => format!("{} ms since 1970", time.0),
    }
}

/// The last valid second before an exclusive `end`, as `2027-12-31 23:59:59 UTC`. People are
/// shown this, because `2028-01-01` reads as if that day were still valid.
pub fn show_end(end: WallTime) -> String {
    show_date(WallTime(end.0.saturating_sub(1))).replace('T', " ").replace('Z', " UTC")
}

/// Reads a last valid day in UTC, or an exact time, and returns the exclusive end.
pub fn parse_last_day(text: &str) -> Result<WallTime, String> {
    /// 9999-12-31T23:59:59Z
    const LATEST: WallTime = WallTime(253_402_300_799_000);
    let time = parse_date(text)?;
    let is_day = parse_day(text.trim()).is_some();
    Ok(if is_day { time.plus_millis(86_400_000).min(LATEST) } else { time })
}

/// Parses a time zone such as `Europe/Berlin`, `UTC` or `+02:00`.
pub fn time_zone(name: &str) -> Result<TimeZone, String> {
    if name.eq_ignore_ascii_case("utc") {
        return Ok(TimeZone::UTC);
    }
    // The parser also reads POSIX rules, in which UTC+2 lies west of Greenwich.
    let zone = match name.starts_with(['+', '-']) {
        true => DateTimeParser::new().parse_time_zone(name),
        false => TimeZone::get(name),
    };
    zone.map_err(|_| {
        "unknown time zone; give an offset such as +02:00, or a name from this machine's \
         tzdata such as Europe/Berlin"
            .to_owned()
    })
}

/// Reads `90s`, `5m`, `1h30m`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|error| format!("{error}; write it as 90s, 5m or 1h30m"))
}

/// Reads a duration whose limit is a day. [`parse_duration`] takes `5M` for five months,
/// which cannot be meant here.
pub fn parse_short_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if text.contains('M') && duration > Duration::from_hours(24) {
        let minutes = text.replace('M', "m");
        return Err(format!("M is ambiguous (months or minutes); write {minutes} for minutes"));
    }
    Ok(duration)
}

/// Writes a number of milliseconds as `400d 2h`, `1h 30m` or `2s 500ms`, which
/// [`parse_duration`] reads.
pub fn show_millis(millis: u64) -> String {
    Span(millis).to_string()
}

/// Like [`show_millis`].
pub fn show_duration(duration: Duration) -> String {
    show_millis(duration.as_millis().try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_date_is_midnight_in_utc() {
        assert_eq!(parse_date("1970-01-02"), Ok(WallTime(86_400_000)));
        assert_eq!(parse_date("1970-01-02T00:00:00Z"), Ok(WallTime(86_400_000)));
        assert_eq!(parse_date("1970-01-02T02:00:00+02:00"), Ok(WallTime(86_400_000)));
    }

    #[test]
    fn dates_of_other_license_managers_are_read() {
        for text in ["2-jan-1970", "02-JAN-1970", "02-Jan-1970"] {
            assert_eq!(parse_date(text), Ok(WallTime(86_400_000)), "{text}");
            assert!(!is_permanent(text));
        }
        assert_eq!(parse_date("9999-12-31"), Ok(WallTime(253_402_214_400_000)));
        assert!(["permanent", "PERMANENT", "1-jan-0", "01-jan-0000"].into_iter().all(is_permanent));
    }

    #[test]
    fn a_last_valid_day_is_shown_as_it_was_entered() {
        for (entered, shown) in [
            ("2027-06-26", "2027-06-26 23:59:59 UTC"),
            ("29-feb-2028", "2028-02-29 23:59:59 UTC"),
            ("9999-12-31", "9999-12-31 23:59:58 UTC"),
            ("2027-06-27T00:00:00Z", "2027-06-26 23:59:59 UTC"),
            ("2027-06-27T01:00:00+02:00", "2027-06-26 22:59:59 UTC"),
        ] {
            assert_eq!(parse_last_day(entered).map(show_end).as_deref(), Ok(shown));
        }
    }

    #[test]
    fn a_capital_m_means_months_only_where_months_fit() {
        assert_eq!(parse_duration("5M"), parse_duration("5months"));
        assert!(parse_short_duration("5M").unwrap_err().contains("write 5m"));
        assert_eq!(parse_short_duration("5m"), Ok(Duration::from_secs(300)));
    }

    #[test]
    fn what_is_no_date_is_refused_with_the_form_to_use() {
        for wrong in [
            "",
            "tomorrow",
            "2027-13-01",
            "01/02/2027",
            "2027-1-1",
            "1767225600",
            "27-jan-31",
            "31-feb-2027",
        ] {
            let error = parse_date(wrong).expect_err(wrong);
            assert!(error.contains("2027-01-31"), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_date_reads_back_as_it_was_written() {
        for text in ["2027-01-31T00:00:00Z", "1969-12-31T23:59:59Z", "9999-12-31T23:59:59Z"] {
            assert_eq!(parse_date(text).map(show_date).as_deref(), Ok(text));
        }
        assert!(show_date(WallTime(i64::MAX)).contains("ms since 1970"));
    }

    #[test]
    fn a_duration_is_read_and_shown_in_units() {
        assert_eq!(parse_duration("1h30m"), Ok(Duration::from_secs(5_400)));
        assert!(parse_duration("ten").is_err());
        assert_eq!(show_millis(2_500), "2s 500ms");
        assert_eq!(show_millis(3_600_123), "1h");
        assert_eq!(show_millis(0), "0s");
        assert_eq!(show_millis(86_400_000), "1d");
        let long = 400 * 86_400_000 + 7_500_000;
        assert_eq!(show_millis(long), "400d 2h 5m");
        for text in ["400d 2h 5m", "1d", "1day", "2 days"] {
            assert!(parse_duration(text).is_ok(), "{text}");
        }
    }
}
