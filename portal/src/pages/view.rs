//! Pages that show data: facts, text to copy, and tables.

use std::collections::BTreeMap;

use askama::Template;
use axum::response::IntoResponse;
use common::dates::{parse_date, show_date, show_end};
use serde::Serialize;
use serde_json::{Value, json};
use web::{Page, Prose};

use super::editor::Field;
use super::visit::{Reply, Visit};
use crate::domain::List;

/// The label and the field name of each column or fact.
pub(super) type Labels = &'static [(&'static str, &'static str)];

/// Label, address, and whether it is destructive.
type Button = (&'static str, String, bool);

#[derive(Template)]
#[template(path = "view.html")]
pub(super) struct View<'a> {
    visit: &'a Visit,
    title: String,
    /// The search box's placeholder, if there is one.
    pub search: &'static str,
    actions: Vec<(&'static str, String)>,
    dangers: Vec<(&'static str, String)>,
    /// Less common actions under headings, below the facts.
    groups: Vec<(&'static str, Vec<Button>)>,
    /// Label, address, and whether it is the current one.
    pub tabs: Vec<(String, String, bool)>,
    pub filters: Vec<Field>,
    pub errors: Vec<String>,
    pub notes: Vec<String>,
    /// Caption and text.
    pub copies: Vec<(&'static str, String)>,
    pub facts: Vec<(&'static str, Vec<(&'static str, Cell)>)>,
    pub metadata: BTreeMap<String, String>,
    tables: Vec<Table>,
}

impl<'a> View<'a> {
    pub(super) fn new(visit: &'a Visit, title: &str) -> Self {
        Self {
            visit,
            title: title.into(),
            search: "",
            actions: Vec::new(),
            dangers: Vec::new(),
            tabs: Vec::new(),
            filters: Vec::new(),
            notes: Vec::new(),
            errors: Vec::new(),
            groups: Vec::new(),
            metadata: BTreeMap::new(),
            copies: Vec::new(),
            facts: Vec::new(),
            tables: Vec::new(),
        }
    }

    /// A page that is one searchable table.
    pub(super) fn list(visit: &'a Visit, title: &str, table: Table) -> Self {
        Self { search: "Name", ..Self::new(visit, title) }.table(Table { title: "", ..table })
    }

    /// Adds a button, if it `applies`.
    pub(super) fn action(mut self, applies: bool, label: &'static str, path: &str) -> Self {
        self.actions.extend(applies.then(|| (label, path.into())));
        self
    }

    /// Adds a red button after all others, if it `applies`.
    pub(super) fn danger(mut self, applies: bool, label: &'static str, path: &str) -> Self {
        self.dangers.extend(applies.then(|| (label, path.into())));
        self
    }

    /// Moves the buttons that were added so far into a group.
    pub(super) fn grouped(mut self, heading: &'static str) -> Self {
        let actions = self.actions.drain(..).map(|(label, path)| (label, path, false));
        let dangers = self.dangers.drain(..).map(|(label, path)| (label, path, true));
        let buttons = Vec::from_iter(actions.chain(dangers));
        self.groups.extend((!buttons.is_empty()).then_some((heading, buttons)));
        self
    }

    pub(super) fn table(mut self, table: Table) -> Self {
        self.tables.push(table);
        self
    }

    pub(super) fn reply(&self) -> Reply {
        Ok(Page::new(&self.title, self).section(self.visit.section()).into_response())
    }
}

pub(super) struct Table {
    title: &'static str,
    columns: Vec<String>,
    rows: Vec<Vec<Cell>>,
    /// The address of further rows.
    next: Option<String>,
}

impl Table {
    /// The first cell of each row leads to `link`, if given, in which `{name}` is a field.
    pub(super) fn new(
        visit: &Visit,
        list: List<impl Serialize>,
        labels: Labels,
        link: &str,
    ) -> Self {
        let rows = list.items.iter().map(|item| {
            let row = json!(item);
            let mut cells: Vec<_> = labels.iter().map(|it| Cell::new(it.1, &row)).collect();
            let parts = link.split(['{', '}']).enumerate();
            cells[0].link = parts
                .map(|(at, part)| if at % 2 == 0 { part.into() } else { text(&row[part]) })
                .collect();
            cells
        });
        Self {
            title: "",
            columns: labels.iter().map(|it| it.0.into()).collect(),
            rows: rows.collect(),
            next: list.next.map(|next| visit.with("after", &next.to_string())),
        }
    }

    pub(super) fn of_report(report: &crate::reports::Table) -> Self {
        // Each amount names its currency.
        let columns = report.columns.iter().filter(|name| **name != "currency");
        let cells = |row: Value| columns.clone().map(|name| Cell::new(name, &row)).collect();
        Self {
            title: "",
            columns: columns.clone().map(|name| name.replace('_', " ")).collect(),
            rows: report.objects().map(cells).collect(),
            next: None,
        }
    }

    pub(super) fn titled(self, title: &'static str) -> Self {
        Self { title, ..self }
    }

    /// Leads to the list at `path` for further rows.
    pub(super) fn continued_at(self, path: String) -> Self {
        Self { next: self.next.map(|_| path), ..self }
    }
}

#[derive(Template)]
#[template(path = "cell.html")]
pub(super) struct Cell {
    text: String,
    class: &'static str,
    link: String,
}

impl askama::filters::HtmlSafe for Cell {}

impl Cell {
    fn new(field: &str, record: &Value) -> Self {
        let text = field_text(field, record);
        let class = match (field, text.as_str()) {
            (
                "status" | "delivery" | "state",
                "active" | "confirmed" | "delivered" | "converted",
            ) => "badge good",
            (
                "status" | "delivery" | "state",
                "canceled" | "issued" | "leaving" | "moving" | "pending",
            ) => "badge warn",
            ("status", "revoked" | "suspended" | "failed") => "badge bad",
            (_, "") => "",
            ("status" | "delivery" | "state" | "role", _) => "badge",
            _ => "",
        };
        Self { text, class, link: String::new() }
    }
}

/// The fields of `record` that have a value.
pub(super) fn facts(
    record: &impl Serialize,
    labels: impl IntoIterator<Item = (&'static str, &'static str)>,
) -> Vec<(&'static str, Cell)> {
    let record = json!(record);
    let facts = labels.into_iter().map(|(label, field)| (label, Cell::new(field, &record)));
    facts.filter(|(_, cell)| !cell.text.is_empty()).collect()
}

/// Like [`text`], but for money, times and ends. An end is shown as its last valid day.
fn field_text(field: &str, record: &Value) -> String {
    let value = &record[field];
    if let ("royalty" | "amount" | "price", Some(amount), Some(currency)) =
        (field, value.as_i64(), record["currency"].as_str())
    {
        return crate::money::show(amount.into(), currency);
    }
    match (field, value.as_str()) {
        ("expiration" | "maintenance_until", Some(end)) => {
            parse_date(end).map_or_else(|_| end.to_owned(), show_end)
        }
        ("fields" | "prices", _) => {
            let pairs = value.as_object().into_iter().flatten();
            Vec::from_iter(pairs.map(|(name, it)| format!("{name} = {}", text(it)))).join(", ")
        }
        ("offline_stations", _) if value == false => "no".into(),
        ("ends_on", Some(day)) => format!("{day} UTC"),
        ("text" | "reference", _) | (_, None) => text(value),
        (_, Some(stored)) => time(stored),
    }
}

/// Shows `2027-01-31T18:00:00Z` as `2027-01-31 18:00 UTC`, and any other text as it is.
pub(super) fn time(stored: &str) -> String {
    match parse_date(stored) {
        Ok(time) if show_date(time) == stored && stored.len() == 20 => {
            format!("{} {} UTC", &stored[..10], &stored[11..16])
        }
        _ => stored.to_owned(),
    }
}

pub(super) fn text(value: &Value) -> String {
    let parts: Vec<_> = match value {
        Value::Null | Value::Bool(false) => return String::new(),
        Value::Bool(true) => return "yes".into(),
        Value::Number(number) => return number.to_string(),
        Value::String(text) => return text.clone(),
        Value::Array(items) => items.iter().map(text).collect(),
        Value::Object(fields) => {
            let part = |(name, inner): (&String, &Value)| match field_text(name, value) {
                text if text.is_empty() => None,
                text if inner.is_object() => Some(format!("{name} ({text})")),
                text => Some(format!("{}: {text}", name.replace('_', " "))),
            };
            fields.iter().filter_map(part).collect()
        }
    };
    parts.join(", ")
}
