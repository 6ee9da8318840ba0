//! The API's operations for hosted clusters and accounts.

use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use utoipa::OpenApi;

use super::openapi::describe;
use super::routes::operations;
use super::{Caller, Operation};
use crate::domain::{Filter, Scope};
use crate::error::{Error, Problem, Result, parse};
use crate::hosting::{Account, AccountMove, Cluster, ClusterInput, Holders};
use crate::portal::Portal;

operations! { |call|
    /// List the clusters for hosted tickets
    list_clusters: GET "/v1/clusters" [q], Access => OK Cluster, clusters(&call.filter);
    /// Get a cluster
    get_cluster: GET "/v1/clusters/{id}", Access => OK Cluster, cluster(call.id);
    /// Register a cluster; its status says when the portal has reached it
    create_cluster: POST "/v1/clusters" (ClusterInput),
        Access => CREATED Cluster, save_cluster(None);
    /// Replace a cluster's settings or credentials
    replace_cluster: PUT "/v1/clusters/{id}" (ClusterInput),
        Access => OK Cluster, save_cluster(Some(call.id));
    /// Check a cluster and all its accounts again
    sync_cluster: POST "/v1/clusters/{id}/sync", Access => OK Cluster, sync_cluster(call.id);
    /// Delete a cluster that has no accounts
    delete_cluster: DELETE "/v1/clusters/{id}", Access => NO_CONTENT, delete_cluster(call.id);

    /// List the accounts of customers with hosted tickets
    list_accounts: GET "/v1/accounts" [q customer_id cluster_id],
        TicketsRead => OK Account, accounts(&call.filter);
    /// Get an account
    get_account: GET "/v1/accounts/{id}", TicketsRead => OK Account, account(call.id);
    /// Send an account's licenses and devices to its cluster again
    sync_account: POST "/v1/accounts/{id}/sync", TicketsWrite => OK Account, sync_account(call.id);
    /// Issue an account's licenses under the vendor's newest root
    change_account_root: POST "/v1/accounts/{id}/root", Access => OK Account, change_account_root(call.id);
    /// Move an account to another cluster
    move_account: POST "/v1/accounts/{id}/move" (AccountMove),
        Access => OK Account, move_account(call.id);
}

#[derive(OpenApi)]
#[openapi(paths(list_holders))]
pub(super) struct Document;

/// An operation cannot ask a cluster, because it runs in a transaction.
pub(super) fn routes() -> Router<Portal> {
    Router::new().route("/v1/accounts/{id}/holders", get(list_holders))
}

/// List who holds an account's seats now
#[utoipa::path(get, path = "/v1/accounts/{id}/holders", tag = "accounts",
    params(
        ("id" = i64, Path, minimum = 1),
        ("after" = Option<i64>, Query, description = "The `next` of the previous page."),
    ),
    security(("key" = ["tickets:read"])),
    responses(
        (status = 200, description = "OK", body = Holders),
        (status = "4XX", description = "Refused, or the cluster does not answer", body = Problem),
    ),
)]
async fn list_holders(
    State(portal): State<Portal>,
    Caller(actor): Caller,
    uri: Uri,
) -> Result<Response> {
    actor.require(Scope::TicketsRead)?;
    let id = uri.path().split('/').nth(3).and_then(|id| id.parse().ok()).unwrap_or(0);
    let mut filter = Filter::default();
    for (name, value) in url::form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
        if name != "after" {
            return Err(Error::field(&name, "This route has no such parameter."));
        }
        filter.after = Some(value.parse().map_err(|_| Error::field("after", "Enter a number."))?);
    }
    let holders = portal.holders(&actor, id, &filter).await?;
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(holders)).into_response())
}
