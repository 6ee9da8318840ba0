//! What a plan consists of, from the operator's input and the previous run.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use balancer::keepalived::Cidr;
use common::failure::Failure;
use common::files;
use license::trust::VendorRoot;
use serde::{Deserialize, Serialize};

use crate::growth::{Origin, ServerChange};

const NAMES_MAX: usize = 32;

/// The operator's input. What is omitted keeps its value from the previous run.
#[derive(Debug, Default)]
pub struct Inputs {
    /// Three hosts: `ADDRESS`, `NAME` or `NAME=ADDRESS`.
    pub nodes: Option<Vec<String>>,
    /// Two hosts.
    pub balancers: Option<Vec<String>>,
    /// A host, with an optional `/PREFIX`.
    pub virtual_ip: Option<String>,
    /// The vendor's root file.
    pub vendor_root: Option<PathBuf>,
    /// Further names for the nodes' certificates.
    pub names: Option<Vec<String>>,
    /// The first of four consecutive ports.
    pub port: Option<u16>,
    /// The VRRP router id.
    pub router_id: Option<u8>,
    /// The operator's name.
    pub operator: Option<String>,
    /// The first application's name.
    pub application: Option<String>,
    /// The certificates of an external CA.
    pub ca: Option<PathBuf>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Host {
    pub(crate) name: Option<String>,
    pub(crate) address: IpAddr,
}

impl Host {
    fn resolve(text: &str, usable: impl Fn(&IpAddr) -> bool) -> Result<Self, Failure> {
        let text = text.trim();
        let invalid = |why: &str| {
            Failure::usage(format!("the host {text:?} {why}"))
                .next("write ADDRESS, NAME or NAME=ADDRESS, without a port")
        };
        if let Ok(address) = text.parse() {
            return Ok(Self { name: None, address });
        }
        if let Some((name, address)) = text.split_once('=') {
            let address = address.parse().map_err(|_| invalid("has no valid IP address"))?;
            return Ok(Self { name: Some(name.to_owned()), address });
        }
        pki::ServerName::try_from(text).map_err(|_| invalid("is not an address or a DNS name"))?;
        let found = (text, 0).to_socket_addrs().map_err(|_| invalid("does not resolve"))?;
        let mut found: BTreeSet<_> = found.map(|socket| socket.ip()).filter(usable).collect();
        if found.iter().any(IpAddr::is_ipv4) {
            found.retain(IpAddr::is_ipv4);
        }
        match (found.pop_first(), found.len()) {
            (Some(address), 0) => Ok(Self { name: Some(text.to_owned()), address }),
            _ => Err(invalid("does not resolve to exactly one usable address")),
        }
    }
}

/// A listener, as its offset from the plan's first port.
#[derive(Clone, Copy)]
pub(crate) enum Port {
    Client,
    Peer,
    NodeHealth,
    BalancerHealth,
}

/// The contents of `plan.json`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Tells this plan's bundles from those of another with the same hosts and CA.
    pub(crate) id: String,
    pub(crate) nodes: [Host; 3],
    pub(crate) balancers: [Host; 2],
    pub(crate) virtual_ip: Host,
    pub(crate) prefix: u8,
    pub(crate) names: Vec<String>,
    pub(crate) port: u16,
    pub(crate) router_id: u8,
    pub(crate) operator: String,
    pub(crate) application: String,
    /// In the text form.
    pub(crate) vendor_root: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Origin>,
    /// The origin's address as the nodes see it, until it is retired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<IpAddr>,
}

