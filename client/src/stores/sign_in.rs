//! The directory of sign-ins: one JSON file for each portal, which only the user can read.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::code::Code;
use license::local::MachineId;
use license::sort::sort_by_key;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use trine_activation::sign_in::{Account, SignInStatus};

use super::identity::Bearer;
use super::local::{Host, Portal, failed, roots_of};
use super::offline::{self, data_dir, path_in};
use crate::types::endpoints::Endpoint;
use crate::types::error::{CallError, Failure, Outcome, Reason, invalid};
use crate::types::proxy::Proxy;
use crate::types::random::{Random as _, Seeded};
use crate::types::task::blocking;

const RECORD_BYTES_MAX: u64 = 4 << 20;
const NAME_CHARS_MAX: usize = 128;
/// A random value that lets a portal recognize this device when it signs in again.
const SECRET_FILE: &str = "device.secret";

/// The directory in which sign-ins are saved.
#[derive(Debug, Clone)]
pub struct Store {
    dir: PathBuf,
    machine: Option<String>,
    host: Host,
    pub(crate) proxy: Option<Proxy>,
}

/// One saved sign-in. Programs with different versions of this library share the file, so a new
/// field must be optional.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The portal's address at sign-in. The file name and the device key derive from it, even after
    /// the portal has moved.
    pub(crate) portal: String,
    /// Where the portal has permanently redirected to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moved_to: Option<String>,
    pub(crate) portal_ca: Option<String>,
    pub(crate) token: String,
    pub(crate) signed_in_ms: u64,
    pub(crate) account: Account,
}

impl Record {
    pub(crate) fn is_at(&self, portal: &str) -> bool {
        self.portal == portal || self.moved_to.as_deref() == Some(portal)
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        Endpoint::parse_list(&self.account.hosts).unwrap_or_default()
    }

    pub(crate) fn validate(&self) -> Result<(), Failure> {
        let is_remote = self.endpoints().first().is_some_and(|it| it.socket().is_none());
        if is_remote && Bearer::fixed(&self.token).is_ok() {
            return Ok(());
        }
        let message = format!("{} sent an invalid address or token; tell the vendor", self.portal);
        Err(Failure::new(Outcome::NotDone, Reason::PortalUnavailable, message))
    }
}

