//! Keeps output short when there are many licenses.

use std::collections::BTreeMap;

/// More licenses than this are summarized instead of being shown one by one.
pub const ROWS_MAX: usize = 20;
/// The names that a summary starts with.
const EXAMPLES: usize = 3;

/// `a, b, c, d`, or `a, b, c and 997 more` for a long list.
pub fn some_of(names: &[impl AsRef<str>]) -> String {
    let shown = if names.len() > ROWS_MAX { EXAMPLES } else { names.len() };
    let list = names[..shown].iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", ");
    match names.len() - shown {
        0 => list,
        more => format!("{list} and {more} more"),
    }
}

/// Groups values by key, in the order in which the keys first appear.
pub fn groups<K: Clone + Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let (mut groups, mut places) = (Vec::new(), BTreeMap::new());
    for (key, value) in pairs {
        let place = *places.entry(key.clone()).or_insert(groups.len());
        if place == groups.len() {
            groups.push((key, Vec::new()));
        }
        groups[place].1.push(value);
    }
    groups
}

/// A line `NAME: TEXT` for each pair of a text and a name. Many with the same text share one.
pub fn lines(pairs: impl IntoIterator<Item = (String, String)>) -> Vec<String> {
    let mut lines = Vec::new();
    for (text, names) in groups(pairs) {
        let names = if names.len() > ROWS_MAX { vec![some_of(&names)] } else { names };
        lines.extend(names.iter().map(|name| format!("{name}: {text}")));
    }
    lines
}
