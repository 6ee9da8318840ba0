//! Outage tolerance of a job that is cut off from a working cluster.

use devcluster::Server;
use nix::sys::signal::Signal;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{degraded, words};
use crate::caller::{Running, eventually};
use crate::cluster::word;

/// Starts a job behind a relay that forwards while the returned switch is on.
fn start(product: &str, tolerance: &str, flags: &str) -> (Running, watch::Sender<bool>) {
    let site = degraded();
    site.sell(product, &format!("--seats 2 --outage-tolerance {tolerance}"));
    let balancer = site.cluster.servers().ports().client(Server::BALANCERS[0]);
    let listener = site.cluster.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let relay = listener.local_addr().unwrap();
    let (link, is_up) = watch::channel(true);
    site.cluster.spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(("127.0.0.1", balancer)).await.unwrap();
            let mut is_up = is_up.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = is_up.wait_for(|is_up| !is_up) => {}
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                }
            });
        }
    });
    let run =
        format!("--host {relay} run {product}:2 --ttl 5s --on-loss terminate {flags} -- sh -c");
    let script = "trap 'echo saved; exit' TERM; trap 'echo alive' URG; echo started; sleep 600 & while :; do wait; done";
    let mut job = site.caller().start(&[&words(&run)[..], &[script]].concat());
    job.until_said("started");
    (job, link)
}

#[test]
fn an_expired_lease_is_replaced_unless_its_seats_are_taken() {
    let (mut job, link) = start("replaced", "1h", "--vendor-root vendor/vendor.root");
    let site = degraded();
    link.send_replace(false);
    eventually("the lease to expire", || site.cluster.held("replaced").is_empty().then_some(()));
    job.signal(Signal::SIGURG);
    job.until_said("alive");
    link.send_replace(true);
    assert_eq!(eventually("a new lease", || site.cluster.held("replaced").pop())["count"], 2);

    link.send_replace(false);
    site.json("acquire replaced --wait 1m");
    link.send_replace(true);
    job.until_said("expired during an outage");
    job.until_said("saved");
    assert_eq!(job.finish().code, 3);
}

#[test]
fn the_job_ends_with_the_tolerance() {
    let (mut job, link) = start("bounded", "2s", "");
    link.send_replace(false);
    job.until_said("tolerates an outage of 2s");
    job.until_said("saved");
    assert_eq!(job.finish().code, 4);
}

#[test]
fn a_revocation_is_not_tolerated() {
    let (job, _link) = start("revoked", "1h", "");
    let site = degraded();
    site.json(&format!("seats revoke {}", word(&site.cluster.held("revoked")[0], "seat")));
    assert_eq!(job.finish().code, 3);
}
