//! A node's configuration, parsed and validated from its TOML file.
//!
//! [`Config::load`] validates the values. [`Config::check`] then checks the files that they
//! name, such as certificates.
//! `deploy/node.example.toml` explains every key.

mod check;
mod file;
mod tables;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use check::Checked;
use common::sync::SyncSettings;
pub use file::single::SingleServer;
pub use input::place;
use license::product::{ActId, NodeId};
use license::traits::Tolerance;

use crate::base::engine::EngineKind;
use crate::base::raft_types::Endpoints;

/// The validated configuration of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The path of the configuration file, for error messages.
    pub file: PathBuf,
    /// This node's id.
    pub id: NodeId,
    /// The data directory, which holds the log, the snapshots and the container.
    pub data: PathBuf,
    /// The activation id for a new container: a number that the three containers of a cluster
    /// share. With `None` it is derived from the cluster CA, as for the nodes that form a cluster.
    pub act: Option<ActId>,
    /// The addresses to listen on.
    pub listen: Listen,
    /// The three members, including this node, in ascending order of id.
    pub members: [MemberConfig; 3],
    /// The paths of the certificates and keys.
    pub tls: Tls,
    /// The networks of the balancers. Only a connection from one of these to the client listener
    /// may begin with a PROXY protocol header.
    pub proxies: Vec<Network>,
    /// The storage engine.
    pub engine: EngineKind,
    /// The snapshot interval and the log retention.
    pub snapshots: Snapshots,
    /// How the container is bound to its host.
    pub container: ContainerSeal,
    /// Files with the vendors' trust roots, read when the cluster is formed.
    pub vendor_roots: Vec<PathBuf>,
    /// Connection and request limits.
    pub limits: Limits,
    /// The level and format of diagnostic logging.
    pub log: Log,
    /// Whether the client listener also accepts TLS 1.2.
    pub allow_tls12: bool,
    /// A certificate that the client listener presents to callers that request one of its names.
    pub public_certificate: Option<Pair>,
    /// The file that admits Kubernetes service accounts.
    pub service_accounts: Option<PathBuf>,
    /// The maximum number of TLS handshakes that the client listener starts in a second.
    pub handshakes_per_second: NonZeroU32,
    /// Whether the container is bound to a TPM. With `None`, that is decided when it is created.
    pub tpm: Option<bool>,
    /// The nodes of the single server that the members replace.
    pub replaces: Vec<MemberConfig>,
    /// The age keys to which the node encrypts a copy of its container for backups.
    pub backup_recipients: Vec<String>,
    /// The encrypted copy of the plan (the directory from which the cluster's hosts are installed),
    /// for backups. It need not exist.
    pub backup_plan: Option<PathBuf>,
    /// What the leader exchanges with vendors' portals.
    pub sync: SyncSettings,
}

/// The addresses of the three listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen {
    /// The address for applications, operators and balancers.
    pub client: SocketAddr,
    /// The address for the other nodes.
    pub peer: SocketAddr,
    /// The address for health checks, the leader check and metrics, in plain HTTP.
    pub health: SocketAddr,
}

/// A cluster member and the addresses at which peers and clients reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberConfig {
    /// The member's node id.
    pub id: NodeId,
    /// Its addresses, each `host:port`.
    pub endpoints: Endpoints,
}

/// Certificates and keys, all PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// The cluster CA, which signs nodes, applications and operators.
    pub ca: PathBuf,
    /// The certificate that the client listener presents.
    pub client: Pair,
    /// The certificate for incoming and outgoing peer connections.
    pub peer: Pair,
    /// The certificate chain of this node's container. The file exists once the node is enrolled.
    pub container: PathBuf,
}

/// A certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The certificate, with intermediates if there are any.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// The snapshot interval and the log retention, both counted in log entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Snapshots {
    /// Entries between two snapshots: 100 to 1,000,000.
    pub every: u32,
    /// Entries kept from before the latest snapshot: 10 to 1,000,000. A follower that lags by no
    /// more than this catches up without a snapshot.
    pub log_kept: u32,
}

impl Default for Snapshots {
    fn default() -> Self {
        Self { every: 20_000, log_kept: 5_000 }
    }
}

/// How the container, the node's secret identity file, is bound to the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSeal {
    /// How much of the host fingerprint may change.
    pub tolerance: Tolerance,
    /// A key file that counts as part of the host fingerprint.
    pub key_file: Option<PathBuf>,
}

