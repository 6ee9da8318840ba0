//! The routes that `trine license` and `trine local` call. They need no login: a ticket's
//! code, a cluster's identifiers or a signature authorizes each, except a public trial.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use axum::body::Body;
use axum::extract::{Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use license::product::WallTime;
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::{Value, json};
use trine_activation::{
    Activated, CheckIn, Contact, Deactivate, File, Offer, Offers, Preview, Roots, Uploaded,
};

use super::read_request;
use super::revisions::{HOLDINGS, Holding, needs_request};
use crate::body::read_json;
use crate::db::Tx;
use crate::domain::{Activation, Actor, Day, MoveInput};
use crate::error::{Error, Result, parse};
use crate::portal::{Client, Portal};

const REQUEST_BYTES_MAX: usize = 256 << 10;
/// A page of offers ends with the product that reaches this many licenses.
const PAGE_LICENSES: usize = 500;

/// The query of any route.
#[derive(Deserialize)]
struct Wishes {
    /// The client installs all licenses of a suite at once.
    #[serde(default)]
    bundle: bool,
    /// The last product of the previous page; empty for the first, and absent for all.
    after: Option<String>,
    /// The fingerprint of the vendor root that the cluster accepts.
    root: Option<String>,
}

/// Beside the fields of a [`CheckIn`].
#[derive(Deserialize)]
struct Activate {
    ticket: String,
    /// The lost machine to free if no place is left; empty for the only one.
    replace: Option<String>,
}

/// Beside the fields of a [`CheckIn`].
#[derive(Deserialize)]
struct Trial {
    product: String,
    #[serde(default)]
    email: String,
}

/// What a cluster says of itself.
struct Caller<'a> {
    containers: &'a [String],
    request: Option<&'a ClusterRequest>,
    root_key: Option<i64>,
}

pub(crate) fn routes() -> Router<Portal> {
    Router::new()
        .route("/site/v1/vendor.root", get(vendor_root))
        .route("/site/v1/roots", get(roots))
        .route("/site/v1/preview", post(preview))
        .route("/site/v1/activate", post(activate))
        .route("/site/v1/trial", post(trial))
        .route("/site/v1/check-in", post(check_in))
        .route("/site/v1/deactivate", post(deactivate))
        .route("/site/v1/sync", post(sync))
        .route("/site/v1/refill", post(refill))
        .route("/site/v1/upload", post(upload))
}

pub(super) fn actor(client: Client) -> Actor {
    Actor::system(&format!("site {}", client.0))
}

async fn vendor_root(State(portal): State<Portal>) -> Result<Vec<u8>> {
    portal.vendor_root().await
}

async fn roots(State(portal): State<Portal>) -> Result<Json<Roots>> {
    Ok(Json(Roots { roots: portal.read(&Actor::portal()).await?.root_files().await? }))
}

async fn preview(
    State(portal): State<Portal>,
    client: Client,
    Query(wishes): Query<Wishes>,
    body: Body,
) -> Result<Json<Preview>> {
    let body = read_json(body, REQUEST_BYTES_MAX).await?;
    portal.preview(client, &body, wishes.root.as_deref()).await.map(Json)
}

async fn activate(
    State(portal): State<Portal>,
    client: Client,
    Query(wishes): Query<Wishes>,
    body: Body,
) -> Result<Json<Activated>> {
    let body: Value = read_json(body, REQUEST_BYTES_MAX).await?;
    let (Activate { ticket, replace }, rest) = (parse(body.clone())?, parse(body)?);
    portal
        .redeem(
            client,
            (&ticket, replace.as_deref()),
            &rest,
            (wishes.bundle, wishes.root.as_deref()),
        )
        .await
        .map(Json)
}

async fn trial(
    State(portal): State<Portal>,
    client: Client,
    body: Body,
) -> Result<Json<Activated>> {
    let body: Value = read_json(body, REQUEST_BYTES_MAX).await?;
    let (Trial { product, email }, rest) = (parse(body.clone())?, parse(body)?);
    portal.start_trial(client, product, &email, &rest).await.map(Json)
}

