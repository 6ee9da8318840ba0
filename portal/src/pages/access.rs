//! API keys and the audit log.

use serde_json::json;

use super::editor::{Editor, Field};
use super::view::{Table, View};
use super::visit::{Reply, Visit};
use crate::domain::{KeyInput, Scope};
use crate::error::Error;

pub(super) fn settings_tabs(visit: &Visit) -> Vec<(String, String, bool)> {
    let tabs = [
        ("API keys", "/keys"),
        ("Clusters", "/clusters"),
        ("Webhooks", "/webhooks"),
        ("Outbox", "/messages"),
        ("Name and logo", "/branding"),
        ("Security", "/security"),
    ];
    tabs.map(|(label, path)| (label.into(), path.into(), path == visit.uri.path())).into()
}

pub(super) async fn keys(visit: Visit) -> Reply {
    let keys = visit.begin().await?.keys(&visit.filter).await?;
    let columns = &[
        ("Name", "name"),
        ("Acts as", "user"),
        ("Scopes", "scopes"),
        ("Created", "created_at"),
        ("Suspended", "suspended"),
    ];
    let table = Table::new(&visit, keys, columns, "/keys/{id}/delete");
    let mut view = View::list(&visit, "API keys", table);
    view.tabs = settings_tabs(&visit);
    view.action(true, "OpenAPI", "/v1/openapi.json").action(true, "New key", "/keys/new").reply()
}

#[derive(serde::Deserialize)]
struct KeyForm {
    name: String,
    email: String,
    scopes: Vec<Scope>,
}

pub(super) async fn create_key(visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let (mut tx, mut editor) = (visit.begin().await?, Editor::new(&visit, "API key", "/keys"));
    editor.initial = json!({"email": visit.actor.user.email});
    let fields = vec![
        Field::text("name", "Name"),
        Field::text("email", "Acts as").hint("The key has at most this user's rights"),
        Field::text("scopes", "Scopes").among(Scope::ALL).multiple(),
    ];
    editor.add("", fields);
    let KeyForm { name, email, scopes } = editor.input()?;
    let user =
        editor.check(tx.user_id(&email).await?.ok_or(Error::NotFound("user").at("email")))?;
    let key = editor.check(tx.create_key(KeyInput { name, user_id: Some(user), scopes }).await)?;
    tx.commit().await?;
    let mut view = View::new(&visit, "Copy the key now");
    view.notes.push("It cannot be shown again. Send it as `Authorization: Bearer KEY`.".into());
    view.copies.push(("API key", key.secret));
    view.action(true, "Done", "/keys").reply()
}

pub(super) async fn delete_key(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let key = tx.key(id).await?;
    let mut editor = Editor::new(&visit, &format!("Delete the key {}?", key.name), "/keys");
    editor
        .links
        .extend(key.suspended.then(|| ("Reinstate instead", format!("/keys/{id}/reinstate"))));
    editor.confirm("Delete", "It stops working at once.")?;
    tx.delete_key(id).await?;
    visit.commit(tx, "/keys", "Deleted the key.").await
}

pub(super) async fn reinstate_key(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let title = format!("Reinstate the key {}?", tx.key(id).await?.name);
    let effect =
        "It works again while its user is enabled. Check that it was not deleted after the backup.";
    Editor::new(&visit, &title, "/keys").ask("Reinstate", effect)?;
    tx.reinstate_key(id).await?;
    visit.commit(tx, "/keys", "Reinstated the key.").await
}

pub(super) async fn audit_log(visit: Visit) -> Reply {
    let entries = visit.begin().await?.audit_log(&visit.filter).await?;
    let columns = &[
        ("When", "created_at"),
        ("Who", "actor"),
        ("Action", "action"),
        ("Subject", "subject"),
        ("Details", "detail"),
    ];
    let mut view = View::list(&visit, "Audit log", Table::new(&visit, entries, columns, ""));
    view.search = "Person, action or subject";
    view.reply()
}
