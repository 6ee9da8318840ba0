//! What a plan consists of, from the operator's input and the previous run.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use admin::authority::DAYS_MAX;
use admin::context::{Credential, Pair, Target};
use admin::sync::SyncArgs;
use balancer::keepalived::Cidr;
use common::failure::Failure;
use common::files;
use common::sync::SyncSettings;
use license::trust::VendorRoot;
use pki::{Identity, Role};
use serde::{Deserialize, Serialize};
use trine_client::Endpoint;

use crate::certificates::{Certificates, Subject};
use crate::growth::{Origin, PlannedNode, ServerChange};
use crate::history::History;

const NAMES_MAX: usize = 32;

/// The operator's input. What is omitted keeps its value from the previous run.
#[derive(Debug, Default)]
pub struct Inputs {
    /// Three hosts: `ADDRESS`, `NAME` or `NAME=ADDRESS`.
    pub nodes: Option<Vec<String>>,
    /// Two hosts, which may be nodes too. A plan without them has no virtual IP.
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
    /// How long certificates last.
    pub days: Option<u32>,
    /// The certificates of an external CA.
    pub ca: Option<PathBuf>,
    /// What changes about the single server that the plan grows from.
    pub server: ServerChange,
    /// What changes about the leader's sync with portals.
    pub sync: SyncArgs,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Host {
    pub(crate) name: Option<String>,
    pub(crate) address: IpAddr,
}

impl Host {
    /// Its name, else its address.
    pub(crate) fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.address.to_string())
    }

    pub(crate) fn resolve(text: &str, usable: impl Fn(&IpAddr) -> bool) -> Result<Self, Failure> {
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

/// A listener.
#[derive(Clone, Copy)]
pub(crate) enum Port {
    /// A balancer's, for clients.
    Balancer,
    /// A node's, for clients.
    Client,
    Peer,
    NodeHealth,
    BalancerHealth,
}

/// The contents of `plan.json`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Tells this plan's bundles from those of another with the same hosts and CA.
    pub(crate) id: String,
    pub(crate) nodes: [Host; 3],
    /// Two with a virtual IP, else none.
    pub(crate) balancers: Vec<Host>,
    pub(crate) virtual_ip: Option<Host>,
    pub(crate) prefix: u8,
    pub(crate) names: Vec<String>,
    pub(crate) port: u16,
    pub(crate) router_id: u8,
    pub(crate) operator: String,
    pub(crate) application: String,
    /// How long certificates last; `None` for as long as the CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    days: Option<u32>,
    /// In the text form.
    pub(crate) vendor_root: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Origin>,
    /// The origin's address as the nodes see it, until it is retired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<IpAddr>,
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub(crate) history: History,
    #[serde(default, skip_serializing_if = "SyncSettings::is_default")]
    pub(crate) sync: SyncSettings,
}

