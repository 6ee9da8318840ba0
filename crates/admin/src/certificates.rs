//! The certificates that lie in a CA's directory: those in use, and those that
//! a renewal replaced, which are kept so that they can be revoked by name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use common::dates::show_date;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use pki::{Pem, Summary};
use serde::Serialize;

use crate::context::{Credential, Target};

/// The largest certificate or key file.
pub const PEM_BYTES_MAX: u64 = 1 << 20;

/// Where a renewal puts the certificate it replaces. Never its key.
const SUPERSEDED: &str = "superseded";

/// Room for more revoked certificates than the cluster remembers.
const REVOKED_BYTES_MAX: u64 = 1 << 20;

/// The file with the fingerprints of those that were revoked from this
/// directory, one in a line.
const REVOKED: &str = "revoked";

const DAY_MILLIS: i64 = 24 * 60 * 60 * 1_000;

/// One certificate file.
#[derive(Debug, Clone)]
pub struct Filed {
    /// What its files are called, without the ending.
    pub name: String,
    /// The file.
    pub path: PathBuf,
    /// Its content.
    pub certificate: Summary,
    /// Whether a renewal replaced it.
    pub superseded: bool,
    /// Whether it was revoked from this directory.
    pub revoked: bool,
}

/// One row of `trine pki list`.
#[derive(Debug, Serialize)]
pub struct Row {
    /// What its files are called, without the ending.
    pub name: String,
    /// `trine://ROLE/NAME`, or `authority`, `container` or `enroller`.
    pub identity: String,
    /// RFC 3339.
    pub expires: String,
    /// Whole days until then; negative when it is over.
    pub days_left: i64,
    /// Whether a renewal replaced it.
    pub superseded: bool,
    /// Whether it was revoked from this directory; what the cluster refuses is in
    /// `trine pki revoked`.
    pub revoked: bool,
    /// SHA-256 of the certificate (DER).
    pub fingerprint: String,
    /// The file.
    pub certificate: PathBuf,
}

impl Filed {
    /// Its last second.
    pub fn expires(&self) -> WallTime {
        let seconds = i64::try_from(self.certificate.expires.as_secs()).unwrap_or(i64::MAX);
        WallTime(seconds.saturating_mul(1_000))
    }

    /// As in [`Row::identity`].
    pub fn identity(&self) -> String {
        match &self.certificate.identity {
            Ok(identity) => identity.to_string(),
            Err(_) if self.certificate.is_authority => "authority".to_owned(),
            Err(_) if self.name.ends_with(".container") => "container".to_owned(),
            Err(_) if pki::enroller_of(&self.certificate.der).is_some() => "enroller".to_owned(),
            Err(_) => "nobody".to_owned(),
        }
    }

    /// Its row in a listing.
    pub fn row(&self, now: WallTime) -> Row {
        Row {
            name: self.name.clone(),
            identity: self.identity(),
            expires: show_date(self.expires()),
            days_left: self.expires().0.saturating_sub(now.0).div_euclid(DAY_MILLIS),
            superseded: self.superseded,
            revoked: self.revoked,
            fingerprint: self.certificate.fingerprint.to_string(),
            certificate: self.path.clone(),
        }
    }
}

/// The name and contents of a PEM file.
pub struct PemFile(String, Vec<u8>);

impl PemFile {
    /// Reads the file; errors call it `what`.
    pub fn read(what: &str, path: &Path) -> Result<Self, Failure> {
        Ok(Self(path.display().to_string(), files::read_raw(what, path, PEM_BYTES_MAX)?))
    }

    /// For parsing.
    pub fn pem(&self) -> Pem<'_> {
        Pem::new(&self.0, &self.1)
    }
}

