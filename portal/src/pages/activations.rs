//! A ticket's clusters and machines, and the forms that move it.

use serde_json::{Value, json};

use super::editor::{Editor, Field, Kind};
use super::view::{Labels, Table, View, facts};
use super::visit::{Reply, Visit};
use super::{licenses, sales};
use crate::domain::{Activation, List, Ticket};

const FACTS: Labels = &[
    ("Name", "name"),
    ("Kind", "kind"),
    ("State", "state"),
    ("License", "delivery"),
    ("Activated", "activated_at"),
    ("Last contact", "contact_at"),
    ("Ended", "ended_at"),
    ("Copies", "copies"),
];
const COPIES: Labels = &[
    ("Name", "name"),
    ("First contact", "first_contact_at"),
    ("Last contact", "contact_at"),
    ("Refused", "refused"),
];

pub(super) fn table(visit: &Visit, sites: List<Activation>) -> Table {
    let rows = List { items: sites.items.iter().map(row).collect(), next: None };
    Table::new(visit, rows, FACTS, "/activations/{id}")
}

fn row(site: &Activation) -> Value {
    let mut row = json!(site);
    row["name"] = name(site).into();
    if site.account.is_some() {
        row["kind"] = "hosted".into();
    }
    row["copies"] = json!(Some(site.copies.len()).filter(|count| *count > 1));
    if !site.is_in_use() {
        row["delivery"] = Value::Null;
    }
    row
}

fn name(site: &Activation) -> &str {
    site.name.as_deref().filter(|name| !name.is_empty()).unwrap_or(&site.cluster)
}

pub(super) async fn show(visit: Visit) -> Reply {
    let mut tx = visit.begin().await?;
    let site = tx.shown_activation(visit.id()?).await?;
    let ticket = tx.ticket(site.ticket_id).await?;
    let at = |action| format!("/activations/{}/{action}", site.id);
    let mut view =
        View::new(&visit, &format!("{} for {} on {}", ticket.item, ticket.customer, name(&site)));
    view.facts.push(("Activation", facts(&row(&site), FACTS.iter().copied())));
    let is_local = site.kind.is_local();
    let (on_site, is_seen) = (
        site.account.is_none() && (ticket.terms.hosted.is_none() || !site.is_in_use()),
        tx.sees_site(&site).await?,
    );
    let has_borrows = ticket.borrowed.iter().any(|it| it.activation_id == site.id);
    let may_free = on_site
        && (site.is_in_use() || has_borrows)
        && (is_local || visit.actor.moves_freely(&ticket));
    if site.copies.len() > 1 {
        let copies = List { items: site.copies.clone(), next: None };
        view = view.table(Table::new(&visit, copies, COPIES, "").titled("Copies of this machine"));
    }
    if is_seen {
        view = view.table(Table::of_report(&tx.revisions(&site).await?).titled("Issued licenses"));
    }
    view.action(true, "Ticket", &sales::path(&ticket))
        .action(on_site && is_seen, "Download license", &at("license"))
        .danger(
            may_free,
            if is_local { "Free lost machine" } else { "Record as destroyed" },
            &at("free"),
        )
        .reply()
}

pub(super) async fn download(visit: Visit) -> Reply {
    let mut tx = visit.portal.write(&visit.actor).await?;
    let site = tx.activation(visit.id()?).await?;
    let activated = tx.activation_license(site.id).await?;
    licenses::deliver(tx, site.ticket_id, activated).await
}

pub(super) async fn start_move(visit: Visit) -> Reply {
    let (mut tx, ticket, mut editor) = sales::open(&visit, "Move").await?;
    (editor.button, editor.destructive) = ("Move", true);
    editor.explanation = "The license stops on its present cluster at the next sync. When that \
                          cluster's receipt arrives, another can activate the ticket."
        .into();
    editor.explanation.push_str(&cost(&visit, &ticket));
    if visit.actor.moves_freely(&ticket) {
        editor.add("", used(&ticket));
        let cluster = tx.activations_in_use(ticket.id).await?.pop();
        editor
            .links
            .extend(cluster.map(|it| ("It was destroyed", format!("/activations/{}/free", it.id))));
    }
    let input = editor.input()?;
    editor.check(tx.move_ticket(ticket.id, input).await)?;
    visit.commit(tx, &sales::path(&ticket), "Started the move.").await
}

pub(super) async fn free(visit: Visit) -> Reply {
    let mut tx = visit.begin().await?;
    let site = tx.shown_activation(visit.id()?).await?;
    let ticket = tx.ticket(site.ticket_id).await?;
    let title = format!("Take {} for {} from {}", ticket.item, ticket.customer, name(&site));
    let mut editor = Editor::new(&visit, &title, &sales::path(&ticket));
    editor.destructive = true;
    if site.kind.is_local() {
        editor.button = "Free lost machine";
        editor.explanation =
            "Another machine can then activate the ticket. If you still have this \
                              one, run `trine local deactivate` on it instead."
                .into();
        editor.explanation.push_str(&cost(&visit, &ticket));
    } else {
        editor.button = "Record as destroyed";
        editor.explanation = "Another cluster can then activate the ticket. If this one still \
                              exists, it keeps its license until it syncs. Seats that are borrowed \
                              from it no longer count."
            .into();
        editor.add("", used(&ticket));
    }
    let input = editor.input()?;
    editor.check(tx.free_activation(site.id, input).await)?;
    visit.commit(tx, &sales::path(&ticket), "The ticket can be activated elsewhere.").await
}

fn cost(visit: &Visit, ticket: &Ticket) -> String {
    match visit.actor.moves_freely(ticket) {
        true => String::new(),
        false => format!(" This uses one move. Moves left: {}.", ticket.moves_left()),
    }
}

/// Fields for what the old cluster has used of the ticket's totals.
fn used(ticket: &Ticket) -> Vec<Field> {
    let field = |name, label| {
        Field::new(Kind::Number, name, label).hint("On the old cluster; the new one gets the rest")
    };
    let fields = [
        ticket.terms.units.map(|_| field("used.units", "Units used")),
        ticket.terms.devices.map(|_| field("used.devices", "Devices issued or drawn")),
        ticket.terms.emergencies.map(|_| field("used.emergencies", "Emergency starts used")),
    ];
    fields.into_iter().flatten().collect()
}
