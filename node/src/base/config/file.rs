//! Parses the configuration file, validates each key and applies the defaults.

pub(super) mod single;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ledger::limits::VENDOR_ROOTS_MAX;
use license::product::{ActId, NodeId};
use license::traits::Tolerance;

use super::tables::{
    ContainerTable, File, LimitsTable, ListenTable, LogTable, PairTable, ProxyTable, StorageTable,
    TlsTable, TrustTable,
};
use super::{
    Config, ConfigError, ContainerSeal, Format, Level, Limits, Listen, Log, MemberConfig, Network,
    Pair, Snapshots, Tls, place,
};
use crate::base::engine::EngineKind;
use crate::base::raft_types::Endpoints;

pub(super) fn parse(text: &str, file: &Path) -> Result<Config, ConfigError> {
    let read: File = toml::from_str(text).map_err(|error| ConfigError::Syntax {
        file: file.to_owned(),
        problem: one_line(&error, text),
    })?;
    Reader { file }.config(read)
}

/// Returns the TOML parser's message and line number, without its source excerpt.
fn one_line(error: &toml::de::Error, text: &str) -> String {
    let message = error.message().trim().replace('\n', ", ");
    match error.span().and_then(|span| text.get(..span.start)) {
        Some(before) => format!("line {}: {message}", before.matches('\n').count() + 1),
        None => message,
    }
}

struct Reader<'a> {
    file: &'a Path,
}

