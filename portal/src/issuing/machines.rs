//! Node-locked licenses: a machine's activation, check-in and deactivation.
//!
//! An activation is one machine or drive. Each installation on it has keys of its own, and so
//! its own cluster id and revisions. Only a ticket admits a new installation.

use std::collections::BTreeMap;

use common::code::Code;
use common::dates::{parse_date, show_date};
use license::hosting::Used;
use license::local::{LicenseState, Machine, MachineId};
use license::product::{LicenseSerial, WallTime};
use license::request::ClusterRequest;
use license::traits::Tolerance;
use serde_json::json;
use trine_activation::{CheckIn, File};

use super::copies;
use super::revisions::Revision;
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Hosting, IN_USE, Ticket, cluster_spelling};
use crate::error::{Error, Result};

/// Keeps serials, which a machine states, within what the database stores.
const SERIAL_MAX: u64 = u32::MAX as u64;
/// How many ids under other roots count, and how many traits each may have.
const OTHER_IDS_MAX: (usize, usize) = (8, 64);
/// An SQL condition on `revisions`.
const IS_TRIAL: &str = "CAST(json(line_json) -> 'model' -> 'trial' AS TEXT) = 'true'";

/// How many of a ticket's licenses a machine has deactivated.
#[derive(PartialEq)]
enum GivenUp {
    Nothing,
    Part,
    All,
}

impl Tx {
    /// The activation for the machine that sent `request`. Without `reactivate`, a request
    /// that brings a deactivation only ends the activation.
    pub(super) async fn bind_machine(
        &mut self,
        ticket: &Ticket,
        request: &ClusterRequest,
        other_ids: &[MachineId],
        reactivate: bool,
    ) -> Result<Activation> {
        let (machine, cluster) = (machine_of(request)?, request.cluster().to_string());
        let ids = &ids_of(machine, other_ids);
        let mut known = self.installations(&cluster).await?;
        let known = match known.iter().position(|it| it.ticket_id == ticket.id) {
            Some(index) => {
                let site = known.swap_remove(index);
                let (site, given_up) = self.hear_from(ticket, site, request).await?;
                if !reactivate && given_up == GivenUp::All && site.is_in_use() {
                    let effect = "The machine keeps its place, and can be activated again.";
                    self.require_machine_change(ticket, Code::MovesExhausted, effect).await?;
                }
                if !reactivate && (given_up != GivenUp::Nothing || !ticket.is_valid()) {
                    return Ok(site);
                }
                Some(site)
            }
            None => None,
        };
        if !ticket.is_valid() {
            return Err(ticket.ended());
        }
        let is_new_installation = known.is_none();
        let same = match known {
            Some(site) => Some(site),
            None => self.own_machine(ticket, ids).await?,
        };
        if !same.as_ref().is_some_and(Activation::is_in_use) {
            self.make_place(ticket, ids).await?;
        }
        let mut site = match same {
            Some(site) => site,
            None => self.add_activation(ticket, &cluster, Hosting::of(request.hosting())).await?,
        };
        let is_reopened = !site.is_in_use();
        (site.state, site.cluster) = (ActivationState::Active, cluster);
        if is_new_installation || is_reopened {
            ticket.check_not_all_borrowed(&site)?;
        }

        // A machine takes only a serial above one that it has, or has deactivated.
        let codes: Vec<_> = ticket.due_at(&site)?.iter().map(|due| due.code).collect();
        let own = machine.licenses.iter().filter(|it| codes.contains(&it.license.product.0));
        let own: Vec<_> = own.filter(|it| is_new_installation || it.deactivated).collect();
        let latest = self.latest_revisions(&site).await?;
        let is_blocked = latest.iter().any(|last| {
            own.iter().any(|it| {
                it.license.to_string() == last.line.license && it.serial.0 >= last.line.serial
            })
        });
        if is_reopened || is_blocked || (is_new_installation && !own.is_empty()) {
            let sql = "SELECT MAX(serial) FROM revisions WHERE activation_id = $1";
            let signed = self.number(sql, json!([site.id])).await?.unwrap_or(0) as u64;
            site.first_serial = own.iter().map(|it| it.serial.0).fold(signed, u64::max) + 1;
        }
        if is_new_installation || is_reopened {
            self.inherit_use(ticket, &mut site, ids, is_reopened).await?;
            self.deduct_other_places(ticket, &mut site).await?;
            self.note_conversion(ticket, ids).await?;
        }
        if is_new_installation && ticket.terms.units.is_some() {
            self.write_off_unreported_units(ticket, &site).await?;
        }
        if is_new_installation && ticket.terms.emergencies > Some(0) {
            self.limit_emergencies(ticket, &mut site).await?;
        }
        if is_reopened {
            // A restored portal knows a reopening only by its later time.
            site.opened_ms = self.now.max(site.opened_ms.plus_millis(1));
            self.update("activations", site.id, json!({"opened_ms": site.opened_ms, "chains": []}))
                .await?;
        }
        if !self.admit_copy(ticket, &site, machine).await? {
            return Err(copies::too_many());
        }
        let fields = json!({
            "state": site.state, "ended_at": null, "uses_move": false,
            "first_serial": site.first_serial, "has_successor": false,
        });
        self.update("activations", site.id, fields).await?;
        self.store_machine(&mut site, request).await?;
        Ok(site)
    }

