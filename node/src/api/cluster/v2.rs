//! The smaller operator services of `trine.v2`.
//!
//! - `Cluster`: the paged status, license dates and removal, and the vendors' roots.
//! - `Site`: the vendors' portals, and the maintenance window.
//! - `Freeze`: ends the grant freeze, the period without new grants after a restore.
//! - `ProductFreeze`: shortens the grant freeze for each product.
//! - `Preview`: checks whether a license would install.

use std::collections::BTreeMap;

use ledger::Ledger;
use ledger::command::{
    AccessChange, Command, LaterCommand, RecordPortal, RemoveLicense, RotateRoot, SetMaintenance,
};
use ledger::limits::MAINTENANCE_MILLIS_MAX;
use ledger::reason::Reason;
use license::key::fingerprint;
use license::product::{FirmCode, LicenseId};
use tonic::{Request, Response, Status};
use wire::v2::{
    self, cluster_server, freeze_server, preview_server, product_freeze_server, site_server,
};

use super::trust::unhex;
use super::{Cluster, envelope};
use crate::api::listing::Listing;
use crate::api::validity;

/// The refusals that an update from the vendor could prevent.
const REFUSALS_BY_LICENSE: &[Reason] = &[
    Reason::LicenseExpired,
    Reason::LicenseGone,
    Reason::NotYetActive,
    Reason::VersionTooHigh,
    Reason::UnknownProduct,
    Reason::SharesMissing,
    Reason::NoSeatFree,
    Reason::WaitedInVain,
    Reason::TooManySeats,
];

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    async fn list_license_roots(
        &self,
        request: Request<v2::ListLicenseRootsRequest>,
    ) -> Result<Response<v2::ListLicenseRootsReply>, Status> {
        self.operator(&request)?;
        let (as_of, roots, next) = self.list(request.into_inner().page, license_root).await?;
        Ok(Response::new(v2::ListLicenseRootsReply { as_of, roots, next }))
    }

    async fn list_validity(
        &self,
        request: Request<v2::ListValidityRequest>,
    ) -> Result<Response<v2::ListValidityReply>, Status> {
        self.operator(&request)?;
        let mut reader = validity::Reader::default();
        let show = |ledger: &Ledger, id: &LicenseId| reader.read_all(ledger, *id);
        let (_, licenses, next) = self.list(request.into_inner().page, show).await?;
        Ok(Response::new(v2::ListValidityReply { licenses, next }))
    }

    async fn status(
        &self,
        request: Request<v2::StatusRequest>,
    ) -> Result<Response<v2::StatusReply>, Status> {
        self.operator(&request)?;
        let listing = request.into_inner().page.map(|page| Listing::of(Some(page))).transpose();
        let (status, next) =
            self.status_with(listing.map_err(|error| self.errors.to_status(error))?).await?;
        Ok(Response::new(v2::StatusReply { status: Some(status), next }))
    }

    async fn remove_license(
        &self,
        request: Request<v2::RemoveLicenseRequest>,
    ) -> Result<Response<v2::RemoveLicenseReply>, Status> {
        let by = self.operator(&request)?;
        let license = self.license_id(&request.get_ref().license)?;
        let remove = RemoveLicense { license, by: by.clone() };
        let reply = self.command(Command::RemoveLicense(remove)).await?;
        tracing::info!(%by, %license, "license removed");
        Ok(Response::new(v2::RemoveLicenseReply { envelope: envelope(&reply) }))
    }

    async fn rotate_root(
        &self,
        request: Request<v2::RotateRootRequest>,
    ) -> Result<Response<v2::RotateRootReply>, Status> {
        let by = self.operator(&request)?;
        let v2::RotateRootRequest { old_root, new_root } = request.into_inner();
        let new = unhex(&new_root).ok_or_else(|| {
            self.invalid("name the new root by its digest: 64 hexadecimal digits")
        })?;
        let (as_of, mut bound) =
            self.read(|ledger| ledger.firm_roots().collect::<Vec<_>>()).await?;
        bound.retain(|(_, root)| {
            unhex(&old_root) == Some(*root) || fingerprint(root).eq_ignore_ascii_case(&old_root)
        });
        let firms = bound.iter().map(|(firm, _)| firm.0).collect();
        let Some(&(_, old)) = bound.first() else {
            return Ok(Response::new(v2::RotateRootReply { envelope: as_of, firms }));
        };
        let rotate = RotateRoot { old, new, by: by.clone() };
        let reply = self.command(Command::RotateRoot(rotate)).await?;
        tracing::info!(%by, old_root, new_root, ?firms, "vendor root rotated");
        Ok(Response::new(v2::RotateRootReply { envelope: envelope(&reply), firms }))
    }
}

#[tonic::async_trait]
impl site_server::Site for Cluster {
    async fn list_firms(
        &self,
        request: Request<v2::ListFirmsRequest>,
    ) -> Result<Response<v2::ListFirmsReply>, Status> {
        self.operator(&request)?;
        let send_reports = self.sync.send_reports.iter().map(ToString::to_string).collect();
        Ok(Response::new(v2::ListFirmsReply {
            sync: Some(v2::SyncSettings { enabled: self.sync.enabled, send_reports }),
            ..self.read(firms).await?.1
        }))
    }

