//! The calls of `trine.v2.Cluster`. Release 0.1.0 answers them with `UNKNOWN_CALL`.

use wire::v1;
use wire::v2::{self, cluster_client::ClusterClient};

use super::Operator;
use crate::connection::Connection;
use crate::core::origin;
use crate::error::{CallError, Reason};

impl Operator {
    /// The cluster as the leader sees it, linearizable. Licenses beyond the first thousand
    /// are read by further calls.
    ///
    /// # Errors
    /// No answer within the client's patience, or not allowed.
    pub async fn status(&self) -> Result<v1::StatusReply, CallError> {
        let reply = self.pages(|page| self.status_page(Some(page))).await?;
        Ok(reply.status.unwrap_or_default())
    }

    /// [`Operator::status`] for callers that do not need the licenses.
    #[doc(hidden)]
    pub async fn status_without_licenses(&self) -> Result<v1::StatusReply, CallError> {
        Ok(self.status_page(None).await?.status.unwrap_or_default())
    }

    async fn status_page(&self, page: Option<v2::Page>) -> Result<v2::StatusReply, CallError> {
        let request = &v2::StatusRequest { page };
        let ask = |connection| async move { cluster(connection).status(request.clone()).await };
        match self.ask_over(self.core.patiently(), ask).await {
            Err(error) if error.reason() == Reason::UnknownCall => {
                let old = self.ask(|mut old| async move { old.status(v1::StatusRequest {}).await });
                Ok(v2::StatusReply { status: Some(old.await?), next: String::new() })
            }
            reply => reply,
        }
    }

    /// The vendor root that each installed license is signed under.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_license_roots(&self) -> Result<v2::ListLicenseRootsReply, CallError> {
        self.pages(|page| {
            self.ask_over(self.core.patiently(), move |connection| {
                let request = v2::ListLicenseRootsRequest { page: Some(page.clone()) };
                async move { cluster(connection).list_license_roots(request).await }
            })
        })
        .await
    }

    /// When each installed license ends, and its pending update.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_validity(&self) -> Result<v2::ListValidityReply, CallError> {
        self.pages(|page| {
            self.ask_over(self.core.patiently(), move |connection| {
                let request = v2::ListValidityRequest { page: Some(page.clone()) };
                async move { cluster(connection).list_validity(request).await }
            })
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
