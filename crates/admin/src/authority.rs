//! The cluster CA in a directory: creating it, opening it and issuing certificates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::enrollment::EnrollmentRequest;
use pki::{Authority, ContainerSubject, Identity, Issued, Profile, Role, UnixTime, Validity};

use crate::certificates::PemFile;
use crate::world::World;

/// The default lifetime of a CA and of what it signs, and the longest: 100 years. No node has the
/// CA's key, so a certificate that expired sooner would stop a site that nobody attends to.
pub const DAYS_MAX: u32 = 36_500;

/// Parses a lifetime in days.
pub fn days_parser() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(DAYS_MAX))
}

/// The role of a credentials file or a token.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ClientRole {
    /// Takes seats
    #[default]
    Application,
    /// Reads status, seats and reports, and changes nothing
    Viewer,
    /// Takes backups, and reads the status and the usage history
    Backup,
}

impl ClientRole {
    /// The identity with this role and name.
    pub fn identity(self, name: &str) -> Result<Identity, Failure> {
        match self {
            Self::Application => Identity::new(Role::Application, name),
            Self::Viewer => Identity::new(Role::Viewer, name),
            Self::Backup => Identity::new(Role::Backup, name),
        }
        .map_err(Failure::usage)
    }
}

/// Makes a CA in `dir`: `ca.pem` and `ca.key`.
pub fn create_authority(
    dir: &Path,
    name: &str,
    days: u32,
    existing: Existing,
    world: &World,
) -> Result<Authority, Failure> {
    let validity = Validity::starting(unix_time(world), period(days));
    let authority = Authority::create(name, validity).map_err(Failure::usage)?;
    files::private_dir("CA directory", dir)?;
    files::ignore_keys_in_git(dir)?;
    write_pair(dir, "ca", authority.pem(), existing)?;
    Ok(authority)
}

/// Reads the CA in `dir`.
pub fn open_authority(dir: &Path) -> Result<Authority, Failure> {
    let hint = "make a CA with `trine pki init`, or name its directory with --dir; with your \
                company's CA, use `trine pki request`";
    let read = |what: &str, name: &str| {
        PemFile::read(what, &dir.join(name)).map_err(|failure| failure.next(hint))
    };
    let (certificate, key) = (read("CA certificate", "ca.pem")?, read("CA key", "ca.key")?);
    Authority::from_pem(certificate.pem(), key.pem()).map_err(Failure::usage)
}

/// Issues a certificate into `dir`; gives the stem of the two files. Only a node has `hosts`.
pub fn issue(
    authority: &Authority,
    dir: &Path,
    identity: &Identity,
    hosts: &[String],
    validity: Validity,
    existing: Existing,
) -> Result<String, Failure> {
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let issued = match identity.node_id() {
        Some(id) => authority.issue_node(id, &hosts, validity),
        None => Profile::new(identity, &[]).and_then(|it| authority.issue_for(&it, validity)),
    }
    .map_err(Failure::usage)?;
    let stem = identity.file_stem();
    check_spelling(dir, &stem)?;
    write_pair(dir, &stem, &issued, existing)?;
    Ok(stem)
}

/// Where file names ignore case, `Alice` would replace the certificate of `alice`.
pub fn check_spelling(dir: &Path, stem: &str) -> Result<(), Failure> {
    let existing_file =
        crate::certificates::read(&dir.join(format!("{stem}.pem")), String::new(), false);
    let other =
        existing_file.ok().and_then(|it| it.certificate.identity.ok()).map(|it| it.file_stem());
    if let Some(other) = other.filter(|it| *it != stem && it.eq_ignore_ascii_case(stem)) {
        return Err(Failure::usage(format!("{other} exists, and file names here ignore case"))
            .next("use that spelling, or another name"));
    }
    Ok(())
}

/// From now for `days`, or until the CA expires if that is sooner.
pub fn validity(authority: &Authority, days: u32, world: &World) -> Validity {
    authority.validity(unix_time(world), period(days))
}

/// So many days.
pub fn period(days: u32) -> Duration {
    Duration::from_hours(24) * days
}

/// The current time, as certificates count it.
pub fn unix_time(world: &World) -> UnixTime {
    enrollment::unix(world.wall_time())
}

/// Writes `STEM.pem` and `STEM.key` into `dir`.
pub fn write_pair(
    dir: &Path,
    stem: &str,
    issued: &Issued,
    existing: Existing,
) -> Result<(), Failure> {
    let certificate = dir.join(format!("{stem}.pem"));
    // Neither is written unless both can be: half a pair would be in the way.
    files::must_be_new("certificate", &certificate, existing)?;
    let key = dir.join(format!("{stem}.key"));
    files::write("key", &key, issued.key_pem.as_bytes(), Access::Secret, existing)?;
    files::write(
        "certificate",
        &certificate,
        issued.certificate_pem.as_bytes(),
        Access::Shared,
        existing,
    )
}

/// The path of the certificate that answers `request`.
pub fn container_file(dir: &Path, request: &EnrollmentRequest) -> PathBuf {
    dir.join(format!("node-{}.container.pem", request.node().0))
}

/// Certifies one container into `dir`; gives the file.
pub fn certify(
    authority: &Authority,
    dir: &Path,
    request: &EnrollmentRequest,
    existing: Existing,
    world: &World,
) -> Result<PathBuf, Failure> {
    let container = request.container();
    let (serial, key) = (container.serial().to_string(), container.key().to_spki_der());
    let subject = ContainerSubject { node: request.node().0, serial: &serial, key: &key };
    let validity = validity(authority, DAYS_MAX, world);
    let chain = authority.certify_container(&subject, validity).map_err(Failure::usage)?;
    let path = container_file(dir, request);
    files::write("certificate", &path, chain.as_bytes(), Access::Shared, existing)?;
    Ok(path)
}
