//! A plan's certificates: issued by its own CA, or requested from an external one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::authority::{DAYS_MAX, period};
use admin::certificates::{self, Filed, PemFile};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use pki::{Authority, Ca, Identity, Pem, Profile, Role, UnixTime, Validity};
use serde::Serialize;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// Exists during a CA rotation. `trine pki` takes every `.pem` file for one certificate.
pub(crate) const BOTH_CAS: &str = "both-cas.crt";

/// A certificate that an external CA has yet to sign.
#[derive(Debug, Serialize)]
pub struct Request {
    /// The signing request, PKCS#10.
    pub request: PathBuf,
    /// Where the signed certificate belongs.
    pub certificate: PathBuf,
}

/// A certificate that the plan needs.
pub(crate) struct Subject {
    /// The name of its files, as `trine pki` has it.
    pub(crate) stem: String,
    profile: Profile,
    /// How long a new certificate lasts, unless its CA ends sooner.
    period: Duration,
}

impl Subject {
    pub(crate) fn of(identity: &Identity, hosts: &[String]) -> Result<Self, Failure> {
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let profile = Profile::new(identity, &hosts).map_err(Failure::usage)?;
        Ok(Self { stem: identity.file_stem(), profile, period: period(DAYS_MAX) })
    }

    pub(crate) fn lasting(self, days: u32) -> Self {
        Self { period: period(days), ..self }
    }

    pub(crate) fn enroller() -> Self {
        Self { stem: "enroller".to_owned(), profile: Profile::enroller(), period: period(DAYS_MAX) }
    }
}

/// A checked certificate with its key and CA, PEM.
pub(crate) struct Signed {
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) key: String,
}

/// A file of certificates is copied to other hosts, so it must hold nothing secret.
fn read_certificates(path: &Path) -> Result<PemFile, Failure> {
    let file = PemFile::read("certificate", path)?;
    if text(&file).contains("PRIVATE KEY-----") {
        return Err(Failure::usage(format!("{} holds a private key", path.display()))
            .next("keep only certificates in it"));
    }
    Ok(file)
}

pub(crate) fn read_ca(path: &Path) -> Result<PemFile, Failure> {
    let file = read_certificates(path)?;
    Ca::parse_all(file.pem()).map_err(Failure::usage)?;
    Ok(file)
}

fn text(file: &PemFile) -> String {
    input::to_pem(file.pem().bytes)
}

/// The CAs by which clients verify the nodes.
pub(crate) fn trusted_file(pki: &Path) -> PathBuf {
    Some(pki.join(BOTH_CAS)).filter(|both| both.exists()).unwrap_or_else(|| pki.join("ca.pem"))
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), Failure> {
    std::fs::rename(from, to).map_err(|error| Failure::writing("directory", to, &error))
}

/// Deletes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Failure> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::writing("file", path, &error))
        }
        _ => Ok(()),
    }
}

/// The plan's `pki` directory.
pub(crate) struct Certificates {
    dir: PathBuf,
    now: UnixTime,
}

impl Certificates {
    pub(crate) fn new(dir: PathBuf, now: WallTime) -> Self {
        let millis = u64::try_from(now.0).unwrap_or(0);
        Self { dir, now: UnixTime::since_unix_epoch(Duration::from_millis(millis)) }
    }

    pub(crate) fn has_ca_key(&self) -> bool {
        self.path("ca", "key").exists()
    }

    /// Creates a CA unless the directory exists. The directory appears whole or not at all.
    pub(crate) fn create_ca(&self) -> Result<(), Failure> {
        if self.dir.exists() {
            return Ok(());
        }
        let validity = Validity::starting(self.now, period(DAYS_MAX));
        let authority = Authority::create("Trine cluster CA", validity).map_err(Failure::failed)?;
        let draft = self.draft();
        draft.write("ca", "key", &authority.pem().key_pem)?;
        draft.write("ca", "pem", &authority.pem().certificate_pem)?;
        rename(&draft.dir, &self.dir)
    }

    /// Creates the directory with the certificates and keys of another, whole or not at all.
    pub(crate) fn copy(&self, pki: &Path) -> Result<(), Failure> {
        let draft = self.draft();
        for filed in certificates::all(pki)? {
            if filed.superseded || filed.revoked {
                certificates::keep(&draft.dir, &filed)?;
            } else {
                let key = Some(filed.path.with_extension("key")).filter(|key| key.exists());
                for (extension, path) in
                    key.iter().map(|key| ("key", key)).chain([("pem", &filed.path)])
                {
                    draft.write(&filed.name, extension, &text(&PemFile::read("file", path)?))?;
                }
            }
            if filed.revoked {
                certificates::note_revoked(&draft.dir, &filed)?;
            }
        }
        rename(&draft.dir, &self.dir)
    }

