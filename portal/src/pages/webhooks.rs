//! Webhooks and the outbox.

use serde_json::json;

use super::access::settings_tabs;
use super::editor::{Editor, Field, Kind};
use super::view::{Labels, Table, View, facts};
use super::visit::{Reply, Visit};
use crate::domain::WebhookSecret;

const WEBHOOK: Labels =
    &[("Address", "url"), ("Pending", "pending"), ("Failed", "failed"), ("Disabled", "disabled")];
/// A webhook's page leaves out the last.
const MESSAGE: Labels = &[
    ("Message", "title"),
    ("About", "subject"),
    ("Created", "created_at"),
    ("Status", "status"),
    ("Attempts", "attempts"),
    ("Error", "error"),
    ("To", "recipient"),
];

pub(super) async fn list(visit: Visit) -> Reply {
    let webhooks = visit.begin().await?.webhooks(&visit.filter).await?;
    let mut view = View::new(&visit, "Webhooks");
    view.tabs = settings_tabs(&visit);
    view.table(Table::new(&visit, webhooks, WEBHOOK, "/webhooks/{id}"))
        .action(true, "New webhook", "/webhooks/new")
        .reply()
}

pub(super) async fn show(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let (webhook, events) = (tx.webhook(id).await?, tx.messages(Some(id), &visit.filter).await?);
    let at = |action| format!("/webhooks/{id}/{action}");
    let mut view = View::new(&visit, "Webhook");
    view.facts.push(("Receiver", facts(&webhook, WEBHOOK.iter().copied())));
    view.action(true, "Edit", &at("edit"))
        .action(webhook.pending + webhook.failed > 0, "Replay", &at("replay"))
        .action(true, "Replace secret", &at("secret"))
        .danger(true, "Delete", &at("delete"))
        .table(Table::new(&visit, events, &MESSAGE[..6], "/messages/{id}").titled("Events"))
        .reply()
}

pub(super) async fn edit(visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let (mut tx, mut editor) = (visit.begin().await?, Editor::new(&visit, "Webhook", "/webhooks"));
    editor.explanation = "The address receives every entry of the audit log, signed.".into();
    if let Some(id) = visit.id {
        editor.initial = json!(tx.webhook(id).await?);
    }
    let disabled = Field::new(Kind::Flag, "disabled", "Disabled").hint("Events wait for 30 days");
    editor.add("", vec![Field::text("url", "Address").hint("Starts with https://"), disabled]);
    let input = editor.input()?;
    let Some(id) = visit.id else {
        let secret = editor.check(tx.create_webhook(input).await)?;
        tx.commit().await?;
        return show_secret(&visit, secret);
    };
    editor.check(tx.change_webhook(id, input).await)?;
    visit.commit(tx, &format!("/webhooks/{id}"), "Saved the webhook.").await
}

pub(super) async fn rotate_secret(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let effect = format!(
        "Events for {} are signed with both secrets for 24 hours, and then only with the new one.",
        tx.webhook(id).await?.url
    );
    Editor::new(&visit, "Replace the secret?", &format!("/webhooks/{id}"))
        .confirm("Replace secret", &effect)?;
    let secret = tx.rotate_webhook_secret(id).await?;
    tx.commit().await?;
    show_secret(&visit, secret)
}

fn show_secret(visit: &Visit, WebhookSecret { id, secret }: WebhookSecret) -> Reply {
    let mut view = View::new(visit, "Copy the secret now");
    view.notes.push("It cannot be shown again. The receiver verifies each event with it.".into());
    view.copies.push(("Signing secret", secret));
    view.action(true, "Done", &format!("/webhooks/{id}")).reply()
}

pub(super) async fn replay(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let (webhook, back) = (tx.webhook(id).await?, format!("/webhooks/{id}"));
    let mut editor = Editor::new(&visit, "Replay events", &back);
    editor.ask("Replay", &format!("Sends all events that have not arrived at {}.", webhook.url))?;
    let queued = tx.replay_webhook(id).await?.queued;
    visit.commit(tx, &back, &format!("Events queued: {queued}.")).await
}

pub(super) async fn delete(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let effect = format!("Events that have not arrived at {} are lost.", tx.webhook(id).await?.url);
    Editor::new(&visit, "Delete the webhook?", &format!("/webhooks/{id}"))
        .confirm("Delete", &effect)?;
    tx.delete_webhook(id).await?;
    visit.commit(tx, "/webhooks", "Deleted the webhook.").await
}

pub(super) async fn messages(visit: Visit) -> Reply {
    let messages = visit.begin().await?.messages(None, &visit.filter).await?;
    let table = Table::new(&visit, messages, MESSAGE, "/messages/{id}");
    let mut view = View::list(&visit, "Outbox", table);
    (view.search, view.tabs) = ("Status, message or recipient", settings_tabs(&visit));
    if visit.portal.mailer.is_none() {
        view.notes.push("The portal sends no mail until it is started with `--smtp`.".into());
    }
    view.reply()
}

pub(super) async fn message(visit: Visit) -> Reply {
    let message = visit.begin().await?.message(visit.id()?).await?;
    let mut view = View::new(&visit, &message.title);
    let labels = MESSAGE[1..].iter().copied().chain([("Next attempt", "due_at")]);
    view.facts.push(("Delivery", facts(&message, labels)));
    view.action(true, "Send again", &format!("/messages/{}/replay", message.id)).reply()
}

pub(super) async fn replay_message(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let (message, back) = (tx.message(id).await?, format!("/messages/{id}"));
    let mut editor = Editor::new(&visit, "Send again", &back);
    editor.ask("Send again", &format!("{}, to {}", message.title, message.recipient))?;
    editor.check(tx.replay_message(id).await)?;
    visit.commit(tx, &back, "Queued the message.").await
}
