//! Issuing into files. The destination is checked before anything is counted.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use common::failure::Failure;
use common::files::{self, Existing};
use license::device::{BATCH_MAX, DeviceId, read_unverified};
use serde::Serialize;
use tempfile::NamedTempFile;

use crate::ids::{self, IdList};
use crate::image::{self, FILE_BYTES_MAX, Format};
use crate::issuer::{DENIED, EXHAUSTED, Issued, Issuer, KNOWN};

/// Writes the licenses of one product.
#[derive(Debug)]
pub struct Writer<'a> {
    issuer: &'a Issuer,
    product: &'a str,
    format: Format,
    existing: Existing,
}

/// What a list of ids costs.
#[derive(Debug, Default, Serialize)]
pub struct Totals {
    /// Ids that are counted.
    pub new: usize,
    /// Ids that already had a license.
    pub known: usize,
    /// Rows that repeat an id.
    pub repeated: usize,
    /// Licenses that came from the station.
    pub offline: usize,
    /// The stock afterward.
    pub remaining: u64,
    /// Whether these are development licenses.
    pub development: bool,
}

impl<'a> Writer<'a> {
    /// `existing` applies to files other than the same device's license in the same format.
    pub fn new(issuer: &'a Issuer, product: &'a str, format: Format, existing: Existing) -> Self {
        Self { issuer, product, format, existing }
    }

    /// Issues one license into `path`.
    pub async fn write_one(&self, id: DeviceId, path: &Path) -> Result<Issued, Failure> {
        self.check_replaceable(id, path)?;
        check_writable(path)?;
        let issued = self.issuer.issue(self.product, &id).await?;
        self.write(&issued, path).map_err(repeatable)?;
        Ok(issued)
    }

    /// Checks the list against the deny list and the stock, and counts nothing. `progress`
    /// receives the current step and the number of ids that have passed it.
    pub async fn estimate(
        &self,
        list: &IdList,
        progress: impl Fn(&'static str, usize),
    ) -> Result<Totals, Failure> {
        let mut totals = Totals { repeated: list.repeated, ..Totals::default() };
        let (mut problems, mut taken) = (Vec::new(), Vec::new());
        for (ids, lines) in list.ids.chunks(BATCH_MAX).zip(list.lines.chunks(BATCH_MAX)) {
            let check = self.issuer.check_batch(self.product, ids).await?;
            for ((id, line), _) in ids.iter().zip(lines).zip(check.denied).filter(|it| it.1) {
                problems.push((*line, format!("{id} is on the deny list")));
            }
            if self.issuer.new_only {
                let known = ids.iter().zip(lines).zip(&check.known).filter(|it| *it.1);
                taken.extend(
                    known.map(|((id, line), _)| (*line, format!("{id} was already counted"))),
                );
            }
            totals.known += check.known.iter().filter(|known| **known).count();
            totals.new += check.known.iter().filter(|known| !**known).count();
            (totals.remaining, totals.development) = (check.remaining, check.development);
            progress("Checking", totals.new + totals.known);
        }
        if !problems.is_empty() {
            return Err(Failure::refused(DENIED, ids::describe(&problems)));
        }
        let repeated = list.repeated_lines.iter().filter(|_| self.issuer.new_only);
        taken.extend(repeated.map(|line| (*line, "it repeats an earlier id".to_owned())));
        if !taken.is_empty() {
            taken.sort();
            return Err(Failure::refused(KNOWN, ids::describe(&taken))
                .next("if these are the same devices, repeat the command without --new-only"));
        }
        let Totals { new, remaining, .. } = totals;
        totals.remaining = remaining.checked_sub(new as u64).ok_or_else(|| {
            let message =
                format!("new ids: {new}, licenses left: {remaining}; nothing was counted");
            Failure::refused(EXHAUSTED, message).next("shorten the list, or refill the stock")
        })?;
        Ok(totals)
    }

    /// After [`Self::estimate`], issues each license into `dir/ID.EXTENSION`. Repeating an
    /// interrupted call completes it.
    pub async fn write_all(
        &self,
        list: &IdList,
        dir: &Path,
        progress: impl Fn(&'static str, usize),
    ) -> Result<Totals, Failure> {
        let path = |id: &DeviceId| dir.join(format!("{id}.{}", self.format.extension()));
        list.ids.iter().try_for_each(|id| self.check_replaceable(*id, &path(id)))?;
        let mut totals = self.estimate(list, &progress).await?;
        fs::create_dir_all(dir).map_err(|error| Failure::writing("directory", dir, &error))?;
        list.ids.iter().take(1).try_for_each(|id| check_writable(&path(id)))?;

        let mut done = 0;
        for ids in list.ids.chunks(BATCH_MAX) {
            let stopped = |failure: Failure, done| {
                repeatable(failure.during(&format!("stopped after {done} of {}", list.ids.len())))
            };
            let batch = self.issuer.issue_batch(self.product, ids).await;
            for (id, issued) in ids.iter().zip(batch.map_err(|failure| stopped(failure, done))?) {
                self.write(&issued, &path(id)).map_err(|failure| stopped(failure, done))?;
                totals.offline += usize::from(issued.offline);
                totals.remaining = issued.remaining;
                done += 1;
            }
            progress("Issuing", done);
        }
        Ok(totals)
    }

    fn check_replaceable(&self, id: DeviceId, path: &Path) -> Result<(), Failure> {
        let is_special = path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
        if is_special || path.to_string_lossy().ends_with(std::path::is_separator) {
            return Err(Failure::usage(format!("{} is not a regular file", path.display())));
        }
        let is_same = |file: &[u8]| {
            let raw = image::extract(file).ok()?;
            let license = read_unverified(&raw).ok()?;
            let same = license.id == id && license.quota.product.as_str() == self.product;
            let is_downgrade = self.issuer.development && !license.quota.development;
            Some(same && !is_downgrade && self.format.encode(&raw) == file)
        };
        match input::read(path, FILE_BYTES_MAX) {
            Ok(file) if file.is_empty() || is_same(&file) == Some(true) => Ok(()),
            _ => files::must_be_new("file", path, self.existing),
        }
    }

    /// Not synced: a license lost to a power failure is issued again at no cost.
    fn write(&self, issued: &Issued, path: &Path) -> Result<(), Failure> {
        let written = draft(path).and_then(|mut file| {
            file.write_all(&self.format.encode(&issued.license))?;
            Ok(file.persist(path)?)
        });
        written.map(drop).map_err(|error| Failure::writing("license", path, &error))
    }
}

fn draft(path: &Path) -> io::Result<NamedTempFile> {
    let dir = path.parent().unwrap_or(path);
    tempfile::Builder::new().make_in(dir, |path| File::create_new(path))
}

fn check_writable(path: &Path) -> Result<(), Failure> {
    draft(path).and_then(|mut file| file.write_all(&[0])).map_err(|error| {
        Failure::usage(format!("cannot create {}: {}", path.display(), error.kind()))
            .next("nothing was counted; check that the directory exists and is writable")
    })
}

/// For a failure after a license may have been counted.
pub(crate) fn repeatable(failure: Failure) -> Failure {
    failure.next("correct this and repeat the command; no device is counted twice")
}