impl Spec {
    pub(crate) fn new(
        inputs: Inputs,
        server: ServerChange,
        old: Option<&Self>,
        new_id: String,
    ) -> Result<Self, Failure> {
        let old_or = |flag: &str| {
            old.ok_or_else(|| {
                Failure::usage(format!("{flag} is missing"))
                    .next("a new plan needs --nodes, --balancers, --virtual-ip and --vendor-root")
            })
        };
        let known = old.and_then(|old| old.origin.as_ref());
        if let ServerChange::From(origin) = &server
            && old.is_some()
            && known.is_none_or(|known| known.cluster != origin.cluster)
        {
            return Err(
                Failure::usage("this plan is for another cluster").next("use another --dir")
            );
        }
        let origin = match &server {
            ServerChange::From(origin) => Some((**origin).clone()),
            _ => known.cloned(),
        };
        let (virtual_ip, prefix) = match &inputs.virtual_ip {
            Some(text) => virtual_ip(text)?,
            None => old_or("--virtual-ip").map(|old| (old.virtual_ip.clone(), old.prefix))?,
        };
        let last_byte = match virtual_ip.address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        let mut spec = Self {
            id: old.map_or(new_id, |old| old.id.clone()),
            nodes: match &inputs.nodes {
                Some(list) => hosts("--nodes", list, &virtual_ip)?,
                None => old_or("--nodes")?.nodes.clone(),
            },
            balancers: match &inputs.balancers {
                Some(list) => hosts("--balancers", list, &virtual_ip)?,
                None => old_or("--balancers")?.balancers.clone(),
            },
            vendor_root: match &inputs.vendor_root {
                Some(path) => {
                    let root = files::read("vendor root", path, 1 << 16)?;
                    VendorRoot::decode(&root)
                        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
                    input::to_armor(&root)
                }
                // The server's ledger has its vendors.
                None if origin.is_some() => String::new(),
                None => old_or("--vendor-root")?.vendor_root.clone(),
            },
            virtual_ip,
            prefix,
            names: inputs.names.or(old.map(|old| old.names.clone())).unwrap_or_default(),
            port: inputs.port.or(old.map(|old| old.port)).unwrap_or(wire::CLIENT_PORT),
            router_id: inputs
                .router_id
                .or(old.map(|old| old.router_id))
                .unwrap_or(last_byte.max(1)),
            operator: inputs
                .operator
                .or(old.map(|old| old.operator.clone()))
                .unwrap_or("admin".into()),
            application: inputs
                .application
                .or(old.map(|old| old.application.clone()))
                .unwrap_or("app".into()),
            origin,
            source: old
                .and_then(|old| old.source)
                .filter(|_| !matches!(server, ServerChange::Retired)),
        };
        spec.check()?;
        if let ServerChange::From(origin) = server {
            let source = origin.source(spec.socket(&spec.nodes[0], Port::Peer))?;
            if spec.nodes.iter().any(|node| node.address == source) {
                return Err(Failure::usage(format!("{source} is the single server's own address"))
                    .next("name three other machines; this one can replace a node later"));
            }
            spec.source = Some(source);
        }
        Ok(spec)
    }

    fn check(&self) -> Result<(), Failure> {
        if self.names.len() > NAMES_MAX {
            return Err(Failure::usage(format!("--san takes at most {NAMES_MAX} names")));
        }
        if !(1024..=65_532).contains(&self.port) {
            return Err(Failure::usage("--port must be from 1024 to 65532"));
        }
        let shared = self.virtual_ip.address;
        let mut seen = BTreeSet::new();
        for Host { address, .. } in self.nodes.iter().chain(self.front()) {
            let problem = if !seen.insert(address) {
                "is used twice; the five hosts and the virtual IP need an address each"
            } else if address.is_unspecified() || address.is_multicast() {
                "is not the address of a host"
            } else if address.is_ipv4() != shared.is_ipv4() {
                "and the virtual IP must both be IPv4 or both IPv6"
            } else if address.is_loopback() != shared.is_loopback() {
                "mixes loopback with other addresses; write the host as NAME=ADDRESS"
            } else {
                continue;
            };
            return Err(Failure::usage(format!("{address} {problem}")));
        }
        Ok(())
    }

    /// The nodes with their ids.
    pub(crate) fn numbered_nodes(&self) -> impl Iterator<Item = (u64, &Host)> {
        (self.origin.as_ref().map_or(1, |origin| origin.first_node)..).zip(&self.nodes)
    }

    /// The hosts through which clients reach any node.
    fn front(&self) -> impl Iterator<Item = &Host> {
        self.balancers.iter().chain([&self.virtual_ip])
    }

    /// The names in a node's certificate. Balancers pass TLS through, so it needs theirs.
    pub(crate) fn names_of(&self, node: &Host) -> Vec<String> {
        let hosts = std::iter::once(node).chain(self.front());
        let names = hosts.flat_map(|host| [host.name.clone(), Some(host.address.to_string())]);
        let earlier = self.origin.iter().flat_map(|origin| origin.names.clone());
        names.flatten().chain(self.names.clone()).chain(earlier).collect()
    }

    pub(crate) fn socket(&self, host: &Host, port: Port) -> SocketAddr {
        SocketAddr::new(host.address, self.port + port as u16)
    }

    /// Where clients connect.
    pub(crate) fn endpoint(&self) -> String {
        self.socket(&self.virtual_ip, Port::Client).to_string()
    }
}

fn hosts<const N: usize>(flag: &str, list: &[String], like: &Host) -> Result<[Host; N], Failure> {
    let count = || Failure::usage(format!("{flag} takes {N} hosts, not {}", list.len()));
    if list.len() != N {
        return Err(count());
    }
    let usable = |address: &IpAddr| address.is_ipv4() == like.address.is_ipv4();
    let hosts: Result<Vec<_>, _> = list.iter().map(|text| Host::resolve(text, usable)).collect();
    hosts?.try_into().map_err(|_| count())
}

fn virtual_ip(text: &str) -> Result<(Host, u8), Failure> {
    let (host, prefix) = text.split_once('/').unzip();
    let host = Host::resolve(host.unwrap_or(text), |_| true)?;
    let prefix = prefix.unwrap_or(if host.address.is_ipv4() { "32" } else { "128" });
    let cidr: Cidr = format!("{}/{prefix}", host.address).parse().map_err(|()| {
        Failure::usage(format!("--virtual-ip {text:?} has an invalid prefix length"))
    })?;
    Ok((host, cidr.prefix))
}
