//! The revisions of a ticket's licenses, and the rules for signing the next.

use std::ops::Range;

use common::dates::{show_date, show_end};
use license::account::AccountName;
use license::package::Package;
use license::product::{FirmCode, LicenseId, ProductCode, WallTime};
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::json;
use trine_activation::File;
use vendor::containers::Exchange;
use vendor::directory::{self, LogLine};
use vendor::draft::Sale;

use super::delivery::Due;
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Hosting, Status, Ticket};
use crate::error::{Error, Result};
use crate::table::Table;

/// The TMR ids of tickets. They have ten digits and fit a signed 32-bit integer. Release 0.1.1
/// and `trine vendor issue` use lower ones.
pub(crate) const TMR_IDS: Range<u32> = 1_000_000_000..2_000_000_000;

#[derive(Deserialize)]
pub(super) struct Revision {
    pub id: i64,
    /// As clusters spell it.
    pub product: String,
    /// The ticket's item when it was signed. Releases before 0.1.4 did not record it.
    pub product_id: Option<i64>,
    pub line: LogLine,
    pub package: Option<File>,
    pub confirmed_at: Option<String>,
    /// The serial and time of issue of a revision that was lost in a restore of the portal.
    /// The site keeps it until the ticket changes.
    pub lost: Option<(u64, i64)>,
    pub revoked: bool,
    pub firm_key_id: Option<i64>,
    pub request: Option<File>,
}

/// One license at one site.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Holding {
    pub ticket_id: i64,
    pub activation_id: i64,
    /// The customer who activated it.
    pub customer_id: i64,
    pub cluster: String,
    /// As clusters spell it.
    pub product: String,
}

/// A query for [`Holding`]s among `revisions r`, with their `tickets t`.
pub(super) const HOLDINGS: &str = "SELECT DISTINCT r.ticket_id, r.activation_id, a.customer_id, \
    r.cluster, r.product FROM revisions r JOIN activations a ON a.id = r.activation_id \
    JOIN tickets t ON t.id = r.ticket_id";

/// A license's current revision.
pub(super) struct Issued {
    pub license: LicenseId,
    pub serial: u64,
    pub package: File,
    pub is_revoked: bool,
}

impl Revision {
    pub(super) fn sells(&self, due: &Due) -> bool {
        let (line, placement) = (&self.line, self.line.placement);
        let mut addendum = line.addendum.clone();
        // Gaining or losing the customer's name is not worth an update.
        if addendum.licensee.is_empty() || due.addendum.licensee.is_empty() {
            addendum.licensee.clone_from(&due.addendum.licensee);
        }

        line.sold.as_ref() == Some(&due.sold)
            && line.model.unwrap_or_default() == due.model
            && addendum == due.addendum
            && line.borrow_content == due.borrow_content
            && placement.hosting == due.placement.hosting
            && placement.contact_ms == due.placement.contact_ms
    }

    pub(super) fn is_for(&self, containers: &[String]) -> bool {
        let own = &self.line.containers;
        !own.is_empty() && own.iter().all(|it| containers.contains(it))
    }

    pub(super) fn license(&self) -> Result<LicenseId> {
        LicenseId::parse(&self.line.license).map_err(Error::internal)
    }

    pub(super) fn request(&self) -> Result<Option<ClusterRequest>> {
        let decode = |file: &File| ClusterRequest::decode(&file.0).map_err(Error::internal);
        self.request.as_ref().map(decode).transpose()
    }

    /// Its terms, for a revocation. The ticket's may no longer fit this site.
    fn as_due(&self) -> Result<Due> {
        let LogLine { product, sold, model, spelling, placement, .. } = &self.line;
        Ok(Due {
            name: spelling.as_ref().unwrap_or(product).clone(),
            code: self.license()?.product.0,
            sold: sold.clone().ok_or_else(|| Error::internal("a revision has no terms"))?,
            model: model.unwrap_or_default(),
            placement: *placement,
            borrow_content: self.line.borrow_content,
            addendum: self.line.addendum.clone(),
            first_use: None,
        })
    }
}

impl Tx {
    /// The revisions of one product at a cluster or a machine's installation, oldest first.
    pub(super) async fn history(
        &mut self,
        site: &Activation,
        product: &str,
    ) -> Result<Vec<Revision>> {
        let sql = "SELECT * FROM revisions WHERE activation_id = $1 AND cluster = $2 \
                   AND product = $3 ORDER BY serial, id";
        self.all(sql, json!([site.id, site.cluster, product])).await
    }

    /// The latest revision of each product at a cluster or a machine's installation.
    pub(super) async fn latest_revisions(&mut self, site: &Activation) -> Result<Vec<Revision>> {
        let sql = "SELECT * FROM revisions r WHERE activation_id = $1 AND cluster = $2 \
                   AND id = (SELECT id FROM revisions WHERE activation_id = $1 AND cluster = $2 \
                   AND product = r.product ORDER BY serial DESC, id DESC LIMIT 1) ORDER BY product";
        self.all(sql, json!([site.id, site.cluster])).await
    }