    /// The activation for an installation that a restored portal does not know. Its license
    /// was `issued` to the activation `noted`, whose id a later one may have got.
    pub(super) async fn lost_machine(
        &mut self,
        ticket: &Ticket,
        (noted, issued): (Option<i64>, WallTime),
        request: &ClusterRequest,
        body: &CheckIn,
    ) -> Result<Activation> {
        let (machine, cluster) = (machine_of(request)?, request.cluster().to_string());
        let ids = ids_of(machine, &body.other_ids);
        let sql =
            "SELECT * FROM activations WHERE id = $1 AND ticket_id = $2 AND activated_at <= $3";
        let noted =
            self.first(sql, json!([noted.unwrap_or(0), ticket.id, show_date(issued)])).await?;
        let mut site = match self.own_machine(ticket, &ids).await?.or(noted) {
            Some(site) => site,
            None => self.add_activation(ticket, &cluster, Hosting::of(request.hosting())).await?,
        };
        self.store_fingerprint(&mut site, &machine.id).await.map(|()| site)
    }

    /// Records a machine's state for all its tickets, and returns the answer. There is none for
    /// a copy that is one too many for all of them.
    pub(super) async fn check_in(
        &mut self,
        request: &ClusterRequest,
        body: &CheckIn,
    ) -> Result<Option<Vec<u8>>> {
        let (machine, mut sites) = (machine_of(request)?, Vec::new());
        let known = self.installations(&request.cluster().to_string()).await?;
        if known.is_empty() {
            let why = "The portal knows no license of this machine. Activate a ticket on it.";
            return Err(Error::conflict(Code::NotActivated, why));
        }
        let mut wanted = body.wanted.clone();
        for site in known {
            let mut ticket = self.current_ticket(site.ticket_id).await?;
            let (site, _) = self.hear_from(&ticket, site, request).await?;
            self.check_deactivation(&ticket, &site, &body.deactivating).await?;
            if !site.is_in_use() || self.admit_copy(&ticket, &site, machine).await? {
                let product = cluster_spelling(&ticket.product);
                if let Some(&units) = wanted.get(&product) {
                    let elsewhere = self.units_in_other_places(&ticket).await?;
                    if self.refill_site(&mut ticket, &site, elsewhere, units).await? {
                        wanted.remove(&product);
                    }
                }
                sites.push(site);
            }
        }
        if sites.is_empty() { Ok(None) } else { self.answer(&sites, request).await.map(Some) }
    }

    /// Keeps a machine from giving up a license whose place would stay taken.
    async fn check_deactivation(
        &mut self,
        ticket: &Ticket,
        site: &Activation,
        licenses: &[String],
    ) -> Result<()> {
        if licenses.is_empty() || !site.is_in_use() {
            return Ok(());
        }
        let latest = self.latest_revisions(site).await?;
        let is_ending = |it: &Revision| licenses.contains(&it.line.license);
        // The product of an earlier item is no reason to keep the machine.
        if latest.iter().any(|it| is_ending(it) && !it.revoked) {
            let effect = "The license keeps working here.";
            self.require_machine_change(ticket, Code::MovesExhausted, effect).await?;
        }
        // Of two that both exist, the earlier one may go first.
        let sql = "SELECT cluster FROM revisions WHERE activation_id = $1 AND settled_flag = 0 \
                   AND revoked_flag = 0 ORDER BY id LIMIT 1";
        let earliest: Vec<String> = self.column(sql, json!([site.id])).await?;
        if ticket.moves_left() == 0
            && latest.iter().any(is_ending)
            && earliest.iter().any(|it| *it != site.cluster)
        {
            return Err(Error::conflict(
                Code::MovesExhausted,
                "An earlier installation on this machine was not deactivated, and the ticket has no \
                 moves left. The license stays here. Deactivate that installation first, or ask the \
                 vendor to free the machine.",
            ));
        }
        Ok(())
    }

