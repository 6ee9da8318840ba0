//! The clusters that the vendor has registered for hosting.

use common::dates::show_date;
use license::product::WallTime;
use pki::{Credentials, Role, UnixTime};
use serde::{Deserialize, Serialize};
use serde_json::json;
use trine_activation::File;
use trine_client::Endpoint;
use trine_client::credentials::CredentialsFile;
use utoipa::ToSchema;

use super::connection::parse_credentials;
use crate::db::Tx;
use crate::domain::{Filter, List, Select};
use crate::error::{Checks, Error, Result};

const ACCOUNTS_DEFAULT: u32 = 10_000;
const ACCOUNTS_MAX: u32 = 1_000_000;

/// An SQL expression on `clusters t`: its accounts, and those that are moving to it.
const ACCOUNTS: &str = "((SELECT COUNT(*) FROM accounts WHERE cluster_id = t.id) \
    + (SELECT COUNT(*) FROM accounts WHERE next_cluster_id = t.id))";

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Cluster {
    pub id: i64,
    pub name: String,
    pub address: String,
    pub operator_address: Option<String>,
    pub public_certificate: bool,
    /// Includes those that are moving to it.
    pub accounts: u32,
    pub accounts_max: u32,
    /// pending until the portal has reached it; then active or failed.
    pub status: String,
    /// Why it has failed.
    pub error: Option<String>,
    /// A problem that does not stop hosting yet.
    pub warning: Option<String>,
    /// The cluster id.
    pub cluster: Option<String>,
    /// When the operator certificate expires.
    pub certificate_ends_at: String,
    #[serde(skip_serializing)]
    pub(super) certificate: String,
    #[serde(skip_serializing)]
    pub(super) ca: String,
    #[serde(skip_serializing)]
    pub(super) encrypted_key: File,
    #[serde(skip_serializing)]
    pub(super) epoch: u64,
    #[serde(skip_serializing)]
    pub(super) request: Option<File>,
    #[serde(skip_serializing)]
    pub(super) refreshed_at: Option<String>,
    #[serde(skip_serializing)]
    pub(super) usage_until_ms: i64,
    #[serde(skip_serializing)]
    pub(super) usage_next_ms: i64,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterInput {
    name: String,
    /// Where applications connect: HOST[:PORT], or several with commas.
    address: String,
    /// Where the portal connects; by default `address`.
    operator_address: Option<String>,
    /// Applications verify `address` with their system's CAs instead of the cluster's.
    #[serde(default)]
    public_certificate: bool,
    /// It gets no new account beyond this number; by default 10,000.
    #[schema(maximum = 1_000_000)]
    accounts_max: Option<u32>,
    /// A PEM file with an operator certificate, its key and the cluster's CA, in this order.
    /// Leave it out to keep the present ones.
    credentials: Option<File>,
}

impl Tx {
    fn select_clusters() -> Select {
        let sql = format!(
            "SELECT t.*, {ACCOUNTS} AS accounts, CASE WHEN error IS NOT NULL THEN 'failed' \
             WHEN refreshed_at IS NULL THEN 'pending' ELSE 'active' END AS status FROM clusters t"
        );
        Select::new(&sql, "TRUE")
    }

    pub(crate) async fn clusters(&mut self, filter: &Filter) -> Result<List<Cluster>> {
        self.actor.require_admin()?;
        Self::select_clusters().search("t.name", filter).page(self, filter).await
    }

    pub(crate) async fn cluster(&mut self, id: i64) -> Result<Cluster> {
        self.actor.require_admin()?;
        Self::select_clusters().get(self, "cluster", id).await
    }

    /// Empty unless the actor is of the vendor.
    pub(crate) async fn clusters_with_problems(&mut self, filter: &Filter) -> Result<Vec<Cluster>> {
        let select = Self::select_clusters().and("1 = ?", i64::from(self.actor.is_vendor()));
        let select = select.and("COALESCE(error, warning, '') <> ?", "");
        Ok(select.page(self, filter).await?.items)
    }

    pub(super) async fn cluster_ids(&mut self, condition: &str) -> Result<Vec<i64>> {
        self.column(&format!("SELECT id FROM clusters WHERE {condition}"), json!([])).await
    }

    /// The working cluster with the most room.
    pub(super) async fn cluster_with_room(&mut self) -> Result<Option<i64>> {
        let sql = format!(
            "SELECT id FROM (SELECT id, accounts_max - {ACCOUNTS} AS room FROM clusters t \
             WHERE error IS NULL AND request IS NOT NULL) c WHERE room > 0 \
             ORDER BY room DESC, id LIMIT 1"
        );
        self.number(&sql, json!([])).await
    }

    /// Only stores it. The next check connects.
    pub(crate) async fn save_cluster(
        &mut self,
        id: Option<i64>,
        mut input: ClusterInput,
    ) -> Result<Cluster> {
        self.actor.require_admin()?;
        if let Some(id) = id {
            self.cluster(id).await?;
        }
        let mut checks = Checks::default();
        checks.line("name", &mut input.name);
        checks.line("address", &mut input.address);
        checks.optional_line("operator_address", &mut input.operator_address);
        for (field, address) in [
            ("address", Some(&input.address)),
            ("operator_address", input.operator_address.as_ref()),
        ] {
            let fits =
                address.is_none_or(|it| !it.contains('/') && Endpoint::parse_list(it).is_ok());
            checks.require(field, fits, "Enter HOST or HOST:PORT, or several with commas.");
        }
        let accounts_max = input.accounts_max.unwrap_or(ACCOUNTS_DEFAULT);
        checks.require("accounts_max", accounts_max <= ACCOUNTS_MAX, "Enter at most 1,000,000.");
        checks.require(
            "credentials",
            id.is_some() || input.credentials.is_some(),
            "This is required.",
        );
        let read = input.credentials.as_ref().map(|file| read_credentials(file, self.now));
        let credentials = read.and_then(|read| checks.ok("credentials", read));
        checks.finish()?;
        self.require_unique("clusters", id, "name", &input.name).await?;

        let detail = json!({
            "name": input.name, "address": input.address, "accounts_max": accounts_max,
            "operator_address": input.operator_address,
            "public_certificate": input.public_certificate,
        });
        let mut row = detail.clone();
        if let Some((file, ends_at)) = credentials {
            self.require_unlocked().await?;
            row["encrypted_key"] = json!(self.signer.encrypt(&file.key)?);
            (row["certificate"], row["ca"]) = (json!(file.certificate), json!(file.ca));
            row["certificate_ends_at"] = json!(ends_at);
        }
        let (action, id) = match id {
            Some(id) => self.update("clusters", id, row).await.map(|()| ("cluster.update", id))?,
            None => {
                let file = self.insert("report_files", json!({"content": ""})).await?;
                row["report_file_id"] = file.into();
                ("cluster.create", self.insert("clusters", row).await?)
            }
        };
        self.audit(action, id, detail).await?;
        self.update("clusters", id, json!({"refreshed_at": null, "error": null})).await?;
        self.cluster(id).await
    }

    /// Checks the cluster and all its accounts again.
    pub(crate) async fn sync_cluster(&mut self, id: i64) -> Result<Cluster> {
        self.cluster(id).await?;
        let sql =
            "UPDATE clusters SET refreshed_at = '' WHERE id = $1 AND refreshed_at IS NOT NULL";
        self.execute(sql, json!([id])).await?;
        self.update("clusters", id, json!({"sync_asked_ms": self.now})).await?;
        self.request_syncs(&format!("cluster_id = {id}")).await?;
        self.audit("cluster.sync", id, json!({})).await?;
        self.cluster(id).await
    }

    pub(crate) async fn delete_cluster(&mut self, id: i64) -> Result<()> {
        let cluster = self.cluster(id).await?;
        if cluster.accounts > 0 {
            return Err(Error::Conflict("This cluster has accounts. Move them first.".into()));
        }
        self.execute("DELETE FROM clusters WHERE id = $1", json!([id])).await?;
        self.audit("cluster.delete", id, json!({"name": cluster.name})).await
    }
}

/// The parts of a valid file, and the end of its certificate.
fn read_credentials(File(file): &File, now: WallTime) -> Result<(CredentialsFile, String), String> {
    // The form has the addresses, so the file need not name any.
    let text = format!("{}\nTrine-Hosts: none\n", input::to_pem(file));
    let file = CredentialsFile::parse(text.as_bytes())
        .ok_or("Join the operator certificate, its key and the cluster's ca.pem, in this order.")?;
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now.0.unsigned_abs()));
    let credentials = parse_credentials(&file.ca, &file.certificate, &file.key)
        .and_then(|credentials| credentials.check(now).map(|()| credentials))
        .map_err(|why| why.to_string())?;
    let identity = credentials.identity();
    if identity.role() != Role::Operator {
        return Err("Use a certificate from `trine pki issue operator portal`.".into());
    }
    Ok((file, certificate_end(&credentials)))
}

pub(super) fn certificate_end(credentials: &Credentials) -> String {
    show_date(WallTime(credentials.expires().map_or(0, |end| end.as_secs() as i64 * 1_000)))
}
