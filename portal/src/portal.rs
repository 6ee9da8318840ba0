//! The state that all requests share, and the work that time triggers.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use common::failure::Failure;
use ipnet::IpNet;
use license::product::WallTime;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::db::{Database, Tx};
use crate::domain::{Actor, Mailer};
use crate::error::{Error, Result};
use crate::issuing::Signer;
pub(crate) use crate::limiter::Client;
use crate::limiter::Limiter;

const DUE_WORK_INTERVAL: Duration = Duration::from_secs(5);
const NOTICE_INTERVAL: Duration = Duration::from_mins(10);
/// The portal is unhealthy when its due work has not committed for this long.
const STALLED_AFTER: Duration = Duration::from_secs(15);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type Clock = Arc<dyn Fn() -> WallTime + Send + Sync>;

/// The process's one wall clock.
pub(crate) fn system_clock() -> WallTime {
    WallTime(jiff::Timestamp::now().as_millisecond())
}

/// Runs slow computation, and lets the runtime's other threads take over this one's tasks.
pub(crate) fn compute<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => tokio::task::block_in_place(work),
    }
}

#[derive(Clone)]
pub(crate) struct Portal {
    pub db: Database,
    pub clock: Clock,
    pub signer: Arc<Signer>,
    /// `None` without a mail server.
    pub mailer: Option<Arc<Mailer>>,
    pub proxies: Arc<[IpNet]>,
    /// Unknown ticket codes and sign-in codes, and invalid proofs.
    pub guesses: Arc<Limiter>,
    /// Wrong passwords.
    pub logins: Arc<Limiter>,
    /// Requests for a password link.
    pub resets: Arc<Limiter>,
    /// Requests for a public trial.
    pub trials: Arc<Limiter>,
    /// Bounds the memory and processors that password hashing takes.
    pub hashing: Arc<Semaphore>,
    /// Bounds the load that reports put on hosted clusters.
    pub history_reads: Arc<Semaphore>,
    pub functions: Arc<crate::functions::Functions>,
    pub connections: Arc<crate::hosting::Connections>,
    /// When the due work last committed.
    written: watch::Sender<Instant>,
}

impl Portal {
    pub(crate) async fn open(dir: &Path, url: Option<&str>) -> Result<Self, Failure> {
        Ok(Self {
            db: Database::open(dir, url).await?,
            clock: Arc::new(system_clock),
            signer: Arc::default(),
            mailer: None,
            proxies: Arc::default(),
            guesses: Arc::default(),
            logins: Arc::default(),
            resets: Arc::default(),
            trials: Arc::default(),
            hashing: Semaphore::new(2).into(),
            history_reads: Semaphore::new(2).into(),
            functions: Arc::default(),
            connections: Arc::default(),
            written: watch::Sender::new(Instant::now()),
        })
    }

    pub(crate) fn now(&self) -> WallTime {
        (self.clock)()
    }

    /// Begins a transaction that reads one snapshot.
    pub(crate) async fn read(&self, actor: &Actor) -> Result<Tx> {
        Ok(Tx::new(self.db.read().await?, actor.clone(), self.now(), self))
    }

    /// Begins a transaction that excludes all other writers. Do not hold two transactions.
    pub(crate) async fn write(&self, actor: &Actor) -> Result<Tx> {
        Ok(Tx::new(self.db.write().await?, actor.clone(), self.now(), self))
    }

    pub(crate) fn client(&self, peer: IpAddr, headers: &HeaderMap) -> Client {
        Client::behind(&self.proxies, peer, headers)
    }

    /// Checks reading, and judges writing by the due work, so that a probe takes no lock.
    pub(crate) async fn health(&self) -> Result<(), &'static str> {
        if self.written.borrow().elapsed() > STALLED_AFTER {
            return Err("cannot write to the database; see the portal's log\n");
        }
        match tokio::time::timeout(HEALTH_TIMEOUT, self.db.read()).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("cannot read the database; check its server\n"),
        }
    }

    /// Renews and expires all due tickets, in batches so that other writers get a turn.
    pub(crate) async fn run_due_work(&self) -> Result<()> {
        loop {
            let mut tx = self.write(&Actor::portal()).await?;
            let tickets = tx.advance_due_tickets().await?;
            tx.expire_idempotency_keys().await?;
            tx.expire_messages().await?;
            tx.commit().await?;
            self.written.send_replace(Instant::now());
            if tickets == 0 {
                return Ok(());
            }
            tracing::info!(tickets, "renewed or expired tickets");
        }
    }

    pub(crate) async fn keep_giving_notices(&self) -> Infallible {
        loop {
            // A failure is already logged, and the next round retries.
            let _ = self.give_expiry_notices().await;
            tokio::time::sleep(NOTICE_INTERVAL).await;
        }
    }

    pub(crate) async fn keep_running_due_work(&self) -> Infallible {
        loop {
            tokio::time::sleep(DUE_WORK_INTERVAL).await;
            // A failure is already logged, and the next round retries.
            let _ = self.run_due_work().await;
        }
    }
}

impl FromRequestParts<Portal> for Client {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, portal: &Portal) -> Result<Self> {
        let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
        let peer = peer.ok_or_else(|| Error::internal("the request has no peer address"))?;
        Ok(portal.client(peer.ip(), &parts.headers))
    }
}