impl Reader<'_> {
    fn handshake_rate(&self, rate: Option<u64>) -> Result<NonZeroU32, ConfigError> {
        let rate = self.count("handshakes_per_second", rate, 2_000, 1..=1_000_000)?;
        Ok(NonZeroU32::new(rate).expect("its range starts at 1"))
    }

    fn optional_path(
        &self,
        key: &str,
        path: Option<PathBuf>,
    ) -> Result<Option<PathBuf>, ConfigError> {
        path.map(|path| self.path(key, path)).transpose()
    }

    /// Validates `[[replaces]]`: the nodes of the single server that this cluster replaces.
    fn replaces(&self, file: &File) -> Result<Vec<MemberConfig>, ConfigError> {
        let mut nodes = Vec::new();
        for (at, node) in file.replaces.iter().enumerate() {
            let key = |name: &str| format!("replaces[{at}].{name}");
            let mut others = file.members.iter().chain(&file.replaces[..at]);
            if at >= 3 || node.id == 0 || others.any(|other| other.id == node.id) {
                let rule = "name the single server's three nodes, each once and not in [[members]]";
                return Err(self.invalid_value(&key("id"), node.id, rule));
            }
            self.endpoint(&key("peer"), &node.peer)?;
            self.endpoint(&key("client"), &node.client)?;
            let endpoints = Endpoints { peer: node.peer.clone(), client: node.client.clone() };
            nodes.push(MemberConfig { id: NodeId(node.id), endpoints });
        }
        Ok(nodes)
    }

    fn config(&self, file: File) -> Result<Config, ConfigError> {
        let replaces = self.replaces(&file)?;
        let members = self.members(&file)?;
        let listen = self.listen(&file.listen)?;
        let data = self.path("data", file.data)?;
        let storage = file.storage.unwrap_or_default();
        let container = file.container.unwrap_or_default();
        let limits = file.limits.unwrap_or_default();
        let backup = file.backup.unwrap_or_default();
        let accounts = file.trust.service_accounts.clone();
        let config = Config {
            file: self.file.to_owned(),
            id: NodeId(file.id),
            act: file.act.map(ActId),
            listen,
            members,
            replaces,
            allow_tls12: file.tls.allow_tls12.unwrap_or(false),
            public_certificate: self.pair("tls.public", file.tls.public.clone())?,
            tls: self.tls(file.tls, &data)?,
            data,
            proxies: self.proxies(file.proxy)?,
            snapshots: self.snapshots(&storage)?,
            engine: self.engine(storage)?,
            tpm: container.tpm,
            container: self.container(container)?,
            service_accounts: self.optional_path("trust.service_accounts", accounts)?,
            vendor_roots: self.vendor_roots(file.trust, file.act.is_some())?,
            handshakes_per_second: self.handshake_rate(limits.handshakes_per_second)?,
            limits: self.limits(limits)?,
            backup_recipients: backup.recipients,
            backup_plan: self.optional_path("backup.plan", backup.plan)?,
            sync: file.sync.unwrap_or_default(),
            log: self.log(file.log.unwrap_or_default())?,
        };
        self.check_own_addresses(&config)?;
        Ok(config)
    }

    fn listen(&self, table: &ListenTable) -> Result<Listen, ConfigError> {
        let health = table.health.clone().unwrap_or(format!("127.0.0.1:{}", wire::HEALTH_PORT));
        let listen = Listen {
            client: self.socket("listen.client", &table.client)?,
            peer: self.socket("listen.peer", &table.peer)?,
            health: self.socket("listen.health", &health)?,
        };
        let named = [
            ("listen.client", listen.client),
            ("listen.peer", listen.peer),
            ("listen.health", listen.health),
        ];
        for (at, (key, address)) in named.iter().enumerate() {
            for (earlier_key, earlier) in &named[..at] {
                if address.port() != 0 && address.port() == earlier.port() {
                    let rule = format!(
                        "{earlier_key} has the same port; give each of the three listeners its own"
                    );
                    return Err(self.invalid_value(key, quoted(address), rule));
                }
            }
        }
        Ok(listen)
    }

    fn members(&self, file: &File) -> Result<[MemberConfig; 3], ConfigError> {
        let mut members = Vec::new();
        let mut taken: Vec<(String, String)> = Vec::new();
        for (at, member) in file.members.iter().enumerate() {
            let key = |name: &str| format!("members[{at}].{name}");
            if member.id == 0 {
                return Err(self.invalid_value(&key("id"), 0, "node ids begin with 1"));
            }
            if members.iter().any(|earlier: &MemberConfig| earlier.id.0 == member.id) {
                let rule = "another member has this id; every node has its own, never reused";
                return Err(self.invalid_value(&key("id"), member.id, rule));
            }
            for (name, address) in [("peer", &member.peer), ("client", &member.client)] {
                self.endpoint(&key(name), address)?;
                if let Some((other, _)) = taken.iter().find(|(_, earlier)| earlier == address) {
                    let rule = format!("{other} is the same address; each listener has its own");
                    return Err(self.invalid_value(&key(name), quoted(address), rule));
                }
                taken.push((key(name), address.clone()));
            }
            members.push(MemberConfig {
                id: NodeId(member.id),
                endpoints: Endpoints { peer: member.peer.clone(), client: member.client.clone() },
            });
        }
        members.sort_by_key(|member| member.id);
        let count = members.len();
        let members = <[MemberConfig; 3]>::try_from(members).map_err(|_| {
            let rule = "a cluster has exactly three nodes; \
                        write three [[members]] tables, the same on every node";
            self.invalid_value("members", format!("{count} tables"), rule)
        })?;
        if !members.iter().any(|member| member.id.0 == file.id) {
            let ids = members.each_ref().map(|member| member.id.0.to_string()).join(", ");
            let rule =
                format!("no [[members]] table has this id (there are {ids}); use one of them");
            return Err(self.invalid_value("id", file.id, rule));
        }
        Ok(members)
    }

    /// Checks that this node's listen addresses can accept connections to its addresses in
    /// `[[members]]`. Host names are not checked.
    fn check_own_addresses(&self, config: &Config) -> Result<(), ConfigError> {
        let own = &config.own().endpoints;
        let pairs = [
            ("peer", &own.peer, config.listen.peer),
            ("client", &own.client, config.listen.client),
        ];
        for (name, advertised, listens) in pairs {
            let Ok(advertised_socket) = advertised.parse::<SocketAddr>() else { continue };
            if listens.ip().is_loopback() && !advertised_socket.ip().is_loopback() {
                let rule = format!(
                    "it does not accept connections to {advertised}, which is this node's {name} \
                     address in [[members]]; listen on {} or on 0.0.0.0",
                    advertised_socket.ip()
                );
                return Err(self.invalid_value(&format!("listen.{name}"), quoted(listens), rule));
            }
            let same_machine = listens.ip() == advertised_socket.ip();
            if same_machine && listens.port() != 0 && listens.port() != advertised_socket.port() {
                let rule = format!(
                    "this node's {name} address in [[members]] is {advertised}, another port of \
                     the same address; make the two agree"
                );
                return Err(self.invalid_value(&format!("listen.{name}"), quoted(listens), rule));
            }
        }
        Ok(())
    }

    fn tls(&self, table: TlsTable, data: &Path) -> Result<Tls, ConfigError> {
        let client = Pair {
            cert: self.path("tls.cert", table.cert)?,
            key: self.path("tls.key", table.key)?,
        };
        let peer = self.pair("tls.peer", table.peer)?.unwrap_or_else(|| client.clone());
        let container = match table.container {
            Some(path) => self.path("tls.container", path)?,
            None => data.join("container.pem"),
        };
        Ok(Tls { ca: self.path("tls.ca", table.ca)?, client, peer, container })
    }

    fn pair(&self, name: &str, table: Option<PairTable>) -> Result<Option<Pair>, ConfigError> {
        let Some(PairTable { cert, key }) = table else { return Ok(None) };
        let cert = self.path(&format!("{name}.cert"), cert)?;
        Ok(Some(Pair { cert, key: self.path(&format!("{name}.key"), key)? }))
    }

    fn proxies(&self, table: Option<ProxyTable>) -> Result<Vec<Network>, ConfigError> {
        let trusted = table.map(|table| table.trusted).unwrap_or_default();
        let parse = |(at, text): (usize, &String)| {
            Network::parse(text).ok_or_else(|| {
                let rule = "write a network as ADDRESS/PREFIX with zeros behind the prefix, \
                            such as 10.0.0.0/8, or one address";
                self.invalid_value(&format!("proxy.trusted[{at}]"), quoted(text), rule)
            })
        };
        trusted.iter().enumerate().map(parse).collect()
    }

    fn snapshots(&self, table: &StorageTable) -> Result<Snapshots, ConfigError> {
        let Snapshots { every, log_kept } = Snapshots::default();
        let (given_every, given_kept) = (table.snapshot_every, table.log_kept);
        Ok(Snapshots {
            every: self.number("storage.snapshot_every", given_every, every, 100..=1_000_000)?,
            log_kept: self.number("storage.log_kept", given_kept, log_kept, 10..=1_000_000)?,
        })
    }

    fn engine(&self, table: StorageTable) -> Result<EngineKind, ConfigError> {
        let Some(name) = table.engine else { return Ok(EngineKind::default()) };
        let invalid = |rule: &str| self.invalid_value("storage.engine", quoted(&name), rule);
        let engine: EngineKind =
            name.parse().map_err(|_| invalid("use \"embedded\" or \"rocksdb\""))?;
        if !engine.is_built() {
            let rule = "this build has no RocksDB; use one made with --features rocksdb, or \
                        \"embedded\"";
            return Err(invalid(rule));
        }
        Ok(engine)
    }

    fn container(&self, table: ContainerTable) -> Result<ContainerSeal, ConfigError> {
        let tolerance = match table.tolerance {
            None => Tolerance::default(),
            Some(name) => Tolerance::ALL
                .into_iter()
                .find(|tolerance| tolerance.name() == name)
                .ok_or_else(|| {
                    let rule = "use \"loose\", \"medium\" or \"tight\"";
                    self.invalid_value("container.tolerance", quoted(&name), rule)
                })?,
        };
        let key_file =
            table.key_file.map(|path| self.path("container.key_file", path)).transpose()?;
        Ok(ContainerSeal { tolerance, key_file })
    }

    /// Validates `trust.vendor_roots`, which may be empty only if the node joins a formed cluster.
    fn vendor_roots(&self, table: TrustTable, joins: bool) -> Result<Vec<PathBuf>, ConfigError> {
        if table.vendor_roots.is_empty() && !joins {
            let rule = "name the trust root of at least one vendor; get the file from your license \
                        vendor";
            return Err(self.invalid_value("trust.vendor_roots", "[]", rule));
        }
        let count = table.vendor_roots.len();
        if count > VENDOR_ROOTS_MAX as usize {
            let rule = format!("a cluster trusts at most {VENDOR_ROOTS_MAX} vendors; name fewer");
            return Err(self.invalid_value("trust.vendor_roots", format!("{count} files"), rule));
        }
        let named = table.vendor_roots.into_iter().enumerate();
        named.map(|(at, path)| self.path(&format!("trust.vendor_roots[{at}]"), path)).collect()
    }

    fn limits(&self, table: LimitsTable) -> Result<Limits, ConfigError> {
        let limits = Limits {
            connections: self.count("connections", table.connections, 20_000, 1..=1_000_000)?,
            connections_per_address: self.count(
                "connections_per_address",
                table.connections_per_address,
                1_024,
                1..=1_000_000,
            )?,
            streams_per_connection: self.count(
                "streams_per_connection",
                table.streams_per_connection,
                256,
                1..=10_000,
            )?,
            in_flight: self.count("in_flight", table.in_flight, 16_384, 1..=1_000_000)?,
            request_bytes: self.count(
                "request_bytes",
                table.request_bytes,
                262_144,
                65_536..=4_194_304,
            )?,
            header_bytes: self.count("header_bytes", table.header_bytes, 16_384, 4_096..=65_536)?,
            handshake: self.millis("handshake_ms", table.handshake_ms, 5_000, 100..=60_000)?,
            header: self.millis("header_ms", table.header_ms, 5_000, 100..=60_000)?,
            drain: self.millis("drain_ms", table.drain_ms, 10_000, 0..=300_000)?,
            health_connections: self.count(
                "health_connections",
                table.health_connections,
                64,
                4..=10_000,
            )?,
        };
        if limits.connections_per_address > limits.connections
            && table.connections_per_address.is_some()
        {
            let rule = format!(
                "more than limits.connections = {}; the limit per address cannot exceed the total",
                limits.connections
            );
            let value = limits.connections_per_address;
            return Err(self.invalid_value("limits.connections_per_address", value, rule));
        }
        Ok(limits)
    }

    fn log(&self, table: LogTable) -> Result<Log, ConfigError> {
        let level = match table.level.as_deref() {
            None | Some("info") => Level::Info,
            Some("error") => Level::Error,
            Some("warn") => Level::Warn,
            Some("debug") => Level::Debug,
            Some("trace") => Level::Trace,
            Some(other) => {
                let rule = "use \"error\", \"warn\", \"info\", \"debug\" or \"trace\"";
                return Err(self.invalid_value("log.level", quoted(other), rule));
            }
        };
        let format = match table.format.as_deref() {
            None | Some("text") => Format::Text,
            Some("json") => Format::Json,
            Some(other) => {
                return Err(self.invalid_value(
                    "log.format",
                    quoted(other),
                    "use \"text\" or \"json\"",
                ));
            }
        };
        Ok(Log { level, format })
    }

    /// Like [`Self::number`], for the key `name` of the `[limits]` table.
    fn count(
        &self,
        name: &str,
        given: Option<u64>,
        default: u32,
        range: RangeInclusive<u32>,
    ) -> Result<u32, ConfigError> {
        self.number(&format!("limits.{name}"), given, default, range)
    }

    fn number(
        &self,
        key: &str,
        given: Option<u64>,
        default: u32,
        range: RangeInclusive<u32>,
    ) -> Result<u32, ConfigError> {
        let Some(given) = given else { return Ok(default) };
        u32::try_from(given).ok().filter(|value| range.contains(value)).ok_or_else(|| {
            let rule = format!("use {} to {} (default {default})", range.start(), range.end());
            self.invalid_value(key, given, rule)
        })
    }

    fn millis(
        &self,
        name: &str,
        given: Option<u64>,
        default: u32,
        range: RangeInclusive<u32>,
    ) -> Result<Duration, ConfigError> {
        self.count(name, given, default, range).map(|ms| Duration::from_millis(u64::from(ms)))
    }

    fn socket(&self, key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
        text.parse().map_err(|_| {
            let rule = "write the IP address to listen on and a port, such as 0.0.0.0:22450";
            self.invalid_value(key, quoted(text), rule)
        })
    }

    fn endpoint(&self, key: &str, text: &str) -> Result<(), ConfigError> {
        let host_and_port = text.rsplit_once(':');
        let well_formed = host_and_port.is_some_and(|(host, port)| {
            let plain = host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'));
            let bracketed = text.parse::<std::net::SocketAddrV6>().is_ok();
            let named = !host.is_empty() && plain;
            (named || bracketed) && port.parse::<u16>().is_ok_and(|port| port != 0)
        });
        if !well_formed {
            let rule = "write the name or address that others reach this member by, and the \
                        port, such as node1.example.net:22450 or [fd00::1]:22450";
            return Err(self.invalid_value(key, quoted(text), rule));
        }
        let host = host_and_port.map(|(host, _)| host).unwrap_or_default();
        if host
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: std::net::IpAddr| ip.is_unspecified())
        {
            let rule = "that is an address to listen on, not one that others can reach";
            return Err(self.invalid_value(key, quoted(text), rule));
        }
        Ok(())
    }

    fn path(&self, key: &str, path: PathBuf) -> Result<PathBuf, ConfigError> {
        if path.as_os_str().is_empty() {
            return Err(self.invalid_value(
                key,
                "\"\"",
                "name a path; a relative one starts at this file",
            ));
        }
        Ok(place(&self.file.parent().unwrap_or(Path::new("")).join(path)))
    }

    fn invalid_value(
        &self,
        key: &str,
        value: impl std::fmt::Display,
        rule: impl Into<String>,
    ) -> ConfigError {
        ConfigError::Value {
            file: self.file.to_owned(),
            key: key.to_owned(),
            value: value.to_string(),
            rule: rule.into(),
        }
    }
}

