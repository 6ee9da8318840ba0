//! A plan's certificates: issued by its own CA, or requested from an external one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::certificates::{self, PemFile};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use pki::{Authority, Ca, Identity, Pem, Profile, Role, UnixTime, Validity};
use serde::Serialize;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// A certificate that an external CA has yet to sign.
#[derive(Debug, Serialize)]
#[non_exhaustive]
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
}

impl Subject {
    pub(crate) fn new(role: Role, name: &str, hosts: &[String]) -> Result<Self, Failure> {
        let identity = Identity::new(role, name).map_err(Failure::usage)?;
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let stem = if role == Role::Peer { name.to_owned() } else { format!("{role}-{name}") };
        Ok(Self { stem, profile: Profile::new(&identity, &hosts).map_err(Failure::usage)? })
    }

    pub(crate) fn enroller() -> Self {
        Self { stem: "enroller".to_owned(), profile: Profile::enroller() }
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
        let validity = Validity::starting(self.now, 10 * YEAR);
        let authority = Authority::create("Trine cluster CA", validity).map_err(Failure::failed)?;
        let draft = Self { dir: self.dir.with_extension("new"), now: self.now };
        draft.write("ca", "key", &authority.pem().key_pem)?;
        draft.write("ca", "pem", &authority.pem().certificate_pem)?;
        std::fs::rename(&draft.dir, &self.dir)
            .map_err(|error| Failure::writing("directory", &self.dir, &error))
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
            let is_in_use = role == Role::Application && !filed.superseded && !filed.revoked;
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
        if path.exists() && text(&read_ca(&path)?) != text(ca) {
            return Err(Failure::usage(format!("{} is not the CA of this plan", ca.pem().name))
                .next(format!(
                    "use another --dir; to change this plan's CA, replace {}",
                    path.display()
                )));
        }
        self.write("ca", "pem", &text(ca))
    }

    /// Issues a missing certificate or, without the CA's key, writes a request for it.
    pub(crate) fn ensure(&self, subject: &Subject) -> Result<Option<Request>, Failure> {
        let Subject { stem, profile } = subject;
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
                .and_then(|ca| ca.issue_for_key(profile, key, Validity::starting(self.now, YEAR)))
                .map_err(Failure::usage)?;
            return self.write(stem, "pem", &issued.certificate_pem).map(|()| None);
        }
        self.write(stem, "csr", &request.request_pem)?;
        self.write(stem, "ext", &request.openssl_extensions)?;
        Ok(Some(Request { request: self.path(stem, "csr"), certificate }))
    }

    pub(crate) fn load(&self, Subject { stem, profile }: &Subject) -> Result<Signed, Failure> {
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
