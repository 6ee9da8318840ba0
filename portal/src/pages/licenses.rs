//! File exchange with a site that cannot reach the portal.

use axum::response::IntoResponse;
use serde_json::Value;

use super::editor::{Editor, Field, Kind};
use super::sales;
use super::visit::{Reply, Visit};
use crate::domain::Delivery;

pub(super) async fn activate(visit: Visit) -> Reply {
    let (tx, ticket, mut editor) = sales::open(&visit, "Issue").await?;
    drop(tx);
    editor.button = "Issue license";
    editor.explanation = "Run `trine license request -o cluster.request` at the site and upload \
                          the file. Do the same after replacing a node."
        .into();
    let mut fields = vec![Field::new(Kind::File, "request", "License request")];
    if visit.actor.is_vendor() && ticket.delivery != Delivery::Open {
        let gone = Field::new(Kind::Flag, "containers_gone", "Two or more nodes were destroyed");
        fields.push(gone.hint("If they still exist, the customer gets a second license"));
    }
    editor.add("", fields);
    let request = editor.file("request")?;
    let gone = editor.input::<Value>()?["containers_gone"] == true;
    editor.check(visit.portal.activate_ticket(&visit.actor, ticket.id, request, gone).await)?;
    let notice = "Issued. Download the license, install it, and upload the cluster's receipt.";
    Ok(visit.visitor.done(&sales::path(&ticket), notice.into()).into_response())
}

pub(super) async fn download(visit: Visit) -> Reply {
    let file = visit.portal.license_file(&visit.actor, visit.id()?).await?;
    Ok(web::download(&file.name, "application/octet-stream", file.bytes))
}

pub(super) async fn upload(visit: Visit) -> Reply {
    let mut editor = Editor::new(&visit, "Upload a receipt or report", "/");
    editor.button = "Upload";
    editor.explanation = "After `trine license install`, `trine license receipt -o FILE` confirms \
                          the license. Signed usage and production reports also go here."
        .into();
    editor.add("", vec![Field::new(Kind::File, "file", "Signed file")]);
    let file = editor.file("file")?;
    let uploaded = editor.check(visit.portal.upload_signed(file).await)?;
    Ok(visit.visitor.done("/", uploaded.to_string()).into_response())
}