    async fn record_portal(
        &self,
        request: Request<v2::RecordPortalRequest>,
    ) -> Result<Response<v2::RecordPortalReply>, Status> {
        self.operator(&request)?;
        let v2::RecordPortalRequest { firm, url, ca, synced } = request.into_inner();
        let record = RecordPortal { firm: FirmCode(firm), url, ca, synced };
        if !record.fits() {
            return Err(self.invalid("a portal's address has 1 to 2,048 bytes, and its CA 32 KiB"));
        }
        let reply = self.command(Command::RecordPortal(record.into())).await?;
        Ok(Response::new(v2::RecordPortalReply { envelope: envelope(&reply) }))
    }

    async fn set_maintenance(
        &self,
        request: Request<v2::SetMaintenanceRequest>,
    ) -> Result<Response<v2::Maintenance>, Status> {
        let (by, length_ms) = (self.operator(&request)?, request.get_ref().length_ms);
        if length_ms > MAINTENANCE_MILLIS_MAX {
            return Err(self.invalid("a maintenance window lasts at most 4h"));
        }
        let reply = self.command(Command::SetMaintenance(SetMaintenance { length_ms })).await?;
        tracing::info!(%by, length_ms, "maintenance window set");
        let window = self.service.peek(maintenance);
        Ok(Response::new(v2::Maintenance { as_of: envelope(&reply), ..window }))
    }

    async fn get_maintenance(
        &self,
        request: Request<v2::GetMaintenanceRequest>,
    ) -> Result<Response<v2::Maintenance>, Status> {
        self.operator(&request)?;
        let (as_of, window) = self.read(maintenance).await?;
        Ok(Response::new(v2::Maintenance { as_of, ..window }))
    }
}

#[tonic::async_trait]
impl preview_server::Preview for Cluster {
    async fn get_installable(
        &self,
        request: Request<v2::GetInstallableRequest>,
    ) -> Result<Response<v2::GetInstallableReply>, Status> {
        self.operator(&request)?;
        let v2::GetInstallableRequest { terms, root } = request.into_inner();
        let (Ok(terms), Ok(root)) = (postcard::from_bytes(&terms), root.try_into()) else {
            return Err(self.invalid("send a license's terms, and the digest of its root"));
        };
        let (_, checked) = self.read(|ledger| ledger.would_install(&terms, root)).await?;
        checked.map_err(|why| self.errors.to_status(crate::api::error::refused_here(&why)))?;
        Ok(Response::new(v2::GetInstallableReply {}))
    }
}

#[tonic::async_trait]
impl freeze_server::Freeze for Cluster {
    async fn end_freeze(
        &self,
        request: Request<v2::EndFreezeRequest>,
    ) -> Result<Response<v2::EndFreezeReply>, Status> {
        let by = self.operator(&request)?;
        let until = self.service.peek(Ledger::quiet_until);
        let reply = self.command(Command::Access(AccessChange::EndFreeze.into())).await?;
        let left_ms = until.map_or(0, |until| until.millis_since(reply.stamp));
        tracing::warn!(%by, left_ms, "grant freeze ended");
        Ok(Response::new(v2::EndFreezeReply { envelope: envelope(&reply), left_ms }))
    }
}

#[tonic::async_trait]
impl product_freeze_server::ProductFreeze for Cluster {
    async fn narrow_freeze(
        &self,
        request: Request<v2::NarrowFreezeRequest>,
    ) -> Result<Response<v2::NarrowFreezeReply>, Status> {
        self.operator(&request)?;
        let reply = self.command(Command::later(LaterCommand::NarrowFreeze)).await?;
        Ok(Response::new(v2::NarrowFreezeReply { envelope: envelope(&reply) }))
    }
}

fn maintenance(ledger: &Ledger) -> v2::Maintenance {
    let listed = ledger.unextended().take(100).filter_map(|lease| ledger.holder_view(lease));
    v2::Maintenance {
        as_of: None,
        left_ms: ledger.maintenance_ms(),
        unextended: ledger.unextended().take(10_000).count() as u32,
        holders: listed.map(super::entitlements::holder).collect(),
    }
}

fn firms(ledger: &Ledger) -> v2::ListFirmsReply {
    let mut firms = BTreeMap::<_, v2::Firm>::new();
    for (firm, root) in ledger.firm_roots() {
        let listed = firms.entry(firm).or_default();
        listed.firm = firm.0;
        listed.roots.push(fingerprint(&root));
        if let Some((RecordPortal { url, ca, synced, .. }, date)) = ledger.portal_of(firm).cloned()
        {
            listed.portal = Some(v2::RecordPortalRequest { firm: firm.0, url, ca, synced });
            listed.contact_ms = date.map(|date| date.0);
        }
    }
    v2::ListFirmsReply {
        firms: firms.into_values().collect(),
        date_ms: ledger.wall().map(|it| it.0),
        sync: None,
        refusals: REFUSALS_BY_LICENSE
            .iter()
            .filter_map(|it| ledger.counters().refused.get(it))
            .sum(),
    }
}

fn license_root(ledger: &Ledger, id: &LicenseId) -> Option<v2::LicenseRoot> {
    let fingerprint = fingerprint(&ledger.roots_of(*id).next()?);
    Some(v2::LicenseRoot { license: id.to_string(), fingerprint })
}
