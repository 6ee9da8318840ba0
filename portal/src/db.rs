//! Connections, migrations and locking: all that differs between SQLite and PostgreSQL.

mod tx;

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use common::failure::Failure;
use sqlx::any::AnyPoolOptions;
use sqlx::migrate::{MigrateError, Migration, MigrationType, Migrator};
use sqlx::{Any, AnyConnection, AnyPool, AssertSqlSafe, Connection, Executor, SqlSafeStr};

pub(crate) use self::tx::Tx;

pub(crate) const FILE: &str = "portal.sqlite";

/// A released migration must never change: databases store its checksum.
const MIGRATIONS: &[&str] =
    &[include_str!("../migrations/0001_core.sql"), include_str!("../migrations/0002_issuing.sql")];

type Transaction = sqlx::Transaction<'static, Any>;

struct Dialect {
    on_connect: &'static str,
    begin_read: &'static str,
    /// Waits for the writers of other processes.
    begin_write: &'static str,
    translate: fn(&str) -> String,
}

const SQLITE: Dialect = Dialect {
    on_connect: "PRAGMA busy_timeout = 30000; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL",
    begin_read: "BEGIN",
    begin_write: "BEGIN IMMEDIATE",
    translate: |sql| sql.replace("BIGSERIAL PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT"),
};

const POSTGRES: Dialect = Dialect {
    // A generic plan would scan all tickets for a rare status or a small customer.
    on_connect: "SET synchronous_commit = on; SET plan_cache_mode = force_custom_plan; SET jit = off; \
                 SET lock_timeout = '30s'; SET idle_in_transaction_session_timeout = '60s'",
    begin_read: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY",
    // A stricter level would take its snapshot before the lock is granted.
    begin_write: "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_advisory_xact_lock(8470)",
    translate: str::to_owned,
};

/// Writers run one at a time, so a check and the change that relies on it cannot race, and
/// ids are committed in order.
#[derive(Clone)]
pub(crate) struct Database {
    readers: AnyPool,
    writer: AnyPool,
    dialect: &'static Dialect,
}

impl Database {
    /// Opens PostgreSQL at `url`, or else SQLite in `dir`, and updates the schema.
    pub(crate) async fn open(dir: &Path, url: Option<&str>) -> Result<Self, Failure> {
        sqlx::any::install_default_drivers();
        let (url, dialect) = match url {
            None => (sqlite_url(dir)?, &SQLITE),
            Some(url) if url.starts_with("postgres://") || url.starts_with("postgresql://") => {
                (url.to_owned(), &POSTGRES)
            }
            Some(_) => {
                return Err(Failure::usage("--database must be postgres://USER@HOST/DATABASE")
                    .next("for SQLite, omit it and choose a directory with --dir"));
            }
        };
        let failed = |error| {
            Failure::failed(format!("cannot open the database: {error}"))
                .next("check --dir, or --database and its server")
        };
        // A pool would retry, and then report a timeout instead of the cause.
        let mut connection = AnyConnection::connect(&url).await.map_err(failed)?;
        connection.execute(dialect.on_connect).await.map_err(failed)?;
        migrate(&mut connection, dialect).await?;
        connection.close().await.map_err(failed)?;
        let pool = |size| {
            AnyPoolOptions::new()
                .max_connections(size)
                .after_connect(move |connection, _| {
                    Box::pin(async move { connection.execute(dialect.on_connect).await.map(drop) })
                })
                .connect_lazy(&url)
                .map_err(failed)
        };
        Ok(Self { readers: pool(8)?, writer: pool(1)?, dialect })
    }

    pub(crate) async fn read(&self) -> sqlx::Result<Transaction> {
        self.readers.begin_with(self.dialect.begin_read).await
    }

    pub(crate) async fn write(&self) -> sqlx::Result<Transaction> {
        self.writer.begin_with(self.dialect.begin_write).await
    }

    /// Lets SQLite merge its write-ahead log into the database file.
    pub(crate) async fn close(&self) {
        self.readers.close().await;
        self.writer.close().await;
    }
}

/// Creates the file first, because SQLite would make it world-readable.
fn sqlite_url(dir: &Path) -> Result<String, Failure> {
    common::files::private_dir("portal directory", dir)?;
    let path = dir.join(FILE);
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
    let absolute = file.and_then(|_| path.canonicalize());
    let absolute = absolute.map_err(|error| Failure::writing("database", &path, &error))?;
    let url = url::Url::from_file_path(absolute).expect("the path is absolute");
    Ok(format!("sqlite://{}", url.path()))
}

async fn migrate(connection: &mut AnyConnection, dialect: &Dialect) -> Result<(), Failure> {
    let migrations = (1..).zip(MIGRATIONS).map(|(version, sql)| {
        let sql = AssertSqlSafe((dialect.translate)(sql)).into_sql_str();
        Migration::new(version, "trine-portal".into(), MigrationType::Simple, sql, false)
    });
    let migrator = Migrator::with_migrations(migrations.collect());
    migrator.run(connection).await.map_err(|error| match error {
        MigrateError::VersionMissing(version) => {
            Failure::usage(format!("a newer trine-portal wrote this database (schema {version})"))
                .next("run that version, or restore a backup from before the upgrade")
        }
        _ => Failure::failed(format!("cannot update the database schema: {error}")),
    })
}
