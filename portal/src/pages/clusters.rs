//! The clusters for hosted tickets.

use serde_json::json;
use trine_activation::File;

use super::access::settings_tabs;
use super::editor::{Editor, Field, Kind};
use super::view::{Labels, Table, View, facts};
use super::visit::{Reply, Visit};

/// The list shows the first five.
const FACTS: Labels = &[
    ("Name", "name"),
    ("Address", "address"),
    ("Status", "status"),
    ("Accounts", "accounts"),
    ("Most accounts", "accounts_max"),
    ("Operator address", "operator_address"),
    ("Public certificate", "public_certificate"),
    ("Cluster id", "cluster"),
    ("Operator certificate ends", "certificate_ends_at"),
];

pub(super) async fn list(visit: Visit) -> Reply {
    let clusters = visit.begin().await?.clusters(&visit.filter).await?;
    let mut view = View::new(&visit, "Clusters");
    view.tabs = settings_tabs(&visit);
    view.table(Table::new(&visit, clusters, &FACTS[..5], "/clusters/{id}"))
        .action(true, "Accounts", "/accounts")
        .action(true, "New cluster", "/clusters/new")
        .reply()
}

pub(super) async fn show(visit: Visit) -> Reply {
    let cluster = visit.begin().await?.cluster(visit.id()?).await?;
    let at = |action| format!("/clusters/{}/{action}", cluster.id);
    let mut view = View::new(&visit, &cluster.name);
    view.errors.extend(cluster.error.clone());
    view.notes.extend(cluster.warning.clone());
    view.facts.push(("Cluster", facts(&cluster, FACTS[1..].iter().copied())));
    view.action(true, "Accounts", &format!("/accounts?cluster_id={}", cluster.id))
        .action(true, "Edit", &at("edit"))
        .action(true, "Sync", &at("sync"))
        .danger(cluster.accounts == 0, "Delete", &at("delete"))
        .reply()
}

pub(super) async fn edit(visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let (mut tx, mut editor) = (visit.begin().await?, Editor::new(&visit, "Cluster", "/clusters"));
    editor.explanation = "The portal installs hosted tickets on this cluster.".into();
    if let Some(id) = visit.id {
        editor.initial = json!(tx.cluster(id).await?);
    }
    if let Some(file) = visit.form.as_ref().map(|form| form.bytes("credentials"))
        && !file.is_empty()
    {
        editor.fixed = json!({"credentials": File(file.into())});
    }
    let fields = vec![
        Field::text("name", "Name"),
        Field::text("address", "Address").hint("Where applications connect: HOST:PORT"),
        Field::text("operator_address", "Operator address")
            .hint("Where the portal connects, if that differs"),
        Field::new(Kind::Number, "accounts_max", "Most accounts").hint("By default 10000"),
        Field::new(Kind::File, "credentials", "Credentials")
            .hint("One PEM file: an operator certificate, its key and ca.pem"),
        Field::new(Kind::Flag, "public_certificate", "Public certificate")
            .hint("The address has a certificate from a public CA"),
    ];
    editor.add("", fields);
    let input = editor.input()?;
    let cluster = editor.check(tx.save_cluster(visit.id, input).await)?;
    let notice = "Saved. Reload this page to see whether the portal reaches the cluster.";
    visit.commit(tx, &format!("/clusters/{}", cluster.id), notice).await
}

pub(super) async fn sync(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let (title, back) = (format!("Sync {}", tx.cluster(id).await?.name), format!("/clusters/{id}"));
    let mut editor = Editor::new(&visit, &title, &back);
    editor.ask("Sync", "Checks the cluster and all its accounts again.")?;
    tx.sync_cluster(id).await?;
    visit.commit(tx, &back, "Started the sync.").await
}

pub(super) async fn delete(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let title = format!("Delete {}?", tx.cluster(id).await?.name);
    Editor::new(&visit, &title, &format!("/clusters/{id}"))
        .confirm("Delete", "The portal forgets its credentials. The cluster keeps running.")?;
    tx.delete_cluster(id).await?;
    visit.commit(tx, "/clusters", "Deleted the cluster.").await
}
