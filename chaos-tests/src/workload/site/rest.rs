//! REST clients that use idempotency keys, with the nodes or with the real agent. They disconnect
//! early, and they repeat answered requests as if the responses were lost.

use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{Method, Request};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use node::net::http::{Bounds, closing, serve};
use node::raft::seeded;
use pki::{Identity, Role};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use tokio::time::timeout;
use trine_client::Endpoint;
use trine_client::clock::Moment;
use trine_client::connect::Connector as _;

use super::{Feature, Random, Site, pause};
use crate::invariants::{Consumption, KeyAnswer};
use crate::report::logs::set_log_host;
use crate::sim::client_host::client_host_name;
use crate::sim::machine::limits;
use crate::sim::network::{CLIENT_PORT, Caller, Listener};

const AGENT_HOST: u32 = 3;
/// The agent's retry deadline for one call to the cluster.
const AGENT_RETRY_DEADLINE: Duration = Duration::from_millis(2_200);
/// How long a client retries with one key. Servers remember a key for a minute.
const KEY_RETRY_PERIOD: Duration = Duration::from_secs(40);

struct Program {
    name: String,
    caller: Caller,
    servers: Vec<Endpoint>,
    is_at_agent: bool,
}

impl Site {
    pub(super) async fn start_agent(self: &Rc<Self>) {
        let (site, state) = (Rc::clone(self), tempfile::tempdir().expect("a temporary directory"));
        let host = move || {
            let mut config = agent::Config::default();
            (config.state_dir, config.machine) = (state.path().join("agent"), Some("agent".into()));
            let site = Rc::clone(&site);
            async move {
                set_log_host(&client_host_name(AGENT_HOST));
                let client = site.sim.site_client(
                    "agent",
                    false,
                    site.endpoints(),
                    None,
                    Some(AGENT_RETRY_DEADLINE),
                );
                let wall =
                    || -> SystemTime { UNIX_EPOCH + turmoil::since_epoch().unwrap_or_default() };
                let uptime = || Moment(turmoil::sim_elapsed().unwrap_or_default());
                let routes = agent::rest_routes(client, &config, wall, uptime)
                    .map_err(|why| format!("{why:?}"))?;
                let (_closer, closing) = closing();
                let listener = Listener::bind(CLIENT_PORT).await?;
                seeded(0, serve(Box::new(listener), routes, Bounds::from(&limits()), closing))
                    .await;
                Ok(())
            }
        };
        self.sim
            .between_steps(move |turmoil| turmoil.host(client_host_name(AGENT_HOST), host))
            .await;
    }

    /// Restarts the agent at random times. It recovers from its state file.
    pub(super) async fn restart_agent(&self, until: Duration) {
        let mut rng = self.sim.inner.seed.stream("agent", 0);
        while self.has(Feature::Rest) && self.sim.now() + Duration::from_secs(10) < until {
            pause(&mut rng, 1_000..10_000).await;
            self.sim.note("the agent restarts");
            self.sim.between_steps(|turmoil| turmoil.bounce(client_host_name(AGENT_HOST))).await;
            self.count("agent-restarted");
        }
    }

    pub(super) async fn run_rest_callers(&self) {
        let work = async |number: u64, mut rng: Random| {
            let (name, is_at_agent) = (format!("script-{number}"), number % 2 == 1);
            let identity = Identity::new(Role::Application, &name).ok();
            let caller = Caller::new(identity, self.sim.inner.addresses.clone(), number as usize);
            let agent = vec![Endpoint::new(client_host_name(AGENT_HOST), CLIENT_PORT)];
            let servers = if is_at_agent { agent } else { self.endpoints() };
            let program = Program { name, caller, servers, is_at_agent };
            let mut job = 0;
            while self.has(Feature::Rest) && self.pause_and_continue(&mut rng).await {
                job += 1;
                let key = format!("{}-{job}", program.name);
                if rng.random_bool(0.2) {
                    self.consume_with(&program, &key, &mut rng).await;
                } else {
                    self.acquire_with(&program, &key, &mut rng).await;
                }
            }
        };
        self.for_each_user("rest", 0..4, work).await;
    }