    /// The current packages of these activations, and a confirmation of the contact.
    pub(super) async fn answer(
        &mut self,
        sites: &[Activation],
        request: &ClusterRequest,
    ) -> Result<Vec<u8>> {
        let (machine, mut packages, mut states) = (machine_of(request)?, Vec::new(), Vec::new());
        for site in sites {
            self.refill_after_use(site.ticket_id).await?;
            let site =
                &Activation { refills: self.activation(site.id).await?.refills, ..site.clone() };
            let ticket = self.current_ticket(site.ticket_id).await?;
            let ticket = self.date_trial(ticket).await?;
            let latest = self.latest_revisions(site).await?;
            for product in self.products_at(&ticket, site).await? {
                let used = site.used.get(&product).copied().unwrap_or_default();
                // A license that the machine gave up stays so until the ticket is activated again.
                if let Some(last) = latest.iter().find(|it| it.product == product)
                    && let Some(state) = state_of(machine, &last.line.license)
                    && state.deactivated
                    && state.serial.0 >= last.line.serial
                    && (state.serial.0 >= site.first_serial || !site.is_in_use())
                {
                    states.push(LicenseState { used, ..state });
                } else if let Some(issued) =
                    self.issue(&ticket, site, &product, Some(request), false).await?
                {
                    let (license, serial) = (issued.license, LicenseSerial(issued.serial));
                    states.push(LicenseState { license, serial, used, deactivated: false });
                    packages.push(issued.package.0);
                }
            }
        }
        let key = self.firm_key_for(&sites[0], request).await?;
        let vendor = self.signer.open(&key).await?;
        Ok(vendor::hosting::answer(&vendor, request, &packages, states, self.now))
    }

    /// Records what a known installation states: its revisions, its use, and a deactivation.
    /// Also returns what it has given up. A suite ends when all are given up.
    async fn hear_from(
        &mut self,
        ticket: &Ticket,
        mut site: Activation,
        request: &ClusterRequest,
    ) -> Result<(Activation, GivenUp)> {
        let machine = machine_of(request)?;
        site.cluster = request.cluster().to_string();
        self.notice_returned_copy(&site, machine).await?;
        let (mut given_up, mut kept) = (false, false);
        for last in self.latest_revisions(&site).await? {
            let Some(state) = state_of(machine, &last.line.license) else { continue };
            let used = site.used.entry(last.product.clone()).or_default();
            // A first use in the future would prolong the trial of each later installation.
            let first_use = state.used.first_use.map(|date| date.min(self.now));
            let sold = last.line.model.and_then(|it| it.units).max(ticket.terms.units);
            let stated = state.used.units.min(sold.unwrap_or(0));
            let units = stated.saturating_sub(used.units);
            *used = used.merge(Used::new(stated, first_use));
            self.add_machine_units(&site, (&last.product, state.serial.0), units).await?;
            // An older deactivation was followed by another activation.
            given_up |= state.deactivated && state.serial.0 >= site.first_serial;
            kept |= !state.deactivated && !last.revoked;
            let serial = state.serial.0;
            if serial > last.line.serial && last.lost < Some((serial, i64::MAX)) {
                self.update("revisions", last.id, json!({"lost": (serial, i64::MAX)})).await?;
                self.audit("ticket.unknown_revision", ticket.id, json!({"serial": serial})).await?;
            } else if serial == last.line.serial && last.confirmed_at.is_none() {
                self.update("revisions", last.id, json!({"confirmed_at": show_date(self.now)}))
                    .await?;
                let detail = json!({"serial": serial, "activation_id": site.id});
                self.audit("ticket.confirm", ticket.id, detail).await?;
            }
        }
        self.store_machine(&mut site, request).await?;
        let given_up = match (given_up, kept) {
            (false, _) => GivenUp::Nothing,
            (true, true) => GivenUp::Part,
            (true, false) => GivenUp::All,
        };
        if given_up == GivenUp::All
            && site.is_in_use()
            && self.machine_changes_left(ticket).await? != Some(0)
        {
            let sql =
                "UPDATE revisions SET settled_flag = 1 WHERE activation_id = $1 AND cluster = $2";
            self.execute(sql, json!([site.id, site.cluster])).await?;
            // Another installation may keep its license, as a lost machine may.
            site.uses_move = self.has_other_installation(&site).await?;
            if !site.uses_move || ticket.moves_left() > 0 {
                self.end_activation(&mut site, ActivationState::Deactivated).await?;
                self.review_machine_change(ticket, &site).await?;
            }
        }
        self.check_receipts(ticket, site.clone()).await?;
        self.summarize_delivery(ticket.id).await?;
        Ok((site, given_up))
    }

