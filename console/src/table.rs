//! Tables that are sorted and paged on the server.
//!
//! A page declares a table's columns in the order of its template's cells. The parameter
//! `ID.sort=COLUMN` or `ID.sort=-COLUMN` sorts all rows, and `ID.page` selects a page of them.

use std::cmp::Reverse;

use askama::Template;
use askama::filters::HtmlSafe;

use crate::pages::ROWS_MAX;
use crate::params::Params;

pub(crate) struct Table<'a, T> {
    /// Also the id of the element that its links scroll to.
    id: &'static str,
    params: &'a Params,
    headings: Vec<Heading>,
    rows: Vec<T>,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Plain,
    Number,
    Gauge,
}

struct Heading {
    title: &'static str,
    is_number: bool,
    /// The value of `aria-sort`, or empty.
    order: &'static str,
    /// The query string after a click.
    query: String,
}

#[derive(Template)]
#[template(path = "table_head.html")]
pub(crate) struct Head<'a> {
    id: &'a str,
    headings: &'a [Heading],
    has_actions: bool,
}

impl HtmlSafe for Head<'_> {}

/// Renders as a footer, or as nothing if all rows fit on one page.
#[derive(Template)]
#[template(path = "table_paging.html")]
pub(crate) struct Paging<'a> {
    id: &'a str,
    first: usize,
    last: usize,
    total: usize,
    previous: Option<String>,
    next: Option<String>,
}

impl HtmlSafe for Paging<'_> {}

/// The column that a table is sorted by, after `-` if the order is descending.
pub(crate) fn sort_of<'a>(id: &str, params: &'a Params) -> &'a str {
    params.get(&format!("{id}.sort"))
}

impl<'a, T: Copy> Table<'a, T> {
    /// Rows keep this order until a column is chosen, and also if they are equal in that column.
    pub(crate) fn new(
        id: &'static str,
        params: &'a Params,
        rows: impl IntoIterator<Item = T>,
    ) -> Self {
        Self { id, params, headings: Vec::new(), rows: rows.into_iter().collect() }
    }

    /// A column of names. Case is ignored, `ws-9` precedes `ws-10`, and empty cells are last.
    pub(crate) fn text<S: AsRef<str>>(self, title: &'static str, text: impl Fn(T) -> S) -> Self {
        self.add_text(title, &|row| text(row).as_ref().to_owned())
    }

    fn add_text(self, title: &'static str, text: &dyn Fn(T) -> String) -> Self {
        let mut table = self.column(title, |row| natural_key(&text(row)));
        if table.headings.last().is_some_and(|it| !it.order.is_empty()) {
            table.rows.sort_by_cached_key(|row| text(*row).is_empty());
        }
        table
    }

    /// A column of dates or states.
    pub(crate) fn column<K: Ord>(self, title: &'static str, key: impl Fn(T) -> K) -> Self {
        self.add(title, Kind::Plain, &key)
    }

    /// A column that is aligned to the right. The first click puts the largest value first.
    pub(crate) fn number<K: Ord>(self, title: &'static str, key: impl Fn(T) -> K) -> Self {
        self.add(title, Kind::Number, &key)
    }

    /// The same for a number after a bar, which is aligned to the left.
    pub(crate) fn gauge<K: Ord>(self, title: &'static str, key: impl Fn(T) -> K) -> Self {
        self.add(title, Kind::Gauge, &key)
    }

    /// A number column for hours and shares. Floats that are not negative have the order of their bits.
    pub(crate) fn decimal(self, title: &'static str, key: impl Fn(T) -> f64) -> Self {
        self.number(title, |row| key(row).abs().to_bits())
    }

