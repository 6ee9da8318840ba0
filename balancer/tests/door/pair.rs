//! Tests of the balancer's communication with a fake keepalived.

use std::io;
use std::sync::{Arc, Mutex};

use balancer::keepalived::AWAY;
use balancer::pair::Pair;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::stage::{Door, FakeNode, eventually};
use super::{OBSERVATION_PERIOD, set_reports, three_nodes};

const PAIR: &str = r#"
    notice_ms = 60000
    [keepalived]
    virtual_ip = "127.0.0.1/8"
    interface = "eth0"
    router = 51
    address = "127.0.0.11"
    peer = "127.0.0.12"
"#;

struct FakeKeepalived {
    fifo: DuplexStream,
    /// The weights that the balancer has written, oldest first.
    weights: Arc<Mutex<Vec<i32>>>,
    /// The other balancer's client port.
    peer: AbortOnDropHandle<()>,
}

impl FakeKeepalived {
    async fn start(nodes: &[FakeNode]) -> (Self, Door) {
        Self::start_with(nodes, PAIR).await
    }

    async fn start_with(nodes: &[FakeNode], settings: &str) -> (Self, Door) {
        let (fifo, notices) = tokio::io::duplex(1_024);
        let weights = Arc::new(Mutex::new(Vec::new()));
        let track = weights.clone();
        let tell = move |weight| {
            track.lock().expect("lock").push(weight);
            io::Result::Ok(())
        };
        let pair = Pair { notices: Box::new(notices), tell: Box::new(tell) };
        let balancer = Door::open_with(nodes, settings, Some(pair)).await;
        let port =
            TcpListener::bind(("127.0.0.12", balancer.address().port())).await.expect("free");
        let peer = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((mut stream, _)) = port.accept().await {
                dial::probe::answer(&mut stream).await;
            }
        }));
        (Self { fifo, weights, peer }, balancer)
    }

    async fn notify(&mut self, line: &str) {
        self.fifo.write_all(line.as_bytes()).await.expect("an open FIFO");
    }

    async fn wait_for_weight(&self, weight: i32) {
        eventually(async || self.weights.lock().expect("lock").last() == Some(&weight)).await;
    }
}

