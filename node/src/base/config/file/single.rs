//! The configuration of a single server's nodes: fixed paths, and optional settings.
//!
//! A *single server* is one process that runs all three nodes.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use license::product::{ActId, NodeId};
use serde::Deserialize;

use super::{Reader, one_line};
use crate::base::config::tables::{
    ContainerTable, LimitsTable, LogTable, PairTable, ProxyTable, StorageTable,
};
use crate::base::config::{Config, ConfigError, FILE_BYTES_MAX, Listen, MemberConfig, Pair, Tls};
use crate::base::engine::EngineKind;
use crate::base::raft_types::Endpoints;

/// The properties of a single server from which its nodes' configurations are derived.
#[derive(Debug)]
pub struct SingleServer<'a> {
    /// The server's directory, which holds its certificates and its nodes' data directories.
    pub dir: &'a Path,
    /// The ids of its nodes, in ascending order.
    pub nodes: [NodeId; 3],
    /// See [`Config::act`].
    pub act: Option<ActId>,
    /// The address to listen on for clients.
    pub listen: SocketAddr,
    /// The address at which clients reach the server.
    pub address: &'a str,
    /// The ports on which its nodes listen for the nodes that replace them.
    pub peer_ports: [u16; 3],
}

/// The keys of a node's file that apply to a single server.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    tls: TlsSettings,
    proxy: Option<ProxyTable>,
    storage: StorageTable,
    container: ContainerTable,
    trust: TrustSettings,
    limits: LimitsTable,
    log: LogTable,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TlsSettings {
    allow_tls12: bool,
    public: Option<PairTable>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TrustSettings {
    service_accounts: Option<PathBuf>,
}

impl SingleServer<'_> {
    /// The name of the optional settings file in the server's directory.
    pub const SETTINGS: &'static str = "settings.toml";

    /// Reads the settings. Returns each node's configuration.
    ///
    /// # Errors
    /// The settings are unreadable or invalid.
    pub fn load(&self) -> Result<[Config; 3], ConfigError> {
        let file = self.dir.join(Self::SETTINGS);
        let text = match input::read_text(&file, FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => {
                read.map_err(|source| ConfigError::Unreadable { file: file.clone(), source })?
            }
        };
        let Settings { tls, proxy, storage, container, trust, limits, log } = toml::from_str(&text)
            .map_err(|error| ConfigError::Syntax {
                file: file.clone(),
                problem: one_line(&error, &text),
            })?;
        let reader = Reader { file: &file };
        let public_certificate = reader.pair("tls.public", tls.public)?;
        let handshakes_per_second = reader.handshake_rate(limits.handshakes_per_second)?;
        let accounts = reader.optional_path("trust.service_accounts", trust.service_accounts)?;
        let tpm = container.tpm;
        let (proxies, snapshots) = (reader.proxies(proxy)?, reader.snapshots(&storage)?);
        // Three instances of RocksDB would need several times the memory.
        let engine = match storage.engine {
            None => EngineKind::Embedded,
            Some(_) => reader.engine(storage)?,
        };
        let (container, limits) = (reader.container(container)?, reader.limits(limits)?);
        let log = reader.log(log)?;
        let endpoints =
            Endpoints { peer: "in-process".to_owned(), client: self.address.to_owned() };
        let members = self.nodes.map(|id| MemberConfig { id, endpoints: endpoints.clone() });
        let config = |index: usize| {
            let (id, pki) = (self.nodes[index], self.dir.join("pki"));
            let [cert, key, chain] =
                ["pem", "key", "container.pem"].map(|end| pki.join(format!("{id}.{end}")));
            let pair = Pair { cert, key };
            let peer = SocketAddr::new(self.listen.ip(), self.peer_ports[index]);
            Config {
                file: file.clone(),
                id,
                data: self.dir.join(id.to_string()),
                act: self.act,
                // The client and health listeners belong to the server, not to its nodes.
                listen: Listen { client: self.listen, peer, health: self.listen },
                members: members.clone(),
                tls: Tls {
                    ca: pki.join("ca.pem"),
                    client: pair.clone(),
                    peer: pair,
                    container: chain,
                },
                proxies: proxies.clone(),
                engine,
                snapshots,
                container: container.clone(),
                vendor_roots: Vec::new(),
                limits,
                log,
                allow_tls12: tls.allow_tls12,
                public_certificate: public_certificate.clone(),
                service_accounts: accounts.clone(),
                handshakes_per_second,
                tpm,
                replaces: Vec::new(),
                backup_recipients: Vec::new(),
                backup_plan: None,
                sync: Default::default(),
            }
        };
        Ok(std::array::from_fn(config))
    }
}
