//! Searching and paging through a list that the console has in full.

use serde::Deserialize;
use web::Problem;

use super::ROWS_MAX;
use crate::show;

const TEXT_BYTES_MAX: usize = 128;

/// A search text that the cluster accepts.
pub(super) fn text(typed: &str) -> Result<&str, Problem> {
    let too_long = || Problem::invalid(format!("Search for at most {TEXT_BYTES_MAX} bytes."));
    Some(typed.trim()).filter(|text| text.len() <= TEXT_BYTES_MAX).ok_or_else(too_long)
}

/// The query string of a list.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Search {
    q: String,
    /// From 1.
    page: usize,
}

/// One page of the matches.
pub(super) struct Found<'a, T> {
    pub(super) q: &'a str,
    pub(super) rows: Vec<&'a T>,
    pub(super) matches: usize,
    pub(super) page: usize,
    pub(super) pages: usize,
}

impl Search {
    /// The entries of which one of the `texts` contains the search text, in any case.
    pub(super) fn apply<'a, T: 'a, const N: usize>(
        &'a self,
        all: impl IntoIterator<Item = &'a T>,
        texts: impl Fn(&T) -> [&str; N],
    ) -> Found<'a, T> {
        let (q, wanted) = (self.q.trim(), self.q.trim().to_lowercase());
        let has = |text: &&str| wanted.is_empty() || text.to_lowercase().contains(&wanted);
        let found: Vec<&T> = all.into_iter().filter(|entry| texts(entry).iter().any(has)).collect();
        let (matches, pages) = (found.len(), found.len().div_ceil(ROWS_MAX).max(1));
        let page = self.page.clamp(1, pages);
        let rows = found.into_iter().skip((page - 1) * ROWS_MAX).take(ROWS_MAX).collect();
        Found { q, rows, matches, page, pages }
    }
}

impl<T> Found<'_, T> {
    /// Whether the list needs a search field.
    pub(super) fn is_partial(&self) -> bool {
        self.pages > 1 || !self.q.is_empty()
    }

    pub(super) fn previous(&self) -> String {
        self.query(self.page - 1)
    }

    pub(super) fn next(&self) -> String {
        self.query(self.page + 1)
    }

    fn query(&self, page: usize) -> String {
        show::query(&[("q", self.q), ("page", &page.to_string())])
    }
}
