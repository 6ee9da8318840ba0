//! The calls of `trine.v2.Cluster`, `Site`, `Preview`, `Freeze` and `ProductFreeze`.

use wire::v1;
use wire::v2::freeze_client::FreezeClient;
use wire::v2::preview_client::PreviewClient;
use wire::v2::product_freeze_client::ProductFreezeClient;
use wire::v2::{self, cluster_client::ClusterClient, site_client::SiteClient};

use super::Operator;
use crate::transport::connection::{Connection, origin};
use crate::types::error::CallError;

impl Operator {
    /// Returns the cluster's status, as a linearizable read at the leader. Licenses beyond the
    /// first thousand are read by further calls.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn status(&self) -> Result<v1::StatusReply, CallError> {
        let reply = self.pages(|page| self.status_page(Some(page))).await?;
        Ok(reply.status.unwrap_or_default())
    }

    /// Like [`Operator::status`], for callers that do not need the licenses.
    #[doc(hidden)]
    pub async fn status_without_licenses(&self) -> Result<v1::StatusReply, CallError> {
        Ok(self.status_page(None).await?.status.unwrap_or_default())
    }

    async fn status_page(&self, page: Option<v2::Page>) -> Result<v2::StatusReply, CallError> {
        call!(self, cluster.status(v2::StatusRequest { page }))
    }

    /// Lists the vendor root that each installed license is signed under.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_license_roots(&self) -> Result<v2::ListLicenseRootsReply, CallError> {
        let request = |page| v2::ListLicenseRootsRequest { page: Some(page) };
        self.pages(|page| async move { call!(self, cluster.list_license_roots(request(page))) })
            .await
    }

    /// Lists when each installed license ends, and its pending update.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_validity(&self) -> Result<v2::ListValidityReply, CallError> {
        let request = |page| v2::ListValidityRequest { page: Some(page) };
        self.pages(|page| async move { call!(self, cluster.list_validity(request(page))) }).await
    }

    /// Takes a license (FIRM:PRODUCT:TMR) out of service. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn remove_license(&self, license: &str) -> Result<v2::RemoveLicenseReply, CallError> {
        call!(self, cluster.remove_license(v2::RemoveLicenseRequest { license: license.into() }))
    }

    /// Lets the trusted root `new` (its digest) sign for the firms of the root `old` (its
    /// fingerprint or digest). The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn rotate_root(
        &self,
        old: &str,
        new: &str,
    ) -> Result<v2::RotateRootReply, CallError> {
        let (old_root, new_root) = (old.to_owned(), new.to_owned());
        call!(self, cluster.rotate_root(v2::RotateRootRequest { old_root, new_root }))
    }

    /// Lists the firms with their roots and portals.
    #[doc(hidden)]
    pub async fn list_firms(&self) -> Result<v2::ListFirmsReply, CallError> {
        call!(self, site.list_firms(v2::ListFirmsRequest {}))
    }

    /// Records the portal that updates a firm's licenses. Needs feature level 4.
    #[doc(hidden)]
    pub async fn record_portal(&self, portal: v2::RecordPortalRequest) -> Result<(), CallError> {
        call!(self, site.record_portal(portal)).map(drop)
    }

    /// Replaces the maintenance window; 0 ends it. Needs feature level 4.
    #[doc(hidden)]
    pub async fn set_maintenance(&self, length_ms: u64) -> Result<v2::Maintenance, CallError> {
        call!(self, site.set_maintenance(v2::SetMaintenanceRequest { length_ms }))
    }

    /// Fails if a new license with these terms could not be installed.
    #[doc(hidden)]
    pub async fn check_license(&self, license: v2::GetInstallableRequest) -> Result<(), CallError> {
        call!(self, preview.get_installable(license)).map(drop)
    }

    /// Ends the grant freeze of a restore. Needs feature level 5.
    #[doc(hidden)]
    pub async fn end_freeze(&self) -> Result<v2::EndFreezeReply, CallError> {
        call!(self, freeze.end_freeze(v2::EndFreezeRequest {}))
    }

    /// Shortens the default grant freeze to each product's own length. Needs feature level 6.
    #[doc(hidden)]
    pub async fn narrow_freeze(&self) -> Result<(), CallError> {
        call!(self, product_freeze.narrow_freeze(v2::NarrowFreezeRequest {})).map(drop)
    }

    /// Returns the maintenance window, and the holders whose leases would expire during it.
    #[doc(hidden)]
    pub async fn maintenance(&self) -> Result<v2::Maintenance, CallError> {
        call!(self, site.get_maintenance(v2::GetMaintenanceRequest {}))
    }
}

fn cluster(connection: Connection) -> ClusterClient<Connection> {
    ClusterClient::with_origin(connection, origin())
}

fn freeze(connection: Connection) -> FreezeClient<Connection> {
    FreezeClient::with_origin(connection, origin())
}

fn product_freeze(connection: Connection) -> ProductFreezeClient<Connection> {
    ProductFreezeClient::with_origin(connection, origin())
}

fn preview(connection: Connection) -> PreviewClient<Connection> {
    PreviewClient::with_origin(connection, origin())
}

fn site(connection: Connection) -> SiteClient<Connection> {
    SiteClient::with_origin(connection, origin())
}
