//! A single server's own CA, and the certificates that it issues and renews.

use std::path::Path;
use std::time::Duration;

use admin::authority::{self, DAYS_MAX};
use admin::certificates::{self, Filed, PemFile};
use admin::renewal::{self, Renewal};
use admin::world::World;
use common::failure::Failure;
use common::files::{self, Existing};
use license::product::WallTime;
use node::base::config::Config;
use pki::{Authority, Identity, Profile, Role, UnixTime, Validity};
use trine_client::credentials::CredentialsFile;

use super::directory::{ServerDir, State, sync};
use super::rotation::BOTH_CAS;
use super::{owner, with_remedy};

/// The operator and the application of the server's own context.
pub const ADMIN: &str = "admin";

/// Apple's TLS library refuses a server certificate that lasts more than 825 days.
const NODE_DAYS: u32 = 365;
/// The server's own certificates are renewed so long before they expire.
const RENEW_DAYS: i64 = 120;
/// An application's certificate is not reused for a new file so long before it expires.
const REUSE_DAYS: i64 = 90;
/// The CA is valid from 2000 to 2200. It is in every credentials file, so it must not
/// expire, nor depend on a clock that may be wrong at the first start.
const CA_SECONDS: [u64; 2] = [946_684_800, 7_258_118_400];

/// Creates the CA if the server is new, and issues each of the server's own certificates
/// that is missing, invalid now, revoked, for other names or close to its end.
pub(super) async fn renew(dir: &ServerDir, state: &State, world: &World) -> Result<(), Failure> {
    if state.cluster.is_none() && !dir.pki().join("ca.pem").exists() {
        create_ca(&dir.pki())?;
    }
    renew_in(dir, &dir.pki(), state, world).await
}

