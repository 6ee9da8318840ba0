//! Issuing license models and files with several products.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::caller::{Caller, eventually};
use super::cluster::{Cluster, word};
use super::findings::until_found;

/// The development vendor, with the cluster's request.
pub(crate) struct Vendor {
    pub(crate) caller: Caller,
    pub(crate) ca: String,
    dir: TempDir,
}

impl Vendor {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let (dir, home) = (tempfile::tempdir().unwrap(), cluster.caller().dir());
        std::os::unix::fs::symlink(home.join("vendor"), dir.path().join("vendor")).unwrap();
        let caller = Caller::new(dir.path())
            .with("TRINE_VENDOR_PASSPHRASE", "development")
            .with("TRINE_CONTEXT", cluster.servers().layout().context());
        Self { ca: word(&caller.json(&["license", "request"]), "ca_fingerprint"), caller, dir }
    }

    fn words<'a>(&'a self, product: &'a str, terms: &[&'a str]) -> Vec<&'a str> {
        let request =
            ["vendor", "issue", "--request", "cluster.request", "--hosting=server", "--force"];
        [&request[..], &["--ca-fingerprint", &self.ca, "--product", product, "-o", product], terms]
            .concat()
    }

    fn issue(&self, product: &str, terms: &[&str]) -> Value {
        self.caller.json(&self.words(product, terms))
    }
}

#[test]
fn an_update_keeps_the_model_and_adds_to_its_totals() {
    let cluster = Cluster::single();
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
            {"term": "until", "before": "10d after first use", "now": "no end"},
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
fn a_trial_has_an_end_and_a_warning_from_its_first_use() {
    let cluster = Cluster::single();
    let vendor = Vendor::of(&cluster);
    let (user, show) = (&vendor.caller, ["license", "show", "cad"]);
    let install = |terms: &[&str]| {
        vendor.issue("cad", terms);
        user.json(&["license", "install", "cad"]);
    };
    install(&["--seats", "2", "--trial", "14d"]);
    assert!(user.page(&show).contains("14d after first use"));
    until_found(cluster.caller(), &[], 0, &[]);

    user.json(&["acquire", "cad"]);
    let shown = user.json(&show)["licenses"][0].clone();
    assert_eq!(word(&shown, "end"), word(&shown["terms"], "usage_period_end"));
    let about = format!("cad ({})", word(&shown, "id"));
    until_found(cluster.caller(), &[], 7, &[("LICENSE_EXPIRING", &about)]);
    let page = user.page(&show);
    let end = page.lines().find_map(|line| line.trim().strip_prefix("until")).unwrap().trim();
    assert!(end.ends_with(" UTC"), "{page}");
    for command in [&["license", "list"][..], &["cluster", "status"], &["products"]] {
        assert!(user.page(command).contains(end), "{command:?}");
    }

    // A paid license is installed ahead of the trial's end.
    let start = word(&shown, "end");
    install(&["--trial=none", "--activation", &start, "--valid-through", "2099-06-26"]);
    assert!(user.page(&show).contains("2099-06-26 23:59:59 UTC"));
    until_found(cluster.caller(), &[], 0, &[]);
}

#[test]
fn an_ended_trial_is_no_fault_beside_a_paid_license() {
    let cluster = Cluster::single();
    let vendor = Vendor::of(&cluster);
    let user = &vendor.caller;
    vendor.issue("cad", &["--seats", "2", "--trial", "1s"]);
    let trial = word(&user.json(&["license", "install", "cad"]), "license");
    user.json(&["acquire", "cad"]);
    eventually("the trial's end", || {
        let shown = user.json(&["license", "show", &trial]);
        (shown["licenses"][0]["reason"] == "its usage period is over").then_some(())
    });
    vendor.issue("cad", &["--seats", "2", "--tmr-id", "2"]);
    user.json(&["license", "install", "cad"]);
    until_found(cluster.caller(), &[], 0, &[]);
}

#[test]
fn a_restored_directory_does_not_replace_what_it_has_lost() {
    let cluster = Cluster::single();
    let vendor = Vendor::of(&cluster);
    let (user, dir) = (&vendor.caller, vendor.dir.path());
    let log = dir.join("vendor/issued.jsonl");
    // The backup has many issues of the same license id to another customer.
    let other = json!({
        "license": word(&vendor.issue("cad", &["--seats", "1"]), "license"), "serial": 9,
        "product": "cad", "cluster": "another", "seats": 1, "issued_ms": 0,
    });
    let mut backup = format!("{other}\n");
    fs::write(&log, &backup).unwrap();
    vendor.issue("cad", &["--seats", "30", "--units", "100"]);
    user.json(&["license", "install", "cad"]);
    fs::rename(dir.join("cad"), dir.join("paid")).unwrap();
    user.json(&["license", "receipt", "cad", "-o", "receipt"]);

    backup += &format!("{}\n", other.to_string().replace(":9", ":10"));
    for proof in ["paid", "receipt"] {
        fs::write(&log, &backup).unwrap();
        vendor.issue("cad", &["--seats", "2"]);
        user.refused(3, &["license", "install", "cad"]).says(&["trine vendor recover"]);
        let added = || user.json(&["vendor", "recover", proof])["added"].clone();
        assert_eq!(added()[0]["seats"], 30);
        assert_eq!(added(), json!([]));
        let update = vendor.issue("cad", &["--units", "5"]);
        assert_eq!([&update["seats"], &update["model"]["units"]], [30, 105]);
    }
    assert_eq!(user.json(&["license", "install", "cad"])["serving"], true);

    user.json(&["vendor", "init", "--dir", "other", "--name", "Other", "--firm", "7"]);
    for file in ["paid", "receipt", "cluster.request"] {
        user.refused(2, &["vendor", "recover", "--dir", "other", file]).says(&[file]);
    }
    assert!(!dir.join("other/issued.jsonl").exists());
}

#[test]
fn one_file_installs_several_products() {
    let cluster = Cluster::single();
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
