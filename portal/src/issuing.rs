//! Turns tickets into signed licenses.
//!
//! Changing a ticket signs nothing. Whenever a license is fetched, the ticket's terms are
//! compared with its latest revision, and an update is signed if they differ.

mod billing;
mod clusters;
mod copies;
mod delivery;
mod hosted;
mod import;
mod item_change;
mod keys;
mod later_changes;
mod machines;
mod places;
mod recovery;
mod refills;
mod revisions;
pub(crate) mod site;
mod trials;
mod upload;

use common::code::Code;
use common::dates::show_date;
use common::failure::Failure;
use license::local::MachineId;
use license::package::Package;
use license::product::WallTime;
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::json;
use trine_activation::{Activated, CheckIn, File, Preview};
use utoipa::ToSchema;

pub(crate) use self::hosted::{HostedLicense, Installed};
pub(crate) use self::import::Import;
pub(crate) use self::keys::{Passphrase, Signer};
use self::revisions::Issued;
pub(crate) use self::revisions::TMR_IDS;
pub(crate) use self::upload::Upload;
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Hosting, Right, Ticket, among, cluster_spelling};
use crate::error::{Error, Result};
use crate::portal::{Client, Portal};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ActivationInput {
    /// The file from `trine license request` or `trine local request`.
    pub request: File,
    /// Records that earlier containers which the request lacks were destroyed. Vendor only.
    #[serde(default)]
    pub containers_gone: bool,
    /// Activates again where the ticket was deactivated, or is being. Without it, a machine's
    /// request that lists a deactivated license is only a receipt.
    #[serde(default)]
    pub reactivate: bool,
    /// Signs under the vendor's newest root. Otherwise a cluster keeps the root that it has.
    #[serde(default)]
    pub newest_root: bool,
}

impl Portal {
    /// Activates a ticket for whoever knows its code.
    async fn redeem(
        &self,
        client: Client,
        (code, lost): (&str, Option<&str>),
        body: &CheckIn,
        (takes_bundle, root): (bool, Option<&str>),
    ) -> Result<Activated> {
        let id = self.ticket_with_code(client, code).await?;
        let request = read_request(&body.request, self.now())?;
        self.recover_from_machine(&request, body).await?;
        self.notice_returned_copies(&request).await?;
        let mut tx = self.write(&site::actor(client)).await?;
        let mut ticket = tx.current_ticket(id).await?;
        if ticket.is_stopped() {
            return Err(ticket.ended());
        }
        if let Some(name) = lost
            && tx.lacks_place(&ticket, &request, &body.other_ids).await?
        {
            tx.free_lost_machine(&ticket, name).await?;
            ticket = tx.ticket(id).await?;
        }
        let mut site = tx.bind(&ticket, &request, &body.other_ids, true).await?;
        site.root_key = tx.key_under(root).await?;
        tx.record_contact(&[site.id]).await?;
        let activated = tx.license_file(&site, Some(&request), false).await?;
        if !takes_bundle
            && !site.kind.is_local()
            && license::bundle::split(&activated.license.0).is_ok_and(|it| it.len() > 1)
        {
            let why = "This ticket has several products. Upgrade trine to 0.1.5 or later.";
            return Err(Error::Conflict(why.into()));
        }
        // A license leaves the portal only after it is on record.
        tx.commit().await?;
        Ok(activated)
    }

    /// The terms that [`Self::redeem`] would issue to a cluster. Nothing is recorded, so no signed
    /// license may leave.
    async fn preview(
        &self,
        client: Client,
        body: &trine_activation::Activate,
        root: Option<&str>,
    ) -> Result<Preview> {
        let id = self.ticket_with_code(client, &body.ticket).await?;
        let request = read_request(&body.request, self.now())?;
        let (mut tx, mut preview) = (self.write(&site::actor(client)).await?, Preview::default());
        let ticket = tx.current_ticket(id).await?;
        if ticket.is_stopped() || ticket.site.is_some() {
            return Ok(preview);
        }
        let mut site = tx.bind(&ticket, &request, &[], true).await?;
        site.root_key = tx.key_under(root).await?;
        for issued in tx.issue_all(&site, Some(&request), false).await? {
            let (terms, root) =
                Package::decode(&issued.package.0).map_err(Error::internal)?.preview();
            preview.licenses.extend((!issued.is_revoked).then(|| (File(terms), File(root.into()))));
        }
        Ok(preview)
    }

