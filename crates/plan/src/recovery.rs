//! The plan's backup key, and the encrypted copy of the plan that reaches backups through the nodes.

#![expect(deprecated, reason = "backup keys are X25519 keys")]

use std::io::{self, Read as _, Write as _};
use std::path::{Component, Path, PathBuf};

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};
use common::failure::Failure;
use common::files::{self, Access, Existing};

use crate::bundle::checksum;
use crate::directory::PlanDir;
use crate::spec::Spec;

const KEY: &str = "backup.key";
const RECIPIENTS: &str = "backup.pub";
/// A line with the checksum of the archive, then the encrypted archive in hexadecimal.
const COPY: &str = "plan.encrypted";
/// Everything else in the directory is derived from these, or is recorded again by a restore.
const SOURCES: [&str; 3] = ["plan.json", RECIPIENTS, "pki"];
const ARCHIVE_BYTES_MAX: usize = 1 << 20;

/// What a node's bundle holds for backups.
#[derive(Default)]
pub(crate) struct Recovery {
    pub(crate) recipients: Vec<String>,
    pub(crate) plan: Option<String>,
}

impl PlanDir<'_> {
    /// Creates the backup key if the plan has none, and encrypts the plan if it has changed.
    pub(crate) fn recovery(self, spec: &Spec) -> Result<Recovery, Failure> {
        let keys = self.recipients()?;
        if keys.is_empty() {
            return Ok(Recovery::default());
        }
        let own = format!("{}.", spec.application()?.stem);
        let mut archive = self.archive(|_| true)?;
        if archive.len() > ARCHIVE_BYTES_MAX {
            archive =
                self.archive(|name| !name.starts_with("application-") || name.starts_with(&own))?;
        }
        if archive.len() > ARCHIVE_BYTES_MAX {
            return Err(Failure::usage(format!("{} is larger than 1 MiB", self.pki().display()))
                .next("move certificates that have expired out of it"));
        }
        // Encryption is random, and an unchanged plan must give unchanged bundles.
        let digest = checksum(&archive);
        let known = input::read_text(&self.0.join(COPY), 4 << 20).ok();
        let plan = match known.filter(|text| text.starts_with(&digest)) {
            Some(text) => text,
            None => {
                let encrypted = encrypt(&keys, &archive).map_err(Failure::failed)?;
                let text = format!("{digest}\n{}\n", hex::encode(encrypted));
                self.write(COPY, &text).map(|_| text)?
            }
        };
        Ok(Recovery {
            recipients: keys.iter().map(ToString::to_string).collect(),
            plan: Some(plan),
        })
    }

    fn recipients(self) -> Result<Vec<Recipient>, Failure> {
        let (path, key) = (self.0.join(RECIPIENTS), self.0.join(KEY));
        if !path.exists() {
            if !key.exists() {
                self.write(KEY, format!("{}\n", Identity::generate().to_string().expose_secret()))?;
            }
            let public =
                lines::<Identity>(&key)?.into_iter().map(|it| format!("{}\n", it.to_public()));
            self.write(RECIPIENTS, public.collect::<String>())?;
        }
        lines(&path)
    }

    /// A tar archive of the sources whose file names are `wanted`.
    fn archive(self, wanted: impl Fn(&str) -> bool) -> Result<Vec<u8>, Failure> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut names: Vec<PathBuf> = SOURCES.map(PathBuf::from).into();
        while let Some(name) = names.pop() {
            let path = self.0.join(&name);
            let mut add = || {
                if path.is_dir() && name.components().count() < 3 {
                    for entry in path.read_dir()? {
                        names.push(name.join(entry?.file_name()));
                    }
                    names.sort();
                } else if path.is_file()
                    && wanted(&name.file_name().unwrap_or_default().to_string_lossy())
                {
                    let bytes = input::read(&path, ARCHIVE_BYTES_MAX as u64)?;
                    let mut header = tar::Header::new_gnu();
                    header.set_size(bytes.len() as u64);
                    archive.append_data(&mut header, &name, &bytes[..])?;
                }
                Ok(())
            };
            add().map_err(|error: io::Error| Failure::reading("file", &path, &error))?;
        }
        archive.into_inner().map_err(Failure::failed)
    }

    /// Writes the sources in a backup's copy of the plan into this directory.
    pub(crate) fn unpack(
        self,
        copy: &str,
        decrypt: impl FnOnce(&[u8]) -> Result<Vec<u8>, Failure>,
    ) -> Result<(), Failure> {
        let encrypted = copy.lines().nth(1).and_then(|line| hex::decode(line).ok());
        self.extract(&decrypt(&encrypted.ok_or_else(damaged)?)?)
    }

    /// Copies this plan's sources, which include its keys, into a new directory.
    pub fn copy_to(self, other: PlanDir<'_>) -> Result<(), Failure> {
        other.extract(&self.archive(|_| true)?)
    }

    fn extract(self, archive: &[u8]) -> Result<(), Failure> {
        for entry in tar::Archive::new(archive).entries().map_err(|_| damaged())? {
            let entry = entry.map_err(|_| damaged())?;
            let name = entry.path().map_err(|_| damaged())?.into_owned();
            let is_inside = name.components().all(|part| matches!(part, Component::Normal(_)));
            let is_file = entry.header().entry_type().is_file();
            if !is_inside || !is_file || !SOURCES.iter().any(|source| name.starts_with(source)) {
                return Err(damaged());
            }
            let (path, mut bytes) = (self.0.join(name), Vec::new());
            entry.take(ARCHIVE_BYTES_MAX as u64).read_to_end(&mut bytes).map_err(|_| damaged())?;
            files::private_dir("directory", path.parent().unwrap_or(self.0))?;
            files::write("file", &path, &bytes, Access::Secret, Existing::Replace)?;
        }
        Ok(())
    }
}

fn damaged() -> Failure {
    Failure::refused("BACKUP_REFUSED", "the plan in the backup is damaged")
}

/// The keys in a file of the age format.
fn lines<T: std::str::FromStr>(path: &Path) -> Result<Vec<T>, Failure> {
    let text = files::read_text("key file", path, 1 << 16)?;
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    lines.map(str::parse).collect::<Result<_, _>>().map_err(|_| {
        Failure::usage(format!("{} has a line that is not an age key of its kind", path.display()))
            .next("`trine cluster backup-key -o backup.key > backup.pub` writes both files")
    })
}

fn encrypt(keys: &[Recipient], bytes: &[u8]) -> io::Result<Vec<u8>> {
    let encryptor = age::Encryptor::with_recipients(keys.iter().map(|key| key as _));
    let mut output = encryptor.map_err(io::Error::other)?.wrap_output(Vec::new())?;
    output.write_all(bytes)?;
    output.finish()
}
