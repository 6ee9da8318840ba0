//! The backup file: lines of JSON that are the same for both databases.
//!
//! A header is followed by each table's name and rows, and last by the digest of all before it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use common::failure::Failure;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The largest row is a report file of 8 MiB, in base64.
const LINE_BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Line {
    /// `schema` is the number of migrations that the tables have had.
    TrinePortalBackup {
        schema: usize,
        created_at: String,
    },
    Table {
        name: String,
        columns: Vec<String>,
    },
    Row(Vec<Value>),
    Sha256(String),
}

pub(super) struct Writer<W: Write> {
    file: BufWriter<W>,
    digest: Context,
}

impl<W: Write> Writer<W> {
    pub(super) fn new(file: W) -> Self {
        Self { file: BufWriter::new(file), digest: Context::new(&SHA256) }
    }

    pub(super) fn write(&mut self, line: &Line) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(line)?;
        bytes.push(b'\n');
        self.digest.update(&bytes);
        self.file.write_all(&bytes)
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.write(&Line::Sha256(hex::encode(self.digest.clone().finish())))?;
        self.file.flush()
    }
}

pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    digest: Context,
    pub schema: usize,
    pub created_at: String,
}

impl Reader {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let file = File::open(path).map_err(|error| Failure::reading("backup", path, &error))?;
        let (file, digest) = (BufReader::new(file), Context::new(&SHA256));
        let mut reader =
            Self { path: path.into(), file, digest, schema: 0, created_at: String::new() };
        let Some(Line::TrinePortalBackup { schema: schema @ 1.., created_at }) = reader.line()?
        else {
            return Err(Failure::usage(format!("{} is not a portal backup", path.display()))
                .next("name a file from `trine-portal backup`; decompress it first if necessary"));
        };
        Ok(Self { schema, created_at, ..reader })
    }

    /// A table or a row. `None` means that the file is complete and intact.
    pub(super) fn next_line(&mut self) -> Result<Option<Line>, Failure> {
        let before = self.digest.clone();
        match self.line()? {
            Some(line @ (Line::Table { .. } | Line::Row(_))) => Ok(Some(line)),
            Some(Line::Sha256(digest))
                if digest == hex::encode(before.finish())
                    && self.file.fill_buf().is_ok_and(<[u8]>::is_empty) =>
            {
                Ok(None)
            }
            _ => Err(self.damaged()),
        }
    }

    pub(super) fn damaged(&self) -> Failure {
        Failure::usage(format!("the backup {} is damaged or incomplete", self.path.display()))
            .next("copy it again, or restore an earlier one; nothing was changed")
    }

    fn line(&mut self) -> Result<Option<Line>, Failure> {
        let mut bytes = Vec::new();
        let read = self.file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
        read.map_err(|error| Failure::reading("backup", &self.path, &error))?;
        self.digest.update(&bytes);
        Ok(serde_json::from_slice(&bytes).ok())
    }
}
