//! Finds the rows of a list whose ids are shorter or longer than the others.

use std::collections::BTreeMap;

use super::notation::groups;

/// Shorter ids are counters, whose length grows.
const COUNTER_DIGITS_MAX: usize = 7;
/// How many leading zeros `0x%x` may plausibly have dropped.
const DROPPED_ZEROS_MAX: usize = 4;

/// The length of one id as it was written.
#[derive(Clone, Copy)]
pub(super) struct Length {
    digits: usize,
    /// The length without leading zeros, and the first digit after them.
    significant: (usize, Option<char>),
    has_prefix: bool,
}

impl Length {
    pub(super) fn of(text: &str) -> Self {
        let digits = groups(text).concat();
        let significant = digits.trim_start_matches('0');
        Self {
            digits: digits.len(),
            significant: (significant.len(), significant.chars().next()),
            has_prefix: text.starts_with("0x") || text.starts_with("0X"),
        }
    }
}

/// The line of each outlier, with a description.
pub(super) fn outliers(rows: &[(usize, Length)]) -> Vec<(usize, String)> {
    let lengths = || rows.iter().map(|(_, length)| length);
    let usual = most_common(lengths().map(|it| it.digits));
    let usual_significant = most_common(lengths().map(|it| it.significant));
    let is_unpadded = lengths().all(|it| it.has_prefix && it.digits == it.significant.0);
    let tolerance = if is_unpadded { DROPPED_ZEROS_MAX } else { 0 };
    let outliers = rows.iter().filter(|(_, it)| {
        it.digits.max(usual) > COUNTER_DIGITS_MAX
            && it.digits.abs_diff(usual) > tolerance
            && it.significant != usual_significant
    });
    let describe = |digits| format!("this id has {digits} digits, but others have {usual}");
    outliers.map(|(line, it)| (*line, describe(it.digits))).collect()
}

/// The greatest value wins a tie.
fn most_common<T: Ord + Default>(values: impl Iterator<Item = T>) -> T {
    let mut counts = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_insert(0_usize) += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(value, _)| value).unwrap_or_default()
}
