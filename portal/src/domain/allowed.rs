//! The values that a product allows for its terms. Pure.

use std::collections::BTreeMap;

use common::dates::{parse_date, parse_duration};
use serde_json::{Value, json};

use super::{Actor, Product, Terms};
use crate::error::{Checks, Result, parse};

/// A rule such as `5, 30, 60..90, none`, or `any`, for each term that has one.
pub(super) type Allowed = BTreeMap<String, String>;

/// Checks that each rule names a term and lists values of that term's type.
pub(super) fn check_rules(allowed: &Allowed) -> Result<()> {
    let mut checks = Checks::default();
    for (term, rule) in allowed {
        parse::<Terms>(json!({term: null}))?;
        checks.line(term, &mut rule.clone());
        let accepts = |value: Value| parse::<Terms>(json!({term: value})).is_ok();
        let fits = |text: &str| accepts(text.into()) || text.parse().is_ok_and(accepts);
        let valid = choices(rule).all(|choice| match choice.split_once("..") {
            Some((low, high)) => fits(low) && fits(high) && covers(choice, low),
            None => matches!(choice, "none" | "any") || fits(choice),
        });
        checks.require(
            term,
            valid,
            "List values or ranges of this term, as in: 5, 30, 60..90, none. Or enter: any",
        );
    }
    checks.finish()
}

/// Checks `terms` against the rules, except those that are the same in `before`.
pub(super) fn check_allowed(
    allowed: &Allowed,
    terms: &Terms,
    before: Option<&Terms>,
) -> Result<()> {
    let (mut checks, terms, before) = (Checks::default(), json!(terms), json!(before));
    for (term, rule) in allowed {
        if !before.is_object() || terms[term] != before[term] {
            let value = in_words(&terms[term]);
            let holds = choices(rule).any(|choice| choice == "any" || covers(choice, &value));
            checks.require(term, holds, format!("This product allows: {rule}."));
        }
    }
    checks.finish()
}

impl Product {
    /// Like [`check_allowed`]. Unless the product is unrestricted for this seller, a term without
    /// a rule must also have its default.
    pub(super) fn check_terms(
        &self,
        seller: &Actor,
        terms: &Terms,
        before: Option<&Terms>,
    ) -> Result<()> {
        check_allowed(&self.allowed, terms, before)?;
        if self.unrestricted_keys && seller.is_key && seller.is_vendor() {
            return Ok(());
        }
        let [terms, defaults] = [terms, &self.defaults].map(|it| json!(it));
        let (mut checks, before) = (Checks::default(), json!(before));
        let named = [&terms, &defaults].into_iter().filter_map(Value::as_object).flatten();
        // The cap on automatic refills is the vendor's, also on an unrestricted product.
        let is_fixed = |term: &str| match term {
            "refill_max" if !seller.is_vendor() && !terms[term].is_null() => {
                !self.allowed.contains_key(term)
            }
            _ => !self.may_vary(term),
        };
        for (term, _) in named.filter(|(term, _)| is_fixed(term)) {
            let (value, default) = (&terms[term], in_words(&defaults[term]));
            let is_kept = before.is_object() && *value == before[term];
            let is_default = value.is_null() == defaults[term].is_null()
                && (*value == defaults[term] || covers(&default, &in_words(value)));
            let message =
                format!("This product allows only its default: {default}. A rule can allow more.");
            checks.require(term, is_kept || is_default, message);
        }
        checks.finish()
    }

    /// The defaults, with the quantity and custom fields of a ticket where this item allows them.
    pub(crate) fn terms_after(&self, earlier: &Terms) -> Terms {
        let mut terms = self.defaults.clone();
        let mut fields = terms.fields.clone().unwrap_or_default();
        fields.extend(earlier.fields.clone().unwrap_or_default());
        for (term, value) in [
            ("seats", json!(earlier.seats)),
            ("machines", json!(earlier.machines)),
            ("fields", json!(earlier.fields.as_ref().and(Some(fields)))),
        ] {
            if !value.is_null()
                && self.may_vary(term)
                && let Ok(kept) = terms.patched([(term.to_owned(), value)].into_iter().collect())
                && kept.check_as_defaults().is_ok()
            {
                terms = kept;
            }
        }
        terms
    }

    /// Whether a seller has a choice about this term.
    pub(crate) fn may_vary(&self, term: &str) -> bool {
        self.unrestricted || self.allowed.contains_key(term)
    }
}

fn in_words(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn choices(rule: &str) -> impl Iterator<Item = &str> {
    rule.split(',').map(str::trim)
}

/// Numbers and periods are compared by size, dates in any spelling, and all else as text.
fn covers(choice: &str, value: &str) -> bool {
    let size = |text: &str| {
        let text = text.trim();
        text.parse().ok().or_else(|| Some(parse_duration(text).ok()?.as_millis()))
    };
    let (low, high) = choice.split_once("..").unwrap_or((choice, choice));
    match [low, value, high].map(size) {
        [Some(low), Some(value), Some(high)] => (low..=high).contains(&value),
        _ => choice == value || parse_date(choice).is_ok_and(|it| parse_date(value) == Ok(it)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_lists_values_and_ranges() {
        for (term, rule, good, bad) in [
            ("trial_days", "5, 30,60 , 90", json!(60), json!(31)),
            ("seats", "2 .. 10", json!(10), json!(null)),
            ("borrow", "1h..7d, none", json!("48h"), json!("8d")),
            ("expiration", "1-jan-2028", json!("2028-01-01"), json!("2028-01-02")),
            ("counting", "per-user", json!("per-user"), json!("unlimited")),
            ("development", "false, none", json!(null), json!(true)),
        ] {
            let allowed = [(term.into(), rule.into())].into();
            check_rules(&allowed).unwrap();
            let check =
                |value| check_allowed(&allowed, &parse(json!({term: value})).unwrap(), None);
            assert!(check(good).is_ok() && check(bad).is_err(), "{term}");
        }
    }

    #[test]
    fn a_rule_that_nothing_could_meet_is_refused() {
        for (term, rule) in [("seat", "1"), ("seats", "9..1"), ("seats", "1-9"), ("counting", "x")]
        {
            assert!(check_rules(&[(term.into(), rule.into())].into()).is_err(), "{term}: {rule}");
        }
    }
}