    /// An empty directory beside this one.
    fn draft(&self) -> Self {
        let dir = self.dir.with_extension("new");
        drop(std::fs::remove_dir_all(&dir));
        Self { dir, now: self.now }
    }

    pub(crate) fn has_ca(&self, ca: &PemFile) -> Result<bool, Failure> {
        Ok(text(&read_ca(&self.path("ca", "pem"))?) == text(ca))
    }

    /// The CA nearest above a certificate, alone, as PEM.
    pub(crate) fn issuer(&self, subject: &Subject) -> Result<String, Failure> {
        const END: &str = "-----END CERTIFICATE-----";
        let cas = read_ca(&self.path("ca", "pem"))?;
        let certificate = read_certificates(&self.path(&subject.stem, "pem"))?;
        let nearest = Ca::nearest(cas.pem(), certificate.pem()).map_err(Failure::usage)?;
        let is_nearest =
            |block: &&str| Ca::parse(Pem::new("", block.as_bytes())).is_ok_and(|ca| ca == nearest);
        let block =
            text(&cas).split_inclusive(END).find(is_nearest).map(|it| format!("{}\n", it.trim()));
        block.ok_or_else(|| Failure::usage(format!("{} is not plain PEM", cas.pem().name)))
    }

    /// That CA's name in `trine trust list`.
    pub(crate) fn ca_digest(&self, subject: &Subject) -> Result<String, Failure> {
        let ca = Ca::parse(Pem::new("ca.pem", self.issuer(subject)?.as_bytes()));
        Ok(hex::encode(ca.map_err(Failure::usage)?.digest()))
    }

    pub(crate) fn trusted_file(&self) -> PathBuf {
        trusted_file(&self.dir)
    }

    /// The contents of that file.
    pub(crate) fn trusted(&self) -> Result<String, Failure> {
        read_ca(&self.trusted_file()).map(|file| text(&file))
    }

    pub(crate) fn trust_also(&self, other: &Self) -> Result<(), Failure> {
        let own = text(&read_ca(&self.path("ca", "pem"))?);
        let both = format!("{}\n{}", own.trim(), other.trusted()?);
        let path = self.dir.join(BOTH_CAS);
        files::write("file", &path, both.as_bytes(), Access::Shared, Existing::Replace)
    }

    pub(crate) fn trust_only_own(&self) -> Result<(), Failure> {
        remove(&self.dir.join(BOTH_CAS))
    }

    /// The operators and applications whose certificates are in use. One that lasts as long as the
    /// CA gets `days`. Another keeps its end if it was issued for less than a year, or has more
    /// than that left.
    pub(crate) fn clients(&self, days: u32) -> Result<Vec<Subject>, Failure> {
        let ca = certificates::read(&self.path("ca", "pem"), String::new(), false)?.certificate;
        let mut clients = Vec::new();
        for Filed { certificate, .. } in certificates::live_clients(&self.dir, self.now)? {
            let Ok(identity) = &certificate.identity else { continue };
            let left = Duration::from_secs(certificate.expires.as_secs() - self.now.as_secs());
            let period = if certificate.expires >= ca.expires {
                period(days)
            } else if certificate.lifetime() < YEAR {
                left
            } else {
                left.max(YEAR)
            };
            clients.push(Subject { period, ..Subject::of(identity, &[])? });
        }
        Ok(clients)
    }

    /// Makes room for a new certificate if this one has expired or lacks a name.
    pub(crate) fn set_aside_if_unfit(&self, subject: &Subject) -> Result<(), Failure> {
        if self.load(subject).is_ok() { Ok(()) } else { self.set_aside(&subject.stem) }
    }

    /// Whether the subject's current certificate is recorded as revoked.
    pub(crate) fn is_revoked(&self, subject: &Subject) -> Result<bool, Failure> {
        let path = self.path(&subject.stem, "pem");
        // `load` reports a file that cannot be read.
        let Ok(filed) = certificates::read(&path, subject.stem.clone(), false) else {
            return Ok(false);
        };
        Ok(certificates::revoked(&self.dir)?.contains(&filed.certificate.fingerprint.to_string()))
    }

    /// Makes room for a new certificate if this one is revoked. Its key may have been stolen, so
    /// that is deleted too.
    pub(crate) fn retire_if_revoked(&self, subject: &Subject) -> Result<bool, Failure> {
        let is_revoked = self.is_revoked(subject)?;
        if is_revoked {
            self.retire(&subject.stem)?;
        }
        Ok(is_revoked)
    }

    /// Ends the renewal of a departed node's certificate. It can still be revoked by name.
    pub(crate) fn retire(&self, stem: &str) -> Result<(), Failure> {
        self.set_aside(stem)?;
        ["key", "csr", "ext"].into_iter().try_for_each(|ending| remove(&self.path(stem, ending)))
    }