async fn check_in(
    State(portal): State<Portal>,
    client: Client,
    body: Body,
) -> Result<Json<Activated>> {
    let body: CheckIn = read_json(body, REQUEST_BYTES_MAX).await?;
    let request = read_request(&body.request, portal.now())?;
    portal.recover_from_machine(&request, &body).await?;
    let mut tx = portal.write(&actor(client)).await?;
    let answer = tx.check_in(&request, &body).await?;
    tx.commit().await?;
    Ok(Json(Activated { license: File(answer.ok_or_else(super::copies::too_many)?) }))
}

/// Starts a move, and offers the revocations whose receipts complete it.
async fn deactivate(
    State(portal): State<Portal>,
    client: Client,
    Query(wishes): Query<Wishes>,
    body: Body,
) -> Result<Json<Offers>> {
    let Deactivate { ticket, cluster, containers } = read_json(body, REQUEST_BYTES_MAX).await?;
    check_containers(&containers)?;
    let id = portal.ticket_with_code(client, &ticket).await?;
    let (mut tx, mut licenses) = (portal.write(&actor(client)).await?, Vec::new());
    let sql = format!("{HOLDINGS} WHERE r.ticket_id = $1 AND r.cluster = $2 ORDER BY r.product");
    let holdings: Vec<Holding> = tx.all(&sql, json!([id, cluster])).await?;
    if let Some(holding) = holdings.first() {
        let site = tx.activation(holding.activation_id).await?;
        let ticket = tx.current_ticket(id).await?;
        if !site.kind.is_local() {
            tx.start_move(ticket, site, MoveInput::default(), false).await?;
        }
    }
    let root_key = tx.key_under(wishes.root.as_deref()).await?;
    let caller = Caller { containers: &containers, request: None, root_key };
    for holding in &holdings {
        licenses.extend(tx.offer(holding, &caller).await?);
    }
    // This also rolls back the move of a caller that knows none of the containers.
    if licenses.is_empty() {
        return Err(Error::Conflict("This cluster has not activated this ticket.".into()));
    }
    if let Some(problem) = licenses.iter().find_map(|offer| offer.problem.as_ref()) {
        return Err(Error::Conflict(format!("{problem} `trine license sync` sends a request.")));
    }
    tx.commit().await?;
    let mut offers = Offers::default();
    offers.licenses = licenses;
    Ok(Json(offers))
}

fn check_containers(containers: &[String]) -> Result<()> {
    if containers.len() > 4 {
        return Err(Error::field("containers", "A cluster has at most four containers."));
    }
    Ok(())
}

async fn refill(State(portal): State<Portal>, body: Body) -> Result<Json<bool>> {
    portal.refill(&read_json(body, REQUEST_BYTES_MAX).await?).await.map(Json)
}

async fn upload(State(portal): State<Portal>, body: Body) -> Result<Json<Uploaded>> {
    let file = axum::body::to_bytes(body, license::report::LENGTH_MAX).await;
    let file = file.map_err(|_| Error::field("file", "Send at most 8 MiB."))?;
    portal.upload_signed(&file).await.map(Json)
}

