//! The list of public trials, and the form that extends a trial.

use super::editor::{Field, Kind};
use super::sales::{UPDATED, open, path};
use super::view::{Labels, Table, View};
use super::visit::{Reply, Visit};

const COLUMNS: Labels = &[
    ("Item", "item"),
    ("User", "customer"),
    ("Machine", "machine"),
    ("Started", "created_at"),
    ("Ends", "ends_at"),
    ("State", "state"),
    ("Bought ticket", "bought_ticket_id"),
];

pub(super) async fn list(visit: Visit) -> Reply {
    let mut tx = visit.begin().await?;
    let table = Table::new(&visit, tx.trials(&visit.filter).await?, COLUMNS, "/tickets/{id}");
    let (mut view, totals) = (View::list(&visit, "Public trials", table), tx.trial_totals().await?);
    view.search = "Email, machine or item";
    view.facts.push((
        "In all",
        super::view::facts(&totals, [("Started", "started"), ("Converted", "converted")]),
    ));
    view.reply()
}

pub(super) async fn extend(visit: Visit) -> Reply {
    let (mut tx, ticket, mut editor) = open(&visit, "Extend").await?;
    editor.button = "Extend trial";
    let days = Field::new(Kind::Number, "days", "Days to add");
    editor.add("", vec![days.hint("From its end or, if that has passed, from now")]);
    let input = editor.input()?;
    editor.check(tx.extend_trial(ticket.id, input).await)?;
    visit.commit(tx, &path(&ticket), UPDATED).await
}