    /// Whether the machine has, or has lost, an installation that was not deactivated.
    async fn has_other_installation(&mut self, site: &Activation) -> Result<bool> {
        let sql = "SELECT MIN(id) FROM revisions WHERE activation_id = $1 AND cluster <> $2 \
                   AND settled_flag = 0 AND revoked_flag = 0";
        Ok(self.number(sql, json!([site.id, site.cluster])).await?.is_some())
    }

    /// Each installation counts its own emergency starts. After one for each machine and move,
    /// further installations get only the starts that are sold later.
    async fn limit_emergencies(&mut self, ticket: &Ticket, site: &mut Activation) -> Result<()> {
        let sql = "SELECT COUNT(DISTINCT r.cluster) FROM revisions r \
                   JOIN activations a ON a.id = r.activation_id WHERE a.ticket_id = $1";
        let earlier = self.number(sql, json!([ticket.id])).await?.unwrap_or(0);
        if earlier
            >= i64::from(ticket.terms.machines()) + i64::from(ticket.terms.moves.unwrap_or(1))
        {
            site.spent_before.emergencies = ticket.terms.emergencies;
            self.update("activations", site.id, json!({"spent_before": site.spent_before})).await?;
        }
        Ok(())
    }

    /// A reinstall brings back the units that were used since the last sync, so it uses a move.
    async fn write_off_unreported_units(
        &mut self,
        ticket: &Ticket,
        site: &Activation,
    ) -> Result<()> {
        if !self.has_other_installation(site).await? {
            return Ok(());
        }
        if ticket.moves_left() == 0 {
            return Err(Error::conflict(
                Code::MovesExhausted,
                "Another installation on this machine has this ticket's units, and the ticket has \
                 no moves left. Deactivate that installation, or ask the vendor to free the machine.",
            ));
        }
        self.update("tickets", ticket.id, json!({"moves_used": ticket.moves_used + 1})).await?;
        let sql = "UPDATE revisions SET settled_flag = 1 WHERE activation_id = $1";
        self.execute(sql, json!([site.id])).await?;
        self.audit("ticket.reinstall", ticket.id, json!({"activation_id": site.id})).await
    }

    async fn store_machine(
        &mut self,
        site: &mut Activation,
        request: &ClusterRequest,
    ) -> Result<()> {
        let machine = machine_of(request)?;
        self.store_fingerprint(site, &machine.id).await?;
        (site.name, site.request) = (Some(machine.name.clone()), Some(File(request.encode())));
        let fields = json!({
            "cluster": site.cluster, "name": site.name, "request": site.request, "used": site.used,
        });
        self.update("activations", site.id, fields).await?;
        self.record_contact(&[site.id]).await
    }

    pub(super) async fn store_fingerprint(
        &mut self,
        site: &mut Activation,
        id: &MachineId,
    ) -> Result<()> {
        let id = &site.machine.as_ref().map_or_else(|| id.clone(), |known| known.updated(id));
        if site.machine.as_ref() == Some(id) {
            return Ok(());
        }
        site.machine = Some(id.clone());
        self.update("activations", site.id, json!({"machine": id})).await?;
        self.execute("DELETE FROM machine_traits WHERE activation_id = $1", json!([site.id]))
            .await?;
        for hash in id.hashes() {
            self.insert("machine_traits", json!({"activation_id": site.id, "hash": hash})).await?;
        }
        Ok(())
    }

