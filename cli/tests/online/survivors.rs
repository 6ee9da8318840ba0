//! After a restore, running and paused jobs go before new ones.

use std::time::Duration;

use devcluster::Server;
use nix::sys::signal::Signal;
use serde_json::Value;
use trine_client::Standing;

use super::backup::{back_up, hosts, lose_everything};
use super::caller::{Caller, Running, eventually, text};
use super::cluster::{Cluster, word};

const JOB: [&str; 4] = ["--", "sh", "-c", "echo ready; exec sleep 600"];
/// A default job, except that an outage reaches it sooner.
const SHORT_LEASE: &str = "--ttl 6s --on-loss pause";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn sell(cluster: &Cluster, terms: &str) {
    let (user, dir) = (cluster.caller(), cluster.servers().layout().dir().to_owned());
    let vendor = user.with("TRINE_VENDOR_PASSPHRASE", "development");
    let ca = word(&user.json(&words("license request -o a.request --force")), "ca_fingerprint");
    let issue = format!(
        "vendor issue --request a.request -o a.license --force --ca-fingerprint {ca} {terms}"
    );
    vendor.json(&[&words(&issue)[..], &["--dir", text(&dir.join("vendor"))]].concat());
    user.json(&words("license install a.license"));
}

fn queue(user: &Caller, holder: &str, flags: &str) -> Running {
    user.start(&[&words(&format!("run {flags} --holder {holder}"))[..], &JOB].concat())
}

fn start(user: &Caller, holder: &str, flags: &str) -> Running {
    let mut job = queue(user, holder, &format!("{flags} --wait 1m {SHORT_LEASE}"));
    job.until_said("ready");
    job
}

fn restore(cluster: &Cluster, flags: &str) -> Value {
    let line =
        format!("--host {} cluster restore a.backup --identity a.key {flags}", hosts(cluster));
    cluster.caller().json(&words(&line))
}

fn holders(cluster: &Cluster, product: &str) -> Vec<String> {
    let mut holders = Vec::from_iter(cluster.held(product).iter().map(|it| word(it, "holder")));
    holders.sort();
    holders
}

fn until_serving(cluster: &Cluster, product: &str) {
    eventually("the license serves", || {
        (cluster.caller().refused(3, &["acquire", product]).reason == "RESTORED").then_some(())
    });
}

/// One job calls the server, one is behind the agent, and one uses the library without `reacquire`.
#[test]
fn jobs_within_their_tolerance_are_counted_during_the_freeze_of_each_restore() {
    let cluster = Cluster::alone();
    let user = cluster.caller();
    sell(&cluster, "--product cad --seats 3 --outage-tolerance 15m");
    back_up(user, "a.backup", "a.key");
    let mut agent = user.start(&words("agent --state-dir agent --socket agent.sock"));
    agent.until_said("The agent is ready");
    let socket = format!("unix:{}", text(&user.dir().join("agent.sock")));
    let jobs =
        [start(user, "direct", "cad"), start(&user.with("TRINE_HOST", socket), "agent", "cad")];
    let request = cluster.client().acquire("cad").holder("library").ttl(Duration::from_secs(6));
    let seat = cluster.block_on(request.send()).expect("a seat");

    for _ in 0..2 {
        lose_everything(&cluster, &[1, 2, 3]);
        eventually("the hold ends", || seat.in_outage().then_some(()));
        restore(&cluster, "--quiet 1h");
        eventually("all are counted", || {
            (holders(&cluster, "cad") == ["agent", "direct", "library"]).then_some(())
        });
    }
    let mut newcomers = ["a", "b", "c"].map(|holder| queue(user, holder, "cad --wait 5m"));
    newcomers.iter_mut().for_each(|job| _ = job.until_said("place"));
    user.json(&words("cluster end-freeze --yes"));
    assert_eq!(holders(&cluster, "cad"), ["agent", "direct", "library"]);
    assert_eq!(cluster.waiting("cad").len(), 3);
    assert!(matches!(seat.standing(), Standing::Held { .. }), "{:?}", seat.standing());
    for job in jobs {
        job.signal(Signal::SIGTERM);
        let said = job.finish().said;
        assert!(!said.contains("paused"), "{said}");
    }
}

