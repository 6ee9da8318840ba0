//! Findings about use: repeated denials, and few units or devices left.

use std::collections::BTreeMap;
use std::time::Duration;

use admin::doctor::finding::Finding;
use clap::Args;
use common::dates::show_millis;
use wire::v2;

use crate::command::parse_period;
use crate::refusals::Refusals;

pub(crate) const REPEATED_DENIALS: &str = "REPEATED_DENIALS";
pub(crate) const UNITS_LOW: &str = "UNITS_LOW";
pub(crate) const DEVICES_LOW: &str = "DEVICES_LOW";

const DENIALS: u64 = 10;
const DENIALS_WITHIN: Duration = Duration::from_mins(15);
const LOW_UNITS: Amount = Amount::Percent(10);

/// When denials and units need attention.
#[derive(Debug, Clone, Default, Args)]
pub struct Thresholds {
    /// Report a product after this many denials [default: 10]
    #[arg(long, value_name = "COUNT", env = "TRINE_NOTIFY_DENIALS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    denials: Option<u64>,
    /// The period in which denials are counted, up to 24h [default: 15m]
    #[arg(long, value_name = "DURATION", env = "TRINE_NOTIFY_DENIALS_WITHIN")]
    #[arg(value_parser = parse_period)]
    denials_within: Option<Duration>,
    /// Report a product with at most this many units left, such as 5% or render=500 [default: 10%]
    #[arg(long, value_name = "[PRODUCT=]AMOUNT", env = "TRINE_NOTIFY_LOW_UNITS")]
    #[arg(value_delimiter = ',', value_parser = parse_low_units)]
    low_units: Vec<(Option<String>, Amount)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Amount {
    Units(u64),
    /// Of all units sold.
    Percent(u8),
}

impl Thresholds {
    /// Only licensed products count, because a caller can ask for any name.
    pub(crate) fn denied(&self, products: &[v2::Product], refusals: &Refusals) -> Vec<Finding> {
        let within = self.denials_within.unwrap_or(DENIALS_WITHIN).as_millis() as u64;
        let mut counts: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
        for row in refusals.entries.iter().map(|entry| &entry.row) {
            if let (Some(product), Some(reason)) = (&row.product, &row.reason)
                && refusals.now_ms.saturating_sub(row.time_ms) <= within
            {
                *counts.entry(product).or_default().entry(reason).or_default() +=
                    row.times.unwrap_or(1);
            }
        }
        let finding = |product: &v2::Product| {
            let reasons = counts.get(product.name.as_str())?;
            let total: u64 = reasons.values().sum();
            let (reason, _) = reasons.iter().max_by_key(|(_, times)| **times)?;
            let (name, period, reason) =
                (&product.name, show_millis(within), reason.replace('_', " "));
            (total >= self.denials.unwrap_or(DENIALS)).then(|| {
                Finding::warning(
                    REPEATED_DENIALS,
                    name,
                    format!("{total} requests were denied in {period}; the most frequent reason is \"{reason}\""),
                    format!("`trine seats {name}` lists the holders, and `trine usage --by denial` the denials"),
                )
            })
        };
        products.iter().filter_map(finding).collect()
    }

    pub(crate) fn low(&self, product: &v2::Product) -> Option<Finding> {
        let (left, total) = (product.units_left?, product.units_total?);
        let set_for = |name: Option<&String>| {
            self.low_units.iter().rfind(|(of, _)| of.as_ref() == name).map(|(_, amount)| *amount)
        };
        let is_low = match set_for(Some(&product.name)).or(set_for(None)).unwrap_or(LOW_UNITS) {
            Amount::Units(units) => left <= units,
            Amount::Percent(percent) => {
                u128::from(left) * 100 <= u128::from(total) * u128::from(percent)
            }
        };
        let what = format!("{left} of {total} units are left");
        let advice = "ask the vendor for a refill";
        (is_low && total > 0 && product.state != "expired")
            .then(|| Finding::warning(UNITS_LOW, &product.name, what, advice))
    }
}

pub(crate) fn low_devices(quotas: &[v2::DeviceQuota]) -> Vec<Finding> {
    let mut left: BTreeMap<&str, u64> = BTreeMap::new();
    for quota in quotas.iter().filter(|it| it.low && it.installed && !it.development) {
        *left.entry(&quota.product).or_default() += u64::from(quota.remaining);
    }
    let finding = |(product, left)| {
        let advice = "ask the vendor for a refill, or return what idle stations hold";
        Finding::warning(DEVICES_LOW, product, format!("{left} device licenses are left"), advice)
    };
    left.into_iter().map(finding).collect()
}

fn parse_low_units(text: &str) -> Result<(Option<String>, Amount), String> {
    let (product, amount) = match text.split_once('=') {
        Some((product, amount)) => (Some(product.trim()), amount.trim()),
        None => (None, text.trim()),
    };
    let product = product.map(common::text::product_name).transpose();
    let amount = match amount.strip_suffix('%') {
        Some(percent) => percent.trim().parse().ok().filter(|it| *it < 100).map(Amount::Percent),
        None => amount.parse().ok().map(Amount::Units),
    };
    let amount = amount.ok_or("give a number of units, or a percentage below 100 such as 10%")?;
    Ok((product.map_err(|error| error.to_string())?, amount))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_products_own_threshold_comes_before_the_general_one() {
        let is_low = |flags: &[&str], left| {
            let low_units = flags.iter().map(|it| parse_low_units(it).unwrap()).collect();
            let (name, units_total, units_left) = ("cad".into(), Some(1_000), Some(left));
            let product = v2::Product { name, units_total, units_left, ..Default::default() };
            Thresholds { low_units, ..Thresholds::default() }.low(&product).is_some()
        };
        assert!(is_low(&[], 100) && !is_low(&[], 101));
        assert!(is_low(&["cam=5"], 100));
        assert!(is_low(&["CAD = 5", "50%"], 5) && !is_low(&["CAD = 5", "50%"], 6));
        for text in ["", "100%", "-1", "cad=", "=5"] {
            assert!(parse_low_units(text).is_err(), "{text}");
        }
    }
}
