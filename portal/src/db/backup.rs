//! Copies a database to a file, and a file to an empty database of either kind.

use std::fmt::Display;
use std::fs::File;
use std::path::Path;

use common::dates::{parse_date, show_date};
use common::failure::Failure;
use common::files::{self, Existing};
use futures_util::TryStreamExt;
use license::product::WallTime;
use serde::Serialize;
use serde_json::Value;
use sqlx::{Column, Row};

use super::archive::{Line, Reader, Writer};
use super::connection::{Access, Connection, Source, within};
use super::{MIGRATIONS, READ_TIMEOUT};

const MIGRATIONS_TABLE: &str = "_sqlx_migrations";
/// The size at which an INSERT takes no further row.
const INSERT_TEXTS: usize = 500;
const INSERT_BYTES: usize = 1 << 20;
/// A restore skips so many ids, and so many for each second since the backup. Shops, links and
/// webhooks still know the ids of the rows that were lost.
const IDS_SKIPPED: (i64, i64) = (10_000, 10);

#[derive(Serialize)]
pub(crate) struct Contents {
    pub created_at: String,
    pub schema: usize,
    pub rows: u64,
}

impl Contents {
    pub(crate) fn has_current_schema(&self) -> bool {
        self.schema == MIGRATIONS.len()
    }
}

/// Reads one snapshot. It does not update the schema, so it can precede an upgrade.
pub(crate) async fn backup(
    dir: &Path,
    url: Option<&str>,
    path: &Path,
    existing: Existing,
    now: WallTime,
) -> Result<Contents, Failure> {
    files::must_be_new("backup", path, existing)?;
    let mut connection = Source::new(dir, url)?.open().await?;
    connection.begin_bulk(Access::Read).await.map_err(failed)?;
    let schema = schema_of(&mut connection).await?;
    let created_at = show_date(now);
    let mut contents = Contents { created_at: created_at.clone(), schema, rows: 0 };
    let tables = tables_of(contents.schema).await?;

    let writing = |error| Failure::writing("backup", path, &error);
    let folder = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Only its owner can read it, and it gets its name when it is complete.
    let file = tempfile::NamedTempFile::new_in(folder).map_err(writing)?;
    let mut writer = Writer::new(file.as_file());
    writer
        .write(&Line::TrinePortalBackup { schema: contents.schema, created_at })
        .map_err(writing)?;
    for name in tables {
        let mut rows = connection.stream(format!("SELECT * FROM \"{name}\" ORDER BY 1"));
        let mut name = Some(name);
        while let Some(row) = within(READ_TIMEOUT, rows.try_next()).await.map_err(failed)? {
            if let Some(name) = name.take() {
                let columns = row.columns().iter().map(|it| it.name().to_owned()).collect();
                writer.write(&Line::Table { name, columns }).map_err(writing)?;
            }
            let values: sqlx::Result<_> =
                (0..row.len()).map(|it| super::tx::cell(&row, it)).collect();
            writer.write(&Line::Row(values.map_err(failed)?)).map_err(writing)?;
            contents.rows += 1;
        }
    }
    connection.close().await;
    writer.finish().and_then(|()| file.as_file().sync_all()).map_err(writing)?;
    let named = match existing {
        Existing::Keep => file.persist_noclobber(path),
        Existing::Replace => file.persist(path),
    };
    named.map_err(|it| it.error).and_then(|_| File::open(folder)?.sync_all()).map_err(writing)?;
    Ok(contents)
}

/// Creates the backup's schema and fills it, in one transaction.
pub(crate) async fn restore(
    dir: &Path,
    url: Option<&str>,
    path: &Path,
    now: WallTime,
) -> Result<Contents, Failure> {
    // Check all of the file before the target is even created.
    let mut reader = Reader::open(path)?;
    while reader.next_line()?.is_some() {}
    let mut reader = Reader::open(path)?;
    let tables = tables_of(reader.schema).await?;

    let mut connection = Source::new(dir, url)?.open().await?;
    connection.begin_bulk(Access::Write).await.map_err(failed)?;
    if !connection.tables().await.map_err(failed)?.is_empty() {
        return Err(Failure::usage("the target database is not empty; nothing was changed")
            .next("restore into a new --dir, or into a --database that was just created; if its own tools have restored it, run `trine-portal restore --in-place`"));
    }
    connection.apply(&MIGRATIONS[..reader.schema]).await.map_err(failed)?;
    let foreign_keys = connection.suspend_foreign_keys().await.map_err(failed)?;
    for table in &tables {
        // A migration may have added rows.
        connection.fetch(&format!("DELETE FROM \"{table}\""), &[]).await.map_err(failed)?;
    }
    let rows = load(&mut reader, &tables, &mut connection).await?;
    connection.resume_foreign_keys(&foreign_keys).await.map_err(failed)?;
    let contents = Contents { created_at: reader.created_at, schema: reader.schema, rows };
    skip_ids_and_commit(connection, &tables, contents, now).await
}

