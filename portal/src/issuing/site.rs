//! The routes that `trine license activate` and `sync` call. They need no login: a ticket's
//! code, a cluster's identifiers or a signature authorizes each.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use license::product::WallTime;
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::{Value, json};
use trine_activation::{Activate, Activated, Contact, File, Offer, OfferPage, Uploaded};

use super::read_request;
use super::revisions::needs_request;
use crate::api::read_json;
use crate::db::Tx;
use crate::domain::{Actor, Day};
use crate::error::{Error, Result};
use crate::portal::{Client, Portal};

const REQUEST_BYTES_MAX: usize = 256 << 10;
/// A page of offers ends with the product that reaches this many tickets.
const PAGE_TICKETS: usize = 500;

#[derive(Deserialize)]
struct Paging {
    /// The last product of the previous page; empty for the first, and absent for all.
    after: Option<String>,
}

pub(crate) fn routes() -> Router<Portal> {
    Router::new()
        .route("/site/v1/vendor.root", get(vendor_root))
        .route("/site/v1/activate", post(activate))
        .route("/site/v1/sync", post(sync))
        .route("/site/v1/upload", post(upload))
}

pub(super) fn actor(client: Client) -> Actor {
    Actor::system(&format!("site {}", client.0))
}

async fn vendor_root(State(portal): State<Portal>) -> Result<Vec<u8>> {
    portal.vendor_root().await
}

async fn activate(
    State(portal): State<Portal>,
    client: Client,
    body: Body,
) -> Result<Json<Activated>> {
    let Activate { ticket, request } = read_json(body, REQUEST_BYTES_MAX).await?;
    let file = portal.redeem(client, &ticket, &request.0).await?;
    Ok(Json(Activated { license: File(file.bytes) }))
}

async fn upload(State(portal): State<Portal>, body: Body) -> Result<Json<Uploaded>> {
    let file = axum::body::to_bytes(body, license::report::LENGTH_MAX).await;
    let file = file.map_err(|_| Error::field("file", "Send at most 8 MiB."))?;
    portal.upload_signed(&file).await.map(Json)
}

async fn sync(
    State(portal): State<Portal>,
    client: Client,
    Query(paging): Query<Paging>,
    body: Body,
) -> Result<Json<OfferPage>> {
    let Contact { cluster, containers, request } = read_json(body, REQUEST_BYTES_MAX).await?;
    if containers.len() > 4 {
        return Err(Error::field("containers", "A cluster has at most four containers."));
    }
    // An unusable request does not hold up updates for containers that are already known.
    let request = request.and_then(|file| read_request(&file).ok());
    let request = request.filter(|request| request.cluster().to_string() == cluster);
    let containers = request.as_ref().map_or(containers, vendor::directory::containers);
    let (site, mut licenses) = (actor(client), Vec::new());
    let mut tickets = portal.read(&site).await?.tickets_on(&cluster, None).await?;
    let mut page = OfferPage::default();
    if let Some(after) = paging.after {
        tickets.retain(|(_, product)| *product > after);
        tickets.sort_by(|one, other| one.1.cmp(&other.1));
        page.next = tickets.get(PAGE_TICKETS - 1).map(|(_, product)| product.clone());
        tickets.retain(|(_, product)| page.next.as_ref().is_none_or(|last| product <= last));
    }
    // Usage covers a product, even if its tickets on this cluster have different customers.
    let mut reported = BTreeMap::<String, Option<WallTime>>::new();
    for (id, _) in tickets {
        let mut tx = portal.write(&site).await?;
        let Some(offer) = tx.offer(id, &containers, request.as_ref()).await? else { continue };
        let ticket = tx.ticket(id).await?;
        let until = reported.entry(ticket.product_name()).or_default();
        *until = tx.usage_reported(&ticket).await?.max(*until);
        tx.commit().await?;
        licenses.push((ticket.product_name(), offer));
    }
    let licenses = licenses.into_iter().map(|(product, offer)| Offer {
        usage_from_ms: reported[&product].unwrap_or(offer.usage_from_ms),
        ..offer
    });
    page.licenses = licenses.collect();
    Ok(Json(page))
}

impl Tx {
    /// The visible tickets that a cluster has activated, of one product or all, newest first.
    /// Each comes with its product as clusters spell it.
    pub(super) async fn tickets_on(
        &mut self,
        cluster: &str,
        product: Option<&str>,
    ) -> Result<Vec<(i64, String)>> {
        let visible = self.actor.visible_tickets();
        let name = "LOWER(REPLACE(p.name, '*', '.'))";
        let (filter, args) = match product {
            Some(product) => (format!("AND {name} = $2"), json!([cluster, product])),
            None => (String::new(), json!([cluster])),
        };
        let sql = format!(
            "SELECT t.id, {name} AS product FROM tickets t JOIN products p ON p.id = t.product_id \
             WHERE t.cluster = $1 {filter} AND ({visible}) ORDER BY t.id DESC"
        );
        let rows: Vec<Value> = self.all(&sql, args).await?;
        let ticket = |row: &Value| Some((row["id"].as_i64()?, row["product"].as_str()?.to_owned()));
        Ok(rows.iter().filter_map(ticket).collect())
    }

    /// `None` unless one of the containers has had a share: anyone can claim a cluster id.
    async fn offer(
        &mut self,
        id: i64,
        containers: &[String],
        request: Option<&ClusterRequest>,
    ) -> Result<Option<Offer>> {
        let history = self.history(id).await?;
        let is_known = history
            .iter()
            .flat_map(|it| &it.line.entry.containers)
            .any(|it| containers.contains(it));
        let Some(last) = history.last().filter(|_| is_known) else { return Ok(None) };
        let ticket = self.current_ticket(id).await?;
        let issued = match request {
            None if !last.is_for(containers) => Err(needs_request()),
            _ => self.issue(&ticket, request, false).await,
        };
        let (package, problem) = match issued {
            Ok(activated) => (Some(activated.license), None),
            Err(Error::Conflict(why)) => (last.package.clone(), Some(why)),
            Err(error) => return Err(error),
        };
        let confirmed = history.iter().rfind(|it| it.confirmed_at.is_some());
        let first = history.iter().find(|it| it.package.is_some());
        let activated = Day::of(first.map_or(self.now, |it| WallTime(it.line.entry.issued_ms)));
        let (production_reports, production_until_ms) = self.production_reported(&ticket).await?;
        Ok(Some(Offer {
            license: last.line.entry.license.clone(),
            package,
            problem,
            confirmed: confirmed.map_or(0, |it| it.line.entry.serial),
            usage_from_ms: activated.start(),
            production_reports,
            production_until_ms,
        }))
    }
}