#[tokio::test]
async fn the_weight_follows_the_number_of_reachable_nodes() {
    let nodes = three_nodes().await;
    let (keepalived, _balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.wait_for_weight(-60).await;
    set_reports(&nodes, 7, Some(1), true);
    keepalived.wait_for_weight(0).await;
    nodes[2].set_raw_report("no JSON");
    keepalived.wait_for_weight(-20).await;
}

#[tokio::test]
async fn a_balancer_that_reaches_no_client_port_gives_up_the_virtual_ip() {
    let nodes = three_nodes().await;
    set_reports(&nodes, 7, Some(1), true);
    let (keepalived, balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.wait_for_weight(0).await;
    nodes[0].set_hanging(true);
    eventually(async || balancer.get("/status").await.1.contains("no answer in time")).await;
    tokio::time::sleep(OBSERVATION_PERIOD).await;
    assert_eq!(keepalived.weights.lock().expect("lock").last(), Some(&0), "two others serve");
    nodes.iter().for_each(|node| node.set_hanging(true));
    keepalived.wait_for_weight(-60).await;
}

#[tokio::test]
async fn a_balancer_claims_the_virtual_ip_while_the_others_client_port_is_closed() {
    let nodes = three_nodes().await;
    set_reports(&nodes, 7, Some(1), true);
    let (keepalived, balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.wait_for_weight(0).await;
    keepalived.peer.abort();
    keepalived.wait_for_weight(40).await;
    assert_eq!(balancer.metric(r#"peer_up{peer="127.0.0.12"}"#).await, 0.0);
}

#[tokio::test]
async fn a_keepalived_that_has_lost_its_interface_counts_as_faulty() {
    let nodes = three_nodes().await;
    let (mut keepalived, balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.notify("INSTANCE \"trine\" BACKUP 150\n").await;
    eventually(async || balancer.metric(r#"vrrp{standing="backup"}"#).await == 1.0).await;
    balancer.get("/livez?holds_ip=false&stale_interface").await;
    assert_eq!(balancer.metric(r#"vrrp{standing="fault"}"#).await, 1.0);
    balancer.get("/livez?holds_ip=false").await;
    assert_eq!(balancer.metric(r#"vrrp{standing="backup"}"#).await, 1.0);
}

#[tokio::test]
async fn a_keepalived_that_hangs_before_its_first_check_counts_as_down() {
    let nodes = three_nodes().await;
    let (mut keepalived, balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.notify("INSTANCE \"trine\" BACKUP 150\n").await;
    eventually(async || balancer.metric(r#"vrrp{standing="backup"}"#).await == 1.0).await;
    eventually(async || balancer.metric(r#"vrrp{standing="unknown"}"#).await == 1.0).await;
}

#[tokio::test]
async fn status_and_metrics_show_the_vrrp_state_from_keepalived() {
    let nodes = three_nodes().await;
    set_reports(&nodes, 7, Some(1), true);
    let (mut keepalived, balancer) = FakeKeepalived::start(&nodes).await;
    assert!(balancer.get("/status").await.1.contains(r#""standing":"unknown""#));
    // A line may come in two pieces.
    keepalived.notify("INSTANCE \"trine\" MAS").await;
    tokio::time::sleep(OBSERVATION_PERIOD).await;
    keepalived.notify("TER 150\n").await;
    eventually(async || balancer.metric(r#"vrrp{standing="master"}"#).await == 1.0).await;
    assert!(balancer.get("/status").await.1.contains(r#""standing":"master""#));
    keepalived.wait_for_weight(15).await;
    keepalived.notify("nonsense\nINSTANCE \"trine\" BACKUP 150\n").await;
    eventually(async || balancer.metric(r#"vrrp{standing="master"}"#).await == 0.0).await;
    keepalived.wait_for_weight(0).await;
}

#[tokio::test]
async fn the_vrrp_state_is_unknown_after_the_fifo_closes() {
    let nodes = three_nodes().await;
    set_reports(&nodes, 7, Some(1), true);
    let (mut keepalived, balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.notify("INSTANCE \"trine\" MASTER 150\n").await;
    eventually(async || balancer.metric(r#"vrrp{standing="master"}"#).await == 1.0).await;
    keepalived.fifo.shutdown().await.expect("closed");
    eventually(async || balancer.metric(r#"vrrp{standing="unknown"}"#).await == 1.0).await;
    // The balancer keeps serving and keeps writing its weight.
    keepalived.wait_for_weight(0).await;
    assert_eq!(balancer.routed_node().await, 1);
}

/// The virtual IP moves away while the client listener is still open.
#[tokio::test]
async fn a_draining_balancer_lowers_its_weight_before_it_closes_the_listener() {
    let nodes = three_nodes().await;
    set_reports(&nodes, 7, Some(1), true);
    let (keepalived, mut balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.wait_for_weight(0).await;
    balancer.begin_shutdown();
    keepalived.wait_for_weight(AWAY).await;
    assert_eq!(balancer.routed_node().await, 1);
}

/// No packets reach these connections anymore, so they would never close.
#[tokio::test]
async fn connections_to_an_address_that_has_moved_do_not_hold_up_the_drain() {
    let nodes = three_nodes().await;
    set_reports(&nodes, 7, Some(1), true);
    let hour = "notice_ms = 0\ndrain_ms = 3600000";
    let settings = PAIR.replace("notice_ms = 60000", hour);
    let (mut keepalived, mut balancer) = FakeKeepalived::start_with(&nodes, &settings).await;
    keepalived.notify("INSTANCE \"trine\" MASTER 150\n").await;
    eventually(async || balancer.metric(r#"vrrp{standing="master"}"#).await == 1.0).await;
    let mut client = balancer.knock().await;
    client.meet().await.expect("a greeting");
    balancer.begin_shutdown();
    assert_eq!(client.echo(b"still here").await.expect("echoed"), b"still here");
    keepalived.notify("INSTANCE \"trine\" BACKUP 50\n").await;
    balancer.wait_for_exit().await;
    assert!(client.wait_for_close().await);
}

/// keepalived may be restarted, and reads the file only when it changes.
#[tokio::test]
async fn an_unchanged_weight_is_rewritten_periodically() {
    let nodes = three_nodes().await;
    let (keepalived, _balancer) = FakeKeepalived::start(&nodes).await;
    keepalived.wait_for_weight(-60).await;
    let count = || keepalived.weights.lock().expect("lock").len();
    let before = count();
    eventually(async || count() > before + 1).await;
}
