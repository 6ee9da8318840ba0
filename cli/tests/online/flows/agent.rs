//! Programs without credentials take seats through `trine agent`.

use std::time::Duration;

use serde_json::{Value, json};
use trine_client::{Client, Options};

use super::web::Http;
use super::{printed, words};
use crate::caller::Running;
use crate::cluster::{Cluster, word};

#[test]
fn seats_are_taken_once_survive_an_agent_restart_and_are_released() {
    let cluster = Cluster::single();
    cluster.license("cad", 3);
    let held = || Vec::from_iter(cluster.held("cad").iter().map(|seat| seat["seat"].clone()));
    let (agent, rest) = start_agent(&cluster);

    // The Rust client needs only the socket's path.
    let host = format!("unix:{}", cluster.caller().dir().join("agent.sock").display());
    let options = Options::from_vars(|name| (name == "TRINE_HOST").then(|| host.clone())).unwrap();
    let client = cluster.block_on(Client::connect(options)).unwrap();
    let seat = cluster.block_on(client.acquire("cad").ttl(Duration::from_secs(600)).send());
    let ticket = seat.unwrap().detach();

    // A third seat is free, so only the idempotency key keeps a retry from taking it.
    let acquire = |rest: &Http| {
        let request = json!({"product": "cad", "ttl": 600});
        rest.header("idempotency-key", "job-1").json("POST /v1/leases", &request, 201)
    };
    let lease = acquire(&rest);
    assert_eq!(acquire(&rest)["id"], lease["id"]);
    let both = [json!(ticket.token), lease["token"].clone()];
    assert_eq!(held(), both);

    // Dropping the process sends SIGKILL.
    drop(agent);
    let (_agent, rest) = start_agent(&cluster);
    let path = format!("/v1/leases/{}", word(&lease, "id"));
    assert_eq!(acquire(&rest)["id"], lease["id"]);
    rest.json(&format!("POST {path}/renew"), &Value::Null, 200);
    cluster.block_on(client.renew(ticket)).unwrap();
    assert_eq!(held(), both);

    rest.json(&format!("DELETE {path}"), &Value::Null, 204);
    assert_eq!(held(), [ticket.token]);
    cluster.block_on(client.release(ticket)).unwrap();
    assert!(held().is_empty());
}

/// Returns the agent and a client of its loopback port.
fn start_agent(cluster: &Cluster) -> (Running, Http<'_>) {
    let command = "--json agent --socket agent.sock --listen 127.0.0.1:0 --state-dir agent";
    let mut agent = cluster.caller().start(&words(command));
    let rest = Http::new(cluster, &printed(&mut agent, "listen"));
    (agent, rest)
}
