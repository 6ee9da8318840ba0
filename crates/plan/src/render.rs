//! The files of each host. The installer fills in `@ROOT@`, `@USER@` and `@INTERFACE@`.

use std::net::SocketAddr;
use std::path::Path;

use common::failure::Failure;

use crate::bundle::{self, Bundle, Manifest, Role};
use crate::certificates::Signed;
use crate::recovery::Recovery;
use crate::spec::{Host, Port, Spec};

const HEADER: &str =
    "# Written by `trine cluster plan`. `trine cluster install` preserves local edits.";

pub(crate) fn node(spec: &Spec, id: u64, host: &Host, own: &Signed, recovery: &Recovery) -> Bundle {
    let [client, peer, health] =
        [Port::Client, Port::Peer, Port::NodeHealth].map(|port| spec.socket(host, port));
    let mut members = node_tables(spec, "members", "peer", Port::Peer);
    let act = spec.history.act.or(spec.origin.as_ref().map(|origin| origin.act));
    let act = act.map(|act| format!("act = {act}\n")).unwrap_or_default();
    if let Some((origin, source)) = spec.origin.as_ref().zip(spec.source) {
        for (id, port) in origin.nodes.into_iter().zip(origin.peer_ports) {
            let (client, peer) = (&origin.address, SocketAddr::new(source, port));
            members +=
                &format!("\n[[replaces]]\nid = {id}\nclient = \"{client}\"\npeer = \"{peer}\"\n");
        }
    }
    // A single server that has grown is one more balancer.
    let trusted = spec.balancers.iter().map(|host| host.address).chain(spec.source);
    let trusted = trusted.map(|address| format!("\"{address}\"")).collect::<Vec<_>>().join(", ");
    let roots = if spec.vendor_root.is_empty() { "" } else { "\"trust/vendor.root\"" };
    let recipients = &recovery.recipients;
    let mut sync = String::new();
    if !spec.sync.is_default() {
        let (enabled, kinds) = (spec.sync.enabled, serde_json::json!(spec.sync.send_reports));
        sync = format!("\n[sync]\nenabled = {enabled}\nsend_reports = {kinds}\n");
    }
    let config = format!(
        r#"{HEADER}
id = {id}
data = "@ROOT@/var/lib/trine/node"
{act}
[listen]
client = "{client}"
peer = "{peer}"
health = "{health}"
{members}
[tls]
ca = "tls/ca.pem"
cert = "tls/node.pem"
key = "tls/node.key"

[proxy]
trusted = [{trusted}]

[trust]
vendor_roots = [{roots}]

[backup]
recipients = {recipients:?}
plan = "plan.encrypted"
{sync}"#
    );
    let files = [
        (bundle::NODE_CONFIG, config.as_str()),
        (bundle::NODE_UNIT, include_str!("../files/trine-node.service")),
        (bundle::CA, &own.ca),
        (bundle::CERTIFICATE, &own.certificate),
        (bundle::KEY, &own.key),
        (bundle::VENDOR_ROOT, &spec.vendor_root),
    ];
    let mut packed = pack(Manifest::new(spec, Role::Node, id, host), &files);
    packed.files.extend(recovery.plan.clone().map(|text| (bundle::PLAN.to_owned(), text)));
    packed
}

pub(crate) fn balancer(
    spec: &Spec,
    number: u64,
    host: &Host,
    peer: &Host,
) -> Result<Bundle, Failure> {
    let Spec { port, prefix, router_id, .. } = spec;
    let virtual_ip =
        spec.virtual_ip.as_ref().ok_or_else(|| Failure::usage("--virtual-ip is missing"))?;
    let (address, peer, virtual_ip) = (host.address, peer.address, virtual_ip.address);
    let any = if address.is_ipv4() { "0.0.0.0" } else { "[::]" };
    let health = spec.socket(host, Port::BalancerHealth);
    let nodes = node_tables(spec, "nodes", "health", Port::NodeHealth);
    let config = format!(
        r#"{HEADER}
listen = "{any}:{port}"
health = "{health}"
source = "{address}"
{nodes}
[keepalived]
virtual_ip = "{virtual_ip}/{prefix}"
interface = "@INTERFACE@"
router = {router_id}
address = "{address}"
peer = "{peer}"
user = "@USER@"
track_file = "/run/trine/balancer.weight"
notify_fifo = "/run/trine/keepalived.fifo"
"#
    );
    let parsed = balancer::config::Config::parse(&config).map_err(Failure::usage)?;
    let pair = parsed.keepalived.expect("the template has a [keepalived] table");
    let path = Path::new("@ROOT@").join(bundle::BALANCER_CONFIG);
    let keepalived = pair.render(Path::new(bundle::PROGRAM), &path);
    // Only after parsing, which requires absolute paths.
    let [config, keepalived] =
        [config, keepalived].map(|text| text.replace("/run/", "@ROOT@/run/"));
    let files = [
        (bundle::BALANCER_CONFIG, config.as_str()),
        (bundle::BALANCER_UNIT, include_str!("../files/trine-balancer.service")),
        (bundle::KEEPALIVED, &keepalived),
        (bundle::KEEPALIVED_UNIT, include_str!("../files/keepalived.conf")),
        (bundle::SYSCTL, include_str!("../files/sysctl.conf")),
    ];
    Ok(pack(Manifest::new(spec, Role::Balancer, number, host), &files))
}

/// The target groups of Prometheus's file-based discovery, with the labels that the alerts use.
pub(crate) fn scrape_targets(spec: &Spec) -> Vec<serde_json::Value> {
    // The plan's id outlasts replacements and restores.
    let cluster = format!("trine-{:.8}", spec.id);
    let jobs = [
        ("trine-node", &spec.nodes[..], Port::NodeHealth),
        ("trine-balancer", &spec.balancers[..], Port::BalancerHealth),
    ];
    let group = |(job, hosts, port): (&str, &[Host], Port)| {
        let targets: Vec<_> = hosts.iter().map(|host| spec.socket(host, port)).collect();
        serde_json::json!({ "targets": targets, "labels": { "job": job, "cluster": cluster } })
    };
    jobs.into_iter().filter(|(_, hosts, _)| !hosts.is_empty()).map(group).collect()
}

/// A table for each node, with its id, its client listener and one more.
fn node_tables(spec: &Spec, table: &str, key: &str, port: Port) -> String {
    let one = |(id, host): (u64, &Host)| {
        let (client, other) = (spec.socket(host, Port::Client), spec.socket(host, port));
        format!("\n[[{table}]]\nid = {id}\nclient = \"{client}\"\n{key} = \"{other}\"\n")
    };
    spec.numbered_nodes().map(one).collect()
}

fn pack(manifest: Manifest, files: &[(&str, &str)]) -> Bundle {
    let files = files.iter().map(|&(path, text)| (path.to_owned(), text.to_owned())).collect();
    Bundle { manifest, files }
}