pub(super) fn create_ca(pki: &Path) -> Result<(), Failure> {
    let [not_before, not_after] =
        CA_SECONDS.map(|seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
    let ca = Authority::create("Trine server CA", Validity { not_before, not_after });
    files::private_dir("CA directory", pki)?;
    authority::write_pair(pki, "ca", ca.map_err(Failure::failed)?.pem(), Existing::Replace)?;
    sync(pki)?;
    sync(files::parent(pki))
}

pub(super) async fn renew_in(
    dir: &ServerDir,
    pki: &Path,
    state: &State,
    world: &World,
) -> Result<(), Failure> {
    let ca = authority::open_authority(pki)?;
    // Now, or root's first `trine pki renew` would create it as its own.
    files::private_dir("directory", &pki.join("superseded"))?;
    let issue = |identity: &Identity| {
        let days = if identity.role() == Role::Peer { NODE_DAYS } else { DAYS_MAX };
        let name = reissue(&ca, pki, identity, &state.names, days, world)?;
        tracing::info!(name, "issued a certificate");
        sync(pki)
    };
    let is_due =
        |identity: &Identity| valid(pki, identity, &state.names, RENEW_DAYS, world).is_none();
    let configs = dir.configs(state)?;
    let mut failed = None;
    for config in &configs {
        let identity = Identity::node(config.id.0).map_err(Failure::failed)?;
        let is_due = is_due(&identity);
        if is_due || !config.tls.container.exists() {
            // First, because the node's certificate tells whether both are done.
            match crate::node::ask(config).await {
                Ok(request) => {
                    authority::certify(&ca, pki, &request, Existing::Replace, world)?;
                }
                // The server runs without one of its nodes, which reports the cause itself.
                Err(failure) => failed.replace(with_remedy(failure)).map_or(Ok(()), Err)?,
            }
        }
        if is_due {
            issue(&identity)?;
        }
    }
    let own = [Role::Operator, Role::Application].map(|role| Identity::new(role, ADMIN));
    own.iter().flatten().filter(|it| is_due(it)).try_for_each(issue)?;
    // A damaged client certificate must not stop the server from starting.
    if let Err(failure) = renew_clients(&ca, pki, &configs, world) {
        tracing::error!(%failure, "cannot renew the clients' certificates");
    }
    Ok(())
}

/// Renews the other clients' certificates, which they fetch from whichever node leads.
fn renew_clients(
    ca: &Authority,
    pki: &Path,
    nodes: &[Config],
    world: &World,
) -> Result<(), Failure> {
    let wanted = |identity: &Identity, _: &Filed| {
        matches!(identity.role(), Role::Application | Role::Viewer | Role::Backup)
    };
    let now = authority::unix_time(world);
    for Renewal { filed, is_new } in renewal::renew_due(ca, pki, renewal::MIN_DAYS, now, wanted)? {
        if is_new {
            tracing::info!(name = filed.name, "renewed a certificate");
        }
        // A node refuses a new directory that is not empty.
        for node in nodes.iter().filter(|node| node.data.join("engine").exists()) {
            node::base::renewals::store(&node.data, &filed.certificate)
                .map_err(|error| Failure::writing("directory", &node.data, &error))?;
        }
    }
    Ok(())
}

impl ServerDir {
    /// The credentials of an application, and their expiry.
    ///
    /// A certificate that has time left is reused, unless `days` is given.
    pub fn credentials(
        &self,
        identity: &Identity,
        days: Option<u32>,
        world: &World,
    ) -> Result<(CredentialsFile, WallTime), Failure> {
        let is_next = self.next_pki().join(BOTH_CAS).exists();
        let pki = if is_next { self.next_pki() } else { self.pki() };
        let link = || if is_next { self.link_next_pki() } else { Ok(()) };
        if identity.name() == ADMIN {
            return Err(Failure::usage(format!("the server itself uses the name {ADMIN}"))
                .next("choose another"));
        }
        self.started()?;
        if self.growth()?.is_some_and(|growth| growth.done) {
            return Err(Failure::usage("this server has grown into a cluster")
                .next("use `trine cluster credentials`"));
        }
        let stem = identity.file_stem();
        let [pem, key] = ["pem", "key"].map(|end| pki.join(format!("{stem}.{end}")));
        link()?;
        if days.is_some() || valid(&pki, identity, &[], REUSE_DAYS, world).is_none() {
            let ca = authority::open_authority(&pki)?;
            reissue(&ca, &pki, identity, &[], days.unwrap_or(DAYS_MAX), world)?;
            link()?;
            let old = [&pki, &self.pki()].map(|it| it.join("superseded"));
            let kept =
                old.iter().flat_map(std::fs::read_dir).flatten().flatten().map(|it| it.path());
            for file in kept.chain(old.clone()).chain([pem.clone(), key]).filter(|it| it.exists()) {
                owner::give(&file, self.path())?;
            }
            sync(&pki)?;
        }
        Ok((self.credentials_in(&pki, &stem)?, certificates::read(&pem, stem, false)?.expires()))
    }

    /// During a rotation, the file trusts both CAs.
    pub(super) fn credentials_in(
        &self,
        pki: &Path,
        stem: &str,
    ) -> Result<CredentialsFile, Failure> {
        let text =
            |name: &str| files::read_text("file", &pki.join(name), certificates::PEM_BYTES_MAX);
        let (certificate, key) = (text(&format!("{stem}.pem"))?, text(&format!("{stem}.key"))?);
        let ca = text(if pki.join(BOTH_CAS).exists() { BOTH_CAS } else { "ca.pem" })?;
        Ok(CredentialsFile { hosts: self.started()?.address, certificate, key, ca })
    }
}

/// Keeps the old certificate, if any, so that it can be revoked by name.
fn reissue(
    ca: &Authority,
    pki: &Path,
    identity: &Identity,
    hosts: &[String],
    days: u32,
    world: &World,
) -> Result<String, Failure> {
    let stem = identity.file_stem();
    authority::check_spelling(pki, &stem)?;
    if let Ok(old) = certificates::read(&pki.join(format!("{stem}.pem")), stem, false) {
        certificates::keep(pki, &old)?;
    }
    let validity = authority::validity(ca, days, world);
    authority::issue(ca, pki, identity, hosts, validity, Existing::Replace)
}

/// The certificate, if it fits its key and names, is not revoked and lasts for `days` from now.
fn valid(
    pki: &Path,
    identity: &Identity,
    hosts: &[String],
    days: i64,
    world: &World,
) -> Option<Filed> {
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let stem = identity.file_stem();
    let paths = ["ca.pem", &format!("{stem}.pem"), &format!("{stem}.key")].map(|it| pki.join(it));
    let [ca, pem, key] = paths.each_ref().map(|path| PemFile::read("file", path).ok());
    let profile = Profile::new(identity, &hosts).ok()?;
    profile.check(ca?.pem(), pem?.pem(), key?.pem(), authority::unix_time(world)).ok()?;
    let filed = certificates::read(&paths[1], stem, false).ok()?;
    let row = filed.row(world.wall_time());
    let is_revoked = certificates::revoked(pki).is_ok_and(|all| all.contains(&row.fingerprint));
    (row.days_left >= days && !is_revoked).then_some(filed)
}