    /// Limits the guesses of each client.
    pub(crate) async fn ticket_with_code(&self, client: Client, code: &str) -> Result<i64> {
        self.guesses.check(client)?;
        match self.read(&site::actor(client)).await?.ticket_by_code(code).await {
            Err(Error::NotFound(_)) => {
                self.guesses.fail(client);
                let why = "No ticket has this code. Check it for typing errors.";
                Err(Error::field("ticket", why).because(Code::TicketUnknown))
            }
            found => Ok(found?.id),
        }
    }
}

impl Tx {
    /// Binds a ticket to the site that sent the request, or reissues it for that site.
    pub(crate) async fn activate_ticket(
        &mut self,
        id: i64,
        input: ActivationInput,
    ) -> Result<Activated> {
        Ok(self.take_request(id, input).await?.1)
    }

    /// Like [`Self::activate_ticket`], and also returns the site.
    pub(crate) async fn take_request(
        &mut self,
        id: i64,
        input: ActivationInput,
    ) -> Result<(Activation, Activated)> {
        let ticket = self.current_ticket(id).await?;
        if input.containers_gone {
            // On their own word, customers could collect a license for each copy of a cluster.
            if !self.actor.is_vendor() {
                return Err(Error::Forbidden(
                    "Only the vendor can record that nodes were destroyed.".into(),
                ));
            }
            self.actor.require_right(Right::Create, ticket.product_group_id)?;
        }
        let request = read_request(&input.request, self.now)?;
        let mut site = self.bind(&ticket, &request, &[], input.reactivate).await?;
        site.root_key = self.key_under(None).await?.filter(|_| input.newest_root);
        let activated = self.license_file(&site, Some(&request), input.containers_gone).await?;
        Ok((site, activated))
    }

    /// The licenses for the ticket's present terms and its cluster's latest containers.
    pub(crate) async fn current_license(&mut self, id: i64) -> Result<Activated> {
        if self.ticket(id).await?.terms.is_node_locked() {
            let why = "Each machine has a license of its own. Fetch that of its activation.";
            return Err(Error::Conflict(why.into()));
        }
        let site = self.activations_in_use(id).await?.pop().ok_or_else(revisions::needs_request)?;
        self.activation_license(site.id).await
    }

    /// The licenses for the ticket's present terms and the site's latest request.
    pub(crate) async fn activation_license(&mut self, id: i64) -> Result<Activated> {
        let site = self.activation(id).await?;
        if !self.sees_site(&site).await? {
            let why =
                "The ticket's previous customer activated this site. Upload a request from it.";
            return Err(Error::Conflict(why.into()));
        }
        self.license_file(&site, None, false).await
    }

    /// Admits a site, and gives it to the ticket's customer.
    async fn bind(
        &mut self,
        ticket: &Ticket,
        request: &ClusterRequest,
        other_ids: &[MachineId],
        reactivate: bool,
    ) -> Result<Activation> {
        let mut site = self.admit(ticket, request, other_ids, reactivate).await?;
        if site.owner_id != ticket.customer_id {
            // A restored portal finds the owner by this time, which the next license carries.
            site.opened_ms = self.now.max(site.opened_ms.plus_millis(1));
            site.owner_id = ticket.customer_id;
            let fields = json!({"owner_id": site.owner_id, "opened_ms": site.opened_ms});
            self.update("activations", site.id, fields).await?;
        }
        Ok(site)
    }

    /// The activation for the site that sent `request`. An existing one keeps its owner.
    async fn admit(
        &mut self,
        ticket: &Ticket,
        request: &ClusterRequest,
        other_ids: &[MachineId],
        reactivate: bool,
    ) -> Result<Activation> {
        ticket.require_not_hosted()?;
        vendor::hosting::check(ticket.terms.placement().hosting, request)
            .map_err(|why| refused(why).because(Code::HostingMismatch))?;
        if ticket.site.is_some()
            && self.activations_in_use(ticket.id).await?.iter().any(|it| it.account.is_some())
        {
            return Err(Error::conflict(
                Code::TicketInUse,
                "The ticket's hosted seats have not ended yet. Try again in a minute.",
            ));
        }
        match request.machine() {
            Some(_) => self.bind_machine(ticket, request, other_ids, reactivate).await,
            None => self.bind_cluster(ticket, request, reactivate).await,
        }
    }

