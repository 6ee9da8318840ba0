//! Backs up the simulated cluster and restores it.

use ledger::cluster::backup::Backup;
use wire::v1::{BeginRestoreReply, BeginRestoreRequest, RestorePartRequest};

use crate::sim::clients::endpoint;
use crate::sim::{NODES, Platter, Simulation, Survives};

impl Simulation {
    /// Takes a backup of the ledger.
    pub async fn back_up(&self) -> Backup {
        let operator = self.operator().operator();
        let mut chunks = operator.backup().await.expect("the backup starts");
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.message().await.expect("the next chunk of the backup") {
            bytes.extend(chunk.bytes);
        }
        Backup::decode(bytes).expect("the backup decodes")
    }

    /// Crashes all three nodes, erases their disks, and restores `backup` without a grant freeze.
    /// The nodes keep their containers. Returns the new restore epoch.
    pub async fn crash_all_and_restore(&self, backup: &Backup) -> u64 {
        let begun = self.crash_all_and_begin_restore(backup).await;
        self.finish_restore(backup, &begun).await;
        begun.epoch
    }

    /// Crashes all nodes, erases their disks and begins a restore without a grant freeze.
    /// [`Self::finish_restore`] completes it.
    pub async fn crash_all_and_begin_restore(&self, backup: &Backup) -> BeginRestoreReply {
        self.crash_all().await;
        self.wipe_and_begin_restore(backup, 0).await
    }

    /// Cuts the power of all three nodes.
    pub async fn crash_all(&self) {
        for node in NODES {
            self.crash(node, Survives::Nothing).await;
        }
    }

    /// Restores after [`Self::crash_all`], as `trine cluster restore` does without `--quiet`.
    pub async fn restore_with_default_freeze(&self, backup: &Backup) {
        let begun = self.wipe_and_begin_restore(backup, backup.ledger.default_freeze_ms()).await;
        self.finish_restore(backup, &begun).await;
        if !backup.ledger.shorter_freezes_ms().is_empty() {
            self.operator().operator().narrow_freeze().await.expect("the freeze is narrowed");
        }
    }

    async fn wipe_and_begin_restore(&self, backup: &Backup, quiet_ms: u64) -> BeginRestoreReply {
        for node in NODES {
            self.replace_disk(node, &Platter::new());
            self.restart(node).await;
        }
        let first_node = self.operator().operator().at(endpoint(1));
        let front = backup.header.encode();
        let request = BeginRestoreRequest { front, quiet_ms, epoch: None };
        self.until("the restore begins", async || {
            let begun = first_node.begin_restore(request.clone()).await;
            begun.inspect_err(|error| self.note(format_args!("not begun: {error}"))).ok()
        })
        .await
    }

    /// Uploads the parts of `backup` and finishes the restore.
    pub async fn finish_restore(&self, backup: &Backup, begun: &BeginRestoreReply) {
        let operator = self.operator().operator();
        for (number, bytes) in (0..).zip(backup.snapshot.chunks(begun.part_bytes as usize)) {
            let digest = backup.header.digest.to_vec();
            let part = RestorePartRequest { backup: digest, number, bytes: bytes.to_vec() };
            operator.restore_part(part).await.expect("the part is accepted");
        }
        operator.finish_restore(backup.header.digest).await.expect("the restore finishes");
    }
}
