//! A single server's directory.
//!
//! ```text
//! server.json     what the server knows about itself; written first
//! settings.toml   optional, written by the operator
//! context.toml    the operator's context
//! growth.json     written by `trine cluster grow`
//! pki/            the CA and all certificates, as `trine pki` keeps them
//! pki.next/       the same for the new CA, during a rotation
//! rotated-credentials/  the files that a rotation has written
//! node-N/         the data directory of each of its three nodes
//! ```

use std::fs::{File, TryLockError};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use admin::context::{self, ContextFile, Pair, Target};
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::{ActId, NodeId};
use node::base::config::{Config, SingleServer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trine_client::Endpoint;

use super::certificates::ADMIN;
use super::owner;

const FORMAT: u32 = 1;
const STATE: &str = "server.json";
const GROWTH: &str = "growth.json";

/// The contents of `server.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    pub(super) format: u32,
    /// Where it listened last.
    pub listen: SocketAddr,
    /// Where clients connect, `HOST:PORT`.
    pub address: String,
    /// The names in its certificates.
    pub names: Vec<String>,
    /// Its nodes. A restored server has those of its backup.
    pub nodes: [u64; 3],
    /// The lowest id above all that its cluster has used.
    pub next_node: u64,
    /// The activation id of its backup.
    pub(super) act: Option<u32>,
    /// The digest of its backup, from the beginning of the restore until the first start.
    pub(super) backup: Option<String>,
    /// Its cluster's id, once that is formed or restored.
    pub cluster: Option<String>,
}

impl Default for State {
    fn default() -> Self {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, wire::CLIENT_PORT));
        Self {
            format: FORMAT,
            listen,
            address: listen.to_string(),
            names: Vec::new(),
            nodes: [1, 2, 3],
            next_node: 4,
            act: None,
            backup: None,
            cluster: None,
        }
    }
}

impl State {
    /// Leaves room for the peer ports.
    pub(super) const PORT_MAX: u16 = u16::MAX - 7;

    /// Where its nodes listen while it grows: above the usual ports of a cluster's host.
    pub fn peer_ports(&self) -> [u16; 3] {
        [5, 6, 7].map(|offset| self.listen.port().saturating_add(offset))
    }

    /// Where programs on its own machine connect.
    pub fn local(&self) -> Endpoint {
        let ip: IpAddr = match self.listen.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        Endpoint::new(ip.to_string(), self.listen.port())
    }
}

/// The contents of `growth.json`. While it exists, the server accepts peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    pub nodes: Vec<NewNode>,
    /// This machine's address, which the new nodes trust as a balancer's.
    pub source: IpAddr,
    /// Whether all three nodes were replaced. The server then only forwards connections.
    pub done: bool,
}

/// A node of the cluster that the server grows into.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNode {
    pub id: u64,
    pub client: SocketAddr,
    pub health: SocketAddr,
}

/// The absolute path of a directory that holds, or will hold, a single server.
#[derive(Debug, Clone)]
pub struct ServerDir(PathBuf);

impl ServerDir {
    /// `None` is the default directory.
    pub fn new(dir: Option<&Path>) -> Result<Self, Failure> {
        let system = context::system_server_dir();
        let has_server = system.as_ref().is_ok_and(|dir| dir.join(STATE).exists());
        let dir = match dir {
            Some(dir) => dir.to_owned(),
            None if trine_os::user::is_administrator() || has_server => {
                system.map_err(Failure::usage)?
            }
            None => context::user_server_dir(&context::environment).ok_or_else(|| {
                Failure::usage("HOME is not set").next("name a directory with --dir")
            })?,
        };
        let absolute = std::path::absolute(&dir);
        absolute.map(Self).map_err(|error| Failure::reading("server directory", &dir, &error))
    }