    /// The activations that have issued to an installation.
    pub(super) async fn installations(&mut self, cluster: &str) -> Result<Vec<Activation>> {
        let sql = "SELECT * FROM activations WHERE machine_json IS NOT NULL \
                   AND id IN (SELECT activation_id FROM revisions WHERE cluster = $1) ORDER BY id";
        self.all(sql, json!([cluster])).await
    }

    async fn own_machine(
        &mut self,
        ticket: &Ticket,
        ids: &[&MachineId],
    ) -> Result<Option<Activation>> {
        Ok(self
            .same_machines((ids, ticket.terms.addendum().binding), "a.ticket_id = $1", ticket.id)
            .await?
            .pop())
    }

    /// Whether other machines have all places of the ticket.
    pub(super) async fn lacks_place(
        &mut self,
        ticket: &Ticket,
        request: &ClusterRequest,
        other_ids: &[MachineId],
    ) -> Result<bool> {
        let mut own = self.installations(&request.cluster().to_string()).await?;
        own.retain(|it| it.ticket_id == ticket.id);
        own.extend(self.own_machine(ticket, &ids_of(machine_of(request)?, other_ids)).await?);
        let taken = self
            .activations_in_use(ticket.id)
            .await?
            .iter()
            .filter(|it| it.kind.is_local())
            .count();
        Ok(taken >= ticket.terms.machines() as usize
            && !own.first().is_some_and(Activation::is_in_use))
    }

    /// The activations `a` of this machine that meet `condition`, those in use last.
    pub(super) async fn same_machines(
        &mut self,
        (ids, binding): (&[&MachineId], Tolerance),
        condition: &str,
        value: impl serde::Serialize,
    ) -> Result<Vec<Activation>> {
        let mut args = vec![json!(value)];
        args.extend(ids.iter().flat_map(|id| id.hashes()).map(|hash| json!(hash)));
        let hashes: String = (2..=args.len()).map(|index| format!(", ${index}")).collect();
        // Cloned systems can share one trait by the thousand, so the best matches come first.
        let sql = format!(
            "SELECT a.* FROM activations a JOIN (SELECT activation_id, COUNT(*) AS shared \
             FROM machine_traits WHERE hash IN (''{hashes}) GROUP BY activation_id) m \
             ON m.activation_id = a.id WHERE {condition} ORDER BY m.shared DESC, a.id DESC LIMIT 100"
        );
        let mut found: Vec<Activation> = self.all(&sql, args.into()).await?;
        found.retain(|site| {
            site.machine
                .as_ref()
                .is_some_and(|known| ids.iter().any(|id| known.is_same_at(binding, id)))
        });
        found.reverse();
        found.sort_by_key(Activation::is_in_use);
        Ok(found)
    }

    /// Requires a free place. A machine with a new TPM can no longer deactivate, so it takes
    /// over its own place. That uses a move, because a cloned virtual machine looks the same.
    async fn make_place(&mut self, ticket: &Ticket, ids: &[&MachineId]) -> Result<()> {
        let sql = format!("SELECT COUNT(*) FROM activations WHERE ticket_id = $1 AND {IN_USE}");
        let places = ticket.terms.machines();
        if self.number(&sql, json!([ticket.id])).await? < Some(places.into()) {
            return Ok(());
        }
        let mut in_use = self.activations_in_use(ticket.id).await?.into_iter();
        let own = in_use.find(|it| {
            it.machine.as_ref().is_some_and(|known| ids.iter().any(|id| known.has_new_tpm(id)))
        });
        let Some(mut own) = own else {
            let effect = format!("It is active on as many machines as it allows ({places}).");
            self.require_machine_change(ticket, Code::ActivationsExhausted, &effect).await?;
            return Err(Error::conflict(
                Code::ActivationsExhausted,
                format!(
                    "This ticket is active on as many machines as it allows ({places}). Deactivate \
                 it on one, or replace a lost or changed one here or on the ticket's page in the portal."
                ),
            ));
        };
        if ticket.moves_left() == 0 {
            let why = "This machine has a new TPM, and the ticket has no moves left. Ask the \
                       vendor to free the machine, then activate again.";
            return Err(Error::conflict(Code::MovesExhausted, why));
        }
        own.uses_move = true;
        self.end_activation(&mut own, ActivationState::Freed).await
    }

