//! What a restored portal learns from the licenses that sites still have.
//!
//! Each license carries a note of its ticket. A revision that the portal signed and no longer
//! knows brings the ticket and its activation up to that state. Changes since the restore stay.

use common::dates::{parse_date, show_date};
use license::package::Package;
use license::product::WallTime;
use license::request::ClusterRequest;
use license::terms::Terms as LicenseTerms;
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trine_activation::{CheckIn, File};
use vendor::directory::LogLine;

use super::revisions::Revision;
use crate::db::Tx;
use crate::domain::{
    Activation, ActivationState, Actor, Borrowed, Day, Hosting, LineKind, RECOVERY, Refill, Status,
    Terms, Ticket, cluster_spelling,
};
use crate::error::{Error, Result};
use crate::portal::Portal;

const PACKAGES_MAX: usize = 64;
const TAG_BYTES: usize = 16;

/// A ticket and its activation when a license was signed. The site can read it.
#[derive(Serialize, Deserialize)]
struct Note {
    ticket: i64,
    created_at: String,
    /// The millisecond within that second. Notes of earlier releases lack it.
    ms: Option<i64>,
    /// When it got this item, unless that is its first.
    since: Option<WallTime>,
    /// The automatic refills of all its machines, and of this one.
    refills: Option<(u64, u64)>,
    /// The id and code.
    product: (i64, u32),
    /// Without `text`, `fields` and `prices`, which the license has.
    terms: Terms,
    starts_on: Day,
    ends_on: Option<Day>,
    canceled_on: Option<Day>,
    suspended_on: Option<Day>,
    revoked: bool,
    moves_used: u32,
    /// A machine's activation. Under a new root, the machine has another fingerprint.
    site: Option<i64>,
    state: ActivationState,
    opened_ms: WallTime,
    spent_before: Refill,
    /// The reference of the latest payment.
    payment: Option<String>,
    borrowed: Vec<Borrowed>,
}

impl Note {
    /// Does not check the tag.
    fn of(terms: &LicenseTerms) -> Option<Self> {
        serde_json::from_slice(terms.note()?.get(TAG_BYTES..)?).ok()
    }
}

impl Portal {
    /// In a transaction of its own, so that the events stay if the machine is then refused.
    pub(super) async fn recover_from_machine(
        &self,
        request: &ClusterRequest,
        body: &CheckIn,
    ) -> Result<()> {
        if request.machine().is_none() || body.packages.is_empty() {
            return Ok(());
        }
        let mut tx = self.write(&Actor::portal()).await?;
        for File(package) in body.packages.iter().take(PACKAGES_MAX) {
            tx.recover(package, Some((request, body))).await?;
        }
        tx.commit().await
    }
}