    /// With a trait object, columns of one type share the compiled sort.
    fn add<K: Ord>(mut self, title: &'static str, kind: Kind, key: &dyn Fn(T) -> K) -> Self {
        let words = title.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
        let ascending = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
        let descending = format!("-{ascending}");
        let chosen = sort_of(self.id, self.params);
        let order = if chosen == ascending {
            self.rows.sort_by_cached_key(|row| key(*row));
            "ascending"
        } else if chosen == descending {
            self.rows.sort_by_cached_key(|row| Reverse(key(*row)));
            "descending"
        } else {
            ""
        };
        // The second click reverses the order, and the third restores the table's own.
        let (first, second) =
            if kind == Kind::Plain { (ascending, descending) } else { (descending, ascending) };
        let next = match order {
            "" => first,
            _ if chosen == first => second,
            _ => String::new(),
        };
        let query = self.params.with(&format!("{}.sort", self.id), &next);
        self.headings.push(Heading { title, is_number: kind == Kind::Number, order, query });
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn is_sorted(&self) -> bool {
        self.headings.iter().any(|heading| !heading.order.is_empty())
    }

    /// The rows of the selected page.
    pub(crate) fn rows(&self) -> &[T] {
        self.rows.chunks(ROWS_MAX).nth(self.page() - 1).unwrap_or_default()
    }

    pub(crate) fn head(&self) -> Head<'_> {
        Head { id: self.id, headings: &self.headings, has_actions: false }
    }

    /// With a last column for buttons.
    pub(crate) fn head_with_actions(&self) -> Head<'_> {
        Head { has_actions: true, ..self.head() }
    }

    pub(crate) fn paging(&self) -> Paging<'_> {
        let (page, total) = (self.page(), self.rows.len());
        let link =
            |page: usize| self.params.with_page(&format!("{}.page", self.id), &page.to_string());
        Paging {
            id: self.id,
            first: (page - 1) * ROWS_MAX + 1,
            last: total.min(page * ROWS_MAX),
            total,
            previous: (page > 1).then(|| link(page - 1)),
            next: (page * ROWS_MAX < total).then(|| link(page + 1)),
        }
    }

    /// From 1.
    fn page(&self) -> usize {
        let page = self.params.get(&format!("{}.page", self.id)).parse::<usize>();
        page.unwrap_or(1).clamp(1, self.rows.len().div_ceil(ROWS_MAX).max(1))
    }
}

/// The text in lower case, with each number padded to the same width.
fn natural_key(text: &str) -> Vec<u8> {
    const DIGITS: usize = 20;
    let mut key = Vec::new();
    let text = text.to_lowercase();
    for run in text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            key.resize(key.len() + DIGITS.saturating_sub(run.len()), b'0');
        }
        key.extend_from_slice(run);
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(query: &str) -> Vec<&'static str> {
        let params = Params::parse(query).unwrap();
        let table = Table::new("t", &params, ["ws-10", "", "Zoe", "ws-9", "adam"]);
        table.text("Name", |name| name).rows().to_vec()
    }

    fn numbers(query: &str) -> Vec<usize> {
        let params = Params::parse(query).unwrap();
        Table::new("t", &params, 0..102).number("Seats for 95%", |it: usize| it).rows().to_vec()
    }

    #[test]
    fn names_sort_by_their_numbers_and_empty_ones_are_last() {
        assert_eq!(names("t.sort=name"), ["adam", "ws-9", "ws-10", "Zoe", ""]);
        assert_eq!(names("t.sort=-name"), ["Zoe", "ws-10", "ws-9", "adam", ""]);
        assert_eq!(names("t.sort=unknown&other.sort=name"), names(""));
    }

    #[test]
    fn sorting_covers_all_pages() {
        assert_eq!(numbers("t.sort=-seats-for-95")[..3], [101, 100, 99]);
        assert_eq!(numbers("t.sort=-seats-for-95&t.page=3"), [1, 0]);
    }

    #[test]
    fn a_page_that_does_not_exist_is_the_nearest_one() {
        assert_eq!(numbers("t.page=99"), [100, 101]);
        assert_eq!(numbers("t.page=0"), numbers("t.page=x"));
    }
}
