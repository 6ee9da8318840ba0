//! Importing and exporting sales. An import goes on when its browser has left.

use axum::Extension;
use axum::http::header;
use axum::response::{IntoResponse, Redirect};
use serde_json::json;
use tokio::sync::watch;

use super::editor::{Editor, Field, Kind};
use super::view::{Table, View};
use super::visit::{Reply, Visit};
use crate::domain::{DateOrder, List, SalesImported};
use crate::error::{Error, Result};

/// The latest import through this process's pages.
pub(super) type Latest = watch::Sender<Option<Job>>;

pub(super) enum Job {
    Running(String),
    Done(Result<SalesImported>),
}

pub(super) async fn start(Extension(latest): Extension<Latest>, visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let mut editor = Editor::new(&visit, "Import existing customers", "/customers");
    editor.explanation = "Each row of a CSV file becomes a ticket. It needs the columns `key`, \
                          `customer` and `item`, and can have `paid_through` and terms such as \
                          `seats`. No sale is booked and no mail is sent."
        .into();
    (editor.button, editor.initial) = ("Start", json!({"dry_run": true}));
    editor.links.push(("Export all tickets", "/export".into()));
    let fields = vec![
        Field::new(Kind::File, "file", "CSV file").hint("At most 8 MiB"),
        Field::text("date_order", "Date order")
            .among(DateOrder::ALL)
            .hint("For dates such as 03/04/2027"),
        Field::new(Kind::Flag, "dry_run", "Only check the file"),
    ];
    editor.add("", fields);
    let (file, options) = (editor.file("file")?.to_vec(), editor.input()?);
    if let Some(Job::Running(_)) =
        latest.send_replace(Some(Job::Running("Reading the file".into())))
    {
        editor.check::<()>(Err(Error::Busy("Another import is running.")))?;
    }
    let (portal, actor) = (visit.portal.clone(), visit.actor.clone());
    tokio::spawn(async move {
        let progress = |step| _ = latest.send_replace(Some(Job::Running(step)));
        let outcome = portal.import_sales(&actor, &file, options, progress).await;
        latest.send_replace(Some(Job::Done(outcome)));
    });
    Ok(Redirect::to("/import/result").into_response())
}

pub(super) async fn result(Extension(latest): Extension<Latest>, visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let mut view = View::new(&visit, "Import");
    match &*latest.borrow() {
        None => view.notes.push(
            "No import has run since the portal started. If one was interrupted, repeat it.".into(),
        ),
        Some(Job::Running(step)) => {
            view.notes.push(format!("{step}. You can leave this page."));
            return Ok(([(header::REFRESH, "1")], view.reply()?).into_response());
        }
        Some(Job::Done(Ok(outcome))) => {
            view.notes.extend(outcome.to_string().lines().map(Into::into))
        }
        Some(Job::Done(Err(Error::Invalid(errors)))) => {
            view.errors.push("Nothing was imported. Correct the file and upload it again.".into());
            let errors = List { items: errors.clone(), next: None };
            view = view.table(Table::new(
                &visit,
                errors,
                &[("Where", "field"), ("Error", "message")],
                "",
            ));
        }
        Some(Job::Done(Err(error))) => view.errors.push(error.to_string()),
    }
    view.action(true, "New import", "/import").reply()
}

pub(super) async fn export(visit: Visit) -> Reply {
    let csv = visit.begin().await?.export_sales().await?;
    Ok(web::download("sales.csv", "text/csv; charset=utf-8", csv))
}
