//! The calls of `trine.v2.Backups`. Release 0.1.1 answers them with `UNKNOWN_CALL`.

use tonic::Response;
use wire::v2::{self, backups_client::BackupsClient};

use super::{AtNode, Operator};
use crate::connection::Connection;
use crate::core::origin;
use crate::error::CallError;

impl Operator {
    /// Records that the backup with this SHA-256 is stored.
    #[doc(hidden)]
    pub async fn record_backup(&self, sha256: [u8; 32]) -> Result<(), CallError> {
        let call = |connection| async move {
            let request = v2::RecordBackupRequest { sha256: sha256.to_vec() };
            backups(connection).record_backup(request).await
        };
        self.ask_over(self.core.patiently(), call).await.map(drop)
    }

    /// When the last backup was recorded.
    #[doc(hidden)]
    pub async fn last_backup(&self) -> Result<v2::GetLastBackupReply, CallError> {
        let call = |connection| async move {
            backups(connection).get_last_backup(v2::GetLastBackupRequest {}).await
        };
        self.ask_over(self.core.patiently(), call).await
    }
}

impl AtNode {
    /// The node's encrypted container and plan.
    #[doc(hidden)]
    pub async fn recovery(&self) -> Result<v2::GetRecoveryReply, CallError> {
        let call = |connection| async move {
            let reply = backups(connection).get_recovery(v2::GetRecoveryRequest {}).await;
            reply.map(Response::into_inner)
        };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }

    /// Stores pages of the history on a node that is being restored.
    #[doc(hidden)]
    pub async fn restore_history(&self, pages: v2::RestoreHistoryRequest) -> Result<(), CallError> {
        let call =
            |connection| async move { backups(connection).restore_history(pages).await.map(drop) };
        Ok(self.core.exchange(&self.endpoint, self.core.answer_within, call).await?)
    }
}

fn backups(connection: Connection) -> BackupsClient<Connection> {
    BackupsClient::with_origin(connection, origin())
}