    pub(super) async fn holding(
        &mut self,
        cluster: &str,
        license: &str,
    ) -> Result<Option<Holding>> {
        let sql = format!("{HOLDINGS} WHERE r.cluster = $1 AND r.license = $2 LIMIT 1");
        self.first(&sql, json!([cluster, license])).await
    }

    /// A product's latest revision if it is up to date, or else a new one. Without a request, it
    /// is for the containers of the latest. `None` if the site has no license and is due none.
    pub(super) async fn issue(
        &mut self,
        ticket: &Ticket,
        site: &Activation,
        product: &str,
        request: Option<&ClusterRequest>,
        containers_gone: bool,
    ) -> Result<Option<Issued>> {
        let history = self.history(site, product).await?;
        let last = history.last();
        let due = ticket.due_at(site)?.into_iter().find(|it| it.product() == product);
        // An expired update would not take effect, so only a revocation ends a longer revision.
        let due =
            due.filter(|it| !it.has_ended(self.now) || !needs_revocation(it, &history, self.now));
        let revoked = due.is_none();
        let suspended = ticket.is_stopped()
            && ticket.status != Status::Revoked
            && site.state == ActivationState::Active;
        let due = match (due, last) {
            (Some(due), _) => due,
            (None, Some(last)) => last.as_due()?,
            (None, None) => return Ok(None),
        };
        let stored = last.map(Revision::request).transpose()?.flatten();
        let request = request.or(stored.as_ref()).ok_or_else(needs_request)?;
        if stored.as_ref().is_some_and(|stored| imitates(request, stored)) {
            return Err(Error::field("request", "A container has another container's serial."));
        }
        let (containers, key) =
            (directory::containers(request), self.firm_key_for(site, request).await?);
        let (lost_serial, lost_issued_ms) =
            last.and_then(|last| last.lost).unwrap_or((0, i64::MAX));
        if let Some(last @ Revision { package: Some(package), line, .. }) = last
            && line.issued_ms < lost_issued_ms
            && last.is_for(&containers)
            && (last.firm_key_id, last.revoked) == (Some(key.id), revoked)
            && (revoked || (last.sells(&due) && line.serial >= site.first_serial))
            && (!revoked || is_suspension(package) == suspended)
            && !self.needs_new_note(site, last).await?
        {
            // An adopted revision has no request yet.
            if last.request.is_none() {
                self.update("revisions", last.id, json!({"request": File(request.encode())}))
                    .await?;
            }
            let (license, serial) = (last.license()?, line.serial);
            let package = package.clone();
            return Ok(Some(Issued { license, serial, package, is_revoked: revoked }));
        }
        // Also for a revocation, or a copy of the cluster could sign its receipt.
        let gone = check_exchange(&history, &containers, containers_gone)?;
        let vendor = self.signer.open(&key).await?;
        let license = match last {
            Some(last) => last.license()?,
            None => self.new_license_id(vendor.certificate().firm(), ticket, &due, site).await?,
        };
        let serial = last.map_or(1, |last| last.line.serial.max(lost_serial) + 1);
        let serial = serial.max(site.first_serial);
        let Due { name, sold, model, placement, .. } = &due;
        let sale = Sale { license, serial, product: name, sold, model };
        let mut terms = sale.terms(request, self.now).map_err(Error::internal)?;
        vendor::hosting::place(&mut terms, placement, request).map_err(super::refused)?;
        let account = site.account.as_deref().map(AccountName::parse).transpose();
        terms.set_account(account.map_err(Error::internal)?.as_ref());
        // An imported license can have terms that tickets do not state.
        if let Some(Revision { line, .. }) = last {
            terms.set_device_credits(&line.device_credits);
        }
        terms.set_borrow_content(due.borrow_content);
        terms.set_addendum(&due.addendum);
        if suspended {
            terms.suspend();
        } else if revoked {
            terms.revoke();
        }
        terms.set_note(self.note(ticket, site, &terms).await?);
        let (package, line) =
            directory::sign(&vendor, request, terms, gone).map_err(super::refused)?;
        let package = File(package.encode());
        let id = self.add_revision(site, product, &line).await?;
        let signed = json!({
            "revoked": revoked, "firm_key_id": key.id, "product_id": ticket.product_id,
            "request": File(request.encode()), "package": package,
        });
        self.update("revisions", id, signed).await?;
        // A single server can grow into a cluster.
        self.update("activations", site.id, json!({"kind": Hosting::of(request.hosting())}))
            .await?;
        let mut detail = json!(line);
        detail.as_object_mut().map(|it| it.remove("licensee"));
        if site.kind.is_local() {
            detail["machine"] = json!(site.name);
        }
        let action = if last.is_none() { "ticket.activate" } else { "ticket.reissue" };
        self.audit(action, ticket.id, detail).await?;
        Ok(Some(Issued { license, serial, package, is_revoked: revoked }))
    }