/// The freeze of `cad` and of the token pool lasts a minute, which is longer than the pause limit.
#[test]
fn paused_jobs_go_first_when_their_own_products_freeze_ends() {
    let cluster = Cluster::alone();
    let user = cluster.caller();
    cluster.license("cad", 2);
    cluster.license("render", 1);
    sell(&cluster, "--product tokens --seats 10 --price mesh=10");
    for line in ["acquire render --ttl 3h", "acquire mesh --wait 1m"] {
        user.give_back(&user.json(&words(line)));
    }
    let known = start(user, "known", "cad --pause-limit 55s");
    back_up(user, "a.backup", "a.key");
    let later = start(user, "later", "cad --pause-limit 55s");
    let mut jobs = [known, later, start(user, "tokens", "mesh --pause-limit 55s")];

    lose_everything(&cluster, &[1, 2, 3]);
    jobs.iter_mut().for_each(|job| _ = job.until_said("the job is paused"));
    // The jobs learn of the restore only after the newcomers have queued.
    jobs.iter().for_each(|job| job.signal(Signal::SIGSTOP));
    let minutes = |freezes: &Value| {
        ["cad", "mesh", "render"].map(|it| freezes[it].as_u64().map(|ms| ms.div_ceil(60_000)))
    };
    let restored = restore(&cluster, "--yes");
    assert_eq!(minutes(&restored["freeze_ms"]), [1, 1, 180].map(Some), "{restored}");
    until_serving(&cluster, "cad");
    until_serving(&cluster, "mesh");
    let mut newcomers =
        ["cad", "cad", "mesh"].map(|it| queue(user, "new", &format!("{it} --wait 5m")));
    newcomers.iter_mut().for_each(|job| _ = job.until_said("place"));
    jobs.iter().for_each(|job| job.signal(Signal::SIGCONT));

    let status = || user.json(&words("cluster status"))["cluster"]["freeze_ms"].clone();
    while status()["cad"] != 0 {
        assert_eq!(minutes(&status())[2].map(|left| left > 170), Some(true));
        std::thread::sleep(Duration::from_secs(3));
    }
    jobs.iter_mut().for_each(|job| _ = job.until_said("continuing the job"));
    assert_eq!(holders(&cluster, "cad"), ["known", "later"]);
    assert_eq!(holders(&cluster, "mesh"), ["tokens"]);
    assert_eq!(user.refused(3, &["acquire", "render"]).reason, "RESTORED");
    let page = user.page(&words("cluster status"));
    assert!(page.contains("render 2h") && page.contains("cad not frozen"), "{page}");
}

#[test]
fn a_paused_job_with_two_products_keeps_its_place_if_one_is_full_when_the_freeze_ends() {
    let cluster = Cluster::alone();
    let user = cluster.caller();
    cluster.license("cad", 1);
    cluster.license("plot", 1);
    let earlier = user.json(&words("acquire plot --ttl 1h"));
    back_up(user, "a.backup", "a.key");
    user.give_back(&earlier);
    let mut job = start(user, "both", "cad plot");

    lose_everything(&cluster, &[1, 2, 3]);
    job.until_said("the job is paused");
    restore(&cluster, "--quiet 1h");
    until_serving(&cluster, "plot");
    let mut newcomer = queue(user, "new", "plot --wait 5m");
    newcomer.until_said("place");
    job.until_said("place");
    user.json(&words("cluster end-freeze --yes"));
    // The backup still has this lease.
    user.give_back(&earlier);
    job.until_said("continuing the job");
    assert_eq!(holders(&cluster, "plot"), ["both"]);
}

#[test]
fn only_a_request_through_a_balancer_begins_the_last_minute_of_the_freeze() {
    let cluster = Cluster::alone();
    let user = cluster.caller();
    cluster.license("cad", 1);
    user.give_back(&user.json(&words("acquire cad")));
    back_up(user, "a.backup", "a.key");
    Server::BALANCERS.into_iter().for_each(|balancer| cluster.stop(balancer));
    lose_everything(&cluster, &[1, 2, 3]);
    restore(&cluster, "--yes");

    let direct = user.with("TRINE_HOST", hosts(&cluster));
    let left_ms = || direct.json(&words("cluster status"))["cluster"]["quiet_ms"].as_u64();
    let refusal = eventually("the license serves", || {
        assert_eq!(left_ms(), Some(60_000), "the operator's calls must not begin the minute");
        Some(direct.refused(3, &["acquire", "cad"])).filter(|it| it.reason == "RESTORED")
    });
    refusal.says(&["start the balancers"]);
    assert!(left_ms() > Some(50 * 60_000));

    cluster.restart_as(Server::Balancer(1), super::cluster::trine());
    let port = cluster.servers().ports().client(Server::Balancer(1));
    let application = user.with("TRINE_HOST", format!("127.0.0.1:{port}"));
    let mut job = queue(&application, "new", "cad --wait 5m");
    job.until_said("place");
    assert!(left_ms() <= Some(60_000));
    direct.json(&words("cluster end-freeze --yes"));
    job.until_said("ready");
}

#[test]
fn the_freeze_follows_a_minimum_ttl_before_its_first_use_and_is_short_for_an_unused_site() {
    let cluster = Cluster::alone();
    let user = cluster.caller();
    cluster.license("cad", 1);
    let minutes = || restore(&cluster, "--yes")["quiet_ms"].as_u64().map(|it| it.div_ceil(60_000));
    back_up(user, "a.backup", "a.key");
    lose_everything(&cluster, &[1, 2, 3]);
    assert_eq!(minutes(), Some(60));

    user.json(&words("cluster end-freeze --yes"));
    user.give_back(&user.json(&words("acquire cad --wait 1m")));
    std::fs::write(user.dir().join("policy.toml"), "[[min_ttl]]\nttl = \"30m\"").expect("a file");
    user.json(&words("policy apply policy.toml"));
    for old in ["a.backup", "a.key"] {
        std::fs::remove_file(user.dir().join(old)).expect("a file");
    }
    back_up(user, "a.backup", "a.key");
    lose_everything(&cluster, &[1, 2, 3]);
    assert_eq!(minutes(), Some(30));
}