fn quoted(value: impl std::fmt::Display) -> String {
    format!("{:?}", value.to_string().chars().take(120).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../../../deploy/node.example.toml");

    /// The example file contains every key, with a comment above it.
    #[test]
    fn the_example_explains_every_key() {
        parse(EXAMPLE, Path::new("/etc/trine/node.toml")).expect("the example is valid");
        // Uncomment the optional keys that the example leaves disabled.
        let all = EXAMPLE.replace("\n# act = ", "\nact = ");
        let all = all.replace("\n# key_file = ", "\nkey_file = ");
        let all = all.replace("\n# tpm = ", "\ntpm = ");
        let all = all.replace("\n# service_accounts = ", "\nservice_accounts = ");
        let all = all.replace("\n# plan = ", "\nplan = ");
        let all = all.replace("\n# [tls.public]", "\n[tls.public]");
        let all = all.replace("\n# cert = ", "\ncert = ").replace("\n# key = ", "\nkey = ");
        let file: File = toml::from_str(&all).expect("the example parses");
        parse(&all, Path::new("/etc/trine/node.toml")).expect("it is valid with all optional keys");
        let mut keys = Vec::new();
        leaves(&serde_json::to_value(&file).expect("plain values"), "", &mut keys);
        assert!(keys.len() >= 30, "{keys:?}");
        for key in keys {
            let lines: Vec<&str> = all.lines().collect();
            let explained = lines.windows(2).any(|pair| {
                let is_comment = |line: &str| line.trim_start().starts_with('#');
                let sets = pair[1].split('=').next().is_some_and(|left| left.trim() == key);
                sets && is_comment(pair[0])
            });
            assert!(explained, "deploy/node.example.toml does not explain `{key}`");
        }
    }

    /// Collects the last component of every key. Panics on null, which is an absent optional key.
    fn leaves(value: &serde_json::Value, key: &str, keys: &mut Vec<String>) {
        match value {
            serde_json::Value::Null => panic!("the example leaves `{key}` out"),
            serde_json::Value::Object(table) => {
                table.iter().for_each(|(key, value)| leaves(value, key, keys));
            }
            serde_json::Value::Array(values) if values.iter().all(|value| value.is_object()) => {
                values.iter().for_each(|value| leaves(value, key, keys));
            }
            _ => keys.push(key.to_owned()),
        }
    }
}
