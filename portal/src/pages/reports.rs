//! Billing reports as a page, CSV or JSON.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::IntoResponse;

use super::editor::Field;
use super::editor::Kind::{Date, Text};
use super::view::{Table, View};
use super::visit::{Reply, Visit, query};
use crate::error::{Error, parse};
use crate::reports::Kind;

pub(super) const FIRST: &str = "/reports/renewals";
const ROWS_MAX: usize = 500;

pub(super) async fn show(Path(slug): Path<String>, visit: Visit) -> Reply {
    let kind: Kind = parse(slug.as_str().into()).map_err(|_| Error::NotFound("report"))?;
    let mut parameters: BTreeMap<String, String> = query(&visit.uri)?;
    let format = parameters.remove("format").unwrap_or_default();
    let filter = parse(serde_json::json!(parameters))?;
    let report = visit.portal.report(&visit.actor, kind, &filter).await;
    let file =
        |media, text: String| Ok(web::download(&format!("{slug}.{format}"), media, text.into()));
    match format.as_str() {
        "csv" => return file("text/csv; charset=utf-8", report?.csv()),
        "json" => return file("application/json", report?.json().to_string()),
        _ => {}
    }

    let mut view = View::new(&visit, "Reports");
    for other in Kind::ALL.iter() {
        let path = format!("/reports/{}", other.slug());
        view.tabs.push((other.title().into(), path, other.slug() == slug));
    }
    let mut fields = match kind {
        Kind::Subscriptions => vec![(Date, "day", "Day")],
        _ => vec![(Date, "from", "From"), (Date, "to", "To")],
    };
    fields.extend([(Text, "customer", "Customer"), (Text, "item", "Item")]);
    for (kind, name, label) in fields {
        let mut field = Field::new(kind, name, label).filled(parameters.remove(name));
        if let Err(Error::Invalid(errors)) = &report {
            field.error =
                errors.iter().filter(|it| it.field == name).map(|it| &*it.message).collect();
        }
        view.filters.push(field);
    }
    let mut report = match report {
        Err(error) if view.filters.iter().any(|field| !field.error.is_empty()) => {
            return Ok((error.status(), view.reply()?).into_response());
        }
        other => other?,
    };
    view.notes.append(&mut report.notes);
    if report.rows.len() > ROWS_MAX {
        let rows = report.rows.len();
        view.notes
            .push(format!("This page shows {ROWS_MAX} of {rows} rows. CSV and JSON have all."));
        report.rows.truncate(ROWS_MAX);
    }
    view.action(true, "CSV", &visit.with("format", "csv"))
        .action(true, "JSON", &visit.with("format", "json"))
        .table(Table::of_report(&report))
        .reply()
}
