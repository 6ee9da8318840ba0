//! Turns tickets into signed licenses.
//!
//! Changing a ticket signs nothing. Whenever a license is fetched, the ticket's terms are
//! compared with its latest revision, and an update is signed if they differ.

mod import;
mod keys;
mod revisions;
pub(crate) mod site;
mod upload;

use license::request::ClusterRequest;
use serde::Deserialize;
use trine_activation::{Activated, File};
use utoipa::ToSchema;

pub(crate) use self::import::Import;
pub(crate) use self::keys::{Passphrase, Signer};
pub(crate) use self::upload::Upload;
use crate::db::Tx;
use crate::domain::{Actor, Right, Status, Ticket};
use crate::error::{Error, Result};
use crate::portal::{Client, Portal};

pub(crate) struct LicenseFile {
    pub name: String,
    pub bytes: Vec<u8>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ActivationInput {
    /// The file from `trine license request`.
    request: File,
    /// Records that earlier containers which the request lacks were destroyed. Vendor only.
    #[serde(default)]
    containers_gone: bool,
}

impl Portal {
    /// Activates a ticket for whoever knows its code.
    pub(crate) async fn redeem(
        &self,
        client: Client,
        code: &str,
        request: &[u8],
    ) -> Result<LicenseFile> {
        self.guesses.check(client)?;
        let site = site::actor(client);
        let found = self.read(&site).await?.ticket_by_code(code).await;
        match found {
            Ok(ticket) if ticket.status == Status::Revoked => Err(ended(&ticket)),
            Ok(ticket) => self.activate_ticket(&site, ticket.id, request, false).await,
            Err(Error::NotFound(_)) => {
                self.guesses.fail(client);
                Err(Error::field("ticket", "No ticket has this code. Check it for typing errors."))
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn activate_ticket(
        &self,
        actor: &Actor,
        id: i64,
        request: &[u8],
        containers_gone: bool,
    ) -> Result<LicenseFile> {
        let mut tx = self.write(actor).await?;
        let input = ActivationInput { request: File(request.into()), containers_gone };
        let activated = tx.activate_ticket(id, input).await?;
        tx.deliver(id, activated).await
    }

    pub(crate) async fn license_file(&self, actor: &Actor, id: i64) -> Result<LicenseFile> {
        let mut tx = self.write(actor).await?;
        let activated = tx.current_license(id).await?;
        tx.deliver(id, activated).await
    }
}

impl Tx {
    /// Binds a ticket to the cluster that sent the request, or reissues it for that cluster.
    pub(crate) async fn activate_ticket(
        &mut self,
        id: i64,
        input: ActivationInput,
    ) -> Result<Activated> {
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
        let request = read_request(&input.request)?;
        match &ticket.cluster {
            None if matches!(ticket.status, Status::Expired | Status::Revoked) => {
                Err(ended(&ticket))
            }
            Some(cluster) if *cluster != request.cluster().to_string() => Err(Error::Conflict(
                "Another cluster has activated this ticket. Ask the vendor for a new one.".into(),
            )),
            _ => self.issue(&ticket, Some(&request), input.containers_gone).await,
        }
    }

    /// The license for the ticket's present terms and its latest containers.
    pub(crate) async fn current_license(&mut self, id: i64) -> Result<Activated> {
        let ticket = self.current_ticket(id).await?;
        self.issue(&ticket, None, false).await
    }

    /// A license leaves the portal only after it is on record.
    async fn deliver(mut self, id: i64, activated: Activated) -> Result<LicenseFile> {
        let name = format!("{}.license", self.ticket(id).await?.product_name());
        self.commit().await?;
        Ok(LicenseFile { name, bytes: activated.license.0 })
    }
}

impl Ticket {
    /// The product's name as clusters spell it.
    fn product_name(&self) -> String {
        self.product.replace('*', ".").to_ascii_lowercase()
    }
}

fn read_request(File(file): &File) -> Result<ClusterRequest> {
    if file.len() as u64 > vendor::directory::FILE_BYTES_MAX {
        return Err(Error::field("request", "A request has at most 1 MiB."));
    }
    let binary = input::to_binary(file).map_err(|why| Error::field("request", why))?;
    vendor::directory::decode_request(&binary, crate::portal::now())
        .map_err(|why| Error::field("request", why.message()))
}

fn ended(ticket: &Ticket) -> Error {
    Error::Conflict(format!("This ticket is {}. Ask the vendor for a new one.", ticket.status))
}
