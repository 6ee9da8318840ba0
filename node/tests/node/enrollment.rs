//! Verification of the enrollment certificates of the three containers in a cluster request.

use std::time::Duration;

use enrollment::{NotVouched, check_request};
use license::container::Container;
use license::product::{ActId, ClusterId, NodeId, WallTime};
use license::rand_core::UnwrapErr;
use license::request::{ClusterRequest, ContainerRequest};
use pki::{Authority, ContainerRefusal, ContainerSubject, Pem, UnixTime, Validity};

const CLUSTER: ClusterId = ClusterId(*b"a cluster of us3");
const NOW: WallTime = WallTime(1_800_000_000_000);
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

fn authority() -> Authority {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    Authority::create("our CA", Validity::starting(now, YEAR * 10)).expect("a CA")
}

fn container() -> Container {
    Container::create(ActId(7), &mut UnwrapErr(rand::rngs::SysRng))
}

/// Returns the certificate chain with which `ca` enrolls this container for `node`.
fn certify(ca: &Authority, container: &Container, node: u64) -> Vec<Vec<u8>> {
    let identity = container.identity();
    let (serial, key) = (identity.serial().to_string(), identity.key().to_spki_der());
    let subject = ContainerSubject { node, serial: &serial, key: &key };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    let chain =
        ca.certify_container(&subject, Validity::starting(now, YEAR)).expect("a certificate chain");
    pki::container_chain(Pem::new("chain", chain.as_bytes())).expect("PEM")
}

fn container_request(container: &Container, node: u64, chain: Vec<Vec<u8>>) -> ContainerRequest {
    ContainerRequest::make(container, CLUSTER, NodeId(node), [0; 32], chain).expect("a short chain")
}

/// Returns a cluster request with valid requests of nodes 1 and 2, and with `third`.
fn cluster_request(ca: &Authority, third: ContainerRequest) -> ClusterRequest {
    let [a, b] = [container(), container()];
    let requests = [
        container_request(&a, 1, certify(ca, &a, 1)),
        container_request(&b, 2, certify(ca, &b, 2)),
        third,
    ];
    let request =
        ClusterRequest::new(CLUSTER, ca.ca().digest(), requests).expect("the three requests match");
    ClusterRequest::decode(&request.encode()).expect("the request round-trips")
}

/// Returns the reason why the container of node 3 is refused.
fn refusal_reason(request: &ClusterRequest, now: WallTime) -> ContainerRefusal {
    match check_request(request, now).expect_err("the request is refused") {
        NotVouched::Container { node: NodeId(3), why } => why,
        other => panic!("{other}"),
    }
}

#[test]
fn three_enrolled_containers_are_accepted() {
    let (ca, third) = (authority(), container());
    let request = cluster_request(&ca, container_request(&third, 3, certify(&ca, &third, 3)));
    assert_eq!(check_request(&request, NOW), Ok(()));
}

/// The attacker runs node 1 and assembles the cluster request. No chain that it can obtain lets it
/// substitute its own container for that of node 3.
#[test]
fn a_hostile_collector_cannot_swap_a_container() {
    let (ca, honest, swapped) = (authority(), container(), container());
    let chains = [
        ("none", vec![]),
        ("the one of node 3's own container", certify(&ca, &honest, 3)),
        ("one of a CA of its own making", certify(&authority(), &swapped, 3)),
        ("one it got for another node", certify(&ca, &swapped, 1)),
    ];
    for (what, chain) in chains {
        let request = cluster_request(&ca, container_request(&swapped, 3, chain));
        let why = refusal_reason(&request, NOW);
        let message = check_request(&request, NOW).expect_err("the request is refused").to_string();
        assert!(
            message.contains("node-3") && message.contains("trine node enroll"),
            "{what}: {message}"
        );
        match (what, why) {
            ("none", ContainerRefusal::None)
            | ("one of a CA of its own making", ContainerRefusal::OtherCa { .. })
            | (
                "the one of node 3's own container" | "one it got for another node",
                ContainerRefusal::OtherName { .. },
            ) => {}
            (what, why) => panic!("{what}: {why}"),
        }
    }
}

#[test]
fn a_request_that_names_another_ca_than_its_chains_is_refused() {
    let (ca, third) = (authority(), container());
    let request = cluster_request(&ca, container_request(&third, 3, certify(&ca, &third, 3)));
    let relabeled =
        ClusterRequest::new(CLUSTER, authority().ca().digest(), request.requests().clone());
    let why = check_request(&relabeled.expect("the three requests match"), NOW)
        .expect_err("the chains are of another CA");
    assert!(matches!(why, NotVouched::Container { why: ContainerRefusal::OtherCa { .. }, .. }));
}

#[test]
fn a_request_with_expired_chains_is_refused() {
    let (ca, third) = (authority(), container());
    let request = cluster_request(&ca, container_request(&third, 3, certify(&ca, &third, 3)));
    let late = WallTime(NOW.0 + 2 * 365 * 24 * 60 * 60 * 1_000);
    let why = check_request(&request, late).expect_err("the chains have expired").to_string();
    assert!(why.contains("expired") && why.contains("node-1"), "{why}");
}