    async fn add_activation(
        &mut self,
        ticket: &Ticket,
        cluster: &str,
        kind: Hosting,
    ) -> Result<Activation> {
        let row = json!({
            "ticket_id": ticket.id, "customer_id": ticket.customer_id, "cluster": cluster,
            "kind": kind, "state": ActivationState::Active, "activated_at": show_date(self.now),
            "owner_id": ticket.customer_id, "opened_ms": self.now,
        });
        let id = self.insert("activations", row).await?;
        self.activation(id).await
    }

    async fn record_contact(&mut self, sites: &[i64]) -> Result<()> {
        let sites = among("id", sites.iter().copied());
        let sql = format!("UPDATE activations SET contact_at = $1 WHERE {sites}");
        self.execute(&sql, json!([show_date(self.now)])).await
    }

    /// A machine's answer, or a cluster's package or bundle.
    async fn license_file(
        &mut self,
        site: &Activation,
        request: Option<&ClusterRequest>,
        containers_gone: bool,
    ) -> Result<Activated> {
        self.ticket(site.ticket_id).await?.require_not_hosted()?;
        if site.account.is_some() {
            return Err(Error::Conflict("Only the portal installs a hosted license.".into()));
        }
        let file = if site.kind.is_local() {
            let why = "The portal needs a request from this machine. Run `trine local request`.";
            let stored = site.request.as_ref().ok_or(Error::Conflict(why.into()))?;
            let stored = ClusterRequest::decode(&stored.0).map_err(Error::internal)?;
            self.answer(std::slice::from_ref(site), &stored).await?
        } else {
            let issued = self.issue_all(site, request, containers_gone).await?;
            match Vec::from_iter(issued.iter().map(|it| it.package.0.as_slice())).as_slice() {
                [package] => package.to_vec(),
                packages => license::bundle::join(packages).map_err(Error::internal)?,
            }
        };
        Ok(Activated { license: File(file) })
    }

    async fn issue_all(
        &mut self,
        site: &Activation,
        request: Option<&ClusterRequest>,
        containers_gone: bool,
    ) -> Result<Vec<Issued>> {
        let (ticket, mut issued) = (self.current_ticket(site.ticket_id).await?, Vec::new());
        // A product that the ticket has gained has no request of its own yet.
        let latest = self.latest_revisions(site).await?;
        let stored = latest.iter().max_by_key(|it| it.id).map(revisions::Revision::request);
        let stored = stored.transpose()?.flatten();
        for product in self.products_at(&ticket, site).await? {
            let is_new = latest.iter().all(|it| it.product != product);
            let request = request.or(stored.as_ref().filter(|_| is_new));
            issued.extend(self.issue(&ticket, site, &product, request, containers_gone).await?);
        }
        self.check_receipts(&ticket, site.clone()).await?;
        self.summarize_delivery(ticket.id).await?;
        Ok(issued)
    }

    /// The ticket's products as clusters spell them, and those that the site has yet to give up.
    async fn products_at(&mut self, ticket: &Ticket, site: &Activation) -> Result<Vec<String>> {
        let mut products: Vec<_> = ticket.products().map(|name| cluster_spelling(name)).collect();
        let latest = self.latest_revisions(site).await?;
        let has_own = latest.iter().any(|it| products.contains(&it.product));
        for last in latest {
            let is_settled = has_own && last.revoked && last.confirmed_at.is_some();
            if !is_settled && !products.contains(&last.product) {
                products.push(last.product);
            }
        }
        Ok(products)
    }
}

fn read_request(File(file): &File, now: WallTime) -> Result<ClusterRequest> {
    if file.len() as u64 > vendor::directory::FILE_BYTES_MAX {
        return Err(Error::field("request", "A request has at most 1 MiB."));
    }
    let binary = input::to_binary(file).map_err(|why| Error::field("request", why))?;
    vendor::directory::decode_request(&binary, now)
        .map_err(|why| Error::field("request", why.message()))
}

/// A request that the ticket's terms do not allow.
fn refused(why: Failure) -> Error {
    Error::Conflict(format!("This ticket cannot be issued: {}.", why.message()))
}
