//! The calls of `trine.v2.Diagnostics`.

use wire::v2::{self, diagnostics_client::DiagnosticsClient};

use super::AtNode;
use crate::transport::connection::{Connection, origin};
use crate::types::error::CallError;

impl AtNode {
    /// Lists the balancers with a virtual IP that are probing this node.
    #[doc(hidden)]
    pub async fn balancers(&self) -> Result<v2::ListBalancersReply, CallError> {
        call!(self, service.list_balancers(v2::ListBalancersRequest {}))
    }

    /// Lists the client addresses that have recently reached a connection limit at this node.
    #[doc(hidden)]
    pub async fn crowded_addresses(&self) -> Result<v2::ListCrowdedAddressesReply, CallError> {
        call!(self, service.list_crowded_addresses(v2::ListCrowdedAddressesRequest {}))
    }

    /// Returns the configuration and recent log of the node's process.
    #[doc(hidden)]
    pub async fn log(&self) -> Result<v2::GetLogReply, CallError> {
        call!(self, service.get_log(v2::GetLogRequest {}))
    }
}

fn service(connection: Connection) -> DiagnosticsClient<Connection> {
    DiagnosticsClient::with_origin(connection, origin())
}