    /// Neither a reinstall, nor a move, nor another trial ticket restarts a trial or its units.
    async fn inherit_use(
        &mut self,
        ticket: &Ticket,
        site: &mut Activation,
        ids: &[&MachineId],
        is_reopened: bool,
    ) -> Result<()> {
        let mut earlier = vec![site.clone()];
        // Each of the ticket's machines has its own trial and units. Once all are given out, a
        // machine that left passes its use on to the next.
        let sql = "SELECT COUNT(*) FROM activations WHERE ticket_id = $1 AND id <> $2 \
                   AND has_successor_flag = 0 AND machine_json IS NOT NULL";
        let given = self.number(sql, json!([ticket.id, site.id])).await?;
        let takes_over = site.machine.is_none() || (is_reopened && site.has_successor);
        if takes_over && given >= Some(ticket.terms.machines().into()) {
            let sql = format!(
                "SELECT * FROM activations WHERE ticket_id = $1 AND id <> $2 AND NOT {IN_USE} \
                 AND has_successor_flag = 0 AND machine_json IS NOT NULL ORDER BY ended_at, id LIMIT 1"
            );
            if let Some(left) = self.first::<Activation>(&sql, json!([ticket.id, site.id])).await? {
                self.update("activations", left.id, json!({"has_successor": true})).await?;
                site.refills = site.refills.max(left.refills);
                self.update("activations", site.id, json!({"refills": site.refills})).await?;
                earlier.push(left);
            }
        }
        let (mut used, mut ends) = (BTreeMap::new(), Vec::new());
        for due in ticket.due_at(site)? {
            let product = due.product();
            let had_trial = &format!(
                "EXISTS (SELECT 1 FROM revisions WHERE activation_id = a.id \
                 AND product = $1 AND {IS_TRIAL})"
            );
            let trials = match due.model.trial {
                true => self.same_machines((ids, Tolerance::Medium), had_trial, &product).await?,
                false => Vec::new(),
            };
            // A new activation has no fingerprint yet, and nothing to pass on.
            let sources = earlier.iter().chain(&trials).filter(|it| it.machine.is_some());
            let merged = sources.map(|it| it.use_of(&product)).fold(Used::default(), Used::merge);
            let period = due.model.usage_period_ms.filter(|_| due.model.trial);
            ends.push(merged.first_use.zip(period).map(|(start, ms)| start.plus_millis(ms as i64)));
            used.insert(product, merged);
        }
        if ends.iter().all(|end| end.is_some_and(|end| end <= self.now))
            && let Some(Some(end)) = ends.first()
        {
            return Err(Error::conflict(
                Code::TrialEnded,
                format!(
                    "The trial of {} on this machine ended at {}. Ask the vendor for a license.",
                    ticket.product,
                    show_date(*end)
                ),
            ));
        }
        site.used.extend(used);
        Ok(())
    }
}

impl Activation {
    /// A machine that never reported a first use may have begun at its activation.
    fn use_of(&self, product: &str) -> Used {
        let used = self.used.get(product).copied().unwrap_or_default();
        Used::new(used.units, used.first_use.or(parse_date(&self.activated_at).ok()))
    }
}

pub(super) fn machine_of(request: &ClusterRequest) -> Result<&Machine> {
    let why = "This is a cluster's request. Send the file from `trine local request`.";
    let machine = request.machine().ok_or_else(|| Error::field("request", why))?;
    if machine.licenses.iter().any(|it| it.serial.0 > SERIAL_MAX) {
        return Err(Error::field("request", "A license in the request has a serial above 2^32."));
    }
    Ok(machine)
}

/// A machine has another id under each of the vendor's roots.
pub(super) fn ids_of<'a>(machine: &'a Machine, others: &'a [MachineId]) -> Vec<&'a MachineId> {
    let others = others.iter().filter(|id| id.hashes().len() <= OTHER_IDS_MAX.1);
    [&machine.id].into_iter().chain(others.take(OTHER_IDS_MAX.0)).collect()
}

pub(super) fn state_of(machine: &Machine, license: &str) -> Option<LicenseState> {
    machine.licenses.iter().find(|it| it.license.to_string() == license).copied()
}
