//! The calls of `trine.v2.Cluster`. Release 0.1.0 answers them with `UNKNOWN_CALL`.

use wire::v2::{self, cluster_client::ClusterClient};

use super::Operator;
use crate::connection::Connection;
use crate::core::origin;
use crate::error::CallError;

impl Operator {
    /// The vendor root that each installed license is signed under.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_license_roots(&self) -> Result<v2::ListLicenseRootsReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            cluster(connection).list_license_roots(v2::ListLicenseRootsRequest {}).await
        })
        .await
    }

    /// When each installed license ends, and its pending update.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_validity(&self) -> Result<v2::ListValidityReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            cluster(connection).list_validity(v2::ListValidityRequest {}).await
        })
        .await
    }

    /// Takes a license (FIRM:PRODUCT:TMR) out of service. Removing it twice is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn remove_license(&self, license: &str) -> Result<v2::RemoveLicenseReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            let request = v2::RemoveLicenseRequest { license: license.to_owned() };
            cluster(connection).remove_license(request).await
        })
        .await
    }

    /// Lets the trusted root `new` (its digest) sign for the firms of the root `old` (its
    /// fingerprint or digest). Repeating it is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn rotate_root(
        &self,
        old: &str,
        new: &str,
    ) -> Result<v2::RotateRootReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            let (old_root, new_root) = (old.to_owned(), new.to_owned());
            cluster(connection).rotate_root(v2::RotateRootRequest { old_root, new_root }).await
        })
        .await
    }
}

fn cluster(connection: Connection) -> ClusterClient<Connection> {
    ClusterClient::with_origin(connection, origin())
}
