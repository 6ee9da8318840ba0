//! One sync: installs an account's licenses and tokens on its cluster.

use std::collections::{BTreeMap, BTreeSet};

use license::hosting::Used;
use license::package::Package;
use license::product::WallTime;
use trine_client::{CallError, Operator};
use wire::v2::{self, Holder, LicenseUse, ListSeatsRequest};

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
        if account.next_cluster_id.is_none() && self.follow_lost_move(&cluster).await? {
            return Ok(Progress::Done);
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
        let mut sites =
            tx.open_hosted_activations(self.account.customer_id, name, &request).await?;
        let mut known = tx.hosted_licenses(name, &cluster_id).await?;
        tx.commit().await?;

        let account = operator.get_account(name).await?;
        if self.recover(&operator, cluster, &account, &known).await? {
            let mut tx = self.read().await?;
            sites = tx.hosted_activations(name).await?;
            known = tx.hosted_licenses(name, &cluster_id).await?;
        }
        let mut installed = licenses(&account);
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
                if let Err(error) = self.install_package(&operator, package.0).await? {
                    let is_outage = error.reason().is_outage();
                    note(site.ticket_id, error.into());
                    if is_outage {
                        break 'sites;
                    }
                }
            }
        }

        let account = operator.get_account(name).await?;
        let known = self.read().await?.hosted_licenses(name, &cluster_id).await?;
        let mut installed = licenses(&account);
        if account.borrowed > 0 && known.iter().any(|it| !it.is_active()) {
            self.add_borrows(&operator, &mut installed).await?;
        }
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

    /// A cluster binds a firm to one root. The vendor's own cluster gets all that its accounts use.
    async fn install_package(
        &self,
        operator: &Operator,
        file: Vec<u8>,
    ) -> Result<Result<(), CallError>> {
        let outcome = operator.install_license(file.clone()).await.map(drop);
        let mut tx = match &outcome {
            Err(error) if !error.reason().is_outage() => self.read().await?,
            _ => return Ok(outcome),
        };
        let (roots, files) = (tx.vendor_roots().await?, tx.root_files().await?);
        drop(tx);
        let own = roots.iter().position(|it| Some(it.key.digest()) == Package::claimed_root(&file));
        let Some(own) = own.filter(|_| roots.len() > 1) else { return Ok(outcome) };
        operator.add_trust(files[own].0.clone()).await?;
        for other in roots.iter().filter(|it| it.key != roots[own].key) {
            // This fails for a root that the cluster does not know.
            let _ = operator
                .rotate_root(&other.fingerprint(), &hex::encode(roots[own].key.digest()))
                .await;
        }
        Ok(operator.install_license(file).await.map(drop))
    }

    async fn add_borrows(&self, operator: &Operator, installed: &mut Licenses) -> Result<()> {
        let (operator, mut next) = (operator.account(&self.account.name), Some(0));
        while let Some(cursor) = next {
            let request = ListSeatsRequest { borrowed_only: true, cursor, ..Default::default() };
            let page = operator.list_holders(&request).await?;
            for Holder { seat, checkout, .. } in page.holders {
                let (seat, now) =
                    (seat.unwrap_or_default(), page.as_of.map_or(0, |it| it.stamp_ms));
                let end = self.portal.now().plus_millis(seat.until_ms.saturating_sub(now) as i64);
                if let Some(own) = installed.get_mut(&seat.license) {
                    let (seats, until) = own.borrowed.unwrap_or((0, end));
                    own.borrowed = Some((
                        seats + checkout.map_or(1, |it| u64::from(it.count)),
                        until.max(end),
                    ));
                }
            }
            next = page.next;
        }
        Ok(())
    }
}

pub(super) fn licenses(account: &v2::Account) -> Licenses {
    let installed = account.licenses.iter().map(|it| {
        let used = it.used.unwrap_or_default();
        let used = Used::new(used.units, used.first_use_ms.map(WallTime));
        let state = Installed {
            serial: it.serial,
            used,
            is_removed: it.removed,
            is_revoked: false,
            borrowed: None,
        };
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
