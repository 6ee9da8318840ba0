//! The servers of `trine lmstat`: which to ask, and which are up.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::{Purpose, Target};
use admin::global::Global;
use common::failure::Failure;
use common::files;
use futures_util::future::join_all;
use trine_client::Endpoint;
use wire::v1;

const FILE_BYTES_MAX: u64 = 16 << 20;
const SERVERS_MAX: usize = 16;
const PROBE_MAX: Duration = Duration::from_secs(2);

/// One status line.
pub(super) struct Server {
    pub(super) address: Endpoint,
    pub(super) is_up: bool,
    pub(super) is_master: bool,
    /// Empty if unknown.
    pub(super) version: String,
}

/// Applies `-c`: a list of servers, a FlexNet license file, or a context or credentials file.
pub(super) fn target(global: &Global, servers: Option<&str>) -> Result<Target, Failure> {
    let mut global = global.clone();
    match servers {
        Some(file) if is_file(file) => {
            let bytes = files::read_raw("license file", Path::new(file), FILE_BYTES_MAX)?;
            match server_lines(&String::from_utf8_lossy(&input::to_utf8(&bytes))) {
                hosts if !hosts.is_empty() => global.host = Some(hosts.join(",")),
                _ => {
                    admin::context::load(Path::new(file))
                        .map_err(|failure| failure.during(&format!("{file} has no SERVER line")))?;
                    global.context = Some(file.into());
                }
            }
        }
        Some(hosts) => global.host = Some(hosts.to_owned()),
        None => {}
    }
    Target::resolve(&global, Purpose::Operator)
        .or_else(|_| Target::resolve(&global, Purpose::Application))
}

/// A missing `license.dat` is not a host name.
fn is_file(text: &str) -> bool {
    let has_extension = [".dat", ".lic", ".pem", ".toml"].iter().any(|end| text.ends_with(end));
    Path::new(text).is_file() || (has_extension && !text.contains('@'))
}

/// The addresses in lines of the form `SERVER HOST HOSTID [PORT]`.
fn server_lines(text: &str) -> Vec<String> {
    let address = |line: &str| {
        let mut words = line.trim_start_matches(input::BOM).split_whitespace();
        words.next().filter(|keyword| keyword.eq_ignore_ascii_case("SERVER"))?;
        let host = words.next().map(|host| if host == "this_host" { "localhost" } else { host })?;
        let port =
            words.skip(1).take_while(|it| !it.starts_with('#')).find_map(|it| it.parse().ok());
        Some(Endpoint::new(host, port.unwrap_or(wire::CLIENT_PORT)).to_string())
    };
    // Concatenated license files repeat their servers.
    let mut seen = BTreeSet::new();
    let all = text.split(['\n', '\r']).filter_map(address);
    all.filter(|it| seen.insert(it.clone())).take(SERVERS_MAX).collect()
}

/// The nodes, as the leader sees them.
pub(super) fn of_nodes(mut nodes: Vec<v1::Node>) -> Vec<Server> {
    // A single server's nodes have one address.
    let leader = nodes.iter().find(|node| node.leader).map(|node| node.client_address.clone());
    nodes.retain(|node| node.leader || Some(&node.client_address) != leader.as_ref());
    let server = |node: v1::Node| Server {
        address: Endpoint::parse(&node.client_address)
            .unwrap_or_else(|_| Endpoint::new(format!("node-{}", node.id), wire::CLIENT_PORT)),
        is_up: node.leader || node.alive,
        is_master: node.leader,
        version: node.version,
    };
    nodes.into_iter().map(server).collect()
}

/// Asks each server of a cluster that has just answered. An application cannot learn the
/// leader, so the first server that is up stands in for it.
pub(super) async fn probe(target: &Target) -> Vec<Server> {
    let answers = async |host: &Endpoint| {
        let alone = Target { hosts: vec![host.clone()], nodes: Vec::new(), ..target.clone() };
        let ask = async {
            Connection::to(alone)
                .await
                .ok()?
                .client
                .product_page(Default::default(), &[])
                .await
                .ok()
        };
        target.hosts.len() == 1 || matches!(tokio::time::timeout(PROBE_MAX, ask).await, Ok(Some(_)))
    };
    let up = join_all(target.hosts.iter().map(answers)).await;
    let master = up.iter().position(|is_up| *is_up);
    let servers = target.hosts.iter().enumerate().map(|(index, host)| Server {
        address: host.clone(),
        is_up: up[index],
        is_master: master == Some(index),
        version: String::new(),
    });
    servers.collect()
}
