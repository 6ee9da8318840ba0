//! The list of tickets, and one ticket.

use common::terms::end_in_words;
use serde_json::{Value, json};

use super::terms::TERMS;
use super::view::{Labels, Table, View, facts};
use super::visit::{Reply, Visit};
use crate::domain::{Actor, Delivery, List, Right, Status, Ticket};

/// The list shows the first seven.
const FACTS: Labels = &[
    ("Item", "item"),
    ("Customer", "customer"),
    ("Order", "reference"),
    ("Status", "status"),
    ("License", "delivery"),
    ("Starts", "starts_on"),
    ("Valid through", "valid_through"),
    ("Cancel by", "cancel_by"),
    ("Canceled", "canceled_on"),
    ("Revoked", "revoked_on"),
    ("License name", "product"),
    ("Reseller", "reseller"),
    ("Person", "user"),
    ("Group", "group"),
    ("Group admins only", "admins_only"),
];

pub(super) fn may_sell(actor: &Actor) -> bool {
    actor.is_admin() || !actor.user.may_create.is_empty()
}

pub(super) fn table(visit: &Visit, tickets: List<Ticket>) -> Table {
    let rows = List { items: tickets.items.iter().map(with_end).collect(), next: tickets.next };
    Table::new(visit, rows, &FACTS[..7], "/tickets/{id}")
}

fn with_end(ticket: &Ticket) -> Value {
    let mut row = json!(ticket);
    if ticket.status != Status::Revoked
        && let Ok((sold, model)) = ticket.sold()
    {
        row["valid_through"] = end_in_words(sold.expiration_ms, model.usage_period_ms).into();
    }
    row
}

pub(super) async fn list(visit: Visit) -> Reply {
    let tickets = visit.begin().await?.tickets(&visit.filter).await?;
    let is_new = tickets.items.is_empty() && visit.uri.query().is_none() && visit.actor.is_admin();
    let mut view = View::list(&visit, "Tickets", table(&visit, tickets));
    view.search = "Ticket, order or customer";
    if is_new {
        let steps = "To make a first sale, run `trine-portal import VENDOR_DIR` once, then add a \
                     product, a customer and a ticket.";
        view.notes.push(steps.into());
    }
    view.tabs.push(("all".into(), visit.with("status", ""), visit.filter.status.is_none()));
    for status in Status::ALL {
        let path = visit.with("status", &status.to_string());
        view.tabs.push((status.to_string(), path, visit.filter.status == Some(*status)));
    }
    view.action(true, "Upload receipt or report", "/upload")
        .action(may_sell(&visit.actor), "New ticket", "/tickets/new")
        .reply()
}

pub(super) async fn show(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let (ticket, periods) = (tx.ticket(id).await?, tx.periods(id, &visit.filter).await?);
    drop(tx);
    let mut view = View::new(&visit, &format!("{} for {}", ticket.item, ticket.customer));
    view.copies.push(("Ticket", ticket.code.clone()));
    if is_valid(&ticket) && ticket.delivery == Delivery::Open {
        let portal = visit.site.address();
        let command = format!("trine license activate {} --portal {portal}", ticket.code);
        view.copies.push(("Activate it on the cluster", command));
    }
    view.facts.push(("Sale", facts(&with_end(&ticket), FACTS.iter().copied())));
    let terms = TERMS.iter().filter(|term| term.0 != "expiration").map(|term| (term.2, term.0));
    view.facts.push(("Terms", facts(&ticket.terms, terms)));
    if !periods.items.is_empty() {
        let columns = &[
            ("From", "starts_on"),
            ("To", "ends_on"),
            ("Renewed", "renewed_on"),
            ("Seats", "seats"),
        ];
        view = view.table(Table::new(&visit, periods, columns, "").titled("Subscription periods"));
    }
    if ticket.delivery != Delivery::Open {
        let revisions = visit.portal.revisions(&visit.actor, id).await?;
        view = view.table(Table::of_report(&revisions).titled("Issued licenses"));
    }
    with_actions(view, &visit.actor, &ticket).reply()
}

fn is_valid(ticket: &Ticket) -> bool {
    matches!(ticket.status, Status::Active | Status::Canceled)
}

fn with_actions<'a>(view: View<'a>, actor: &Actor, ticket: &Ticket) -> View<'a> {
    let Ticket { id, status, terms, .. } = ticket;
    let at = |action| format!("/tickets/{id}/{action}");
    let may = |right| actor.may(right, ticket.product_group_id) && *status != Status::Revoked;
    let (valid, issued) = (is_valid(ticket), ticket.delivery != Delivery::Open);
    let counts = terms.units.or(terms.devices).is_some();
    let may_cancel = may(Right::Cancel) && ticket.ends_on.is_some();
    view.action(valid, if issued { "Reissue" } else { "Activate offline" }, &at("activate"))
        .action(issued, "Download license", &at("license"))
        .action(ticket.delivery == Delivery::Issued, "Upload receipt", "/upload")
        .action(actor.is_manager(), "Assign", &at("assign"))
        .action(
            may(Right::Create) && (valid || ticket.ends_on.is_none()),
            "Change terms",
            &at("terms"),
        )
        .action(
            may(Right::Create) && valid,
            if counts { "Refill" } else { "Allow emergency" },
            &at("refill"),
        )
        .action(may_cancel && *status == Status::Active, "Cancel subscription", &at("cancel"))
        .action(may_cancel && *status == Status::Canceled, "Resume subscription", &at("resume"))
        .action(may(Right::Revoke), "Revoke", &at("revoke"))
        .action(actor.is_admin(), "History", &format!("/audit?subject=ticket/{id}"))
}
