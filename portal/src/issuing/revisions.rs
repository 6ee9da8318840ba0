//! The revisions of a ticket's license, and the rules for signing the next.

use std::ops::Range;

use common::dates::{show_date, show_end};
use license::model::Model;
use license::product::{FirmCode, LicenseId, ProductCode, WallTime};
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::json;
use trine_activation::{Activated, File};
use vendor::containers::Exchange;
use vendor::directory::{self, LogLine, Sold};
use vendor::draft::Sale;

use crate::db::Tx;
use crate::domain::{Actor, Delivery, Status, Ticket};
use crate::error::{Error, Result};
use crate::portal::Portal;
use crate::reports::Table;

/// The TMR ids of tickets. They have ten digits and fit a signed 32-bit integer. Release 0.1.1
/// and `trine vendor issue` use lower ones.
const TMR_IDS: Range<u32> = 1_000_000_000..2_000_000_000;

#[derive(Deserialize)]
pub(super) struct Revision {
    pub id: i64,
    pub line: LogLine,
    pub package: Option<File>,
    pub confirmed_at: Option<String>,
    /// The serial and time of issue of a revision that was lost in a restore of the portal.
    /// The site keeps it until the ticket changes.
    pub lost: Option<(u64, i64)>,
    revoked: bool,
    firm_key_id: Option<i64>,
    request: Option<File>,
}

impl Revision {
    fn sells(&self, sold: &Sold, model: &Model) -> bool {
        self.line.entry.sold.as_ref() == Some(sold) && self.line.model.unwrap_or_default() == *model
    }

    pub(super) fn is_for(&self, containers: &[String]) -> bool {
        let own = &self.line.entry.containers;
        !own.is_empty() && own.iter().all(|it| containers.contains(it))
    }
}

impl Tx {
    /// Oldest first.
    pub(super) async fn history(&mut self, ticket: i64) -> Result<Vec<Revision>> {
        self.all(
            "SELECT * FROM revisions WHERE ticket_id = $1 ORDER BY serial, id",
            json!([ticket]),
        )
        .await
    }

    /// The ticket that a cluster has this license from.
    pub(super) async fn ticket_of(&mut self, cluster: &str, license: &str) -> Result<Option<i64>> {
        let sql = "SELECT ticket_id FROM revisions r WHERE license = $2 \
                   AND (SELECT cluster FROM tickets WHERE id = r.ticket_id) = $1 LIMIT 1";
        self.number(sql, json!([cluster, license])).await
    }

    /// The latest revision if it is up to date, or else a new one. Without a request, it is
    /// for the containers of the latest.
    pub(super) async fn issue(
        &mut self,
        ticket: &Ticket,
        request: Option<&ClusterRequest>,
        containers_gone: bool,
    ) -> Result<Activated> {
        let history = self.history(ticket.id).await?;
        let last = history.last();
        let stored = last.and_then(|last| last.request.as_ref());
        let stored =
            stored.map(|it| ClusterRequest::decode(&it.0)).transpose().map_err(Error::internal)?;
        let request = request.or(stored.as_ref()).ok_or_else(needs_request)?;
        if stored.as_ref().is_some_and(|stored| imitates(request, stored)) {
            return Err(Error::field("request", "A container has another container's serial."));
        }
        let (containers, key) = (directory::containers(request), self.firm_key().await?);
        let (sold, model) = ticket.sold()?;
        // An expired update would not take effect, so only a revocation ends a longer revision.
        let has_ended = sold.expiration_ms.is_some_and(|end| end <= self.now);
        let revoked =
            ticket.status == Status::Revoked || (has_ended && needs_revocation(&history, self.now));
        let (lost_serial, lost_issued_ms) =
            last.and_then(|last| last.lost).unwrap_or((0, i64::MAX));
        if let Some(last @ Revision { package: Some(package), line, .. }) = last
            && line.entry.issued_ms < lost_issued_ms
            && last.is_for(&containers)
            && (last.firm_key_id, last.revoked) == (Some(key.id), revoked)
            && (revoked || last.sells(&sold, &model))
        {
            return Ok(Activated { license: package.clone() });
        }
        // Also for a revocation, or a copy of the cluster could sign its receipt.
        let gone = check_exchange(&history, &containers, containers_gone)?;
        let vendor = self.signer.open(&key).await?;
        let license = match last {
            Some(last) => LicenseId::parse(&last.line.entry.license).map_err(Error::internal)?,
            None => {
                let cluster = request.cluster().to_string();
                self.new_license_id(vendor.certificate().firm(), ticket, &cluster).await?
            }
        };
        let serial = last.map_or(1, |last| last.line.entry.serial.max(lost_serial) + 1);
        let sale = Sale { license, serial, product: &ticket.product, sold: &sold, model: &model };
        let mut terms = sale.terms(request, self.now).map_err(Error::internal)?;
        // An imported license can have terms that tickets do not state.
        if let Some(Revision { line, .. }) = last {
            terms.set_device_credits(&line.device_credits);
            terms.set_borrow_content(line.borrow_content && model.borrow_max_ms.is_some());
        }
        if revoked {
            terms.revoke();
        }
        let (package, line) =
            directory::sign(&vendor, request, terms, gone).map_err(Error::internal)?;
        let package = File(package.encode());
        let id = self.add_revision(ticket.id, &line).await?;
        let signed = json!({
            "revoked": revoked, "firm_key_id": key.id,
            "request": File(request.encode()), "package": package,
        });
        self.update("revisions", id, signed).await?;
        let action = if last.is_none() { "ticket.activate" } else { "ticket.reissue" };
        self.audit(action, ticket.id, json!(line)).await?;
        Ok(Activated { license: package })
    }

