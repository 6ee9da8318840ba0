//! Pending releases, saved to disk so that they survive the process.
//!
//! When a long lease is released, a file stays in the user's data directory until the server
//! answers. The next client of the same server sends the releases whose files remain.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use wire::{v1, v2};

use crate::sources::source::label;
use crate::stores::offline::Stored;
use crate::transport::rpc::RpcClient;
use crate::types::error::Reason;
use crate::types::lease::Ticket;
use crate::types::log::debug;
use crate::types::protocol::Call;
use crate::types::time::millis;

/// A shorter lease is left to expire.
const LENGTH_MIN: Duration = Duration::from_secs(120);
/// The most releases that one call of [`deliver`] sends.
const FILES_MAX: usize = 256;
const FILE_BYTES_MAX: u64 = 1_024;

#[derive(Serialize, Deserialize)]
struct PendingRelease {
    lease: u128,
    token: u64,
    /// The release key of a proved lease. It cannot release any other lease.
    key: Option<[u8; 32]>,
    /// When to give up, by the wall clock.
    until_ms: u64,
}

impl Stored for PendingRelease {
    const MAGIC: &[u8] = b"TRINER\x01\x00";
    const SUFFIX: &str = ".release";
}

/// What another process needs to release a lease. It is as secret as the lease's id.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseNote {
    server: String,
    lease: [u8; 16],
    token: u64,
    key: Option<[u8; 32]>,
}

impl ReleaseNote {
    pub(super) fn new(rpc: &RpcClient, ticket: Ticket) -> Self {
        let key = rpc.context.proofs.as_ref().map(|it| it.secret.key(&ticket.lease.to_wire()));
        Self {
            server: rpc.name.clone(),
            lease: ticket.lease.0.to_be_bytes(),
            token: ticket.token,
            key,
        }
    }

    /// Sends the release in the background, if this is its server.
    pub(crate) fn send(&self, rpc: &Arc<RpcClient>) {
        if rpc.name == self.server {
            rpc.send_in_background(call(self.lease, self.token, self.key), LENGTH_MIN);
        }
    }
}

impl std::fmt::Debug for ReleaseNote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReleaseNote").field("token", &self.token).finish_non_exhaustive()
    }
}

fn call(lease: [u8; 16], token: u64, key: Option<[u8; 32]>) -> Call {
    let lease = lease.to_vec();
    match key.map(Vec::from) {
        Some(release_key) => {
            Call::Unlock(v2::ReleaseRequest { lease, token: Some(token), release_key })
        }
        None => Call::Release(v1::ReleaseRequest { lease, token }),
    }
}

/// Returns how long to retry a release. That exceeds the lease's length, because cluster time stops
/// while the servers do.
pub(super) fn retry_period(length: Duration) -> Duration {
    length * 2
}

/// Saves the release of a lease of this length. Returns the file, if one was written.
pub(super) fn save(rpc: &RpcClient, ticket: Ticket, length: Duration) -> Option<PathBuf> {
    let dir = rpc.releases_dir.as_ref().filter(|_| length >= LENGTH_MIN)?;
    let saved = PendingRelease {
        lease: ticket.lease.0,
        token: ticket.token,
        key: ReleaseNote::new(rpc, ticket).key,
        until_ms: rpc.context.clock.date_ms().saturating_add(millis(retry_period(length))),
    };
    let path = dir.join(format!("{}-{}{}", label(&rpc.name), ticket.token, PendingRelease::SUFFIX));
    let written = trine_os::fs::create_client_dir(dir).and_then(|()| {
        // Only the user can read a temporary file.
        let mut draft = tempfile::NamedTempFile::new_in(dir)?;
        std::io::Write::write_all(&mut draft, &saved.encode())?;
        crate::stores::offline::publish(draft, &path)
    });
    written.inspect_err(|error| debug!(%error, "cannot note a release")).ok()?;
    Some(path)
}

pub(super) fn remove(saved: Option<PathBuf>) {
    // Another process may have delivered it.
    drop(saved.map(fs::remove_file));
}

/// Returns the files of the releases that this server has not answered.
pub(crate) fn files(rpc: &RpcClient) -> impl Iterator<Item = PathBuf> + use<> {
    let files = rpc.releases_dir.as_ref().and_then(|dir| fs::read_dir(dir).ok());
    let start = label(&rpc.name);
    let files = files.into_iter().flatten().flatten();
    files.filter(move |it| it.file_name().to_string_lossy().starts_with(&start)).map(|it| it.path())
}

/// Sends the saved releases until none is left that this client can deliver. A file lock lets one
/// process do so for all processes that exit during an outage.
pub(crate) async fn deliver_all(rpc: &Arc<RpcClient>) -> Option<()> {
    files(rpc).next()?;
    let lock =
        fs::File::create(rpc.releases_dir.as_ref()?.join(format!("lock-{}", label(&rpc.name))));
    let lock = lock.ok()?;
    if lock.try_lock().is_err() {
        // The process that has the lock may be about to exit.
        tokio::time::sleep(Duration::from_secs(5)).await;
        lock.try_lock().ok()?;
    }
    let mut tried = BTreeSet::new();
    loop {
        rpc.settle(Duration::MAX).await;
        if files(rpc).filter(|path| tried.insert(path.clone())).count() == 0 {
            return Some(());
        }
        deliver(rpc);
    }
}

/// Sends the saved releases in the background.
pub(crate) fn deliver(rpc: &Arc<RpcClient>) {
    for path in files(rpc).take(FILES_MAX) {
        let saved =
            input::read(&path, FILE_BYTES_MAX).ok().and_then(|file| PendingRelease::decode(&file));
        let now_ms = rpc.context.clock.date_ms();
        let Some(PendingRelease { lease, token, key, until_ms }) =
            saved.filter(|it| it.until_ms > now_ms)
        else {
            remove(Some(path));
            continue;
        };
        // The lease may belong to another credential for the same server.
        let answered = |refusal| remove((refusal != Some(Reason::NoSuchLease)).then_some(path));
        rpc.send_in_background_then(
            call(lease.to_be_bytes(), token, key),
            Duration::from_millis(until_ms - now_ms),
            Box::new(answered),
        );
    }
}
