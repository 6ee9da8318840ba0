//! A seller's start page: a search, what needs attention, and recent activity.

use serde::Serialize;
use serde_json::{Value, json};

use super::view::{Labels, Table, View, field_text};
use super::visit::{Reply, Visit};
use super::{catalog, customers, history, tickets};
use crate::db::Tx;
use crate::domain::{Filter, List, OVERVIEW_ROWS_MAX};
use crate::error::Result;

/// Of each kind of problem, and of the customers and products that a search finds.
const ROWS: usize = 5;
const ACTIVITY_ROWS: usize = 10;
const PROBLEMS: Labels = &[
    ("What", "subject"),
    ("Customer", "customer"),
    ("Order", "reference"),
    ("Problem", "problem"),
];

/// Customers start with their licenses.
pub(super) async fn start(visit: Visit) -> Reply {
    if !visit.actor.is_seller() {
        tickets::list(visit).await
    } else if visit.filter.search_text().is_some() {
        search(visit).await
    } else {
        home(visit).await
    }
}

pub(super) async fn all(visit: Visit) -> Reply {
    if !visit.actor.is_seller() {
        return tickets::list(visit).await;
    }
    let problems = problems(&visit, &mut visit.begin().await?, OVERVIEW_ROWS_MAX).await?;
    View::new(&visit, "Needs attention").table(problems).reply()
}

async fn home(visit: Visit) -> Reply {
    let mut tx = visit.begin().await?;
    let mut view = View::new(&visit, "Home");
    view.search = tickets::SEARCH;
    let one = Filter { limit: Some(1), ..Filter::default() };
    if visit.actor.is_admin() && tx.tickets(&one).await?.items.is_empty() {
        let steps = "To make a first sale, run `trine-portal import VENDOR_DIR` once, then add \
                     a product, a customer and a ticket. Your name and logo go under Settings.";
        view.notes.push(steps.into());
    }
    let problems = problems(&visit, &mut tx, ROWS).await?;
    let activity = history::of_sales(&visit, tx.latest_sales(None, ACTIVITY_ROWS).await?, true);
    view.action(true, "To invoice", "/reports/invoice")
        .action(tickets::may_sell(&visit.actor), "New ticket", "/tickets/new")
        .table(problems.titled("Needs attention"))
        .table(activity.titled("Recent activity").when_empty("Sales and changes appear here."))
        .reply()
}

async fn search(visit: Visit) -> Reply {
    let mut tx = visit.begin().await?;
    let few = Filter { q: visit.filter.q.clone(), limit: Some(ROWS as i64), ..Filter::default() };
    let (buyers, items) = (tx.customers(&few).await?, tx.products(&few).await?);
    let sold = tx.tickets(&visit.filter).await?;
    let query = visit.uri.query().unwrap_or_default();
    let mut view = View::new(&visit, "Search results");
    view.search = tickets::SEARCH;
    if !buyers.items.is_empty() {
        let table = Table::new(&visit, buyers, customers::COLUMNS, "/customers/{id}");
        view = view.table(table.titled("Customers").continued_at(format!("/customers?{query}")));
    }
    if !items.items.is_empty() {
        let table = Table::new(&visit, items, &catalog::COLUMNS[..3], "/tickets?product_id={id}");
        view = view.table(table.titled("Products").continued_at(format!("/products?{query}")));
    }
    let table = tickets::table(&visit, &mut tx, sold).await?.stacked();
    view.table(table.titled("Tickets").continued_at(format!("/tickets?{query}"))).reply()
}

/// Up to `rows` problems of each kind, faults first. Each leads to the page that resolves it.
async fn problems(visit: &Visit, tx: &mut Tx, rows: usize) -> Result<Table> {
    let overview = tx.overview(OVERVIEW_ROWS_MAX.min(rows + 1)).await?;
    let is_admin = visit.actor.is_admin();
    let undelivered = (is_admin && tx.has_undelivered_messages().await?).then(|| {
        let problem = "Some mail or webhook events of the last day did not arrive";
        json!({"subject": "Outbox", "subject_link": "/messages", "problem": problem})
    });
    let kinds = [
        describe(&overview.clusters, |it| {
            let field = if it["error"].is_null() { "warning" } else { "error" };
            let link = if is_admin { format!("/clusters/{}", it["id"]) } else { String::new() };
            (format!("Cluster {}", field_text("name", it)), link, field_text(field, it))
        }),
        describe(&overview.accounts, |it| {
            let problem = format!("The portal cannot update it: {}", field_text("message", it));
            ("Hosted account".into(), format!("/accounts/{}", it["id"]), problem)
        }),
        Vec::from_iter(undelivered),
        describe(&overview.alerts, |it| {
            let sign = match it["kind"].as_str() {
                Some("copy_returned") => "A deactivated machine still had the license",
                _ => "It changes machines unusually often",
            };
            let [machine, time] = ["machine", "created_at"].map(|name| field_text(name, it));
            about_ticket(it, format!("{sign} ({machine}, {time})"))
        }),
        describe(&overview.unconfirmed, |it| {
            let [status, since] = ["status", "since"].map(|name| field_text(name, it));
            about_ticket(it, format!("It was {status} on {since}, and no site has confirmed that"))
        }),
        describe(&overview.ending, |it| {
            let why = if it["status"] == "canceled" { "is canceled" } else { "is not renewed" };
            about_ticket(it, format!("It ends on {} and {why}", field_text("last_day", it)))
        }),
        describe(&overview.silent, |it| {
            let site = String::from_iter(field_text("cluster", it).chars().take(8));
            let problem = format!("It has not synced since {}", field_text("contact_at", it));
            (format!("Site {site}"), format!("/tickets?customer_id={}", it["customer_id"]), problem)
        }),
    ];
    let next = kinds.iter().any(|kind| kind.len() > rows).then_some(0);
    let items = Vec::from_iter(kinds.into_iter().flat_map(|kind| kind.into_iter().take(rows)));
    let table = Table::new(visit, List { items, next }, PROBLEMS, "");
    Ok(table.continued_at("/overview".into()).when_empty("Nothing needs your attention.").stacked())
}

/// A subject, the address of its page, and its problem.
type Problem = (String, String, String);

fn describe(entries: &[impl Serialize], problem_of: impl Fn(&Value) -> Problem) -> Vec<Value> {
    let rows = entries.iter().map(|entry| {
        let mut row = json!(entry);
        let (subject, link, problem) = problem_of(&row);
        row["subject"] = subject.into();
        row["subject_link"] = link.into();
        row["problem"] = problem.into();
        customers::linked(row)
    });
    rows.collect()
}

fn about_ticket(entry: &Value, problem: String) -> Problem {
    (field_text("item", entry), format!("/tickets/{}", entry["ticket_id"]), problem)
}