    /// Makes room for a new certificate for the same key.
    pub(crate) fn set_aside(&self, stem: &str) -> Result<(), Failure> {
        let path = self.path(stem, "pem");
        if path.exists() {
            certificates::keep(&self.dir, &certificates::read(&path, stem.to_owned(), false)?)?;
        }
        remove(&path)
    }

    /// Takes over a single server's CA and its applications' files. Its other client
    /// certificates are kept as superseded, so that all can be revoked by name.
    pub(crate) fn adopt(&self, pki: &Path) -> Result<(), Failure> {
        self.use_ca(&read_ca(&pki.join("ca.pem"))?)?;
        let copy = |stem: &str, extension: &str| {
            let file = PemFile::read("file", &pki.join(format!("{stem}.{extension}")))?;
            self.write(stem, extension, &text(&file))
        };
        copy("ca", "key")?;
        let known = certificates::all(&self.dir)?;
        for filed in certificates::all(pki)? {
            let Ok(role) = filed.certificate.identity.as_ref().map(Identity::role) else {
                continue;
            };
            if filed.revoked {
                certificates::note_revoked(&self.dir, &filed)?;
            }
            if role == Role::Peer || known.iter().any(|it| it.certificate == filed.certificate) {
                continue;
            }
            let is_in_use = matches!(role, Role::Application | Role::Viewer | Role::Backup)
                && !filed.superseded
                && !filed.revoked;
            if is_in_use && !self.path(&filed.name, "pem").exists() {
                copy(&filed.name, "key")?;
                copy(&filed.name, "pem")?;
            } else {
                certificates::keep(&self.dir, &filed)?;
            }
        }
        Ok(())
    }

    pub(crate) fn use_ca(&self, ca: &PemFile) -> Result<(), Failure> {
        let path = self.path("ca", "pem");
        if path.exists() && !self.has_ca(ca)? {
            return Err(Failure::usage(format!("{} is not the CA of this plan", ca.pem().name))
                .next("use another --dir, or change the CA with `trine cluster rotate-ca`"));
        }
        self.write("ca", "pem", &text(ca))
    }

    /// Issues a missing certificate or, without the CA's key, writes a request for it.
    pub(crate) fn ensure(&self, subject: &Subject) -> Result<Option<Request>, Failure> {
        let Subject { stem, profile, period } = subject;
        let (certificate, key) = (self.path(stem, "pem"), self.path(stem, "key"));
        if certificate.exists() {
            return self.load(subject).map(|_| None);
        }
        let ca = read_ca(&self.path("ca", "pem"))?;
        let key = key.exists().then(|| PemFile::read("key", &key)).transpose()?;
        let request = profile.request(key.as_ref().map(PemFile::pem)).map_err(Failure::usage)?;
        if key.is_none() {
            self.write(stem, "key", &request.key_pem)?;
        }
        if self.has_ca_key() {
            let ca_key = PemFile::read("key", &self.path("ca", "key"))?;
            let key = Pem::new(stem, request.key_pem.as_bytes());
            let issued = Authority::from_pem(ca.pem(), ca_key.pem())
                .and_then(|ca| ca.issue_for_key(profile, key, ca.validity(self.now, *period)))
                .map_err(Failure::usage)?;
            return self.write(stem, "pem", &issued.certificate_pem).map(|()| None);
        }
        self.write(stem, "csr", &request.request_pem)?;
        self.write(stem, "ext", &request.openssl_extensions)?;
        Ok(Some(Request { request: self.path(stem, "csr"), certificate }))
    }

    pub(crate) fn load(&self, Subject { stem, profile, .. }: &Subject) -> Result<Signed, Failure> {
        let ca = read_ca(&self.path("ca", "pem"))?;
        let certificate = read_certificates(&self.path(stem, "pem"))?;
        let key = PemFile::read("key", &self.path(stem, "key"))?;
        profile.check(ca.pem(), certificate.pem(), key.pem(), self.now).map_err(|error| {
            Failure::usage(error).next(format!(
                "for a new certificate with the same key, move {} away and run this again",
                certificate.pem().name
            ))
        })?;
        Ok(Signed { ca: text(&ca), certificate: text(&certificate), key: text(&key) })
    }

    fn path(&self, stem: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("{stem}.{extension}"))
    }

    fn write(&self, stem: &str, extension: &str, text: &str) -> Result<(), Failure> {
        let access = if extension == "key" { Access::Secret } else { Access::Shared };
        files::private_dir("directory", &self.dir)?;
        files::write(
            "file",
            &self.path(stem, extension),
            text.as_bytes(),
            access,
            Existing::Replace,
        )
    }
}
