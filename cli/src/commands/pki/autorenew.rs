//! `trine pki autorenew`: signs the renewals that are due and uploads them to the nodes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use admin::authority::{open_authority, unix_time};
use admin::certificates::{self, Filed};
use admin::connection::Connection;
use admin::context::Purpose;
use admin::renewal::{self, Renewal};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use pki::{Identity, Role};
use plan::PlanDir;
use serde_json::json;
use trine_client::Endpoint;

use crate::commands::Call;

/// Renew the certificates that are due, and let the cluster deliver them
///
/// Only certificates that end before their CA need this. Run it daily on the machine with the CA
/// key, as trine-autorenew@USER.timer does. It signs each certificate in the last third of its
/// lifetime again, for the same key, and uploads it to the nodes. Nodes use theirs within seconds;
/// applications fetch theirs and update their own file. The credentials files in a plan are
/// rewritten. Expired and revoked certificates are not renewed. A single server does all this by
/// itself.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine --context cluster/context.toml pki autorenew
  trine pki autorenew --dir /secure/pki --operators --min-days 30")]
pub(super) struct Autorenew {
    /// The CA's directory [default: that of the context's CA file]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Also renew operators' certificates other than the one this command uses
    #[arg(long)]
    operators: bool,
    /// Let certificates expire that were issued for fewer days [default: 365, or the --days of the
    /// plan if that is less]
    #[arg(long, value_name = "DAYS")]
    min_days: Option<u32>,
}

impl Autorenew {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let connection = Connection::find(&call.global, Purpose::Operator).await?;
        let dir = &self.dir.clone().unwrap_or_else(|| connection.target.ca.with_file_name("."));
        if !dir.join("ca.key").exists() {
            return Err(Failure::usage(format!("there is no CA key in {}", dir.display())).next(
                "name the CA's directory with --dir; with your company's CA, renew as in \
                 docs/operate/company-ca.md",
            ));
        }
        let (authority, operator) = (open_authority(dir)?, connection.operator());
        let read = async {
            let status = operator.status_without_licenses().await?;
            Ok((status, operator.list_revoked().await?, operator.list_trust().await?))
        };
        let (status, revoked, trust) = read.await.map_err(|error| connection.unread(&error))?;
        if status.level < 3 {
            return Err(Failure::refused("LEVEL_TOO_LOW", "renewals need feature level 3")
                .next("run `trine cluster upgrade`"));
        }
        let digest = pki::Fingerprint(authority.ca().digest()).to_string();
        if !trust.anchors.iter().any(|anchor| anchor.digest == digest) {
            let what = format!("the cluster does not trust the CA in {}", dir.display());
            return Err(Failure::usage(what).next("see `trine trust list`, and check --dir"));
        }

        let revoked: BTreeSet<_> = revoked.certificates.iter().map(|it| &it.fingerprint).collect();
        let own = certificates::own(&connection.target).map(|own| own.fingerprint);
        let wanted = |identity: &Identity, filed: &Filed| {
            let fingerprint = filed.certificate.fingerprint;
            !revoked.contains(&fingerprint.to_string())
                && match identity.role() {
                    Role::Application | Role::Viewer | Role::Backup => true,
                    Role::Operator => self.operators || own == Some(fingerprint),
                    Role::Peer => status.nodes.iter().any(|it| Some(it.id) == identity.node_id()),
                }
        };
        let now = unix_time(&call.world);
        let min_days = self.min_days.unwrap_or(super::default_days(dir)?.min(renewal::MIN_DAYS));
        let renewals = renewal::renew_due(&authority, dir, min_days, now, wanted)?;

        // A node that is down must not keep the others from getting theirs.
        let mut uploaded = Ok(());
        for node in &status.nodes {
            let issuers = &authority.pem().certificate_pem;
            let result = upload(&connection, &node.client_address, &renewals, issuers).await;
            let context = format!("uploading to node-{} (run this again)", node.id);
            uploaded = uploaded.and(result.map_err(|failure| failure.during(&context)));
        }
        // A copy of a file with the old certificate would expire before it could renew itself.
        if let Some(plan) = PlanDir::owning(dir) {
            let names: Vec<_> = renewals.iter().map(|it| it.filed.name.as_str()).collect();
            plan.refresh_credentials(&names, call.world.wall_time())?;
        }
        uploaded?;
        let new = renewals.iter().filter(|renewal| renewal.is_new);
        let rows: Vec<_> = new.map(|renewal| renewal.filed.row(call.world.wall_time())).collect();
        call.console.result(&json!({ "renewed": rows }), |page| {
            if rows.is_empty() {
                page.line("No certificate is due for renewal.");
            }
            for row in &rows {
                page.line(format_args!("Renewed {} until {}", row.identity, row.expires));
            }
        })?;
        Ok(Exit::Done)
    }
}

async fn upload(
    connection: &Connection,
    address: &str,
    renewals: &[Renewal],
    issuers: &str,
) -> Result<(), Failure> {
    let node = connection.operator().at(Endpoint::parse(address).map_err(Failure::failed)?);
    let mut first_refusal = Ok(());
    for Renewal { filed, .. } in renewals {
        let stored = node.publish_renewal(filed.certificate.to_pem() + issuers).await;
        match stored.map_err(|error| connection.unread(&error)) {
            Err(failure) if failure.exit() == Exit::Unreachable => return Err(failure),
            stored => {
                first_refusal = first_refusal.and(stored.map_err(|it| it.during(&filed.name)))
            }
        }
    }
    first_refusal
}