async fn sync(
    State(portal): State<Portal>,
    client: Client,
    Query(wishes): Query<Wishes>,
    body: Body,
) -> Result<Json<Offers>> {
    let Contact { cluster, containers, request } = read_json(body, REQUEST_BYTES_MAX).await?;
    check_containers(&containers)?;
    // An unusable request does not hold up updates for containers that are already known.
    let request = request.and_then(|file| read_request(&file, portal.now()).ok());
    let request = request.filter(|request| request.cluster().to_string() == cluster);
    let containers = request.as_ref().map_or(containers, vendor::directory::containers);
    let (site, mut licenses) = (actor(client), Vec::new());
    let mut tx = portal.read(&site).await?;
    let mut holdings = tx.holdings_on(&cluster, None).await?;
    let root_key = tx.key_under(wishes.root.as_deref()).await?;
    drop(tx);
    let caller = Caller { containers: &containers, request: request.as_ref(), root_key };
    let mut page = Offers::default();
    if let Some(after) = wishes.after {
        holdings.retain(|it| it.product > after);
        holdings.sort_by(|one, other| one.product.cmp(&other.product));
        page.next = holdings.get(PAGE_LICENSES - 1).map(|it| it.product.clone());
        holdings.retain(|it| page.next.as_ref().is_none_or(|last| it.product <= *last));
    }
    // Usage covers a product, even if its tickets on this cluster have different customers.
    let mut products = BTreeMap::<String, (Option<WallTime>, WallTime)>::new();
    let (mut heard_from, mut boundaries) = (Vec::new(), BTreeSet::new());
    let mut holdings = VecDeque::from(holdings);
    while let Some(holding) = holdings.pop_front() {
        let mut tx = portal.write(&site).await?;
        let Some(mut offer) = tx.offer(&holding, &caller).await? else { continue };
        holdings.extend(tx.follow_item(&holding, root_key, &mut page).await?);
        let threshold = tx.refill_threshold(&holding).await?;
        page.refill_below.extend(threshold.map(|it| (offer.license.clone(), it)));
        let (until, first) =
            products.entry(holding.product.clone()).or_insert((None, offer.usage_from_ms));
        *until = tx.usage_reported(&holding).await?.max(*until);
        *first = offer.usage_from_ms.min(*first);
        boundaries.extend(tx.sale_changes(holding.ticket_id, until.unwrap_or(*first)).await?);
        let reported = (*until).max(offer.production_until_ms).unwrap_or(offer.usage_from_ms);
        offer.is_billed = Some(tx.is_billed_by_use(holding.ticket_id, reported).await?);
        tx.commit().await?;
        heard_from.push(holding.activation_id);
        licenses.push((holding.product, offer));
    }
    page.boundaries_ms = wishes.root.map(|_| boundaries.into_iter().collect());
    // Together, because a license without an update needs no other write to the disk.
    for sites in heard_from.chunks(PAGE_LICENSES) {
        let mut tx = portal.write(&site).await?;
        tx.record_contact(sites).await?;
        tx.commit().await?;
    }
    let licenses = licenses.into_iter().map(|(product, offer)| Offer {
        usage_from_ms: products[&product].0.unwrap_or(products[&product].1),
        ..offer
    });
    page.licenses = licenses.collect();
    Ok(Json(page))
}

impl Tx {
    /// The visible licenses that a cluster has or had, of one product or all, newest ticket first.
    pub(super) async fn holdings_on(
        &mut self,
        cluster: &str,
        product: Option<&str>,
    ) -> Result<Vec<Holding>> {
        let (filter, args) = match product {
            Some(product) => ("AND r.product = $2", json!([cluster, product])),
            None => ("", json!([cluster])),
        };
        let sql = format!(
            "{HOLDINGS} WHERE r.cluster = $1 {filter} AND a.machine_json IS NULL \
             AND a.account IS NULL AND ({}) ORDER BY r.ticket_id DESC",
            self.actor.visible_tickets()
        );
        self.all(&sql, args).await
    }

    /// `None` unless one of the containers has had a share: anyone can claim a cluster id.
    async fn offer(&mut self, holding: &Holding, caller: &Caller<'_>) -> Result<Option<Offer>> {
        let &Caller { containers, request, root_key } = caller;
        let site = Activation { root_key, ..self.activation(holding.activation_id).await? };
        let history = self.history(&site, &holding.product).await?;
        let is_known =
            history.iter().flat_map(|it| &it.line.containers).any(|it| containers.contains(it));
        let Some(last) = history.last().filter(|_| is_known && !site.kind.is_local()) else {
            return Ok(None);
        };
        let ticket = self.current_ticket(holding.ticket_id).await?;
        let issued = match request {
            None if !last.is_for(containers) => Err(needs_request()),
            _ => self.issue(&ticket, &site, &holding.product, request, false).await,
        };
        let (package, problem) = match issued {
            Ok(issued) => (issued.map(|it| it.package), None),
            Err(Error::Conflict(why)) => (last.package.clone(), Some(why)),
            Err(error) => return Err(error),
        };
        let confirmed = history.iter().rfind(|it| it.confirmed_at.is_some());
        // A further receipt shows whether borrowed seats were returned.
        let confirmed =
            confirmed.filter(|_| ticket.borrowed.iter().all(|it| it.activation_id != site.id));
        let first = history.iter().find(|it| it.firm_key_id.is_some());
        let activated = Day::of(first.map_or(self.now, |it| WallTime(it.line.issued_ms)));
        let (production_reports, production_until_ms) = self.production_reported(holding).await?;
        Ok(Some(Offer {
            license: last.line.license.clone(),
            package,
            problem,
            confirmed: confirmed.map_or(0, |it| it.line.serial),
            is_billed: None,
            usage_from_ms: activated.start(),
            production_reports,
            production_until_ms,
        }))
    }
}