impl Store {
    /// Returns the store in `dir`. The first sign-in creates the directory.
    pub fn at(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), machine: None, host: Host::default(), proxy: None }
    }

    /// Overrides the machine's name and host fingerprint.
    #[doc(hidden)]
    #[must_use]
    pub fn host(self, name: &str, traits: Vec<license::traits::Trait>) -> Self {
        Self { host: Host::new(name, traits), ..self }
    }

    /// Returns the store in `TRINE_SIGN_IN_DIR`, or else in `trine/sign-ins` in the user's data
    /// directory. `TRINE_MACHINE` names the device, and `TRINE_PROXY` overrides `HTTPS_PROXY`.
    ///
    /// # Errors
    /// The environment names no directory, or an invalid proxy.
    pub fn from_env() -> Result<Self, CallError> {
        let var = |name: &str| std::env::var(name).ok().filter(|it| !it.trim().is_empty());
        let none = || invalid("there is no home directory for sign-ins; set TRINE_SIGN_IN_DIR");
        let proxy = super::local::proxy_from_env()?;
        Ok(Self { proxy, machine: var("TRINE_MACHINE"), ..Self::from_vars(var).ok_or_else(none)? })
    }

    fn from_vars(var: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let dir = path_in(&var, "TRINE_SIGN_IN_DIR");
        dir.or_else(|| Some(data_dir(&var)?.join("sign-ins"))).map(Self::at)
    }

    /// Returns the sign-ins that the variables select, newest first, or `None` if there are none.
    pub(crate) fn find(var: impl Fn(&str) -> Option<String>) -> Option<(Self, Vec<Record>)> {
        let store = Self::from_vars(&var)?;
        let records = match var("TRINE_PORTAL").filter(|it| !it.trim().is_empty()) {
            Some(portal) => vec![store.record(&address(&portal).ok()?)?],
            None => store.records(),
        };
        (!records.is_empty()).then_some((store, records))
    }

    /// Returns the file and the servers of each sign-in that the variables select, newest first.
    #[doc(hidden)]
    pub fn selected(var: impl Fn(&str) -> Option<String>) -> Vec<(PathBuf, Vec<Endpoint>)> {
        let Some((store, records)) = Self::find(var) else { return Vec::new() };
        records.iter().map(|it| (store.path(&it.portal), it.endpoints())).collect()
    }

    pub(crate) fn records(&self) -> Vec<Record> {
        let paths = fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|it| it.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "json"));
        let mut records: Vec<Record> = paths.filter_map(|path| self.read(&path)).collect();
        sort_by_key(&mut records, |record| Reverse(record.signed_in_ms));
        records
    }

    pub(crate) fn record(&self, portal: &str) -> Option<Record> {
        let moved = || self.records().into_iter().find(|record| record.is_at(portal));
        self.read(&self.path(portal)).or_else(moved)
    }

    /// Reads a record. A damaged file counts as no sign-in, and the next sign-in replaces it.
    fn read(&self, path: &Path) -> Option<Record> {
        let file = input::read(path, RECORD_BYTES_MAX).ok()?;
        let record: Record = serde_json::from_slice(&input::to_utf8(&file)).ok()?;
        (record.validate().is_ok() && self.path(&record.portal) == path).then_some(record)
    }

    pub(crate) fn save(&self, record: &Record) -> Result<(), Failure> {
        let file = serde_json::to_vec_pretty(record).expect("a record is serializable");
        self.write(&self.path(&record.portal), &file)
    }

    pub(crate) fn remove(&self, portal: &str) -> Result<(), Failure> {
        match fs::remove_file(self.path(portal)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed(&error)),
            _ => Ok(()),
        }
    }

    /// Updates the record from the portal, and saves it if it has changed.
    pub(crate) async fn refreshed(&self, mut record: Record) -> Result<Record, Failure> {
        let client = self.portal(&record).client()?;
        match client.sign_in_status(&record.token).await.map_err(failed)? {
            SignInStatus::SignedIn(account)
                if account != record.account || client.moved_to().is_some() =>
            {
                record.account = account;
                record.moved_to = client.moved_to().or(record.moved_to);
                record.validate()?;
                // The user may have signed out, or in again, meanwhile.
                if self.record(&record.portal).is_some_and(|stored| stored.token == record.token)
                    && let Err(failure) = self.save(&record)
                {
                    tracing::warn!(%failure, "cannot store the account's new address");
                }
                Ok(record)
            }
            SignInStatus::SignedIn(_) | SignInStatus::Pending => Ok(record),
            SignInStatus::Denied | SignInStatus::Unknown => Err(signed_out(&record.portal)),
        }
    }

    pub(crate) fn portal(&self, record: &Record) -> Portal {
        let (url, ca) = (record.portal.clone(), record.portal_ca.clone());
        Portal { url, ca, proxy: self.proxy.clone() }.at(record.moved_to.clone())
    }

    pub(crate) fn device_name(&self) -> String {
        let name = self.machine.clone().or_else(|| self.host.name());
        name.as_deref().unwrap_or("unnamed").chars().take(NAME_CHARS_MAX).collect()
    }

    /// Returns the machine's id, salted with the portal's first root, which never changes. A
    /// sign-in also works without an id.
    pub(crate) async fn machine_id(&self, portal: &trine_activation::Portal) -> Option<MachineId> {
        let (host, root) = (self.host.clone(), roots_of(portal).await.ok()?.swap_remove(0));
        blocking(move || Some(host.fingerprint(false, Path::new("")).ok()?.id(&root))).await
    }

    /// Returns the key that identifies this device to `portal`. It differs between portals, so that
    /// one cannot impersonate the device at another. It also differs between machines that were
    /// cloned with their home directory.
    pub(crate) fn device_key(&self, portal: &str) -> Result<String, Failure> {
        let path = self.dir.join(SECRET_FILE);
        let secret = match input::read(&path, 64) {
            Ok(secret) if !secret.is_empty() => secret,
            _ => {
                let random = Seeded::from_system().map_err(|error| self.failed(&error))?;
                (0..4).flat_map(|_| random.bits().to_be_bytes()).collect()
            }
        };
        // Always written, so that a read-only store fails before the user approves.
        self.write(&path, &secret)?;
        let machine = machine_uid::get().unwrap_or_default();
        Ok(digest(&[&secret, machine.as_bytes(), portal.as_bytes()].concat()))
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), Failure> {
        let written = trine_os::fs::create_client_dir(&self.dir);
        written
            .and_then(|()| offline::replace(path, bytes, trine_os::fs::create_client_file))
            .map_err(|it| self.failed(&it))
    }

    fn path(&self, portal: &str) -> PathBuf {
        self.dir.join(format!("{:.32}.json", digest(portal.as_bytes())))
    }

    fn failed(&self, error: &io::Error) -> Failure {
        let message = format!(
            "cannot write to {}: {error}; set TRINE_SIGN_IN_DIR to another directory",
            self.dir.display()
        );
        Failure::new(Outcome::NotDone, Reason::LocalStore, message)
    }
}

fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Normalizes a portal's address.
pub(crate) fn address(portal: &str) -> Result<String, Failure> {
    trine_activation::Portal::address(portal).map_err(failed)
}

pub(crate) fn signed_out(portal: &str) -> Failure {
    let message = format!("this device was signed out or removed; sign in at {portal} again");
    Failure::new(Outcome::NotDone, Reason::NoIdentity, message).because(Code::SignedOut)
}
