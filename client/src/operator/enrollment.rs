//! The calls of `trine.v2.Enrollment`.

use wire::v2::{self, enrollment_client::EnrollmentClient};

use super::AtNode;
use crate::connection::Connection;
use crate::connection::origin;
use crate::error::CallError;

impl AtNode {
    /// The node's enrollment request and container certificate. Certify a request only if
    /// it came through [`Options::only_node`](crate::Options::only_node).
    ///
    /// # Errors
    /// No answer, or not allowed.
    pub async fn enrollment(&self) -> Result<v2::GetEnrollmentReply, CallError> {
        call!(self, service.get_enrollment(v2::GetEnrollmentRequest {}))
    }

    /// Stores the certificate chain (PEM) of the node's container. Repeating it is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn install_enrollment(&self, chain: String) -> Result<(), CallError> {
        call!(self, service.install_enrollment(v2::InstallEnrollmentRequest { chain })).map(drop)
    }
}

fn service(connection: Connection) -> EnrollmentClient<Connection> {
    EnrollmentClient::with_origin(connection, origin())
}
