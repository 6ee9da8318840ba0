//! A license's vendor terms and their use, as operator tools report them.

use std::time::UNIX_EPOCH;

use common::dates::{show_date, show_end, show_millis};
use license::addendum::show_pairs;
use license::product::WallTime;
use serde_json::{Value, json};
use trine_client::{CallError, Details, Operator};
use wire::v2::LicenseTerms;

/// The terms of each license.
pub async fn fetch(operator: &Operator) -> Result<Vec<LicenseTerms>, CallError> {
    Ok(operator.list_terms().await?.licenses)
}

/// One phrase for each term that the license has.
pub fn describe(terms: &LicenseTerms) -> Vec<String> {
    let span = |what: &str, ms: u64| (ms > 0).then(|| format!("{what} {}", show_millis(ms)));
    let last = |end| show_end(WallTime(end));
    let phrases = [
        terms.emergency_end_ms.map(|end| format!("emergency mode until {}", last(end))),
        (!terms.licensee.is_empty()).then(|| format!("licensed to {}", terms.licensee)),
        (!terms.fields.is_empty()).then(|| format!("fields {}", show_pairs(&terms.fields))),
        (!terms.prices.is_empty()).then(|| format!("prices {}", show_pairs(&terms.prices))),
        (!terms.left_out.is_empty())
            .then(|| format!("without another vendor's {}", terms.left_out.join(", "))),
        terms.trial.then(|| "trial".to_owned()),
        terms.usage_period_ms.map(|period| match terms.usage_period_end_ms {
            Some(end) => format!("usage period until {}", last(end)),
            None => format!("usable for {} from first use", show_millis(period)),
        }),
        (!terms.station.is_empty()).then(|| format!("counted by {}", terms.station)),
        terms.units.map(|units| {
            let state = if terms.expired { "expired unused" } else { "left" };
            format!("{} of {units} units {state}", units.saturating_sub(terms.units_used))
        }),
        terms
            .named_users
            .map(|users| format!("{} of {users} named users", terms.named_users_assigned)),
        terms.named_users.map(|_| format!("devices per user {}", terms.devices_per_user)),
        span("borrow up to", terms.borrow_max_ms.unwrap_or(0)),
        terms.maintenance_until_ms.map(|end| format!("maintenance until {}", last(end))),
        span("linger", terms.linger_ms),
        span("minimum idle timeout", terms.idle_timeout_min_ms),
        (terms.overdraft > 0).then(|| format!("overdraft {}", terms.overdraft)),
        span("outage tolerance", terms.outage_tolerance_ms),
        (terms.emergencies_left > 0).then(|| "emergency mode available".to_owned()),
    ];
    phrases.into_iter().flatten().collect()
}

/// The terms for `--json`. Dates are RFC 3339; a term that the license lacks is null or 0.
pub fn to_json(terms: &LicenseTerms) -> Value {
    json!({
        "display_name": terms.display_name,
        "licensee": Some(&terms.licensee).filter(|name| !name.is_empty()),
        "fields": terms.fields,
        "prices": terms.prices,
        "station": Some(&terms.station).filter(|station| !station.is_empty()),
        "borrow_max_ms": terms.borrow_max_ms,
        "units": terms.units,
        "units_used": terms.units_used,
        "named_users": terms.named_users,
        "named_users_assigned": terms.named_users_assigned,
        "devices_per_user": terms.devices_per_user,
        "usage_period_ms": terms.usage_period_ms,
        "usage_period_end": terms.usage_period_end_ms.map(date),
        "trial": terms.trial,
        "maintenance_until": terms.maintenance_until_ms.map(date),
        "linger_ms": terms.linger_ms,
        "idle_timeout_min_ms": terms.idle_timeout_min_ms,
        "overdraft": terms.overdraft,
        "outage_tolerance_ms": terms.outage_tolerance_ms,
        "emergencies_left": terms.emergencies_left,
        "emergency_end": terms.emergency_end_ms.map(date),
    })
}

fn date(millis: i64) -> String {
    show_date(WallTime(millis))
}

/// RFC 3339.
pub fn license_end(details: &Details) -> Option<String> {
    end_of(details).map(show_date)
}

/// The last valid day and time.
pub fn license_until(details: &Details) -> Option<String> {
    end_of(details).map(show_end)
}

fn end_of(details: &Details) -> Option<WallTime> {
    let millis = details.end?.duration_since(UNIX_EPOCH).ok()?.as_millis();
    Some(WallTime(millis.try_into().ok()?))
}
