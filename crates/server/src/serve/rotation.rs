//! Rotating a single server's CA while it runs.
//!
//! The new CA and its certificates are prepared in `pki.next`, which then replaces `pki`. It holds
//! a file with both CAs until the old one is removed. Each step can be repeated.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::authority;
use admin::certificates::{self, PEM_BYTES_MAX};
use admin::connection::Connection;
use admin::context::Target;
use admin::world::World;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use pki::{Ca, Pem, Role, Validity};
use serde::Serialize;

use super::certificates::{ADMIN, create_ca, renew_in};
use super::directory::{ServerDir, sync};
use super::owner;

pub(super) const BOTH_CAS: &str = "both-cas.crt";
/// How often to look, once a second, whether the server has loaded its new certificates.
const LOOKS_MAX: u32 = 60;

/// `trine serve rotate-ca --json`
#[derive(Debug, Default, Serialize)]
pub struct Rotation {
    /// Whether the old CA is removed.
    pub finished: bool,
    /// The new credentials files.
    pub credentials: Vec<PathBuf>,
    /// The file that holders of tokens need as `TRINE_CA`.
    pub ca: PathBuf,
    /// The names of those tokens.
    pub tokens: Vec<String>,
    /// Who may still use a certificate of the old CA.
    pub old_callers: Vec<String>,
}

fn rename(from: &Path, to: &Path) -> Result<(), Failure> {
    trine_os::fs::rename(from, to).map_err(|error| Failure::writing("directory", to, &error))?;
    sync(files::parent(to))
}

fn read(path: &Path) -> Result<String, Failure> {
    files::read_text("CA certificate", path, PEM_BYTES_MAX)
}

impl ServerDir {
    pub(super) fn next_pki(&self) -> PathBuf {
        self.path().join("pki.next")
    }

    /// Whether a rotation has begun and is not finished.
    pub fn is_rotating(&self) -> bool {
        [self.pki(), self.next_pki()].iter().any(|dir| dir.join(BOTH_CAS).exists())
    }

    /// Completes a switch that was interrupted between its two renames.
    pub(super) fn complete_switch(&self) -> Result<(), Failure> {
        let is_due = !self.pki().exists() && self.next_pki().exists();
        if is_due { rename(&self.next_pki(), &self.pki()) } else { Ok(()) }
    }

    /// Lists the new certificates in `pki`, where they are revoked, and copies its revocations.
    pub(super) fn link_next_pki(&self) -> Result<(), Failure> {
        let (pki, next) = (self.pki(), self.next_pki());
        let revoked = certificates::revoked(&pki)?;
        for filed in certificates::all(&next)?.iter().filter(|it| it.certificate.identity.is_ok()) {
            certificates::keep(&pki, filed)?;
            if revoked.contains(&filed.certificate.fingerprint.to_string()) {
                certificates::note_revoked(&next, filed)?;
            }
        }
        Ok(())
    }

    /// Has the server trust a new CA too, and writes all credentials files with it. With `finish`,
    /// then switches to it, unless that would lock a caller out and `force` is false.
    pub async fn rotate_ca(
        &self,
        (finish, force): (bool, bool),
        world: &World,
    ) -> Result<Rotation, Failure> {
        let state = self.started()?;
        if self.growth()?.is_some() {
            return Err(Failure::usage("this server is growing, or has grown, into a cluster")
                .next("use `trine cluster rotate-ca`"));
        }
        if finish && !self.is_rotating() {
            return Err(
                Failure::usage("no rotation is under way").next("begin one without --finish")
            );
        }
        owner::switch_to(self.path())?;
        self.complete_switch()?;
        let (pki, next) = (self.pki(), self.next_pki());
        if !pki.join(BOTH_CAS).exists() {
            let connection = Connection::to(Target::operator_of(&self.context())?).await?;
            let tokens = admin::rotation::token_names(&connection).await?.into_iter().collect();
            self.prepare(&connection, world).await?;
            let own = ["op", "app"].map(|role| format!("{role}:{ADMIN}"));
            let old_callers =
                admin::rotation::old_callers(&connection, &[state.local()], &next, &own).await?;
            if !finish || !(force || old_callers.is_empty()) {
                let (credentials, ca) =
                    (self.write_credentials(&next, world)?, next.join(BOTH_CAS));
                return Ok(Rotation { finished: false, credentials, ca, tokens, old_callers });
            }
            renew_in(self, &next, &state, world).await?;
            rename(&pki, &self.path().join("pki.retired"))?;
            self.complete_switch()?;
        }
        self.remove_old_ca().await?;
        let credentials = self.write_credentials(&pki, world)?;
        Ok(Rotation { finished: true, credentials, ca: pki.join("ca.pem"), ..Rotation::default() })
    }

