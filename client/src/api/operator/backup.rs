//! The calls of `trine.v2.Backups`.

use wire::v2::{self, backups_client::BackupsClient};

use super::{AtNode, Operator};
use crate::transport::connection::{Connection, origin};
use crate::types::error::CallError;

impl Operator {
    /// Records that the backup with this SHA-256 is stored.
    #[doc(hidden)]
    pub async fn record_backup(&self, sha256: [u8; 32]) -> Result<(), CallError> {
        let request = v2::RecordBackupRequest { sha256: sha256.to_vec() };
        call!(self, backups.record_backup(request)).map(drop)
    }

    /// Returns when the last backup was recorded.
    #[doc(hidden)]
    pub async fn last_backup(&self) -> Result<v2::GetLastBackupReply, CallError> {
        call!(self, backups.get_last_backup(v2::GetLastBackupRequest {}))
    }
}

impl AtNode {
    /// Returns the node's encrypted container, and its installation plan.
    #[doc(hidden)]
    pub async fn recovery(&self) -> Result<v2::GetRecoveryReply, CallError> {
        call!(self, backups.get_recovery(v2::GetRecoveryRequest {}))
    }

    /// Stores pages of the usage history on a node that is being restored.
    #[doc(hidden)]
    pub async fn restore_history(&self, pages: v2::RestoreHistoryRequest) -> Result<(), CallError> {
        call!(self, backups.restore_history(pages)).map(drop)
    }
}

fn backups(connection: Connection) -> BackupsClient<Connection> {
    BackupsClient::with_origin(connection, origin())
}
