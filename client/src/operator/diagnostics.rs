//! The calls of `trine.v2.Diagnostics`. Releases 0.1.0 and 0.1.1 answer them with `UNKNOWN_CALL`.

use wire::v2::{self, diagnostics_client::DiagnosticsClient};

use super::AtNode;
use crate::core::origin;
use crate::error::CallError;

impl AtNode {
    /// The balancers with a virtual IP that are probing this node.
    #[doc(hidden)]
    pub async fn balancers(&self) -> Result<v2::ListBalancersReply, CallError> {
        let call = |connection| async move {
            let mut node = DiagnosticsClient::with_origin(connection, origin());
            let reply = node.list_balancers(v2::ListBalancersRequest {}).await;
            reply.map(tonic::Response::into_inner)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }

    /// The configuration and recent log of the node's process.
    #[doc(hidden)]
    pub async fn log(&self) -> Result<v2::GetLogReply, CallError> {
        let call = |connection| async move {
            let mut node = DiagnosticsClient::with_origin(connection, origin());
            node.get_log(v2::GetLogRequest {}).await.map(tonic::Response::into_inner)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }
}