    /// Derived from the ticket's random code. A counter would repeat after a restore, and a new
    /// license would replace a paid one. A ticket that is redeemed again gets the same id.
    async fn new_license_id(
        &mut self,
        firm: FirmCode,
        ticket: &Ticket,
        cluster: &str,
    ) -> Result<LicenseId> {
        let mut digest = format!("license id {}", ticket.code);
        loop {
            digest = web::secret::hash(&digest);
            let number = u32::from_str_radix(&digest[..8], 16).map_err(Error::internal)?;
            let tmr = TMR_IDS.start + number % (TMR_IDS.end - TMR_IDS.start);
            let id = directory::license_id(firm, ProductCode(ticket.product_code), tmr);
            if self.ticket_of(cluster, &id.to_string()).await?.is_none() {
                return Ok(id);
            }
        }
    }

    /// Marks an activated ticket as confirmed only while a receipt covers its present terms.
    pub(crate) async fn update_delivery(&mut self, ticket: &mut Ticket) -> Result<()> {
        let Some(last) = self.history(ticket.id).await?.pop() else { return Ok(()) };
        let (sold, model) = ticket.sold()?;
        let is_current = if last.revoked {
            ticket.status == Status::Revoked
                || sold.expiration_ms.is_some_and(|end| end <= self.now)
        } else {
            ticket.status != Status::Revoked && last.sells(&sold, &model)
        };
        ticket.delivery = if is_current && last.confirmed_at.is_some() {
            Delivery::Confirmed
        } else {
            Delivery::Issued
        };
        self.update("tickets", ticket.id, json!({"delivery": ticket.delivery})).await
    }

    pub(super) async fn add_revision(&mut self, ticket: i64, line: &LogLine) -> Result<i64> {
        let entry = &line.entry;
        let delivered = json!({"delivery": Delivery::Issued, "cluster": entry.cluster});
        self.update("tickets", ticket, delivered).await?;
        let row = json!({
            "ticket_id": ticket, "license": entry.license, "serial": entry.serial, "line": line,
        });
        self.insert("revisions", row).await
    }
}

impl Portal {
    /// Newest first.
    pub(crate) async fn revisions(&self, actor: &Actor, ticket: i64) -> Result<Table> {
        let mut tx = self.read(actor).await?;
        tx.ticket(ticket).await?;
        let rows = tx.history(ticket).await?.into_iter().rev().map(|revision| {
            let entry = revision.line.entry;
            json!({
                "serial": entry.serial, "license": entry.license, "seats": entry.seats,
                "valid_through": entry.sold.and_then(|sold| sold.expiration_ms).map(show_end),
                "issued": show_date(WallTime(entry.issued_ms)),
                "confirmed": revision.confirmed_at, "revoked": revision.revoked,
            })
        });
        Ok(Table::new("serial license seats valid_through issued confirmed revoked", rows))
    }
}

/// Whether the site may have a revision that still serves, or was already sent a revocation.
fn needs_revocation(history: &[Revision], now: WallTime) -> bool {
    let confirmed = history.iter().rposition(|it| it.confirmed_at.is_some()).unwrap_or(0);
    history[confirmed..].iter().any(|it| {
        let end = it.line.entry.sold.as_ref().and_then(|sold| sold.expiration_ms);
        it.revoked || end.is_none_or(|end| end > now)
    })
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
    let entries = history.iter().map(|it| &it.line.entry);
    let Some(exchange) = Exchange::since(entries.clone(), containers) else {
        return Ok(Vec::new());
    };
    if are_gone {
        return Ok(exchange.gone);
    }
    // Otherwise anyone with an old request could take the new node's share away.
    let mut earlier = entries.flat_map(|entry| &entry.containers);
    if earlier.any(|it| containers.contains(it) && !last.line.entry.containers.contains(it)) {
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
