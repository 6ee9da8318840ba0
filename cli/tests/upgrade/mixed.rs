//! Raft between the two builds: elections, leadership transfers and snapshots, in both directions.

use std::fs;

use devcluster::Server;
use trine_client::Endpoint;
use wire::v1::NodeStatusReply;

use crate::caller::{PATIENCE, eventually};
use crate::cluster::{Cluster, exclude_other_failovers, trine};
use crate::load::Load;
use crate::released;
use crate::rolling::{replace_build, same_hashes};

/// The node whose build differs from that of nodes 1 and 2.
const ODD: u8 = 3;

/// A busy machine can make a transfer slow, which shows nothing either way.
const SLOW_TRANSFERS_MAX: usize = 5;

/// What a leader logs each time that it asks a node to take over.
const ASKED: &str = "transferring leadership";

/// Runs `check` with [`ODD`] on this build, and then with only [`ODD`] on the release.
fn in_both_mixes(check: impl Fn(&Mixed)) {
    exclude_other_failovers();
    let cluster = released::cluster();
    cluster.license("work", Load::SEATS + 1);
    for odd_is_released in [false, true] {
        let mixed = Mixed { cluster: &cluster, odd_is_released };
        let replaced: &[u8] = if odd_is_released { &[1, 2, ODD] } else { &[ODD] };
        for node in replaced {
            replace_build(&cluster, Server::Node(*node), mixed.program(*node));
        }
        println!("versions: {:?}", [1, 2, ODD].map(|node| mixed.status(node).version));
        check(&mixed);
        mixed.assert_serves();
        same_hashes(&cluster);
    }
}

struct Mixed<'a> {
    cluster: &'a Cluster,
    odd_is_released: bool,
}

impl Mixed<'_> {
    fn program(&self, node: u8) -> std::path::PathBuf {
        if (node == ODD) == self.odd_is_released { released::program() } else { trine() }
    }

    /// Starts a node that is down, and waits until it is ready.
    fn start(&self, node: u8) {
        let (mut servers, server) = (self.cluster.servers(), Server::Node(node));
        servers.use_program(self.program(node));
        self.cluster.block_on(async {
            servers.start(server).expect("it starts");
            servers.until_healthy(&[server], "/readyz", PATIENCE).await.expect("it is ready");
        });
    }

    fn status(&self, node: u8) -> NodeStatusReply {
        let servers = self.cluster.servers();
        let endpoint = Endpoint::new("127.0.0.1", servers.ports().client(Server::Node(node)));
        let connection = self.cluster.block_on(servers.operate()).expect("a connection");
        let operator = connection.operator().at(endpoint);
        eventually("the node's status", || self.cluster.block_on(operator.node_status()).ok())
    }

    /// The leader and its term.
    fn leader(&self) -> (Server, u64) {
        self.cluster.block_on(self.cluster.servers().leader(PATIENCE)).expect("a leader")
    }

    fn assert_serves(&self) {
        self.cluster.caller().page(&["run", "work", "--wait", "30s", "--", "true"]);
    }

    fn request_transfer(&self, to: u8) {
        self.cluster.caller().run(&["cluster", "transfer-leader", "--to", &to.to_string()]);
    }

    /// Makes `node` the leader by any means, and returns its term.
    fn make_leader(&self, node: u8) -> u64 {
        eventually("the node leads", || {
            let (leader, term) = self.leader();
            if leader == Server::Node(node) {
                return Some(term);
            }
            self.request_transfer(node);
            None
        })
    }

    fn times_asked_by(&self, node: u8) -> usize {
        let log = self.cluster.servers().layout().log(Server::Node(node));
        let log = fs::read_to_string(log).expect("its log");
        log.lines().filter(|line| line.contains(ASKED)).count()
    }

    /// A leader asks again every 150 ms until it sees a later term, which is sooner than any
    /// election timeout. So if it asked only once, the new leader did not wait for a timeout.
    fn assert_transfers(&self, from: u8, to: u8) {
        for _ in 0..=SLOW_TRANSFERS_MAX {
            let (term, before) = (self.make_leader(from), self.times_asked_by(from));
            self.request_transfer(to);
            let (after, asked) = (self.leader(), self.times_asked_by(from) - before);
            println!("node-{from} in term {term} asked {asked} times for node-{to}: {after:?}");
            if asked == 1 {
                assert_eq!(after, (Server::Node(to), term + 1), "the leader and its term");
                return;
            }
        }
        panic!("node-{to} never took over from node-{from} at the first request");
    }
}

#[test]
fn leadership_is_transferred_in_one_term_without_an_election_timeout() {
    in_both_mixes(|mixed| {
        mixed.assert_transfers(1, ODD);
        mixed.assert_transfers(ODD, 1);

        // The new leader now needs the vote of the old one, which runs the other build.
        mixed.cluster.stop(Server::Node(2));
        mixed.assert_transfers(1, ODD);
        mixed.assert_serves();
        mixed.assert_transfers(ODD, 1);
        mixed.start(2);
    });
}

/// Node 2 wins because its log is longer, and only [`ODD`] is there to vote for it.
#[test]
fn a_node_is_elected_with_the_vote_of_the_other_build() {
    in_both_mixes(|mixed| {
        mixed.cluster.stop(Server::Node(ODD));
        let term = mixed.make_leader(1);
        mixed.assert_serves();
        let killed = mixed.cluster.block_on(mixed.cluster.servers().kill(Server::Node(1)));
        killed.expect("it ends");

        mixed.start(ODD);
        let (leader, later) = mixed.leader();
        assert_eq!(leader, Server::Node(2));
        assert!(later > term, "term {later} after {term}");
        mixed.assert_serves();
        mixed.start(1);
    });
}

/// Whichever of nodes 1 and 2 leads, [`ODD`] gets its snapshot from the other build.
#[test]
fn a_node_catches_up_by_a_snapshot_of_the_other_build() {
    in_both_mixes(|mixed| {
        let cluster = mixed.cluster;
        cluster.stop(Server::Node(ODD));
        // At the default interval, the node writes no snapshot of its own during this test.
        let config = cluster.servers().layout().config(Server::Node(ODD));
        let text = fs::read_to_string(&config).expect("its configuration");
        fs::write(config, text.replace(released::SNAPSHOT_OFTEN, "")).expect("written back");

        let missed = mixed.status(1).last_log_index.max(mixed.status(2).last_log_index) + 1;
        let load = Load::start(cluster, "work");
        // After two more snapshots, both logs have been purged of that entry.
        for entries in [100, 200] {
            for node in [1, 2] {
                eventually("the next snapshot", || {
                    load.go_on("work without the third node");
                    (mixed.status(node).snapshot_index > missed + entries).then_some(())
                });
            }
        }

        mixed.start(ODD);
        eventually("the snapshot is installed", || {
            (mixed.status(ODD).snapshot_index > missed).then_some(())
        });
        same_hashes(cluster);
        mixed.make_leader(ODD);
        load.go_on("work on the state from the snapshot");
        load.finish(cluster);
    });
}
