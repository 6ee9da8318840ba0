//! Pooled connections, and transactions in which every wait has a timeout.
//!
//! sqlx's own pool pings a returned connection without a timeout, so each lost reply would take
//! one of its connections for good.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use deadpool::managed::{self, Metrics, Object, PoolError, RecycleError, RecycleResult};
use serde_json::Value;
use sqlx::any::AnyRow;

use super::connection::{Access, Connection, Source, within};

/// Covers the wait for a free connection, and connecting.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(50);
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// A new connection follows the database's address to another server.
const AGE_MAX: Duration = Duration::from_mins(5);
/// The SQLSTATE of a write on a standby.
const READ_ONLY: &str = "25006";

/// Makes and checks the connections of all pools of one database.
#[derive(Clone)]
pub(super) struct Manager {
    source: Source,
    /// Rises when the server turns out to be gone or a standby. No older connection is reused.
    generation: Arc<AtomicU64>,
}

impl Manager {
    pub(super) fn new(source: Source) -> Self {
        Self { source: source.with_statement_cache(), generation: Arc::default() }
    }

    fn distrust_connections(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

impl managed::Manager for Manager {
    type Type = (Connection, u64);
    type Error = sqlx::Error;

    async fn create(&self) -> sqlx::Result<Self::Type> {
        let generation = self.generation.load(Ordering::Relaxed);
        Ok((self.source.connect().await?, generation))
    }

    async fn recycle(&self, it: &mut Self::Type, metrics: &Metrics) -> RecycleResult<sqlx::Error> {
        if matches!(self.source, Source::Sqlite(_)) {
            return Ok(());
        }
        if metrics.age() > AGE_MAX || it.1 != self.generation.load(Ordering::Relaxed) {
            return Err(RecycleError::message("it may lead to the wrong server"));
        }
        Ok(within(PING_TIMEOUT, it.0.ping()).await.inspect_err(|_| self.distrust_connections())?)
    }
}

/// Invariant: no connection in it is in a transaction or awaits a reply.
#[derive(Clone)]
pub(super) struct Pool {
    connections: managed::Pool<Manager>,
    /// For each statement.
    timeout: Duration,
}

impl Pool {
    pub(super) fn new(manager: Manager, size: usize, timeout: Duration) -> Self {
        let connections = managed::Pool::builder(manager).max_size(size).build();
        Self { connections: connections.expect("it has no timeouts of its own"), timeout }
    }

    pub(super) async fn begin(&self, access: Access) -> sqlx::Result<Transaction> {
        let object = tokio::time::timeout(QUEUE_TIMEOUT, self.connections.get()).await;
        let object =
            object.map_err(|_| sqlx::Error::PoolTimedOut)?.map_err(|error| match error {
                PoolError::Backend(error) => error,
                _ => sqlx::Error::PoolClosed,
            })?;
        let (begin, mut held) = (object.0.begin_statement(access), Held(Some(object)));
        within(self.timeout, held.connection().execute(begin)).await?;
        Ok(Transaction { pool: self.clone(), held: Some(held), keeps_statements: false })
    }

    pub(super) fn is_idle(&self) -> bool {
        let status = self.connections.status();
        status.available == status.size && status.waiting == 0
    }

    pub(super) async fn close(&self) {
        let idle = self.connections.retain(|_, _| false).removed;
        self.connections.close();
        futures_util::future::join_all(idle.into_iter().map(|it| it.0.close())).await;
    }
}

/// Dropping it closes the connection, which rolls back.
struct Held(Option<Object<Manager>>);

impl Held {
    fn connection(&mut self) -> &mut Connection {
        &mut self.0.as_mut().expect("it is taken only at the end").0
    }

    /// Ends the transaction. The connection returns to its pool only if that succeeds.
    async fn finish(mut self, statement: &'static str, timeout: Duration) -> sqlx::Result<()> {
        within(timeout, self.connection().end(statement)).await?;
        drop(self.0.take());
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

/// Dropping it rolls back.
pub(crate) struct Transaction {
    pool: Pool,
    /// Taken out while a statement runs, so one that times out or is canceled drops it.
    held: Option<Held>,
    pub(super) keeps_statements: bool,
}

impl Transaction {
    pub(super) async fn fetch(&mut self, sql: &str, args: &[Value]) -> sqlx::Result<Vec<AnyRow>> {
        let mut held = self.take()?;
        let fetch =
            async { Ok(held.connection().fetch_keeping(sql, args, self.keeps_statements).await) };
        let rows = within(self.pool.timeout, fetch).await?;
        self.held = Some(held);
        rows.inspect_err(|error| {
            if error.as_database_error().and_then(|it| it.code()).as_deref() == Some(READ_ONLY) {
                self.pool.connections.manager().distrust_connections();
            }
        })
    }

    pub(super) async fn commit(mut self) -> sqlx::Result<()> {
        self.take()?.finish("COMMIT", self.pool.timeout).await
    }

    fn take(&mut self) -> sqlx::Result<Held> {
        self.held.take().ok_or(sqlx::Error::Io(std::io::ErrorKind::NotConnected.into()))
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let (Some(held), Ok(runtime)) = (self.held.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(held.finish("ROLLBACK", self.pool.timeout));
        }
    }
}
