//! `trine.v2.Backups`: recovery data, the record of the last backup, and restored history.

use std::io;
use std::sync::Arc;

use ledger::Ledger;
use ledger::cluster::backup::BACKUP_ACTION;
use ledger::command::{Action, Command, Refusal, RestoreRefusal};
use ledger::level::Level;
use tonic::{Request, Response, Status};
use wire::v2;
use wire::v2::backups_server::{Backups, BackupsServer};

use super::{Cluster, error};
use crate::store::recovery::Recovery;

/// The request size limit. It fits the longest page of the history.
pub(in crate::api) const REQUEST_BYTES_MAX: usize = 2 << 20;

pub(in crate::api) fn service(cluster: Arc<Cluster>) -> BackupsServer<Cluster> {
    BackupsServer::from_arc(cluster).max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[tonic::async_trait]
impl Backups for Cluster {
    async fn get_recovery(
        &self,
        request: Request<v2::GetRecoveryRequest>,
    ) -> Result<Response<v2::GetRecoveryReply>, Status> {
        self.operator(&request)?;
        let mut reply =
            v2::GetRecoveryReply { node: self.bootstrapper.node.0, ..Default::default() };
        let unread = |error| self.invalid(format!("cannot read the recovery data: {error}"));
        let recovery = self.data.as_ref().map(|data| Recovery::read(data.path()));
        let recovery = recovery.transpose().map_err(unread)?;
        if let Some(recovery) = recovery.flatten() {
            (reply.plan, reply.container) = (recovery.plan(), recovery.container());
            reply.recipients = recovery.recipients;
        }
        Ok(Response::new(reply))
    }

    async fn record_backup(
        &self,
        request: Request<v2::RecordBackupRequest>,
    ) -> Result<Response<v2::RecordBackupReply>, Status> {
        let by = self.operator(&request)?;
        let detail = format!("sha256 {}", hex::encode(self.digest(&request.get_ref().sha256)?));
        if self.read(Ledger::level).await?.1 >= Level::TWO {
            let person = crate::api::changes::person(request.metadata());
            let action = Action { by, person, action: BACKUP_ACTION.to_owned(), detail };
            self.command(Command::RecordAction(action)).await?;
        }
        Ok(Response::new(v2::RecordBackupReply {}))
    }

    async fn get_last_backup(
        &self,
        request: Request<v2::GetLastBackupRequest>,
    ) -> Result<Response<v2::GetLastBackupReply>, Status> {
        self.operator(&request)?;
        let query = |ledger: &Ledger| {
            let taken = ledger.last_backup();
            let since = taken.or(ledger.charter().map(|charter| charter.formed));
            let age = ledger.wall().zip(since).map(|(now, since)| now.0.saturating_sub(since.0));
            v2::GetLastBackupReply {
                tracked: ledger.level() >= Level::TWO,
                taken_ms: taken.map(|taken| taken.0),
                age_ms: age.and_then(|age| age.try_into().ok()).unwrap_or(0),
            }
        };
        Ok(Response::new(self.read(query).await?.1))
    }

    async fn restore_history(
        &self,
        request: Request<v2::RestoreHistoryRequest>,
    ) -> Result<Response<v2::RestoreHistoryReply>, Status> {
        self.operator(&request)?;
        if let Some(cluster) = self.service.peek(|it| it.charter().map(|charter| charter.cluster)) {
            let formed = Refusal::Restore(Box::new(RestoreRefusal::Formed { cluster }));
            return Err(self.errors.to_status(error::refused_here(&formed)));
        }
        let v2::RestoreHistoryRequest { pages, first } = request.into_inner();
        self.service.history().stage(&pages, first).await.map_err(|why| match why.kind() {
            io::ErrorKind::InvalidInput => self.invalid(why.to_string()),
            _ => self.errors.to_status(error::history_damaged(self.bootstrapper.node, &why)),
        })?;
        Ok(Response::new(v2::RestoreHistoryReply {}))
    }
}
