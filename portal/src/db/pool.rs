//! A connection pool in which every wait has a timeout.
//!
//! sqlx's pool pings a returned connection without one, so each lost reply would take one of
//! its connections for good.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use sqlx::any::AnyRow;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::connection::{Access, Connection, Source, within};

const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Pool {
    source: Source,
    size: u32,
    /// For each statement.
    timeout: Duration,
    permits: Arc<Semaphore>,
    /// Invariant: none of these is in a transaction or awaits a reply.
    idle: Mutex<Vec<Connection>>,
}

impl Pool {
    pub(super) fn new(source: Source, size: u32, timeout: Duration) -> Arc<Self> {
        let permits = Semaphore::new(size as usize).into();
        Arc::new(Self { source, size, timeout, permits, idle: Mutex::default() })
    }

    pub(super) async fn begin(self: &Arc<Self>, access: Access) -> sqlx::Result<Transaction> {
        let permit = self.permits(1).await?;
        let connection = self.connection().await?;
        let begin = connection.begin_statement(access);
        let mut transaction = Transaction { pool: self.clone(), held: Some((connection, permit)) };
        transaction.execute(begin).await?;
        Ok(transaction)
    }

    /// Waits for running transactions first.
    pub(super) async fn close(&self) {
        let _all = self.permits(self.size).await;
        self.permits.close();
        let idle = std::mem::take(&mut *self.idle());
        futures_util::future::join_all(idle.into_iter().map(Connection::close)).await;
    }

    async fn permits(&self, count: u32) -> sqlx::Result<OwnedSemaphorePermit> {
        let permits = self.permits.clone().acquire_many_owned(count);
        let permits = tokio::time::timeout(QUEUE_TIMEOUT, permits).await;
        permits.map_err(|_| sqlx::Error::PoolTimedOut)?.map_err(|_| sqlx::Error::PoolClosed)
    }

    async fn connection(&self) -> sqlx::Result<Connection> {
        let idle = self.idle().pop();
        if let Some(mut connection) = idle
            && within(PING_TIMEOUT, connection.ping()).await.is_ok()
        {
            return Ok(connection);
        }
        self.source.connect().await
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dropping it rolls back.
pub(crate) struct Transaction {
    pool: Arc<Pool>,
    /// Taken out while a statement runs. A statement that times out or is canceled therefore
    /// closes its connection, which rolls back too.
    held: Option<(Connection, OwnedSemaphorePermit)>,
}

impl Transaction {
    pub(super) async fn fetch(&mut self, sql: &str, args: &[Value]) -> sqlx::Result<Vec<AnyRow>> {
        let mut held = self.take()?;
        let fetch = async { Ok(held.0.fetch(sql, args).await) };
        let rows = within(self.pool.timeout, fetch).await?;
        self.held = Some(held);
        rows
    }

    pub(super) async fn commit(mut self) -> sqlx::Result<()> {
        finish(self.pool.clone(), self.take()?, "COMMIT").await
    }

    async fn execute(&mut self, statements: &'static str) -> sqlx::Result<()> {
        let mut held = self.take()?;
        within(self.pool.timeout, held.0.execute(statements)).await?;
        self.held = Some(held);
        Ok(())
    }

    fn take(&mut self) -> sqlx::Result<(Connection, OwnedSemaphorePermit)> {
        self.held.take().ok_or(sqlx::Error::Io(std::io::ErrorKind::NotConnected.into()))
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let (Some(held), Ok(runtime)) = (self.held.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(finish(self.pool.clone(), held, "ROLLBACK"));
        }
    }
}

/// Ends a transaction. The connection is kept only if that succeeds.
async fn finish(
    pool: Arc<Pool>,
    (mut connection, _permit): (Connection, OwnedSemaphorePermit),
    statement: &'static str,
) -> sqlx::Result<()> {
    within(pool.timeout, connection.execute(statement)).await?;
    pool.idle().push(connection);
    Ok(())
}
