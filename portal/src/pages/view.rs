//! Pages that show data: facts, text to copy, and tables.

use askama::Template;
use axum::response::IntoResponse;
use common::dates::{parse_date, show_end};
use serde::Serialize;
use serde_json::{Value, json};
use web::{Page, Prose};

use super::editor::Field;
use super::visit::{Reply, Visit};
use crate::domain::List;

/// The label and the field name of each column or fact.
pub(super) type Labels = &'static [(&'static str, &'static str)];

#[derive(Template)]
#[template(path = "view.html")]
pub(super) struct View<'a> {
    visit: &'a Visit,
    title: String,
    /// The search box's placeholder, if there is one.
    pub search: &'static str,
    actions: Vec<(&'static str, String)>,
    /// Label, address, and whether it is the current one.
    pub tabs: Vec<(String, String, bool)>,
    pub filters: Vec<Field>,
    pub notes: Vec<String>,
    /// Caption and text.
    pub copies: Vec<(&'static str, String)>,
    pub facts: Vec<(&'static str, Vec<(&'static str, Cell)>)>,
    tables: Vec<Table>,
}

impl<'a> View<'a> {
    pub(super) fn new(visit: &'a Visit, title: &str) -> Self {
        Self {
            visit,
            title: title.into(),
            search: "",
            actions: Vec::new(),
            tabs: Vec::new(),
            filters: Vec::new(),
            notes: Vec::new(),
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
    /// The first cell of each row leads to `link`, if given, in which `{id}` is the row's id.
    pub(super) fn new(
        visit: &Visit,
        list: List<impl Serialize>,
        labels: Labels,
        link: &str,
    ) -> Self {
        let rows = list.items.iter().map(|item| {
            let row = json!(item);
            let mut cells: Vec<_> = labels.iter().map(|it| Cell::new(it.1, &row[it.1])).collect();
            cells[0].link = link.replace("{id}", &text(&row["id"]));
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
        let cells = |row| std::iter::zip(&report.columns, row).map(|it| Cell::new(it.0, it.1));
        Self {
            title: "",
            columns: report.columns.iter().map(|name| name.replace('_', " ")).collect(),
            rows: report.rows.iter().map(|row| cells(row).collect()).collect(),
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
    fn new(field: &str, value: &Value) -> Self {
        let text = field_text(field, value);
        let class = match (field, text.as_str()) {
            ("status" | "delivery", "active" | "confirmed") => "badge good",
            ("status" | "delivery", "canceled" | "issued") => "badge warn",
            ("status", "revoked") => "badge bad",
            ("status" | "delivery" | "role", _) => "badge",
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
    let facts = labels.into_iter().map(|(label, field)| (label, Cell::new(field, &record[field])));
    facts.filter(|(_, cell)| !cell.text.is_empty()).collect()
}

/// Like [`text`], but an end is shown as its last valid day, with the zone.
fn field_text(field: &str, value: &Value) -> String {
    match (field, value.as_str()) {
        ("expiration" | "maintenance_until", Some(end)) => {
            parse_date(end).map_or_else(|_| end.to_owned(), show_end)
        }
        ("ends_on", Some(day)) => format!("{day} UTC"),
        _ => text(value),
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
            let part = |(name, value): (&String, &Value)| match field_text(name, value) {
                text if text.is_empty() => None,
                text if value.is_object() => Some(format!("{name} ({text})")),
                text => Some(format!("{}: {text}", name.replace('_', " "))),
            };
            fields.iter().filter_map(part).collect()
        }
    };
    parts.join(", ")
}
