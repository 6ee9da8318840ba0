//! A single server's own CA, and the certificates that it issues and renews.

use std::path::Path;
use std::time::Duration;

use admin::authority::{self, Certificate};
use admin::certificates::{self, Filed, PemFile};
use admin::world::World;
use common::failure::Failure;
use common::files::{self, Existing};
use license::product::WallTime;
use pki::{Authority, Identity, Profile, Role, UnixTime, Validity};
use trine_client::credentials::CredentialsFile;

use super::directory::{ServerDir, State, sync};
use super::{owner, with_remedy};

/// The operator and the application of the server's own context.
pub const ADMIN: &str = "admin";

const DAYS: u32 = 365;
/// The server's own certificates are renewed so long before they expire.
const RENEW_DAYS: i64 = 120;
/// An application's certificate is reported so long before it expires, and then not reused.
const NOTICE_DAYS: i64 = 90;
/// The CA is valid from 2000 to 2200. It is in every credentials file, so it must not
/// expire, nor depend on a clock that may be wrong at the first start.
const CA_SECONDS: [u64; 2] = [946_684_800, 7_258_118_400];

/// Creates the CA if the server is new, and issues each of the server's own certificates
/// that is missing, invalid now, revoked, for other names or close to its end.
pub(super) async fn renew(dir: &ServerDir, state: &State, world: &World) -> Result<(), Failure> {
    let pki = dir.pki();
    if state.cluster.is_none() && !pki.join("ca.pem").exists() {
        let [not_before, not_after] =
            CA_SECONDS.map(|seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
        let ca = Authority::create("Trine server CA", Validity { not_before, not_after });
        files::private_dir("CA directory", &pki)?;
        authority::write_pair(&pki, "ca", ca.map_err(Failure::failed)?.pem(), Existing::Replace)?;
        sync(&pki)?;
        sync(dir.path())?;
    }
    let ca = authority::open_authority(&pki)?;
    // Now, or root's first `trine pki renew` would create it as its own.
    files::private_dir("directory", &pki.join("superseded"))?;
    let issue = |certificate: &Certificate| {
        let name = reissue(&ca, &pki, certificate, DAYS, world)?;
        tracing::info!(name, "issued a certificate");
        sync(&pki)
    };
    let (configs, extras) = dir.configs(state)?;
    let mut failed = None;
    for config in &configs {
        let certificate = Certificate::Node { id: config.id.0, hosts: state.names.clone() };
        let is_due = valid(&pki, &certificate, RENEW_DAYS, world).is_none();
        if is_due || !config.tls.container.exists() {
            // First, because the node's certificate tells whether both are done.
            match crate::node::ask_with_extras(config, &extras).await {
                Ok(request) => {
                    let (days, anew) = (admin::enroll::DAYS, Existing::Replace);
                    authority::certify(&ca, &pki, &request, days, anew, world)?;
                }
                // The server runs without one of its nodes, which reports the cause itself.
                Err(failure) => failed.replace(with_remedy(failure)).map_or(Ok(()), Err)?,
            }
        }
        if is_due {
            issue(&certificate)?;
        }
    }
    let own = [Certificate::Operator(ADMIN.into()), Certificate::Application(ADMIN.into())];
    own.iter().filter(|it| valid(&pki, it, RENEW_DAYS, world).is_none()).try_for_each(issue)
}

/// Logs the applications whose credentials expire soon. The server cannot replace their files.
pub(super) fn warn_of_applications(dir: &ServerDir, now: WallTime) {
    for filed in certificates::all(&dir.pki()).unwrap_or_default() {
        let row = filed.row(now);
        if let Some(name) = row.name.strip_prefix("application-")
            && (0..NOTICE_DAYS).contains(&row.days_left)
            && !(row.superseded || row.revoked)
        {
            let expires = row.expires;
            tracing::warn!(
                "the credentials of {name} expire at {expires}; replace them with a file from \
                 `trine serve credentials {name}`"
            );
        }
    }
}

impl ServerDir {
    /// The credentials of an application, and their expiry.
    ///
    /// A certificate that has time left is reused, unless `days` is given.
    pub fn credentials(
        &self,
        name: &str,
        days: Option<u32>,
        world: &World,
    ) -> Result<(CredentialsFile, WallTime), Failure> {
        let (pki, certificate) = (self.pki(), Certificate::Application(name.to_owned()));
        certificate.identity()?;
        if name == ADMIN {
            return Err(Failure::usage(format!("the server itself uses the name {ADMIN}"))
                .next("choose another"));
        }
        let hosts = self.started()?.address;
        if self.growth()?.is_some_and(|growth| growth.done) {
            return Err(Failure::usage("this server has grown into a cluster")
                .next("use `trine cluster credentials`"));
        }
        let stem = certificate.file_stem();
        let [pem, key] = ["pem", "key"].map(|end| pki.join(format!("{stem}.{end}")));
        if days.is_some() || valid(&pki, &certificate, NOTICE_DAYS, world).is_none() {
            let ca = authority::open_authority(&pki)?;
            reissue(&ca, &pki, &certificate, days.unwrap_or(10 * DAYS), world)?;
            let old = std::fs::read_dir(pki.join("superseded")).into_iter().flatten().flatten();
            for file in old.map(|entry| entry.path()).chain([pem.clone(), key.clone()]) {
                owner::give(&file, self.path())?;
            }
            sync(&pki)?;
        }
        let text = |path: &Path| files::read_text("file", path, certificates::PEM_BYTES_MAX);
        let (certificate, key, ca) = (text(&pem)?, text(&key)?, text(&pki.join("ca.pem"))?);
        let expires = certificates::read(&pem, stem, false)?.expires();
        Ok((CredentialsFile { hosts, certificate, key, ca }, expires))
    }
}

/// Keeps the old certificate, if any, so that it can be revoked by name.
fn reissue(
    ca: &Authority,
    pki: &Path,
    certificate: &Certificate,
    days: u32,
    world: &World,
) -> Result<String, Failure> {
    let stem = certificate.file_stem();
    if let Ok(old) = certificates::read(&pki.join(format!("{stem}.pem")), stem, false) {
        certificates::keep(pki, &old)?;
    }
    authority::issue(ca, pki, certificate, days, Existing::Replace, world)
}

/// The certificate, if it fits its key and names, is not revoked and lasts for `days` from now.
fn valid(pki: &Path, certificate: &Certificate, days: i64, world: &World) -> Option<Filed> {
    let (identity, hosts) = match certificate {
        Certificate::Node { id, hosts } => (Identity::node(*id), &hosts[..]),
        Certificate::Application(name) => (Identity::new(Role::Application, name), &[][..]),
        Certificate::Operator(name) => (Identity::new(Role::Operator, name), &[][..]),
    };
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let stem = certificate.file_stem();
    let paths = ["ca.pem", &format!("{stem}.pem"), &format!("{stem}.key")].map(|it| pki.join(it));
    let [ca, pem, key] = paths.each_ref().map(|path| PemFile::read("file", path).ok());
    let profile = Profile::new(&identity.ok()?, &hosts).ok()?;
    profile.check(ca?.pem(), pem?.pem(), key?.pem(), authority::unix_time(world)).ok()?;
    let filed = certificates::read(&paths[1], stem, false).ok()?;
    let row = filed.row(world.wall_time());
    let is_revoked = certificates::revoked(pki).is_ok_and(|all| all.contains(&row.fingerprint));
    (row.days_left >= days && !is_revoked).then_some(filed)
}