impl Spec {
    pub(crate) fn new(inputs: Inputs, old: Option<&Self>, new_id: String) -> Result<Self, Failure> {
        let server = inputs.server;
        let old_or = |flag: &str| {
            old.ok_or_else(|| {
                Failure::usage(format!("{flag} is missing"))
                    .next("a new plan needs --nodes and --vendor-root")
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
            Some(text) => virtual_ip(text).map(|(host, prefix)| (Some(host), prefix))?,
            None => old.map_or((None, 0), |old| (old.virtual_ip.clone(), old.prefix)),
        };
        let last_byte = virtual_ip.as_ref().map_or(0, |host| match host.address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        });
        let mut spec = Self {
            id: old.map_or(new_id, |old| old.id.clone()),
            nodes: match &inputs.nodes {
                Some(list) => {
                    let given = hosts("--nodes", list, virtual_ip.as_ref())?;
                    old.map_or(Ok(given.clone()), |old| old.in_order(given))?
                }
                None => old_or("--nodes")?.nodes.clone(),
            },
            balancers: match &inputs.balancers {
                Some(list) => hosts::<2>("--balancers", list, virtual_ip.as_ref())?.into(),
                None => old.map(|old| old.balancers.clone()).unwrap_or_default(),
            },
            history: old.map(|old| old.history.clone()).unwrap_or_default(),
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
                .or(old.map(|old| old.router_id).filter(|id| *id > 0))
                .unwrap_or(last_byte.max(inputs.virtual_ip.is_some().into())),
            operator: inputs
                .operator
                .or(old.map(|old| old.operator.clone()))
                .unwrap_or("admin".into()),
            application: inputs
                .application
                .or(old.map(|old| old.application.clone()))
                .unwrap_or("app".into()),
            days: inputs.days.or(old.and_then(|old| old.days)).filter(|days| *days < DAYS_MAX),
            origin,
            source: old
                .and_then(|old| old.source)
                .filter(|_| !matches!(server, ServerChange::Retired)),
            sync: inputs.sync.applied_to(match (old, &server) {
                (Some(old), _) => old.sync.clone(),
                (None, ServerChange::From(origin)) => origin.sync.clone(),
                (None, _) => SyncSettings::default(),
            }),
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

    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.names.len() > NAMES_MAX {
            return Err(Failure::usage(format!("--san takes at most {NAMES_MAX} names")));
        }
        let port_max = 65_532 - u16::from(self.shares_hosts());
        if !(1024..=port_max).contains(&self.port) {
            return Err(Failure::usage(format!("--port must be from 1024 to {port_max}")));
        }
        if self.balancers.len() != if self.virtual_ip.is_some() { 2 } else { 0 } {
            return Err(Failure::usage("--balancers and --virtual-ip go together")
                .next("give both, or neither for three nodes that clients list"));
        }
        let first = self.virtual_ip.as_ref().unwrap_or(&self.nodes[0]).address;
        let servers = [("node", &self.nodes[..]), ("balancer", &self.balancers)];
        let servers = servers.into_iter().flat_map(|(role, hosts)| {
            hosts.iter().chain(&self.virtual_ip).map(move |host| (role, host.address))
        });
        let mut seen = BTreeSet::new();
        for (role, address) in servers {
            let problem = if !seen.insert((role, address)) {
                "is used twice; only a node and a balancer can share an address"
            } else if address.is_unspecified() || address.is_multicast() {
                "is not the address of a host"
            } else if address.is_ipv4() != first.is_ipv4() {
                "mixes IPv4 and IPv6; all addresses must be of one kind"
            } else if address.is_loopback() != first.is_loopback() {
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
        self.ids().into_iter().zip(&self.nodes)
    }

    pub(crate) fn has_node_at(&self, host: &Host) -> bool {
        self.nodes.iter().any(|node| node.address == host.address)
    }

    fn shares_hosts(&self) -> bool {
        self.balancers.iter().any(|host| self.has_node_at(host))
    }

    /// The hosts through which clients reach any node. A shared host is left out, so that
    /// replacing it leaves the other nodes' certificates alone.
    fn front(&self) -> impl Iterator<Item = &Host> {
        self.balancers.iter().filter(|host| !self.has_node_at(host)).chain(&self.virtual_ip)
    }

    /// The names in a node's certificate. Balancers pass TLS through, so it needs theirs.
    pub(crate) fn names_of(&self, node: &Host) -> Vec<String> {
        let hosts = std::iter::once(node).chain(self.front());
        let names = hosts.flat_map(|host| [host.name.clone(), Some(host.address.to_string())]);
        let earlier = self.origin.iter().flat_map(|origin| origin.names.clone());
        names.flatten().chain(self.names.clone()).chain(earlier).collect()
    }

    pub(crate) fn days(&self) -> u32 {
        self.days.unwrap_or(DAYS_MAX)
    }

    fn subject(&self, role: Role, name: &str, hosts: &[String]) -> Result<Subject, Failure> {
        let identity = Identity::new(role, name).map_err(Failure::usage)?;
        Ok(Subject::of(&identity, hosts)?.lasting(self.days()))
    }

    pub(crate) fn node(&self, id: u64, host: &Host) -> Result<Subject, Failure> {
        self.subject(Role::Peer, &format!("node-{id}"), &self.names_of(host))
    }

    pub(crate) fn node_subjects(&self) -> Result<Vec<Subject>, Failure> {
        self.numbered_nodes().map(|(id, host)| self.node(id, host)).collect()
    }

    pub(crate) fn operator(&self) -> Result<Subject, Failure> {
        self.subject(Role::Operator, &self.operator, &[])
    }

    pub(crate) fn application(&self) -> Result<Subject, Failure> {
        self.subject(Role::Application, &self.application, &[])
    }

    /// Every certificate that the plan needs.
    pub(crate) fn subjects(&self, certificates: &Certificates) -> Result<Vec<Subject>, Failure> {
        let mut subjects = self.node_subjects()?;
        if let Some(joining) = &self.history.joining {
            subjects.push(self.joined_by(joining)?.node(joining.id, &joining.host)?);
        }
        subjects.extend([self.operator()?, self.application()?]);
        subjects.extend((!certificates.has_ca_key()).then(Subject::enroller));
        Ok(subjects)
    }

    pub(crate) fn socket(&self, host: &Host, port: Port) -> SocketAddr {
        let offset = match port {
            // A balancer listens on all addresses of its host.
            Port::Client if self.shares_hosts() => 4,
            Port::Balancer | Port::Client => 0,
            Port::Peer => 1,
            Port::NodeHealth => 2,
            Port::BalancerHealth => 3,
        };
        SocketAddr::new(host.address, self.port + offset)
    }

    pub(crate) fn planned_node(&self, id: u64, host: &Host) -> PlannedNode {
        let [client, peer, health] =
            [Port::Client, Port::Peer, Port::NodeHealth].map(|port| self.socket(host, port));
        PlannedNode { id, client, peer, health }
    }

    /// Where clients connect: the virtual IP, else the nodes.
    pub(crate) fn entrances(&self) -> &[Host] {
        if self.virtual_ip.is_some() { self.virtual_ip.as_slice() } else { &self.nodes }
    }

    /// Where clients connect while the virtual IP does not answer: the balancers, then the nodes.
    pub(crate) fn fallbacks(&self) -> Vec<String> {
        let balancers = self.balancers.iter().map(|host| (host, Port::Balancer));
        let nodes = self.nodes.iter().map(|host| (host, Port::Client));
        let address = |(host, port): (&Host, Port)| {
            Endpoint::new(host.label(), self.socket(host, port).port()).to_string()
        };
        let all = balancers.chain(nodes).map(address);
        if self.virtual_ip.is_some() { all.collect() } else { Vec::new() }
    }

    /// The operator whose files are in `pki`, at the three nodes.
    pub(crate) fn target(&self, pki: &Path) -> Result<Target, Failure> {
        let stem = self.operator()?.stem;
        let [cert, key] = ["pem", "key"].map(|ending| pki.join(format!("{stem}.{ending}")));
        let nodes = self.nodes.iter().map(|node| endpoint(self.socket(node, Port::Client)));
        Ok(Target {
            hosts: nodes.clone().collect(),
            nodes: nodes.collect(),
            ca: crate::certificates::trusted_file(pki),
            credential: Credential::Certificate(Pair { cert, key }),
            development: None,
        })
    }
}

pub(crate) fn endpoint(socket: SocketAddr) -> Endpoint {
    Endpoint::new(socket.ip().to_string(), socket.port())
}

pub(crate) fn hosts<const N: usize>(
    flag: &str,
    list: &[String],
    like: Option<&Host>,
) -> Result<[Host; N], Failure> {
    let count = || Failure::usage(format!("{flag} takes {N} hosts, not {}", list.len()));
    if list.len() != N {
        return Err(count());
    }
    let usable = |address: &IpAddr| like.is_none_or(|it| address.is_ipv4() == it.address.is_ipv4());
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