    /// Derived from the ticket's random code. A counter would repeat after a restore, and a new
    /// license would replace a paid one. A ticket that is redeemed again gets the same id.
    async fn new_license_id(
        &mut self,
        firm: FirmCode,
        ticket: &Ticket,
        due: &Due,
        site: &Activation,
    ) -> Result<LicenseId> {
        let mut digest = format!("license id {}", ticket.code);
        loop {
            digest = web::secret::hash(&digest);
            let number = u32::from_str_radix(&digest[..8], 16).map_err(Error::internal)?;
            let tmr = TMR_IDS.start + number % (TMR_IDS.end - TMR_IDS.start);
            let id = directory::license_id(firm, ProductCode(due.code), tmr);
            if !site.removed_licenses.contains(&id.to_string())
                && self.holding(&site.cluster, &id.to_string()).await?.is_none()
            {
                return Ok(id);
            }
        }
    }

    pub(super) async fn add_revision(
        &mut self,
        site: &Activation,
        product: &str,
        line: &LogLine,
    ) -> Result<i64> {
        self.await_receipt(site).await?;
        let row = json!({
            "ticket_id": site.ticket_id, "activation_id": site.id, "cluster": line.cluster,
            "product": product, "license": line.license, "serial": line.serial,
            "line": line,
        });
        self.insert("revisions", row).await
    }

    /// The latest 200 of a site, newest first.
    pub(crate) async fn revisions(&mut self, site: &Activation) -> Result<Table> {
        let sql = "SELECT * FROM revisions WHERE activation_id = $1 ORDER BY id DESC LIMIT 200";
        let rows = self.all::<Revision>(sql, json!([site.id])).await?.into_iter().map(|revision| {
            let entry = revision.line;
            json!({
                "product": revision.product, "serial": entry.serial, "license": entry.license,
                "seats": entry.seats,
                "valid_through": entry.sold.and_then(|sold| sold.expiration_ms).map(show_end),
                "issued": show_date(WallTime(entry.issued_ms)),
                "confirmed": revision.confirmed_at, "revoked": revision.revoked,
            })
        });
        Ok(Table::new("product serial license seats valid_through issued confirmed revoked", rows))
    }
}

/// Whether the site may have a revision that still serves, or was already sent a revocation.
fn needs_revocation(due: &Due, history: &[Revision], now: WallTime) -> bool {
    let confirmed = history.iter().rposition(|it| it.confirmed_at.is_some()).unwrap_or(0);
    history[confirmed..].iter().any(|it| {
        let end = it.line.sold.as_ref().and_then(|sold| sold.expiration_ms);
        it.revoked || !due.ends_by(end, &it.line.model.unwrap_or_default(), now)
    })
}

fn is_suspension(File(package): &File) -> bool {
    Package::decode(package).is_ok_and(|it| it.claimed_terms().is_suspension())
}

/// Applies the rule against clones, and returns the containers to record as destroyed.
fn check_exchange(
    history: &[Revision],
    containers: &[String],
    are_gone: bool,
) -> Result<Vec<String>> {
    let Some(last) = history.last().filter(|last| !last.is_for(containers)) else {
        return Ok(Vec::new());
    };
    let entries = history.iter().map(|it| &it.line);
    let Some(exchange) = Exchange::since(entries.clone(), containers) else {
        return Ok(Vec::new());
    };
    if are_gone {
        return Ok(exchange.gone);
    }
    // Otherwise anyone with an old request could take the new node's share away.
    let mut earlier = entries.flat_map(|entry| &entry.containers);
    if earlier.any(|it| containers.contains(it) && !last.line.containers.contains(it)) {
        return Err(Error::Conflict(
            "This request names a node that was replaced. Make a new request.".into(),
        ));
    }
    exchange.check(false).map(|()| Vec::new()).map_err(|why| {
        Error::Conflict(format!(
            "{}. Ask the vendor to record that they were destroyed.",
            why.message()
        ))
    })
}

/// Whether `request` has a known serial with another key. A serial is only a short hash.
fn imitates(request: &ClusterRequest, known: &ClusterRequest) -> bool {
    request.requests().iter().map(|it| it.identity()).any(|new| {
        let mut known = known.requests().iter().map(|it| it.identity());
        known.any(|old| old.serial() == new.serial() && old.key() != new.key())
    })
}

pub(super) fn needs_request() -> Error {
    Error::Conflict(
        "The portal needs a new request from the cluster, made with all three nodes up.".into(),
    )
}
