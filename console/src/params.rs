//! A page's query string: its search text, filters, sort orders and page numbers.
//!
//! Links and forms change one parameter and keep the others. A live update requests the same
//! address again, so it keeps them all.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use web::Problem;

use crate::show;

const PARAMS_MAX: usize = 64;
/// Enough for the 128 characters that a text field takes.
const VALUE_BYTES_MAX: usize = 512;
/// The longest text that the cluster searches for.
const NAME_BYTES_MAX: usize = 128;

/// With sort orders and page numbers, the only parameters that links and forms pass on.
const FILTERS: &[&str] = &[
    "fields", "from", "license", "name", "only", "period", "product", "project", "q", "through",
    "user", "vendor", "zone",
];

pub(crate) struct Params {
    pairs: Vec<(String, String)>,
    /// The parameter `q` in lower case.
    search: String,
}

/// The parameters that a form passes on.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% for pair in pairs %}<input type="hidden" name="{{ pair.0 }}" value="{{ pair.1 }}">{% endfor %}"#
)]
pub(crate) struct HiddenFields<'a> {
    pairs: Vec<(&'a str, &'a str)>,
}

impl HtmlSafe for HiddenFields<'_> {}

impl<S: Send + Sync> FromRequestParts<S> for Params {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::parse(parts.uri.query().unwrap_or_default())
    }
}

impl Params {
    pub(crate) fn parse(query: &str) -> Result<Self, Problem> {
        let pairs: Vec<(String, String)> =
            url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let is_long = |(name, value): &(String, String)| {
            name.len() > VALUE_BYTES_MAX || value.len() > VALUE_BYTES_MAX
        };
        if pairs.len() > PARAMS_MAX || pairs.iter().any(is_long) {
            return Err(Problem::invalid(format!(
                "An address may have {PARAMS_MAX} parameters of {VALUE_BYTES_MAX} bytes each."
            )));
        }
        let mut params = Self { pairs, search: String::new() };
        params.search = params.get("q").to_lowercase();
        Ok(params)
    }

    /// Empty if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.pairs.iter().find(|pair| pair.0 == name).map_or("", |pair| pair.1.trim())
    }

    /// A parameter that is sent to the cluster as a name or a search text.
    pub(crate) fn name(&self, name: &str) -> Result<&str, Problem> {
        let too_long = || Problem::invalid(format!("Search for at most {NAME_BYTES_MAX} bytes."));
        Some(self.get(name)).filter(|text| text.len() <= NAME_BYTES_MAX).ok_or_else(too_long)
    }

    pub(crate) fn is_search(&self) -> bool {
        !self.search.is_empty()
    }

    /// Whether one of the texts contains the search text, in any case.
    pub(crate) fn finds(&self, texts: &[&str]) -> bool {
        !self.is_search() || texts.iter().any(|text| text.to_lowercase().contains(&self.search))
    }

    /// The query string with another filter or order. Every table returns to its first page.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let mut pairs = self.keep(|other| survives(other, name));
        pairs.push((name, value));
        show::query(&pairs)
    }

    /// The query string with another page of one table.
    pub(crate) fn with_page(&self, name: &str, value: &str) -> String {
        let mut pairs = self.keep(|other| other != name);
        pairs.push((name, value));
        show::query(&pairs)
    }

    /// The query string without sort orders and page numbers.
    pub(crate) fn filters(&self) -> String {
        show::query(&self.keep(|name| !is_sort(name) && !is_position(name)))
    }

    /// For a form that sets one filter.
    pub(crate) fn fields_except(&self, name: &str) -> HiddenFields<'_> {
        HiddenFields { pairs: self.keep(|other| survives(other, name)) }
    }

    /// For a form that sets all filters.
    pub(crate) fn sort_fields(&self) -> HiddenFields<'_> {
        HiddenFields { pairs: self.keep(is_sort) }
    }

    fn keep(&self, is_kept: impl Fn(&str) -> bool) -> Vec<(&str, &str)> {
        let pairs = self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let is_known = |name: &str| FILTERS.contains(&name) || is_sort(name) || is_position(name);
        pairs.filter(|pair| is_known(pair.0) && is_kept(pair.0)).collect()
    }
}

/// Whether a parameter is kept when another changes. A search in all `fields` makes the leader
/// read every lease, so it lasts only until the next search.
fn survives(name: &str, changed: &str) -> bool {
    name != changed && !is_position(name) && (name, changed) != ("fields", "q")
}

fn is_sort(name: &str) -> bool {
    name.ends_with(".sort")
}

fn is_position(name: &str) -> bool {
    name == "cursor" || name.ends_with(".page")
}

#[cfg(test)]
mod tests {
    use super::Params;

    #[test]
    fn a_search_in_all_fields_survives_sorting_but_not_the_next_search() {
        let Ok(params) = Params::parse("q=berg&fields=all") else { panic!("a short query") };
        assert!(params.with("holders.sort", "user").contains("fields=all"));
        assert_eq!(params.with("q", "anna"), "q=anna");
        assert_eq!(params.fields_except("q").to_string(), "");
    }
}
