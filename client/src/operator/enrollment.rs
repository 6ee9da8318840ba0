//! The calls of `trine.v2.Enrollment`.

use tonic::Response;
use wire::v2::{self, enrollment_client::EnrollmentClient};

use super::AtNode;
use crate::core::origin;
use crate::error::CallError;

impl AtNode {
    /// The node's enrollment request and container certificate. Certify a request only if
    /// it came through [`Options::only_node`](crate::Options::only_node).
    ///
    /// # Errors
    /// No answer, or not allowed.
    pub async fn enrollment(&self) -> Result<v2::GetEnrollmentReply, CallError> {
        let call = |connection| async move {
            let mut node = EnrollmentClient::with_origin(connection, origin());
            node.get_enrollment(v2::GetEnrollmentRequest {}).await.map(Response::into_inner)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }

    /// Stores the certificate chain (PEM) of the node's container. Repeating it is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn install_enrollment(&self, chain: String) -> Result<(), CallError> {
        let call = |connection| async move {
            let mut node = EnrollmentClient::with_origin(connection, origin());
            node.install_enrollment(v2::InstallEnrollmentRequest { chain }).await.map(drop)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }
}
