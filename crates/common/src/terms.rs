//! A license model in words.

use license::model::{Model, Station};
use license::product::WallTime;
use license::terms::Counting;

use crate::dates::{show_end, show_millis};

/// The value of `trine vendor issue --counting` that these terms came from.
pub fn counting_name(counting: Counting, model: &Model) -> &'static str {
    match (counting, model.station) {
        (Counting::PerInstance, _) => "per-instance",
        (Counting::PerStation, None) => "per-station",
        (Counting::PerStation, Some(Station::Machine)) => "per-machine",
        (Counting::PerStation, Some(Station::User)) => "per-user",
        (Counting::ExclusivePerStation, None) => "exclusive-per-station",
        (Counting::ExclusivePerStation, Some(Station::Machine)) => "exclusive-per-machine",
        (Counting::ExclusivePerStation, Some(Station::User)) => "exclusive-per-user",
        (Counting::Unlimited, _) => "unlimited",
    }
}

/// When a license ends, given its exclusive end and a usage period whose start is unknown.
pub fn end_in_words(end: Option<WallTime>, period_ms: Option<u64>) -> String {
    match (end.map(show_end), period_ms.map(show_millis)) {
        (Some(end), None) => end,
        (Some(end), Some(period)) => format!("{period} after first use, at most {end}"),
        (None, Some(period)) => format!("{period} after first use"),
        (None, None) => "no end".to_owned(),
    }
}

/// Name and value of each term that the model sets, except the counting.
pub fn model_facts(model: &Model) -> Vec<(&'static str, String)> {
    let period = |millis: u64| (millis > 0).then(|| show_millis(millis));
    let number = |number: u32| (number > 0).then(|| number.to_string());
    let yes_no = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    let facts = [
        ("longest borrowing", model.borrow_max_ms.map(show_millis)),
        ("units sold in all", model.units.map(|units| units.to_string())),
        ("named users", model.named_users.map(|named| named.users.to_string())),
        ("devices per user", model.named_users.map(|named| named.devices.to_string())),
        ("usage period", model.usage_period_ms.map(show_millis)),
        ("trial", model.trial.then(|| "yes".to_owned())),
        ("maintenance until", model.maintenance_until.map(show_end)),
        ("linger", period(model.linger_ms)),
        ("minimum idle timeout", period(model.idle_timeout_min_ms)),
        ("overdraft", number(model.overdraft)),
        ("outage tolerance", period(model.outage_tolerance_ms)),
        ("emergency starts", number(model.emergencies)),
        ("devices sold in all", model.devices.map(|quota| quota.total.to_string())),
        ("development devices", model.devices.map(|quota| yes_no(quota.development))),
        ("offline stations", model.devices.map(|quota| yes_no(quota.stations))),
    ];
    facts.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}