    /// The single server whose CA is in the file `ca`, if this user can read its directory and it
    /// has not begun to grow.
    pub fn owning(ca: &Path) -> Option<Self> {
        let dir = Self::new(Some(files::parent(files::parent(ca)))).ok()?;
        (dir.started().is_ok() && matches!(dir.growth(), Ok(None))).then_some(dir)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn pki(&self) -> PathBuf {
        self.0.join("pki")
    }

    pub fn context(&self) -> PathBuf {
        self.0.join("context.toml")
    }

    /// Creates the directory, switches from root to its owner, and locks it.
    ///
    /// For a restore, a new one may already hold a CA and containers.
    pub(super) fn enter(&self, restores: bool) -> Result<File, Failure> {
        owner::create(&self.0)?;
        owner::switch_to(&self.0)?;
        let unreadable = |error| Failure::reading("server directory", &self.0, &error);
        let entries = std::fs::read_dir(&self.0).map_err(unreadable)?.flatten();
        let mut names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let is_foreign = |name: &String| {
            !(["lock", SingleServer::SETTINGS].contains(&name.as_str())
                || trine_os::is_file_system_entry(name)
                || name.starts_with(STATE)
                || name.ends_with(".key")
                || (restores && (name == "pki" || name.starts_with("node-"))))
        };
        if !self.0.join(STATE).exists()
            && let Some(name) = names.find(is_foreign)
        {
            let message = format!("{} holds {name:?} and no single server", self.0.display());
            return Err(Failure::usage(message).next("name an empty or new directory with --dir"));
        }
        let path = self.0.join("lock");
        let lock = File::create(&path).map_err(|error| Failure::writing("lock", &path, &error))?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::failed(format!("the server in {} is running", self.0.display()))
                    .next("stop it first, or name another directory with --dir"))
            }
            Err(TryLockError::Error(error)) => Err(Failure::writing("lock", &path, &error)),
        }
    }

    /// Refuses to start what would come up as a new, empty server.
    pub(super) fn check_usable(&self, state: &State) -> Result<(), Failure> {
        let has_data = |id: &&u64| self.0.join(format!("node-{id}/engine")).exists();
        let dir = self.0.display();
        match (&state.cluster, &state.backup) {
            (None, Some(_)) => Err(Failure::must_not_run(
                "RESTORING",
                format!("the restore into {dir} is incomplete"),
            )
            .next("run the same `trine serve restore` again")),
            (Some(_), _) if state.nodes.iter().filter(has_data).count() < 2 => {
                Err(Failure::must_not_run("LOST_DATA", format!("{dir} has lost its nodes' data"))
                    .next("move it away and run `trine serve restore` with a backup"))
            }
            _ => Ok(()),
        }
    }

    /// `None` if the directory holds no server.
    pub(super) fn state(&self) -> Result<Option<State>, Failure> {
        match self.read::<State>(STATE)? {
            Some(state) if state.format != FORMAT => {
                Err(Failure::usage(format!("a newer trine wrote {}", self.0.display()))
                    .next("run that version"))
            }
            state => Ok(state),
        }
    }

    /// The state of a server that has run.
    pub fn started(&self) -> Result<State, Failure> {
        let state = self.state()?.filter(|it| it.cluster.is_some() && it.backup.is_none());
        state.ok_or_else(|| {
            Failure::usage(format!("no single server has started in {}", self.0.display()))
                .next("start `trine serve` first, or name its directory with --dir; the service's needs sudo, or an elevated prompt")
        })
    }

    pub(super) fn save(&self, state: &State) -> Result<(), Failure> {
        self.write(STATE, &serde_json::to_string_pretty(state).map_err(Failure::failed)?)
    }

    pub fn growth(&self) -> Result<Option<Growth>, Failure> {
        self.read(GROWTH)
    }

    /// `None` withdraws a growth in which no node was replaced.
    pub fn set_growth(&self, growth: Option<&Growth>) -> Result<(), Failure> {
        let path = self.0.join(GROWTH);
        match growth {
            Some(growth) => {
                self.write(GROWTH, &serde_json::to_string_pretty(growth).map_err(Failure::failed)?)
            }
            None => {
                std::fs::remove_file(&path).map_err(|error| Failure::writing("file", &path, &error))
            }
        }
    }

    pub(super) fn configs(&self, state: &State) -> Result<[Config; 3], Failure> {
        let server = SingleServer {
            dir: &self.0,
            nodes: state.nodes.map(NodeId),
            act: state.act.map(ActId),
            listen: state.listen,
            address: &state.address,
            peer_ports: state.peer_ports(),
        };
        server.load().map_err(Failure::usage)
    }

    pub(super) fn write_context(&self, state: &State) -> Result<Target, Failure> {
        let pair = |role: &str| Pair {
            cert: format!("pki/{role}-{ADMIN}.pem").into(),
            key: format!("pki/{role}-{ADMIN}.key").into(),
        };
        let context = ContextFile {
            hosts: vec![state.local().to_string()],
            ca: Some("pki/ca.pem".into()),
            operator: Some(pair("operator")),
            application: Some(pair("application")),
            ..ContextFile::default()
        };
        let text = toml::to_string(&context).map_err(Failure::failed)?;
        self.write("context.toml", &format!("# Rewritten by each `trine serve`.\n{text}"))?;
        Target::operator_of(&self.context())
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let path = self.0.join(name);
        if !path.try_exists().map_err(|error| Failure::reading("file", &path, &error))? {
            return Ok(None);
        }
        serde_json::from_str(&files::read_text("file", &path, 1 << 16)?)
            .map(Some)
            .map_err(|error| Failure::usage(format!("{} is damaged: {error}", path.display())))
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let path = self.0.join(name);
        files::write("file", &path, text.as_bytes(), Access::Shared, Existing::Replace)?;
        owner::give(&path, &self.0)?;
        sync(&self.0)
    }
}

/// Makes the names in a directory durable.
pub(super) fn sync(dir: &Path) -> Result<(), Failure> {
    trine_os::fs::sync_dir(dir).map_err(|error| Failure::writing("directory", dir, &error))
}
