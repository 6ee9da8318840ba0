//! The operator calls of `trine.v2.Credentials`.

use tonic::Response;
use wire::v2::{self, credentials_client::CredentialsClient};

use super::AtNode;
use crate::core::origin;
use crate::error::CallError;

impl AtNode {
    /// Stores a renewed certificate (PEM) for its holder to fetch. Repeating it is harmless.
    #[doc(hidden)]
    pub async fn publish_renewal(&self, chain: String) -> Result<(), CallError> {
        let call = |connection| async move {
            let mut node = CredentialsClient::with_origin(connection, origin());
            node.publish_renewal(v2::PublishRenewalRequest { chain }).await.map(drop)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }

    /// The renewal (PEM) of the caller's certificate `chain`; empty if this node has none.
    #[doc(hidden)]
    pub async fn get_renewal(&self, chain: String) -> Result<String, CallError> {
        let call = |connection| async move {
            let mut node = CredentialsClient::with_origin(connection, origin());
            let reply = node.get_renewal(v2::GetRenewalRequest { chain }).await;
            reply.map(|reply| reply.into_inner().certificate)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }

    /// The tokens and this node's callers' certificates that end soon.
    #[doc(hidden)]
    pub async fn list_expiring(&self) -> Result<v2::ListExpiringReply, CallError> {
        let call = |connection| async move {
            let mut node = CredentialsClient::with_origin(connection, origin());
            node.list_expiring(v2::ListExpiringRequest {}).await.map(Response::into_inner)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }
}
