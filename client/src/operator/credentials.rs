//! The operator calls of `trine.v2.Credentials`.

use wire::v2::{self, credentials_client::CredentialsClient};

use super::AtNode;
use crate::connection::Connection;
use crate::core::origin;
use crate::error::CallError;

impl AtNode {
    /// Stores a renewed certificate (PEM) for its holder to fetch. Repeating it is harmless.
    #[doc(hidden)]
    pub async fn publish_renewal(&self, chain: String) -> Result<(), CallError> {
        call!(self, service.publish_renewal(v2::PublishRenewalRequest { chain })).map(drop)
    }

    /// The renewal (PEM) of the caller's certificate `chain`; empty if this node has none.
    #[doc(hidden)]
    pub async fn get_renewal(&self, chain: String) -> Result<String, CallError> {
        Ok(call!(self, service.get_renewal(v2::GetRenewalRequest { chain }))?.certificate)
    }

    /// The tokens and this node's callers' certificates that end soon.
    #[doc(hidden)]
    pub async fn list_expiring(&self) -> Result<v2::ListExpiringReply, CallError> {
        call!(self, service.list_expiring(v2::ListExpiringRequest {}))
    }
}

fn service(connection: Connection) -> CredentialsClient<Connection> {
    CredentialsClient::with_origin(connection, origin())
}
