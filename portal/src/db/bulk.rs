//! What a backup and a restore ask of each kind of database.

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use sqlx::any::AnyRow;
use sqlx::{AssertSqlSafe, Row};

use super::connection::{Access, Connection, either};

impl Connection {
    /// Begins a transaction whose statements may take long.
    pub(super) async fn begin_bulk(&mut self, access: Access) -> sqlx::Result<()> {
        if self.is_sqlite() {
            // This has no effect within a transaction.
            self.execute("PRAGMA foreign_keys = OFF").await?;
            return self.begin(access).await;
        }
        self.begin(access).await?;
        self.execute("SET LOCAL statement_timeout = 0").await
    }

    pub(super) async fn tables(&mut self) -> sqlx::Result<Vec<String>> {
        self.texts(if self.is_sqlite() {
            "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*' \
             ORDER BY 1"
        } else {
            "SELECT tablename::text FROM pg_tables WHERE schemaname = current_schema()"
        })
        .await
    }

    pub(super) fn stream(&mut self, sql: String) -> BoxStream<'_, sqlx::Result<AnyRow>> {
        either!(self, it => {
            sqlx::query(AssertSqlSafe(sql)).fetch(it).map(|row| AnyRow::try_from(&row?)).boxed()
        })
    }

    /// Lets rows arrive in any order. Returns the statements that bring the keys back.
    pub(super) async fn suspend_foreign_keys(&mut self) -> sqlx::Result<Vec<String>> {
        if self.is_sqlite() {
            return Ok(Vec::new());
        }
        let keys = "conrelid::regclass, conname, pg_get_constraintdef(oid)) FROM pg_constraint \
                    WHERE contype = 'f' AND connamespace = \
                    (SELECT oid FROM pg_namespace WHERE nspname = current_schema())";
        let add = format!("SELECT format('ALTER TABLE %s ADD CONSTRAINT %I %s', {keys}");
        let add = self.texts(&add).await?;
        let remove = format!("SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', {keys}");
        let remove = self.texts(&remove).await?;
        self.run_each(&remove).await?;
        Ok(add)
    }

    /// Fails if a row refers to one that is missing.
    pub(super) async fn resume_foreign_keys(&mut self, statements: &[String]) -> sqlx::Result<()> {
        let check = "SELECT \"table\" FROM pragma_foreign_key_check LIMIT 1";
        if self.is_sqlite()
            && let Some(table) = self.texts(check).await?.pop()
        {
            return Err(std::io::Error::other(format!("{table} refers to a missing row")).into());
        }
        self.run_each(statements).await
    }

    /// Makes new ids follow the highest of all tables, after a gap.
    pub(super) async fn advance_sequences(
        &mut self,
        tables: &[String],
        gap: i64,
    ) -> sqlx::Result<()> {
        if self.is_sqlite() {
            self.execute("DELETE FROM sqlite_sequence").await?;
        }
        // A table may have had no new row since an earlier restore, which skipped ids too.
        let all: Vec<_> =
            tables.iter().map(|it| format!("SELECT MAX(id) AS id FROM {it}")).collect();
        let sql = format!("SELECT COALESCE(MAX(id), 0) FROM ({}) ids", all.join(" UNION ALL "));
        let last = self.fetch(&sql, &[]).await?[0].try_get::<i64, _>(0)? + gap;
        for table in tables {
            let sql = match self.is_sqlite() {
                true => format!("INSERT INTO sqlite_sequence SELECT '{table}', {last}"),
                false => format!("SELECT setval(pg_get_serial_sequence('{table}', 'id'), {last})"),
            };
            self.fetch(&sql, &[]).await?;
        }
        Ok(())
    }

    async fn run_each(&mut self, statements: &[String]) -> sqlx::Result<()> {
        for statement in statements {
            self.fetch(statement, &[]).await?;
        }
        Ok(())
    }

    async fn texts(&mut self, sql: &str) -> sqlx::Result<Vec<String>> {
        self.fetch(sql, &[]).await?.iter().map(|row| row.try_get(0)).collect()
    }

    fn is_sqlite(&self) -> bool {
        matches!(self, Self::Sqlite(_))
    }
}
