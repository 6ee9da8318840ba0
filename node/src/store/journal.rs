//! A write-ahead journal for the embedded engine's small syncs, from feature level 3.
//!
//! A durable redb commit rewrites about ten pages, however little has changed. If the writes
//! since the last sync fit in one page, that page is synced here instead, and redb commits
//! them in memory only.
//!
//! Every sync takes the next sequence number, which redb stores with the writes. The file is a
//! ring of pages, each `frame(number · writes · zeros)`. Recovery replays the pages that follow
//! redb's number. Only the last one can be torn, so a gap before another page is damage.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use super::{Writes, frame, keys};

const PAGE_BYTES: usize = 4_096;
/// The number of pages in the ring, and so the most syncs between two durable commits.
const PAGES: u64 = 256;
/// The offset of the writes within a page.
const HEAD_BYTES: usize = frame::BLANK_HEADER.len() + size_of::<u64>();

pub(super) struct Journal {
    file: File,
    /// The number of the latest sync.
    last: u64,
    /// The number of the latest durable commit.
    committed: u64,
    /// The encoded writes since the latest sync. `None` if the next sync must be a durable commit.
    unsynced: Option<Vec<u8>>,
}

impl Journal {
    /// Creates the file atomically and at its full size, so that a sync changes no metadata.
    pub(super) fn create(path: &Path) -> io::Result<()> {
        let unfinished = path.with_extension("part");
        let mut file = File::create(&unfinished)?;
        file.write_all(&vec![0; PAGES as usize * PAGE_BYTES])?;
        file.sync_all()?;
        trine_os::fs::rename(&unfinished, path)?;
        trine_os::fs::sync_dir(path.parent().unwrap_or(path))
    }

    /// Opens the journal, and returns the writes of the syncs after number `committed`.
    pub(super) fn open(path: &Path, committed: u64) -> io::Result<(Self, Writes)> {
        let mut file = File::options().read(true).write(true).open(path)?;
        let mut ring = Vec::new();
        file.read_to_end(&mut ring)?;
        if ring.len() != PAGES as usize * PAGE_BYTES {
            return Err(damaged("the journal has the wrong size"));
        }
        let pages: BTreeMap<u64, &[u8]> = ring
            .chunks(PAGE_BYTES)
            .filter_map(|page| frame::open(&keys::synced(), page).ok()?.split_first_chunk())
            .map(|(number, body)| (u64::from_le_bytes(*number), body))
            .collect();
        let (mut last, mut writes) = (committed, Writes::new());
        for (number, mut body) in pages.into_iter().filter(|(number, _)| *number > committed) {
            last += 1;
            if number != last {
                return Err(damaged(format!("the journal has sync {number}, but {last} is lost")));
            }
            // The padding decodes as `None`.
            while let (Some(write), rest) = postcard::take_from_bytes(body).map_err(damaged)? {
                writes.0.push(write);
                body = rest;
            }
        }
        Ok((Self { file, last, committed, unsynced: None }, writes))
    }

    /// Returns the number of the latest sync.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Buffers writes for the next sync.
    pub(super) fn add(&mut self, writes: &Writes) {
        let mut page = [0; PAGE_BYTES - HEAD_BYTES - 1];
        self.unsynced = self.unsynced.take().and_then(|mut unsynced| {
            for write in writes.iter() {
                let free = &mut page[unsynced.len()..];
                unsynced.extend_from_slice(postcard::to_slice(&Some(write), free).ok()?);
            }
            Some(unsynced)
        });
    }

    /// Assigns the next sequence number, and syncs the buffered writes if the journal can take
    /// them. If the result is `false`, the caller must make a durable commit.
    pub(super) fn sync(&mut self) -> io::Result<bool> {
        self.last += 1;
        let unsynced = self.unsynced.replace(Vec::new());
        let Some(writes) = unsynced.filter(|_| self.last - self.committed <= PAGES) else {
            self.committed = self.last;
            return Ok(false);
        };
        let mut page = [&frame::BLANK_HEADER[..], &self.last.to_le_bytes(), &writes].concat();
        page.resize(PAGE_BYTES, 0);
        frame::fill_header(&keys::synced(), &mut page);
        trine_os::fs::write_all_at(&self.file, &page, self.last % PAGES * PAGE_BYTES as u64)?;
        self.file.sync_data()?;
        Ok(true)
    }
}

fn damaged(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