/// Connection and request limits (invariant S26). `config/file.rs` has the range of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Concurrent connections to the client listener.
    pub connections: u32,
    /// Concurrent connections to the client listener from one address.
    pub connections_per_address: u32,
    /// Concurrent streams on one connection, and concurrent calls in one session.
    pub streams_per_connection: u32,
    /// Concurrent calls over all connections. Further calls are refused as overload.
    pub in_flight: u32,
    /// Longest request message, in bytes.
    pub request_bytes: u32,
    /// Longest header list of a request, in bytes.
    pub header_bytes: u32,
    /// The timeout for the PROXY header and the TLS handshake together.
    pub handshake: Duration,
    /// The timeout for reading a request's headers on an HTTP/1 connection.
    pub header: Duration,
    /// How long a graceful shutdown waits for calls in progress.
    pub drain: Duration,
    /// Concurrent connections to the health listener.
    pub health_connections: u32,
}

/// Settings for diagnostic logging.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Log {
    /// The least severe level that is written.
    pub level: Level,
    /// One line of text, or one JSON object, per event.
    pub format: Format,
}

/// A log level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Failures that stop an operation or the node.
    Error,
    /// Conditions that an operator should investigate.
    Warn,
    /// State changes, such as a new leader.
    Info,
    /// Individual commands.
    Debug,
    /// All events.
    Trace,
}

impl Level {
    /// Returns the level's name in the configuration, which is also a `tracing` directive.
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object per line, for log collectors.
    Json,
}

/// An IP network, such as `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix: u8,
}

impl Network {
    /// Parses `ADDRESS/PREFIX`, or one address. The bits after the prefix must be zero.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address.parse::<IpAddr>().ok()?, Some(prefix)),
            None => (text.parse::<IpAddr>().ok()?, None),
        };
        let width = if address.is_ipv4() { 32 } else { 128 };
        let prefix = match prefix {
            Some(prefix) => prefix.parse::<u8>().ok().filter(|prefix| *prefix <= width)?,
            None => width,
        };
        let network = Self { address, prefix };
        (network.prefix_bits(address)? == bits(address).0).then_some(network)
    }

    /// Returns whether `address` is in this network. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        address.is_ipv4() == self.address.is_ipv4()
            && self.prefix_bits(address) == self.prefix_bits(self.address)
    }

    /// Returns whether the network consists of a single address.
    pub(crate) fn is_host(&self) -> bool {
        u32::from(self.prefix) == bits(self.address).1
    }

    fn prefix_bits(&self, address: IpAddr) -> Option<u128> {
        let (bits, width) = bits(address);
        let host_bits = width.checked_sub(u32::from(self.prefix))?;
        Some(bits.checked_shr(host_bits).unwrap_or(0).checked_shl(host_bits).unwrap_or(0))
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

fn bits(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

/// An unreadable or invalid configuration. The message includes a remedy.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {}: {source}; give the path of a node's TOML file (see deploy/node.example.toml)", file.display())]
    Unreadable {
        /// The configuration file.
        file: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not valid TOML, or a key is unknown, missing or of the wrong type.
    #[error("{}: {problem}; deploy/node.example.toml explains every key", file.display())]
    Syntax {
        /// The configuration file.
        file: PathBuf,
        /// The parser's message, with the line number if known.
        problem: String,
    },
    /// A value is invalid.
    #[error("{}: {key} = {value}: {rule}", file.display())]
    Value {
        /// The configuration file.
        file: PathBuf,
        /// The key, with its tables, such as `tls.peer.key`.
        key: String,
        /// The value, as TOML would write it.
        value: String,
        /// The violated rule and the remedy.
        rule: String,
    },
}

/// The largest configuration, certificate, key or trust root file.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

impl Config {
    /// Reads and validates a file. Paths in the file are relative to its directory.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        let text = input::read_text(file, FILE_BYTES_MAX)
            .map_err(|source| ConfigError::Unreadable { file: file.to_owned(), source })?;
        file::parse(&text, &place(file))
    }

    /// Validates `text` as the contents of `file`.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigError> {
        file::parse(text, file)
    }

    /// Reads the service accounts file, if one is configured.
    pub fn load_service_accounts(&self) -> Result<Option<service_accounts::Settings>, ConfigError> {
        let load = |file: &Path| {
            service_accounts::Settings::load(file).map_err(|problem| {
                self.invalid_value("trust.service_accounts", format!("{file:?}"), problem)
            })
        };
        self.service_accounts.as_deref().map(load).transpose()
    }

    /// Returns this node's entry in `members`.
    pub fn own(&self) -> &MemberConfig {
        self.members.iter().find(|member| member.id == self.id).expect("parse requires it")
    }

    fn invalid_value(
        &self,
        key: &str,
        value: impl fmt::Display,
        rule: impl Into<String>,
    ) -> ConfigError {
        ConfigError::Value {
            file: self.file.clone(),
            key: key.to_owned(),
            value: value.to_string(),
            rule: rule.into(),
        }
    }
}