/// Completes a restore by the database's own tools. Its state is as of its last recorded change.
pub(crate) async fn restore_in_place(
    dir: &Path,
    url: Option<&str>,
    now: WallTime,
) -> Result<Contents, Failure> {
    let mut connection = Source::new(dir, url)?.open().await?;
    connection.begin_bulk(Access::Write).await.map_err(failed)?;
    let schema = schema_of(&mut connection).await?;
    let sql = "SELECT COALESCE(MAX(created_at), $1) FROM audit_log";
    let last = connection.fetch(sql, &[show_date(now).into()]).await.map_err(failed)?;
    let contents = Contents { created_at: last[0].try_get(0).map_err(failed)?, schema, rows: 0 };
    skip_ids_and_commit(connection, &tables_of(schema).await?, contents, now).await
}

async fn schema_of(connection: &mut Connection) -> Result<usize, Failure> {
    if !connection.tables().await.map_err(failed)?.iter().any(|it| it == MIGRATIONS_TABLE) {
        return Err(
            Failure::usage("the database holds no portal").next("check --dir or --database")
        );
    }
    let sql = format!("SELECT MAX(version) FROM {MIGRATIONS_TABLE}");
    let rows = connection.fetch(&sql, &[]).await.map_err(failed)?;
    Ok(rows[0].try_get::<i64, _>(0).map_err(failed)? as usize)
}

async fn skip_ids_and_commit(
    mut connection: Connection,
    tables: &[String],
    contents: Contents,
    now: WallTime,
) -> Result<Contents, Failure> {
    let age_ms = parse_date(&contents.created_at).map_or(0, |then| (now.0 - then.0).max(0));
    let skipped = IDS_SKIPPED.0 + IDS_SKIPPED.1 * (age_ms / 1_000);
    connection.advance_sequences(tables, skipped).await.map_err(failed)?;
    connection.execute("COMMIT").await.map_err(failed)?;
    connection.close().await;
    Ok(contents)
}

async fn load(reader: &mut Reader, tables: &[String], to: &mut Connection) -> Result<u64, Failure> {
    let is_name = |it: &String| it.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let (mut insert, mut rows) = (Insert::default(), 0);
    while let Some(line) = reader.next_line()? {
        match line {
            Line::Table { name, columns }
                if tables.contains(&name) && columns.iter().all(is_name) =>
            {
                insert.run(to).await?;
                insert.head = format!("INSERT INTO \"{name}\" (\"{}\")", columns.join("\", \""));
            }
            Line::Row(values) if !insert.head.is_empty() => {
                insert.add(values);
                rows += 1;
            }
            _ => return Err(reader.damaged()),
        }
        if insert.texts.len() >= INSERT_TEXTS || insert.bytes >= INSERT_BYTES {
            insert.run(to).await?;
        }
    }
    insert.run(to).await?;
    Ok(rows)
}

/// One statement for many rows. Only text is bound, because a bound NULL would need a type.
#[derive(Default)]
struct Insert {
    head: String,
    rows: Vec<String>,
    texts: Vec<Value>,
    bytes: usize,
}

impl Insert {
    fn add(&mut self, values: Vec<Value>) {
        let cells = values.into_iter().map(|value| {
            if value.is_null() || value.is_i64() {
                return value.to_string();
            }
            self.bytes += value.as_str().map_or(0, str::len);
            self.texts.push(value);
            format!("${}", self.texts.len())
        });
        let row = format!("({})", cells.collect::<Vec<_>>().join(", "));
        self.bytes += row.len();
        self.rows.push(row);
    }

    async fn run(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        if !self.rows.is_empty() {
            let sql = format!("{} VALUES {}", self.head, self.rows.join(", "));
            within(READ_TIMEOUT, connection.fetch(&sql, &self.texts)).await.map_err(failed)?;
            *self = Self { head: std::mem::take(&mut self.head), ..Self::default() };
        }
        Ok(())
    }
}

/// The tables that the first `schema` migrations create. This leaves out those of other programs.
async fn tables_of(schema: usize) -> Result<Vec<String>, Failure> {
    let migrations = MIGRATIONS.get(..schema).ok_or_else(|| {
        Failure::usage(format!("a newer trine-portal wrote this data (schema {schema})"))
            .next("run this command with that version")
    })?;
    let mut connection = Source::in_memory().open().await?;
    connection.migrate(migrations).await.map_err(failed)?;
    let mut tables = connection.tables().await.map_err(failed)?;
    tables.retain(|name| name != MIGRATIONS_TABLE);
    Ok(tables)
}

fn failed(error: impl Display) -> Failure {
    Failure::failed(format!("cannot copy the database: {error}"))
}