    /// Repeats one acquire until it has one to three definite replies, or [`KEY_RETRY_PERIOD`] has
    /// passed.
    async fn acquire_with(&self, program: &Program, key: &str, rng: &mut Random) {
        let (count, wait) = (rng.random_range(1..=2), rng.random_range(0..2));
        let body = json!({"product": "web", "ttl": 3, "holder": key, "count": count, "wait": wait});
        let (deadline, answers_wanted) =
            (self.sim.now() + KEY_RETRY_PERIOD, rng.random_range(1..=3));
        let (mut answers, mut lease) = (0, None);
        while answers < answers_wanted && self.sim.now() < deadline {
            let reply = program.send(Method::POST, "leases", key, &body, rng).await;
            let answer = match (reply["id"].as_str(), reply["outcome"] == "refused") {
                (Some(id), _) => Some(KeyAnswer::Granted(lease.insert(id.to_owned()).clone())),
                (None, true) => {
                    let index = self.sim.furthest_applied();
                    Some(KeyAnswer::Refused { reason: reply["reason"].to_string(), index })
                }
                (None, false) => None,
            };
            if let Some(answer) = answer {
                answers += 1;
                if answers > 1 {
                    let is_granted = matches!(answer, KeyAnswer::Granted(_));
                    self.count(if is_granted { "key-granted-again" } else { "key-refused-again" });
                }
                let keys = &mut self.observed.borrow_mut().keys;
                let known = keys.entry(key.to_owned()).or_default();
                known.is_at_agent = program.is_at_agent;
                known.answers.push(answer);
            }
            pause(rng, 50..1_200).await;
            if let Some(id) =
                lease.as_ref().filter(|_| answers == answers_wanted || rng.random_bool(0.3))
            {
                let path = format!("leases/{id}");
                program.send(Method::POST, &format!("{path}/renew"), key, &json!({}), rng).await;
                program.send(Method::DELETE, &path, key, &json!({}), rng).await;
            }
        }
    }

    async fn consume_with(&self, program: &Program, key: &str, rng: &mut Random) {
        let mut consumption = Consumption {
            pool: "meter".to_owned(),
            units: rng.random_range(1..5),
            is_certain: false,
            is_proved: false,
        };
        let (body, deadline) =
            (json!({"units": consumption.units}), self.sim.now() + Duration::from_secs(10));
        while self.sim.now() < deadline && !(consumption.is_certain && rng.random_bool(0.6)) {
            let reply = program.send(Method::POST, "products/meter/consume", key, &body, rng).await;
            if reply["reason"] == "UNITS_EXHAUSTED" {
                return;
            }
            consumption.is_certain |= reply["units_left"].is_u64();
            pause(rng, 50..1_200).await;
        }
        self.observed.borrow_mut().units.push(consumption);
    }
}

impl Program {
    /// Sends one request. Returns the response's JSON body, or null if none arrived.
    async fn send(
        &self,
        method: Method,
        path: &str,
        key: &str,
        body: &Value,
        rng: &mut Random,
    ) -> Value {
        let server = self.servers.choose(rng).expect("a server");
        let timeout_ms = if rng.random_bool(0.3) { rng.random_range(1..100) } else { 8_000 };
        let exchange = async {
            let request = Request::builder()
                .method(method)
                .uri(format!("/v1/{path}"))
                .header("host", "trine")
                .header("content-type", "application/json")
                .header("idempotency-key", key)
                .body(body.to_string())?;
            let stream = TokioIo::new(self.caller.connect(server).await?);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            let response = async move { sender.send_request(request).await?.collect().await };
            let bytes = tokio::join!(response, connection).0?.to_bytes();
            Ok::<Value, Box<dyn Error>>(serde_json::from_slice(&bytes)?)
        };
        let reply = timeout(Duration::from_millis(timeout_ms), exchange).await;
        reply.ok().and_then(Result::ok).unwrap_or_default()
    }
}
