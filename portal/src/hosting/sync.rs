//! One sync: installs an account's licenses and tokens on its cluster.

use std::collections::{BTreeMap, BTreeSet};

use license::hosting::Used;
use license::product::WallTime;
use trine_client::Operator;
use wire::v2::{self, LicenseUse};

use super::Cluster;
use super::connection::describe;
use super::queue::{Claim, Progress};
use crate::error::{Error, Result};
use crate::issuing::{HostedLicense, Installed};

/// By license id.
type Licenses = BTreeMap<String, Installed>;

impl Claim<'_> {
    pub(super) async fn sync(&self) -> Result<Progress> {
        let account = &self.account;
        let no_room =
            "No cluster has room. Register one under Settings, or raise a cluster's limit.";
        let id = account.cluster_id.ok_or(Error::Conflict(no_room.into()))?;
        let cluster = self.read().await?.cluster(id).await?;
        if cluster.is_pending() && !account.cluster_gone {
            return Ok(cluster.awaited());
        }
        // Removals must also work while a move waits to begin.
        let installed = match account.leaving || account.cluster_gone {
            true => Ok(()),
            false => self.install(&cluster).await,
        };
        let Some(target) = account.next_cluster_id else {
            return installed.map(|()| Progress::Done);
        };
        // A failed installation does not hold up the move, which may be its remedy.
        match (self.leave(&cluster, target).await?, installed) {
            (Progress::Waiting(why), Err(error)) => {
                Err(Error::Conflict(format!("{why} {}", describe(error))))
            }
            (progress, _) => Ok(progress),
        }
    }

    /// A problem with one ticket holds up neither the others nor the tokens.
    async fn install(&self, cluster: &Cluster) -> Result<()> {
        let (operator, name) = (self.portal.operator(cluster).await?, &self.account.name);
        let request = cluster.license_request()?;
        let request = request.ok_or_else(|| Error::internal("a checked cluster has no request"))?;
        let cluster_id = request.cluster().to_string();
        let mut tx = self.write().await?;
        let sites = tx.open_hosted_activations(self.account.customer_id, name, &request).await?;
        let known = tx.hosted_licenses(name, &cluster_id).await?;
        tx.commit().await?;

        let mut installed = licenses(&operator.get_account(name).await?);
        mark_unknown_revocations(&operator, &known, &mut installed).await?;
        let mut problem = None;
        let mut note = |ticket: i64, error: Error| {
            problem.get_or_insert_with(|| format!("Ticket {ticket}: {}", describe(error)));
        };
        'sites: for site in &sites {
            let issue = async {
                let mut tx = self.write().await?;
                let packages = tx.issue_hosted(site.id, &request, &installed).await?;
                tx.commit().await.map(|()| packages)
            };
            let packages = issue.await.map_err(|error| note(site.ticket_id, error));
            for package in packages.unwrap_or_default() {
                if let Err(error) = operator.install_license(package.0).await {
                    let is_outage = error.reason().is_outage();
                    note(site.ticket_id, error.into());
                    if is_outage {
                        break 'sites;
                    }
                }
            }
        }

        let installed = licenses(&operator.get_account(name).await?);
        let known = self.read().await?.hosted_licenses(name, &cluster_id).await?;
        let mut allowed = Vec::new();
        for license in known.iter().filter(|it| it.is_active()) {
            let Some(own) = installed.get(&license.license) else { continue };
            let used = license.used();
            // No token allows a license before it has its earlier use.
            if own.used.merge(used) != own.used {
                let first_use_ms = used.first_use.map(|date| date.0);
                let used = LicenseUse { units: used.units, first_use_ms, emergencies: 0 };
                if let Err(error) = operator.carry_over_use(name, &license.license, used).await {
                    note(license.ticket_id, error.into());
                    continue;
                }
            }
            allowed.push(license);
        }
        let all: BTreeSet<_> = known.iter().map(|it| it.license.as_str()).collect();
        self.send_tokens(&operator, cluster, allowed, &all).await?;

        let mut tx = self.write().await?;
        tx.record_hosted_use(&known, &installed).await?;
        tx.confirm_hosted(&sites, &installed).await?;
        tx.commit().await?;
        problem.map_or(Ok(()), |first| Err(Error::Conflict(first)))
    }
}

pub(super) fn licenses(account: &v2::Account) -> Licenses {
    let installed = account.licenses.iter().map(|it| {
        let used = it.used.unwrap_or_default();
        let used = Used::new(used.units, used.first_use_ms.map(WallTime));
        let state =
            Installed { serial: it.serial, used, is_removed: it.removed, is_revoked: false };
        (it.license.clone(), state)
    });
    installed.collect()
}

/// Asks about the revisions that a restored portal has lost.
async fn mark_unknown_revocations(
    operator: &Operator,
    known: &[HostedLicense],
    installed: &mut Licenses,
) -> Result<()> {
    for HostedLicense { license, serial, .. } in known {
        if let Some(newer) = installed.get_mut(license).filter(|it| it.serial > *serial) {
            let validity = operator.only(license).list_validity().await?.licenses;
            let newest = validity.first().and_then(|it| it.pending.or(it.current));
            newer.is_revoked = newest.is_some_and(|it| it.revoked);
        }
    }
    Ok(())
}
