//! Real servers with real curl and Prometheus. With both installed, run
//! `cargo test --workspace --test online external:: -- --ignored`.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use devcluster::Server;
use serde_json::{Value, json};

use super::caller::{eventually, eventually_or, text};
use super::cluster::Cluster;
use super::lifecycle::install;
use super::shared::shared;
use super::wrong_clock::WrongClock;

#[test]
#[ignore = "needs curl"]
fn curl_receives_every_early_refusal() {
    let cluster = shared();
    let ca = cluster.servers().layout().pki().join("ca.pem");
    let port = cluster.servers().ports().client(Server::Balancer(1));
    let json = ["-H", "content-type: application/json"];
    for (call, flags, status) in [
        ("Acquire", &json[..], "401"),
        ("Session", &json, "400"),
        ("Acquire", &[], "415"),
        ("Acquire", &["-X", "PUT"], "405"),
        ("Reserve", &[], "404"),
    ] {
        for version in ["--http1.1"].into_iter().chain(["--http2"; 20]) {
            let output = Command::new("curl")
                .args(["-q", "-sS", "--noproxy", "*", version, "-d", "{}", "-w", "%{http_code}"])
                .args(["--cacert", text(&ca), "--connect-to", &format!("::127.0.0.1:{port}")])
                .args(flags)
                .arg(format!("https://trine/trine.v1.Licensing/{call}"))
                .output()
                .expect("curl");
            assert!(output.status.success(), "{output:?}");
            assert!(output.stdout.ends_with(status.as_bytes()), "{status}: {output:?}");
        }
    }
}

/// A Prometheus that scrapes one cluster and evaluates the shipped rules.
struct Prometheus {
    process: Child,
    url: String,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Self {
        let job = |name: &str, servers: &[Server]| {
            let target = |server: &Server| {
                format!("127.0.0.1:{}", cluster.servers().ports().health(*server))
            };
            let targets: Vec<_> = servers.iter().map(target).collect();
            let group = json!({"targets": targets, "labels": {"cluster": "test"}});
            json!({"job_name": name, "static_configs": [group]})
        };
        let jobs = [job("trine-node", &Server::NODES), job("trine-balancer", &Server::BALANCERS)];
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus/alerts.yaml")],
            "scrape_configs": jobs,
        });
        let dir = cluster.caller().dir();
        fs::write(dir.join("prometheus.yml"), config.to_string()).expect("a configuration");
        let address = super::cluster::unused_address();
        let process = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--log.level=error"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(dir)
            .stdin(Stdio::null())
            .spawn()
            .expect("prometheus");
        Self { process, url: format!("http://{address}") }
    }

    fn query(&self, query: &str) -> Option<Vec<Value>> {
        let arguments = ["query", "instant", "-o", "json", &self.url, query];
        let output = Command::new("promtool").args(arguments).output().expect("promtool");
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Waits until exactly `count` pending or firing alerts have this name and these labels.
    fn until_alerts(&self, count: usize, name: &str, labels: &str) {
        let query = format!(r#"ALERTS{{alertname="{name}",{labels}}}"#);
        eventually_or(
            || format!("{count} of {query} in {:?}", self.query("ALERTS")),
            || self.query(&query).filter(|alerts| alerts.len() == count),
        );
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
#[ignore = "needs prometheus and promtool"]
fn prometheus_alerts_on_the_first_event() {
    let cluster = Cluster::alone();
    let prometheus = Prometheus::start(&cluster);
    install(&cluster, [7, 2, 1], [-9, -1]);
    prometheus.until_alerts(1, "TrineLicenseNotServing", "");
    install(&cluster, [7, 1, 1], [-1, 27]);
    prometheus.until_alerts(0, "TrineLicenseNotServing", "");
    prometheus.until_alerts(1, "TrineLicenseExpiring", r#"license="6000010:7:1""#);
    install(&cluster, [7, 1, 2], [26, 400]);
    prometheus.until_alerts(0, "TrineLicenseExpiring", "");

    prometheus.until_alerts(0, "TrineCertificateRefused", "");
    let pki = cluster.servers().layout().pki();
    fs::copy(pki.join("node-2.key"), pki.join("node-3.key")).expect("a wrong key");
    prometheus.until_alerts(1, "TrineCertificateRefused", "");

    let (clock, disagreement) = (WrongClock::new(), r#"kind="wall_disagreement""#);
    prometheus.until_alerts(0, "TrineClock", disagreement);
    clock.is_off(3_600_000);
    cluster.restart_as(Server::Node(2), clock.program());
    prometheus.until_alerts(3, "TrineClock", disagreement);

    let kill = |server| cluster.block_on(cluster.servers().kill(server)).expect("killed");
    eventually("five targets", || prometheus.query("up == 1").filter(|up| up.len() == 5));
    kill(Server::Balancer(1));
    prometheus.until_alerts(1, "TrineBalancerDown", "");
    prometheus.until_alerts(0, "TrineAllBalancersDown", "");
    kill(Server::Balancer(2));
    Server::NODES.into_iter().for_each(kill);
    // The rules' `for`.
    std::thread::sleep(Duration::from_secs(15));
    prometheus.until_alerts(1, "TrineAllBalancersDown", r#"alertstate="firing""#);
    prometheus.until_alerts(1, "TrineAllNodesDown", r#"alertstate="firing""#);
}
