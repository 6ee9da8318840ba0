//! The calls that stream a backup and upload one for a restore.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, stream};
use ledger::Ledger;
use ledger::cluster::backup::Header;
use ledger::command::{Blob, Command, Reply, Restore, RestoreFinish, RestorePart as Part};
use ledger::limits::RESTORE_PART_BYTES;
use ledger::name::Subject;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use wire::v1;

use super::{Cluster, envelope, error};
use crate::base::outcome::NotAnswered;
use crate::cluster::bootstrap::restore::{RestoreOrder, StartedRestore};
use crate::store::state_machine::write_out;

pub(super) type Chunks = Pin<Box<dyn Stream<Item = Result<v1::BackupChunk, Status>> + Send>>;

/// The maximum size of one message in a backup stream.
const CHUNK_BYTES: usize = 256 << 10;

impl Cluster {
    /// Streams a backup: a header, then a snapshot of the ledger. The read is linearizable, so the
    /// backup contains every change that was acknowledged before the call.
    pub(super) async fn stream_backup(&self, by: &Subject) -> Result<Chunks, Status> {
        let permit = take_permit(&self.backups)
            .map_err(|why| self.errors.to_status(error::not_answered(&why)))?;
        let taken = self.bootstrapper.clock.wall();
        let (_, ledger) = self.read(Ledger::still).await?;
        let (mut snapshot, mut digest) = (Vec::new(), Sha256::new());
        let write = |piece: &[u8]| {
            snapshot.extend(piece);
            digest.update(piece);
        };
        write_out(ledger.clone(), write).await;
        let length_and_digest = (snapshot.len() as u64, digest.finalize().into());
        let header = Header::of(&ledger, length_and_digest, taken, env!("CARGO_PKG_VERSION"))
            .ok_or_else(|| self.errors.to_status(error::not_answered(&NotAnswered::NotFormed)))?;
        tracing::info!(%by, index = header.index, bytes = header.bytes, "backup taken");
        Ok(chunks(header.encode(), snapshot, permit))
    }

    pub(super) async fn start_restore(
        &self,
        request: v1::BeginRestoreRequest,
        by: Subject,
    ) -> Result<v1::BeginRestoreReply, Status> {
        let v1::BeginRestoreRequest { front, quiet_ms, epoch } = request;
        let order = RestoreOrder { front, quiet_ms, epoch, by: by.clone() };
        let begun = self.bootstrapper.begin_restore(order).await;
        let StartedRestore { reply, plan, next_part } =
            begun.map_err(|why| self.errors.to_status(error::not_formed(&why)))?;
        let (parts, part_bytes) = (plan.parts(), RESTORE_PART_BYTES as u32);
        tracing::info!(%by, cluster = %plan.cluster, epoch = plan.epoch, parts, "restore begun");
        let envelope = envelope(&reply);
        Ok(v1::BeginRestoreReply { envelope, epoch: plan.epoch, next_part, parts, part_bytes })
    }

    pub(super) async fn submit_restore_part(
        &self,
        request: v1::RestorePartRequest,
    ) -> Result<Reply, Status> {
        let v1::RestorePartRequest { backup, number, bytes } = request;
        let backup = self.digest(&backup)?;
        let part = Part { backup, number, bytes: Blob(bytes) };
        self.command(Command::Restore(Restore::Part(part))).await
    }

    pub(super) async fn submit_restore_finish(
        &self,
        request: v1::FinishRestoreRequest,
        by: &Subject,
    ) -> Result<Reply, Status> {
        let backup = self.digest(&request.backup)?;
        let (_, ledger) = self.read(Ledger::still).await?;
        ledger.check_restore().map_err(|why| self.errors.to_status(error::refused_here(&why)))?;
        // The view shares the uploaded parts. Drop it so that the ledger can free them as it reads.
        drop(ledger);
        let finish = RestoreFinish { backup };
        let reply = self.command(Command::Restore(Restore::Finish(finish))).await?;
        tracing::info!(%by, epoch = reply.log_id.epoch, "backup restored");
        Ok(reply)
    }

    pub(super) fn digest(&self, bytes: &[u8]) -> Result<[u8; 32], Status> {
        bytes.try_into().map_err(|_| self.invalid("a backup is named by its SHA-256, 32 bytes"))
    }
}

/// Takes the permit for a backup. Fails with `Overloaded` while another backup is being sent.
fn take_permit(backups: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, NotAnswered> {
    Arc::clone(backups).try_acquire_owned().map_err(|_| NotAnswered::Overloaded)
}

/// Splits the backup into messages. The stream holds `permit` until it is dropped.
fn chunks(header: Vec<u8>, snapshot: Vec<u8>, permit: OwnedSemaphorePermit) -> Chunks {
    let offsets = (0..snapshot.len()).step_by(CHUNK_BYTES);
    let ledger = offsets.map(move |at| {
        let _held = &permit;
        snapshot[at..snapshot.len().min(at + CHUNK_BYTES)].to_vec()
    });
    let messages = std::iter::once(header).chain(ledger);
    Box::pin(stream::iter(messages.map(|bytes| Ok(v1::BackupChunk { bytes }))))
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    #[tokio::test]
    async fn a_second_backup_is_refused_until_the_first_stream_is_dropped() {
        let backups = Arc::new(Semaphore::new(1));
        let snapshot = vec![7; 2 * CHUNK_BYTES + 1];
        let mut first =
            chunks(vec![1, 2], snapshot.clone(), take_permit(&backups).expect("a free permit"));
        let mut sent = Vec::new();
        while let Some(chunk) = first.next().await {
            assert_eq!(take_permit(&backups).err(), Some(NotAnswered::Overloaded));
            sent.push(chunk.expect("a chunk").bytes);
        }
        assert_eq!(sent.iter().map(Vec::len).collect::<Vec<_>>(), [2, CHUNK_BYTES, CHUNK_BYTES, 1]);
        assert_eq!(sent[1..].concat(), snapshot);
        drop(first);
        let abandoned = chunks(vec![1, 2], snapshot, take_permit(&backups).expect("a free permit"));
        drop(abandoned);
        assert!(take_permit(&backups).is_ok(), "dropping an unread stream must release the permit");
    }
}
