//! Issuing license models and files with several products.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::caller::Caller;
use super::cluster::{Cluster, word};

/// The development vendor, with the cluster's request.
struct Vendor {
    caller: Caller,
    ca: String,
    dir: TempDir,
}

impl Vendor {
    fn of(cluster: &Cluster) -> Self {
        let (dir, home) = (tempfile::tempdir().unwrap(), cluster.caller().dir());
        std::os::unix::fs::symlink(home.join("vendor"), dir.path().join("vendor")).unwrap();
        let caller = Caller::new(dir.path())
            .with("TRINE_VENDOR_PASSPHRASE", "development")
            .with("TRINE_CONTEXT", cluster.servers().layout().context());
        Self { ca: word(&caller.json(&["license", "request"]), "ca_fingerprint"), caller, dir }
    }

    fn words<'a>(&'a self, product: &'a str, terms: &[&'a str]) -> Vec<&'a str> {
        let request = ["vendor", "issue", "--request", "cluster.request", "--force"];
        [&request[..], &["--ca-fingerprint", &self.ca, "--product", product, "-o", product], terms]
            .concat()
    }

    fn issue(&self, product: &str, terms: &[&str]) -> Value {
        self.caller.json(&self.words(product, terms))
    }
}

#[test]
fn an_update_keeps_the_model_and_adds_to_its_totals() {
    let cluster = Cluster::alone();
    let vendor = Vendor::of(&cluster);
    let terms = [
        ["--seats", "5", "--counting", "per-user", "--borrow", "7d"],
        ["--units", "100", "--named-users", "9", "--linger", "1m"],
        ["--overdraft", "2", "--outage-tolerance", "1h", "--trial", "--allow-emergency"],
    ];
    let mut model = json!({
        "station": "user", "borrow_max_ms": 604_800_000, "units": 100,
        "named_users": {"users": 9, "devices": 3}, "usage_period_ms": 864_000_000, "trial": true,
        "maintenance_until": null, "linger_ms": 60_000, "overdraft": 2,
        "outage_tolerance_ms": 3_600_000, "emergencies": 1, "devices": null,
    });
    assert_eq!(vendor.issue("CAD-Pro", &terms.concat())["model"], model);

    let update = vendor.issue("cad-pro", &["--units", "50", "--trial=none"]);
    assert_eq!(
        update["changed"],
        json!([
            {"term": "units sold in all", "before": "100", "now": "150"},
            {"term": "usage period", "before": "10d", "now": "none"},
            {"term": "trial", "before": "yes", "now": "none"},
        ])
    );
    (model["units"], model["trial"]) = (json!(150), json!(false));
    model["usage_period_ms"] = Value::Null;
    let signed = vendor.caller.json(&["vendor", "inspect", "cad-pro"]);
    assert_eq!((&signed["model"], &signed["display_name"]), (&model, &json!("CAD-Pro")));

    let terms = ["--from-scratch", "--seats", "1", "--maintenance-until", "1970-01-02"];
    let reset = &vendor.issue("cad-pro", &terms)["model"];
    let kept = ["units", "emergencies", "overdraft", "maintenance_until"].map(|key| &reset[key]);
    assert_eq!(kept, [150, 1, 0, 86_400_000]);

    for (wrong, says) in [
        (["--borrow", "2y"], "366 days"),
        (["--usage-period", "0s"], "usage period"),
        (["--devices-per-user", "2"], "--named-users"),
    ] {
        vendor.caller.refused(2, &vendor.words("cad-pro", &wrong)).says(&[says]);
    }
}

#[test]
fn one_file_installs_several_products() {
    let cluster = Cluster::alone();
    let vendor = Vendor::of(&cluster);
    let (user, dir) = (&vendor.caller, vendor.dir.path());
    for product in ["CAD", "solver", "viewer"] {
        vendor.issue(product, &["--seats", "2"]);
    }
    user.refused(2, &["vendor", "bundle", "CAD", "CAD", "-o", "suite"]).says(&["repeats"]);
    let bundled = user.json(&["vendor", "bundle", "CAD", "solver", "--armor", "-o", "suite"]);
    assert_eq!(bundled["products"], json!(["CAD", "solver"]));
    let inspected = user.json(&["vendor", "inspect", "suite"]);
    assert_eq!(inspected["contents"]["licenses"][1]["display_name"], "solver");

    user.json(&["vendor", "convert", "suite", "-o", "cut"]);
    let whole = fs::read(dir.join("cut")).unwrap();
    fs::write(dir.join("cut"), &whole[..whole.len() - 9]).unwrap();
    user.refused(2, &["license", "install", "cut"]).says(&["damaged"]);
    assert_eq!(user.refused(3, &["acquire", "cad"]).reason, "UNKNOWN_PRODUCT");

    for _ in 0..2 {
        let installed = user.json(&["license", "install", "suite"]);
        assert_eq!([0, 1].map(|at| &installed["licenses"][at]["serving"]), [true, true]);
    }

    // An outdated license in the file does not hold up the others.
    vendor.issue("CAD", &["--seats", "3"]);
    user.json(&["license", "install", "CAD"]);
    user.json(&["vendor", "bundle", "suite", "viewer", "-o", "suite", "--force"]);
    user.refused(3, &["license", "install", "suite"]).says(&["2 of 3"]);
    assert_eq!(user.json(&["license", "show", "viewer"])["licenses"][0]["seats"], 2);
}
