//! The state of every license model survives failover, restart and restore.

use std::time::Duration;

use admin::connection::Connection;
use admin::context::Purpose;
use devcluster::Server;
use serde_json::{Value, json};
use trine_client::Standing;

use super::Site;
use crate::backup::{back_up, hosts, lose_everything};
use crate::caller::{PATIENCE, eventually};
use crate::cluster::Cluster;

/// Everything that operators see of the two products, once they serve.
fn state(site: &Site) -> Value {
    eventually("the licenses to serve", || {
        let output = site.caller().run(&["--json", "license", "list"]);
        let listed: Value = serde_json::from_slice(&output.stdout).ok()?;
        let serving = listed["licenses"].as_array()?.iter().all(|it| it["serving"] == true);
        (serving && listed["hidden"] == json!([])).then_some(())
    });
    let keys = ["seat", "count", "user", "machine", "overdraft", "emergency", "lingering"];
    let held = ["cad", "sim"].map(|product| site.cluster.held(product)).concat();
    let held: Vec<_> = held.iter().map(|seat| keys.map(|key| &seat[key])).collect();
    json!([site.terms("cad"), site.terms("sim"), site.json("license users list cad"), held])
}

#[test]
fn license_models_survive_failover_restart_and_restore() {
    let site = Site::new(Cluster::for_failover());
    let cluster = &site.cluster;
    site.sell("cad", "--seats 2 --overdraft 1 --named-users 2 --trial --linger 1h");
    site.sell("sim", "--seats 1 --units 100000 --allow-emergency");
    site.sell("tolerant", "--seats 1 --outage-tolerance 1h");
    site.json("license emergency sim --yes");
    site.json("acquire cad:2 sim:5 --user alice --ttl 1h");
    site.caller().give_back(&site.json("acquire cad --user bob"));
    let consume = format!("units consume sim 10 --id {:032x}", 1);
    let consumed = site.json(&consume);
    let mut expected = state(&site);

    let target = cluster.servers().target(Purpose::Application);
    let connection = Connection::configured(target, |options| options.patience(PATIENCE));
    let client = cluster.block_on(connection).unwrap().client;
    let leader = Server::NODES[usize::from(cluster.leader()) - 1];
    let mut servers = cluster.servers();
    cluster.block_on(async {
        let spend = async |times| {
            for _ in 0..times {
                client.consume("sim", 1).send().await.unwrap();
            }
        };
        let kill = async {
            spend(10).await;
            servers.kill(leader).await.unwrap();
        };
        tokio::join!(spend(40), spend(40), kill);
    });
    drop(servers);
    expected[1]["units_used"] = json!(100);
    assert_eq!(state(&site), expected);

    let seat =
        cluster.block_on(client.acquire("tolerant").ttl(Duration::from_secs(2)).send()).unwrap();
    for node in Server::NODES.into_iter().filter(|node| *node != leader) {
        cluster.block_on(cluster.servers().kill(node)).unwrap();
    }
    eventually("the seat to outlast its hold", || seat.in_outage().then_some(()));
    for node in Server::NODES {
        cluster.block_on(async { cluster.servers().start(node) }).unwrap();
    }
    eventually("a renewal", || {
        let standing = seat.standing();
        assert!(standing.is_usable(), "{standing:?}");
        matches!(standing, Standing::Held { .. }).then_some(())
    });
    assert_eq!(state(&site), expected);

    back_up(site.caller(), "site.backup", "key");
    lose_everything(cluster, &[1, 2, 3]);
    let restore = "cluster restore site.backup --identity key --quiet 1s --yes";
    site.json(&format!("--host {} {restore}", hosts(cluster)));
    assert_eq!(state(&site), expected);
    assert_eq!(site.json(&consume), consumed);
    assert!(seat.standing().is_usable(), "{:?}", seat.standing());
}