impl Tx {
    /// The note for a license with these terms, after its tag.
    pub(super) async fn note(
        &mut self,
        ticket: &Ticket,
        site: &Activation,
        terms: &LicenseTerms,
    ) -> Result<Vec<u8>> {
        let payment = self.period_rows(ticket.id).await?.pop().and_then(|it| it.payment);
        let note = Note {
            ticket: ticket.id,
            created_at: ticket.created_at.clone(),
            ms: self.creation_millisecond(ticket.id, &ticket.created_at).await?,
            since: self.item_since(ticket.id).await?,
            refills: (ticket.machine_refills > 0).then_some((ticket.machine_refills, site.refills)),
            product: (ticket.product_id, ticket.product_code),
            terms: Terms { text: None, fields: None, prices: None, ..ticket.terms.clone() },
            starts_on: ticket.starts_on,
            ends_on: ticket.ends_on,
            canceled_on: ticket.canceled_on,
            suspended_on: ticket.suspended_on,
            revoked: ticket.status == Status::Revoked,
            moves_used: ticket.moves_used,
            site: site.kind.is_local().then_some(site.id),
            state: site.state,
            opened_ms: self.activation(site.id).await?.opened_ms,
            spent_before: site.spent_before,
            // A license has little room.
            payment: payment.filter(|it| it.len() <= 80),
            borrowed: ticket.borrowed.iter().take(2).cloned().collect(),
        };
        let mut note = json!(note);
        note.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, it| !it.is_null()));
        let note = note.to_string().into_bytes();
        Ok([self.note_tag(terms, &note).await?, note].concat())
    }

    /// From the ticket's first line, which a new ticket has yet to get. Tickets of early releases have no such time.
    async fn creation_millisecond(&mut self, ticket: i64, created_at: &str) -> Result<Option<i64>> {
        let sql = "SELECT MIN(booked_ms) FROM sales WHERE ticket_id = $1";
        let booked = self.number(sql, json!([ticket])).await?.or(Some(self.now.0));
        Ok(booked.filter(|it| show_date(WallTime(*it)) == created_at).map(|it| it % 1_000))
    }

    /// A database that was restored from a plain copy gives a lost ticket's id to a new ticket.
    async fn has_ticket_of(&mut self, note: &Note) -> Result<bool> {
        let sql = "SELECT id FROM tickets WHERE id = $1 AND created_at = $2";
        let exists = self.number(sql, json!([note.ticket, note.created_at])).await?.is_some();
        let ms = self.creation_millisecond(note.ticket, &note.created_at).await?;
        Ok(exists && ms.zip(note.ms).is_none_or(|(ours, noted)| ours == noted))
    }

    /// Whoever has stolen an earlier firm key can sign licenses, but lacks the newest key's file.
    async fn note_tag(&mut self, terms: &LicenseTerms, note: &[u8]) -> Result<Vec<u8>> {
        let key =
            hmac::Key::new(hmac::HMAC_SHA256, self.firm_key().await?.encrypted_key.as_bytes());
        let LicenseTerms { cluster, license, serial, issued, .. } = terms;
        let named = format!("{cluster} {license} {} {} ", serial.0, issued.0);
        Ok(hmac::sign(&key, &[named.as_bytes(), note].concat()).as_ref()[..TAG_BYTES].to_vec())
    }

    async fn has_current_tag(&mut self, terms: &LicenseTerms) -> Result<bool> {
        let Some((tag, text)) = terms.note().and_then(|it| it.split_at_checked(TAG_BYTES)) else {
            return Ok(false);
        };
        // Their digests are compared, so that the time tells nothing of the tag.
        let [given, expected] =
            [tag, &self.note_tag(terms, text).await?].map(|it| digest(&SHA256, it));
        Ok(given.as_ref() == expected.as_ref())
    }

    /// Whether a revision with the right terms must be signed again for a later restore: its note
    /// is older than the newest key, or than the site's latest activation.
    pub(super) async fn needs_new_note(
        &mut self,
        site: &Activation,
        last: &Revision,
    ) -> Result<bool> {
        let Some(package) = last.package.as_ref().and_then(|it| Package::decode(&it.0).ok()) else {
            return Ok(false);
        };
        let terms = package.claimed_terms();
        let Some(note) = Note::of(terms) else { return Ok(false) };
        if note.opened_ms >= site.opened_ms && self.has_current_tag(terms).await? {
            return Ok(false);
        }
        // The site may have newer terms that a restore has lost, and must keep them. The portal
        // knows that after the site's first contact, or asks a hosted cluster beforehand.
        let contact = site.contact_at.as_ref().unwrap_or(&site.activated_at);
        let contact = parse_date(contact).map_err(Error::internal)?.plus_millis(999);
        let is_unknown = site.account.is_none() && self.was_restored_since(contact).await?;
        Ok(last.lost.is_none() && !is_unknown)
    }

    /// Adopts a package that the portal signed and has lost, and ignores any other. The caller
    /// has checked that it comes from its site: by a receipt, or by a machine's request.
    pub(crate) async fn recover(
        &mut self,
        file: &[u8],
        machine: Option<(&ClusterRequest, &CheckIn)>,
    ) -> Result<()> {
        let actor = self.act_as(Actor::system(RECOVERY)).await?;
        self.adopt(file, machine).await?;
        self.act_as(actor).await.map(drop)
    }

    async fn adopt(
        &mut self,
        file: &[u8],
        machine: Option<(&ClusterRequest, &CheckIn)>,
    ) -> Result<()> {
        let Ok(package) = Package::decode(file) else { return Ok(()) };
        let terms = package.claimed_terms();
        let Some(note) = Note::of(terms) else { return Ok(()) };
        let line =
            LogLine::new(terms, package.claimed_containers().map(|it| it.to_string()).collect());
        let sql =
            "SELECT line_json FROM revisions WHERE cluster = $1 AND license = $2 AND serial >= $3";
        let later: Vec<Value> =
            self.all(sql, json!([line.cluster, line.license, line.serial])).await?;
        let is_known = later.iter().any(|it| it["line"]["issued_ms"] == line.issued_ms);
        let is_own = match machine {
            Some((request, _)) => request.cluster() == terms.cluster,
            None => !terms.hosting().is_local(),
        };
        let Some(key) = self.current_key_of(&package).await?.filter(|_| is_own && !is_known) else {
            return Ok(());
        };
        if !self.has_current_tag(terms).await? || package.verify_signatures(&[key.root()?]).is_err()
        {
            return Ok(());
        }
        let holding = self.holding(&line.cluster, &line.license).await?;
        if !self.has_ticket_of(&note).await? {
            let detail = json!({
                "license": line.license, "cluster": line.cluster, "product_id": note.product.0,
                "created_at": note.created_at, "terms": note.terms, "ends_on": note.ends_on,
            });
            return match holding {
                Some(_) => Ok(()),
                None => self.audit_once("ticket.lost", note.ticket, detail).await,
            };
        }
        if holding.as_ref().is_some_and(|it| it.ticket_id != note.ticket) {
            return Ok(());
        }
        let detail = json!({"serial": line.serial, "license": line.license, "adopted": true});
        self.audit("ticket.unknown_revision", note.ticket, detail).await?;
        self.adopt_state(&note, &line).await?;

        let ticket = self.current_ticket(note.ticket).await?;
        self.leave_other_places(&ticket).await?;
        let mut site = match (holding, machine) {
            (Some(holding), _) => self.activation(holding.activation_id).await?,
            (None, Some((request, body))) => {
                self.lost_machine(&ticket, (note.site, terms.issued), request, body).await?
            }
            (None, None) if line.account.is_some() => {
                let Some(site) =
                    self.lost_hosted(&ticket, &line, (note.opened_ms, note.state)).await?
                else {
                    return Ok(());
                };
                site
            }
            (None, None) => {
                self.cluster_activation(&ticket, &line.cluster, Hosting::Cluster).await?
            }
        };
        site.cluster.clone_from(&line.cluster);
        let history = self.history(&site, &line.product).await?;
        let request =
            history.into_iter().rfind(|it| it.is_for(&line.containers)).and_then(|it| it.request);
        let id = self.add_revision(&site, &line.product, &line).await?;
        let signed = json!({
            "revoked": terms.is_revocation(), "firm_key_id": key.id, "request": request,
            "package": File(file.to_vec()),
            "product_id": (ticket.product_id == note.product.0).then_some(ticket.product_id),
        });
        if let Some((_, own)) = note.refills {
            self.recover_refills(&ticket, &site, own).await?;
        }
        self.update("revisions", id, signed).await?;
        if site.account.is_none() {
            self.adopt_activation(&ticket, site, &note, &line).await?;
        } else {
            self.update("activations", site.id, json!({"spent_before": note.spent_before})).await?;
        }
        self.leave_other_places(&ticket).await
    }

    /// Gives the ticket the note's state, with the changes that were made since.
    async fn adopt_state(&mut self, note: &Note, line: &LogLine) -> Result<()> {
        let (before, issued) = (self.current_ticket(note.ticket).await?, WallTime(line.issued_ms));
        let since = self.changes_since(before.id, issued).await?;
        let product =
            self.product(note.product.0).await.ok().filter(|it| it.code == note.product.1);
        let is_open =
            issued > before.adopted_ms && before.status != Status::Revoked && !since.has_new_item;
        let Some(product) = product.filter(|_| is_open) else { return Ok(()) };

        let (text, lists) =
            match line.sold.as_ref().filter(|_| line.product == cluster_spelling(&product.name)) {
                Some(sold) => {
                    (Some(sold.text.clone()).filter(|it| !it.is_empty()), line.addendum.clone())
                }
                None => (before.terms.text.clone(), before.terms.addendum()),
            };
        let terms = since.apply_to(Terms { text, ..note.terms.clone().with_lists(lists) });
        let Ok(terms) = terms.and_then(|it| it.sold().map(|_| it)) else { return Ok(()) };
        let mut fields =
            json!({"adopted_ms": issued, "moves_used": before.moves_used.max(note.moves_used)});
        fields["machine_refills"] =
            before.machine_refills.max(note.refills.unwrap_or_default().0).into();
        if product.id != before.product_id {
            fields["product_id"] = product.id.into();
            fields["includes"] = json!(self.included_products(&product).await?);
            let old = json!({"product_id": before.product_id, "terms": before.terms});
            let detail = json!({"before": old, "product_id": product.id, "terms": terms});
            self.audit("ticket.change_item", before.id, detail).await?;
        }
        self.update("tickets", before.id, fields).await?;
        let mut ticket = Ticket { terms, ..self.ticket(before.id).await? };
        if product.id != before.product_id {
            self.book_owner(&before, &ticket, note.since.unwrap_or(issued)).await?;
        }
        if !since.has(&[LineKind::Suspension, LineKind::Reinstatement]) {
            ticket.suspended_on = note.suspended_on;
        }
        if !since.has(&[LineKind::Cancellation, LineKind::Resumption]) {
            ticket.canceled_on = note.canceled_on;
        }
        // If the portal has lost the earlier site too, that names its borrows with its next receipt.
        for borrowed in &note.borrowed {
            let is_new =
                ticket.borrowed.iter().all(|it| it.activation_id != borrowed.activation_id);
            if is_new
                && self
                    .activation(borrowed.activation_id)
                    .await
                    .is_ok_and(|it| it.ticket_id == ticket.id)
            {
                ticket.borrowed.push(borrowed.clone());
            }
        }
        ticket.starts_on = ticket.starts_on.max(note.starts_on);
        ticket.status = ticket.running_status();
        self.end_subscription(&before, &mut ticket).await?;
        if ticket.ends_on.is_none() {
            ticket = self.start_ticket(ticket).await?;
        }
        let ends_on = match note.ends_on {
            _ if since.is_corrected || ticket.terms.subscription.is_none() => ticket.ends_on,
            noted if since.is_paid || since.has(&[LineKind::Renewal]) => noted.max(ticket.ends_on),
            noted => noted,
        };
        if let Some(day) = ends_on.filter(|day| *day >= ticket.starts_on).or(ticket.ends_on) {
            self.set_last_day(&mut ticket, day, note.payment.as_deref()).await?;
            if (ticket.canceled_on, before.status) != (before.canceled_on, Status::Active) {
                ticket.reschedule(self.today());
            }
            self.advance(ticket).await?;
        }
        if note.revoked {
            self.revoke_ticket(before.id).await?;
        }
        Ok(())
    }

    /// Opens or ends an activation as the note says, unless it was opened again since.
    async fn adopt_activation(
        &mut self,
        ticket: &Ticket,
        mut site: Activation,
        note: &Note,
        line: &LogLine,
    ) -> Result<()> {
        let sql = "SELECT COUNT(*) FROM revisions WHERE activation_id = $1";
        let is_new = self.number(sql, json!([site.id])).await? == Some(1);
        let is_reopened = is_new || note.opened_ms > site.opened_ms;
        if is_reopened {
            let owner = self.owner_before(ticket.id, note.opened_ms.plus_millis(1)).await?;
            let mut fields = json!({
                "state": ActivationState::Active, "ended_at": null, "opened_ms": note.opened_ms,
                "spent_before": note.spent_before, "owner_id": owner.customer_id,
            });
            if site.kind.is_local() {
                let used = site.used.entry(line.product.clone()).or_default();
                *used = used.merge(line.placement.used);
                (fields["used"], fields["first_serial"]) = (json!(site.used), json!(line.serial));
                // The note has counted any move for the machine's earlier installations.
                let sql = "UPDATE revisions SET settled_flag = 1 WHERE activation_id = $1 AND cluster <> $2";
                self.execute(sql, json!([site.id, site.cluster])).await?;
            }
            self.update("activations", site.id, fields).await?;
        } else if note.opened_ms < site.opened_ms {
            return Ok(());
        }
        // The note has counted the moves.
        let mut in_use = self.activations_in_use(ticket.id).await?;
        in_use.iter_mut().for_each(|it| it.uses_move = false);
        let own = in_use.iter().position(|it| it.id == site.id);
        match (own, note.state) {
            (None, _) | (_, ActivationState::Active) => {}
            (Some(_), ActivationState::Leaving) => {
                self.update("activations", site.id, json!({"state": note.state})).await?;
            }
            (Some(own), ended) => self.end_activation(&mut in_use.remove(own), ended).await?,
        }
        // With one place, the site that took it last has it. The others must have left before.
        in_use.sort_by_key(|it| it.opened_ms);
        if let (1, Some((last, earlier))) = (ticket.terms.machines(), in_use.split_last_mut()) {
            for other in earlier {
                self.end_activation(other, ActivationState::Freed).await?;
            }
            let cluster = (!last.kind.is_local()).then_some(&last.cluster);
            self.update("tickets", ticket.id, json!({"cluster": cluster})).await?;
        } else if in_use.len() > ticket.terms.machines() as usize {
            // Nothing shows which of them has left.
            self.audit_once("ticket.over_limit", ticket.id, json!({"machines": in_use.len()}))
                .await?;
        }
        self.summarize_delivery(ticket.id).await.map(drop)
    }
}