    /// Gives every live credential a certificate of the new CA, with the same end.
    async fn prepare(&self, connection: &Connection, world: &World) -> Result<(), Failure> {
        let (pki, next, now) = (self.pki(), self.next_pki(), authority::unix_time(world));
        if !next.join("ca.pem").exists() {
            create_ca(&next)?;
        }
        let (ca, operator) = (authority::open_authority(&next)?, connection.operator());
        let revoked = operator.list_revoked().await.map_err(|error| connection.unread(&error))?;
        for old in certificates::live_clients(&pki, now)? {
            let Ok(identity) = &old.certificate.identity else { continue };
            let fingerprint = old.certificate.fingerprint.to_string();
            let is_revoked = revoked.certificates.iter().any(|it| it.fingerprint == fingerprint);
            if !is_revoked && !next.join(format!("{}.pem", identity.file_stem())).exists() {
                let validity = Validity {
                    not_before: old.certificate.from,
                    not_after: old.certificate.expires,
                };
                authority::issue(&ca, &next, identity, &[], validity, Existing::Replace)?;
            }
        }
        let new = read(&next.join("ca.pem"))?;
        let both = format!("{new}{}", read(&pki.join("ca.pem"))?);
        operator.add_trust(new.into()).await.map_err(|error| connection.failed(&error))?;
        files::write(
            "file",
            &next.join(BOTH_CAS),
            both.as_bytes(),
            Access::Shared,
            Existing::Replace,
        )?;
        self.link_next_pki()?;
        sync(&next)
    }

    fn write_credentials(&self, pki: &Path, world: &World) -> Result<Vec<PathBuf>, Failure> {
        let (dir, mut written) = (self.path().join("rotated-credentials"), Vec::new());
        drop(std::fs::remove_dir_all(&dir));
        files::private_dir("directory", &dir)?;
        for filed in certificates::live_clients(pki, authority::unix_time(world))? {
            let is_own = [Role::Operator, Role::Application]
                .iter()
                .any(|role| filed.name == format!("{role}-{ADMIN}"));
            if !is_own && !filed.superseded {
                let path = written.push_mut(dir.join(format!("{}.credentials", filed.name)));
                let text = self.credentials_in(pki, &filed.name)?.encode();
                files::write(
                    "credentials file",
                    path,
                    text.as_bytes(),
                    Access::Secret,
                    Existing::Replace,
                )?;
            }
        }
        Ok(written)
    }

    async fn remove_old_ca(&self) -> Result<(), Failure> {
        let both = self.pki().join(BOTH_CAS);
        let cas =
            Ca::parse_all(Pem::new(BOTH_CAS, read(&both)?.as_bytes())).map_err(Failure::failed)?;
        let target = Target { ca: both.clone(), ..Target::operator_of(&self.context())? };
        let connection = Connection::to(target).await?;
        for old in cas.iter().skip(1).map(|ca| hex::encode(ca.digest())) {
            let mut looks = 0..LOOKS_MAX;
            while let Err(error) = connection.operator().remove_trust("ca", &old).await {
                if error.reason() != trine_client::Reason::TrustRefused || looks.next().is_none() {
                    return Err(connection
                        .failed(&error)
                        .next("see `trine cluster doctor`, and run this again"));
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        drop(std::fs::remove_dir_all(self.path().join("pki.retired")));
        std::fs::remove_file(&both).map_err(|error| Failure::writing("file", &both, &error))
    }
}
