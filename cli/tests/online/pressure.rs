//! A server that is pressed for what its machine gives it.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use devcluster::{Server, health};

use super::caller::eventually;
use super::cluster::Cluster;
use super::servers::until_logged;

/// Connections of strangers, more than there are descriptors for.
const STRANGERS: usize = 60;
/// Descriptors left when they come.
const LEFT: usize = 12;

/// Strangers take the last descriptors of a node and of a balancer. Neither ends, seats
/// are served meanwhile, and when the strangers are gone both take callers in again.
#[test]
fn a_server_without_descriptors_waits_until_some_are_free() {
    let cluster = Cluster::alone();
    cluster.license("pressed", 5);
    let pressed = [Server::Node(3), Server::Balancer(1)];
    let ports = pressed.map(|server| {
        let servers = cluster.servers();
        let process = servers.running().find(|process| process.server() == server);
        let pid = process.expect("it runs").pid().to_string();
        let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("its descriptors").count();
        let limit = format!("--nofile={}", open + LEFT);
        let limited = Command::new("prlimit").args(["--pid", &pid, &limit]).status();
        assert!(limited.is_ok_and(|status| status.success()), "{server} is limited");
        servers.ports().client(server)
    });
    let call = |port| TcpStream::connect(("127.0.0.1", port));
    let strangers: Vec<_> = ports.iter().flat_map(|port| [*port; STRANGERS]).map(call).collect();
    for server in pressed {
        until_logged(&cluster, server, "Too many open files");
    }
    eventually("a seat is served meanwhile", || {
        let taken = cluster.caller().run(&["acquire", "pressed", "--ttl", "2s"]);
        taken.status.success().then_some(())
    });
    drop(strangers);
    for server in pressed {
        let port = cluster.servers().ports().health(server);
        let is_ready = || {
            let page = cluster.block_on(health::get(port, "/readyz"))?;
            (page.status == 200).then_some(())
        };
        eventually("it takes callers in again", is_ready);
    }
    assert!(cluster.servers().deaths().is_empty(), "somebody died of it");
}

/// Clients must not get the descriptors that a node needs for its storage.
#[test]
fn a_low_limit_on_open_files_is_reported_and_lowers_the_connection_limit() {
    let cluster = Cluster::alone();
    // At its limit, a node closes idle connections, and a balancer new ones.
    for (server, verb, fit, label) in [
        (Server::Node(3), "node", 200, "outcome=\"evicted\""),
        (Server::Balancer(1), "balancer", 136, "reason=\"limit\""),
    ] {
        cluster.stop(server);
        let config = cluster.servers().layout().config(server);
        let limited = cluster.caller().through(["prlimit".into(), "--nofile=64:400".into()]);
        let mut running = limited.start(&[verb, "--config", config.to_str().expect("UTF-8")]);
        running.until_said(&format!("400 open files allows {fit} of the 20000 connections"));
        let ports = *cluster.servers().ports();
        let metrics = || cluster.block_on(health::get(ports.health(server), "/metrics"));
        eventually("it listens", metrics);
        let call = |_| TcpStream::connect(("127.0.0.1", ports.client(server)));
        let _callers: Vec<_> = (0..fit + 10).map(call).collect();
        eventually("the limit is enforced", || {
            let page = metrics()?.body;
            page.lines().any(|it| it.contains(label) && !it.ends_with(" 0")).then_some(())
        });
    }
}
