//! What a backup file holds, and reading it.
//!
//! Inside the encryption: a single server's [`Keys`], if any, then the ledger's backup. A file
//! ends there if it was taken with `--ledger-only`, or by a release before 0.2.0 below feature
//! level 3. Otherwise a line of text follows, then blocks, each behind its length (u32,
//! little-endian): [`Secrets`] as JSON, and the pages of the history.

use std::io::{self, BufRead as _, BufReader, Cursor, Read, Write};
use std::path::{Path, PathBuf};

use common::failure::Failure;
use ledger::cluster::backup::{Backup, EXTRAS, Front, HEADER_BYTES_MAX, Header};
use ledger::usage::{self, Page, Reach};
use serde::{Deserialize, Serialize};
use server::serve::Keys;

use crate::sealed::{Key, unreadable_stream};

const BLOCK_BYTES_MAX: u32 = 16 << 20;

/// What only the backup key of the nodes' configuration decrypts, whoever took the backup.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Secrets {
    /// Hexadecimal, in any order.
    pub(crate) containers: Vec<String>,
    /// As `trine cluster plan` wrote it.
    pub(crate) plan: Option<String>,
}

impl Secrets {
    pub(super) fn write(&self, output: &mut impl Write) -> io::Result<()> {
        output.write_all(EXTRAS)?;
        write_block(output, &serde_json::to_vec(self)?)
    }
}

pub(super) fn write_block(output: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    output.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    output.write_all(bytes)
}

/// The rest of a decrypted backup, after its ledger.
pub(crate) struct Blocks<'a> {
    file: &'a Path,
    input: BufReader<Box<dyn Read>>,
}

impl<'a> Blocks<'a> {
    /// Reads up to the first page. Also returns the ledger's backup, not yet verified.
    fn open(file: &'a Path, key: &Key) -> Result<(Keys, Vec<u8>, Secrets, Self), Failure> {
        let (mut stream, mut bytes) = (key.stream(file)?, Vec::new());
        let mut fill = |bytes: &mut Vec<u8>, length: u64| {
            let more = length.saturating_sub(bytes.len() as u64);
            stream.by_ref().take(more).read_to_end(bytes).map_err(|it| unreadable_stream(file, it))
        };
        fill(&mut bytes, (Keys::BYTES_MAX + HEADER_BYTES_MAX + 64) as u64)?;
        let keys = Keys::take_from(&mut bytes)?;
        let front = Front::decode(&bytes).map_err(|error| invalid(file, error))?;
        let length = front.length as u64 + front.header.bytes;
        fill(&mut bytes, length)?;
        let rest = Cursor::new(bytes.split_off(bytes.len().min(length as usize)));
        let mut blocks = Self { file, input: BufReader::new(Box::new(rest.chain(stream))) };
        let mut secrets = Secrets::default();
        if !blocks.is_at_end()? {
            if blocks.read(EXTRAS.len())? != EXTRAS {
                return Err(invalid(file, "unknown data follows its ledger"));
            }
            let json = blocks.next_block()?.unwrap_or_default();
            secrets = serde_json::from_slice(&json).map_err(|error| invalid(file, error))?;
        }
        Ok((keys, bytes, secrets, blocks))
    }

    fn next_block(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        if self.is_at_end()? {
            return Ok(None);
        }
        let length = self.read(4)?.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        if length > BLOCK_BYTES_MAX {
            return Err(invalid(self.file, format!("it has a block of {length} bytes")));
        }
        self.read(length as usize).map(Some)
    }

    /// The next page within `reach`.
    pub(crate) fn next_page(&mut self, reach: &Reach) -> Result<Option<Vec<u8>>, Failure> {
        while let Some(bytes) = self.next_block()? {
            let page = Page::decode(&bytes).map_err(|error| invalid(self.file, error))?;
            if (reach.kept..reach.pages).contains(&page.number) {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Reads all pages. Returns the first from which they lead without a gap to the end of
    /// `reach`, if they do.
    fn verify(mut self, reach: &Reach) -> Result<Option<u64>, Failure> {
        let (file, mut first, mut next, mut head) = (self.file, None, None, [0; 32]);
        let altered = || invalid(file, "its usage history does not match its ledger");
        while let Some(bytes) = self.next_page(reach)? {
            let page = Page::decode(&bytes).map_err(|error| invalid(file, error))?;
            if next > Some(page.number) || (next == Some(page.number) && page.previous != head) {
                return Err(altered());
            }
            if next != Some(page.number) {
                first = Some(page.number);
            }
            (next, head) = (Some(page.number + 1), usage::hash(&bytes));
        }
        match next == Some(reach.pages) {
            true if head != reach.head => Err(altered()),
            is_whole => Ok(first.filter(|_| is_whole)),
        }
    }

    fn is_at_end(&mut self) -> Result<bool, Failure> {
        self.input.fill_buf().map(<[u8]>::is_empty).map_err(|it| unreadable_stream(self.file, it))
    }

    fn read(&mut self, length: usize) -> Result<Vec<u8>, Failure> {
        let mut bytes = vec![0; length];
        self.input.read_exact(&mut bytes).map_err(|it| unreadable_stream(self.file, it))?;
        Ok(bytes)
    }
}

/// A backup file that was verified to its last byte.
pub(crate) struct Opened {
    /// As it was taken.
    pub(crate) header: Header,
    /// What a restore hands over. Its header differs if it is marked as having a history.
    pub(crate) backup: Backup,
    pub(crate) keys: Keys,
    pub(crate) secrets: Secrets,
    /// The part of the history that the file holds.
    pub(crate) history: Option<Reach>,
    file: PathBuf,
    key: Key,
}

impl Opened {
    pub(crate) fn read(file: &Path, key: Key) -> Result<Self, Failure> {
        let (keys, bytes, secrets, blocks) = Blocks::open(file, &key)?;
        let mut backup = Backup::decode(bytes).map_err(|error| invalid(file, error))?;
        let header = backup.header.clone();
        let first = blocks.verify(&backup.ledger.history())?;
        let history = first.and_then(|first| backup.supply_history(first));
        Ok(Self { header, backup, keys, secrets, history, file: file.to_owned(), key })
    }

    /// Decrypts the file again, because the history may not fit into memory.
    pub(crate) fn pages(&self) -> Result<Blocks<'_>, Failure> {
        Ok(Blocks::open(&self.file, &self.key)?.3)
    }
}

fn invalid(file: &Path, why: impl std::fmt::Display) -> Failure {
    let what = format!("{} was decrypted but failed verification: {why}", file.display());
    Failure::refused("BACKUP_REFUSED", what)
}
