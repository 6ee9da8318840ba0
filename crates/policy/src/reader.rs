//! Typed access to TOML values that collects every problem with its line.

use std::fmt;
use std::ops::RangeInclusive;

use serde::Serialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Problems reported for one file.
const PROBLEMS_MAX: usize = 50;

/// In TOML, a key below a heading belongs to that table.
pub(crate) fn misplaced(key: &str) -> String {
    format!("`{key}` is inside a table; move it to the top of the file, above the first [heading]")
}

/// The keys that precede all tables.
pub(crate) const SETTINGS: &[&str] =
    &["user_domains", "time_zone", "projects", "anonymous_subnets"];

pub(crate) type Value<'a> = Spanned<DeValue<'a>>;

/// An error or warning about a policy file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// From 1; 0 for the whole file.
    pub line: u32,
    /// What is wrong, and the remedy.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(&self.message),
            line => write!(f, "line {line}: {}", self.message),
        }
    }
}

/// Methods that return `None` have recorded a problem.
pub(crate) struct Reader {
    newlines: Vec<usize>,
    pub(crate) problems: Vec<Problem>,
}

impl Reader {
    pub(crate) fn new(text: &str) -> Self {
        Self { newlines: text.match_indices('\n').map(|(at, _)| at).collect(), problems: vec![] }
    }

    pub(crate) fn line<T>(&self, at: &Spanned<T>) -> u32 {
        self.newlines.partition_point(|newline| *newline < at.span().start) as u32 + 1
    }

    pub(crate) fn report<T>(&mut self, at: &Spanned<T>, message: impl Into<String>) {
        if !self.is_full() {
            self.problems.push(Problem { line: self.line(at), message: message.into() });
        }
    }

    fn is_full(&self) -> bool {
        self.problems.len() >= PROBLEMS_MAX
    }

    pub(crate) fn expect<T>(&mut self, at: &Value<'_>, found: Option<T>, what: &str) -> Option<T> {
        if found.is_none() {
            self.report(at, format!("expected {what}"));
        }
        found
    }

    pub(crate) fn check_keys(&mut self, table: &DeTable<'_>, known: &[&str]) {
        for key in table.keys() {
            let name = key.get_ref().as_ref();
            if known.contains(&name) || self.is_full() {
                continue;
            }
            if SETTINGS.contains(&name) {
                self.report(key, misplaced(name));
            } else {
                let remedy =
                    suggest(name, known).unwrap_or_else(|| format!("use {}", known.join(", ")));
                self.report(key, format!("unknown key {}; {remedy}", quoted(name)));
            }
        }
    }

    pub(crate) fn required<'a>(
        &mut self,
        table: &'a Value<'a>,
        key: &str,
    ) -> Option<&'a Value<'a>> {
        let value = table.get_ref().get(key);
        if value.is_none() {
            self.report(table, format!("this rule has no `{key}`; add it"));
        }
        value
    }

    pub(crate) fn number<T>(&mut self, value: &Value<'_>, range: RangeInclusive<i64>) -> Option<T>
    where
        T: TryFrom<i64>,
    {
        let digits = value.get_ref().as_integer();
        let number = digits.and_then(|it| i64::from_str_radix(it.as_str(), it.radix()).ok());
        let number = number.filter(|it| range.contains(it)).and_then(|it| it.try_into().ok());
        let what = format!("a whole number from {} to {}, unquoted", range.start(), range.end());
        self.expect(value, number, &what)
    }

    /// An optional `true` or `false`.
    pub(crate) fn flag(&mut self, table: &Value<'_>, key: &str) -> bool {
        let Some(value) = table.get_ref().get(key) else { return false };
        self.expect(value, value.get_ref().as_bool(), "true or false, unquoted").unwrap_or(false)
    }

    pub(crate) fn text<T>(
        &mut self,
        value: &Value<'_>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        if self.is_full() {
            return None;
        }
        let text = self.expect(value, value.get_ref().as_str(), "text in quotes")?;
        parse(text).map_err(|message| self.report(value, message)).ok()
    }

    /// An optional list of texts. A single text needs no brackets.
    pub(crate) fn list<T>(
        &mut self,
        table: &Value<'_>,
        key: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Vec<T> {
        let values = table.get_ref().get(key).into_iter().flat_map(items);
        values.filter_map(|value| self.text(value, &parse)).collect()
    }
}

/// The items of an array, or the value itself.
pub(crate) fn items<'a>(value: &'a Value<'a>) -> &'a [Value<'a>] {
    match value.get_ref() {
        DeValue::Array(items) => items.as_ref(),
        _ => std::slice::from_ref(value),
    }
}

/// Offers the known word closest to a misspelled one.
pub(crate) fn suggest(word: &str, known: &[&str]) -> Option<String> {
    let word: String = word.chars().take(128).flat_map(char::to_lowercase).collect();
    let close = similar::get_close_matches(word.as_str(), known, 1, 0.7);
    Some(format!("did you mean {}?", quoted(close.first()?)))
}

/// User text for a message: escaped, and shortened if long.
pub(crate) fn quoted(text: &str) -> String {
    let start: String = text.chars().take(64).collect();
    format!("{start:?}{}", if start.len() < text.len() { "..." } else { "" })
}
