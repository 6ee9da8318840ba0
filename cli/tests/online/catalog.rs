//! Many licenses through a node replacement.

use std::fs;

use devcluster::Server;

use super::caller::eventually;
use super::cluster::Cluster;
use super::issuing::Vendor;
use super::newcomer::Newcomer;
use super::replace::until_heard;

#[test]
fn the_shares_of_all_licenses_are_repaired_and_withdrawn_in_one_command() {
    let cluster = Cluster::alone();
    let vendor = Vendor::of(&cluster);
    let user = &vendor.caller;
    let rows: String = (0..30).map(|number| format!("tool-{number},1\n")).collect();
    fs::write(user.dir().join("all.csv"), format!("product,seats\n{rows}")).unwrap();
    let issue =
        ["vendor", "issue", "--request", "cluster.request", "--from", "all.csv", "-o", "all"];
    user.json(&[&issue[..], &["--ca-fingerprint", &vendor.ca]].concat());
    user.json(&["license", "install", "all"]);
    let installed = user.json(&["license", "list"])["licenses"].as_array().unwrap().len();

    let old = cluster.leader() % 3 + 1;
    {
        let mut servers = cluster.servers();
        cluster.block_on(servers.kill(Server::Node(old))).unwrap();
    }
    let newcomer = Newcomer::start(&cluster, 4, old);
    let old = old.to_string();
    let page = user.page(&["cluster", "replace", &old, "4", "--at", &newcomer.peer]);
    assert_eq!(page.matches("trine license repair --all").count(), 1, "{page}");
    until_heard(user);

    let repaired = user.json(&["license", "repair", "--all"]);
    assert_eq!(repaired["licenses"].as_array().unwrap().len(), installed);
    let all_have = |shares: &str| {
        let page = user.page(&["cluster", "status"]);
        let line = page.lines().find(|line| line.contains(&format!("{installed} with ")))?;
        line.ends_with(shares).then_some(())
    };
    eventually("all shares are live", || all_have("live, 4 live"));
    assert!(user.page(&["license", "repair", "--all"]).contains("No share"));

    user.refused(2, &["license", "withdraw-share", "--all", "--node", "9", "--yes"]);
    user.json(&["license", "withdraw-share", "--all", "--node", "4", "--yes"]);
    assert!(all_have("live, 4 withdrawn").is_some());
}