/// Reads the certificate in one file.
pub fn read(path: &Path, name: String, superseded: bool) -> Result<Filed, Failure> {
    let bytes = files::read_raw("certificate", path, PEM_BYTES_MAX)?;
    let shown = path.to_string_lossy();
    let certificate = Summary::read(Pem::new(&shown, &bytes)).map_err(Failure::usage)?;
    Ok(Filed { name, path: path.to_owned(), certificate, superseded, revoked: false })
}

/// The certificate that a connection to `target` presents.
pub fn own(target: &Target) -> Option<Summary> {
    let Credential::Certificate(pair) = &target.credential else { return None };
    Some(read(&pair.cert, String::new(), false).ok()?.certificate)
}

/// All certificates in the CA's directory, by name; those that were replaced behind.
pub fn all(dir: &Path) -> Result<Vec<Filed>, Failure> {
    let mut found = Vec::new();
    let revoked = revoked(dir)?;
    for (folder, superseded) in [(dir.to_owned(), false), (dir.join(SUPERSEDED), true)] {
        if superseded && !folder.exists() {
            continue;
        }
        let unreadable = |error| Failure::reading("CA directory", &folder, &error);
        let mut paths = Vec::new();
        for entry in std::fs::read_dir(&folder).map_err(unreadable)? {
            paths.push(entry.map_err(unreadable)?.path());
        }
        paths.retain(|path| path.extension().is_some_and(|ending| ending == "pem"));
        paths.sort();
        for path in paths {
            let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            // NAME.FINGERPRINT, where it was replaced.
            let name = match stem.rsplit_once('.') {
                Some((name, _)) if superseded => name.to_owned(),
                _ => stem,
            };
            let filed = read(&path, name, superseded)?;
            let revoked = revoked.contains(&filed.certificate.fingerprint.to_string());
            found.push(Filed { revoked, ..filed });
        }
    }
    Ok(found)
}

/// One certificate for each client that has any which is valid and not revoked: the current one, or
/// else one that it has superseded.
pub fn live_clients(dir: &Path, now: pki::UnixTime) -> Result<Vec<Filed>, Failure> {
    let (mut live, mut seen) = (all(dir)?, BTreeSet::new());
    live.retain(|Filed { certificate, revoked, superseded, .. }| {
        let Ok(identity) = &certificate.identity else { return false };
        // Whoever's current certificate is revoked gets no new one.
        let is_first = (!superseded || (!revoked && certificate.expires > now))
            && seen.insert(identity.clone());
        is_first && !revoked && certificate.expires > now && identity.role() != pki::Role::Peer
    });
    Ok(live)
}

/// The fingerprints of those that were revoked from this directory.
pub fn revoked(dir: &Path) -> Result<BTreeSet<String>, Failure> {
    let path = dir.join(REVOKED);
    if !path.exists() {
        return Ok(BTreeSet::new());
    }
    let text = files::read_text("list of revoked certificates", &path, REVOKED_BYTES_MAX)?;
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

/// Notes that the cluster refuses this one now.
pub fn note_revoked(dir: &Path, filed: &Filed) -> Result<(), Failure> {
    let mut all = revoked(dir)?;
    if !all.insert(filed.certificate.fingerprint.to_string()) {
        return Ok(());
    }
    let lines: String = all.iter().map(|one| format!("{one}\n")).collect();
    let path = dir.join(REVOKED);
    let what = "list of revoked certificates";
    files::write(what, &path, lines.as_bytes(), Access::Shared, Existing::Replace)
}

/// Keeps a certificate that is about to be replaced.
pub fn keep(dir: &Path, old: &Filed) -> Result<(), Failure> {
    let folder = dir.join(SUPERSEDED);
    files::private_dir("directory", &folder)?;
    let fingerprint = old.certificate.fingerprint.to_string();
    let path = folder.join(format!("{}.{}.pem", old.name, &fingerprint[..16]));
    let bytes = files::read_raw("certificate", &old.path, PEM_BYTES_MAX)?;
    files::write("certificate", &path, &bytes, Access::Shared, Existing::Replace)
}
