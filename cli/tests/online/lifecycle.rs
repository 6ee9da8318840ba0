//! Licenses that end, are renewed, or have not started.

use devcluster::{Server, health};
use serde_json::Value;

use super::caller::{Caller, eventually, text};
use super::cluster::{Cluster, word};
use super::findings::until_found;

const DAY_SECONDS: i64 = 86_400;

/// Issues and installs license `6000010:CODE:TMR` of product `pCODE`, valid between two days
/// counted from now. Returns what `trine license install` reports.
pub(crate) fn install(cluster: &Cluster, [code, tmr, serial]: [u32; 3], days: [i64; 2]) -> Value {
    let (caller, dir) = (cluster.caller(), cluster.servers().layout().vendor());
    let vendor = Caller::new(&dir).with("TRINE_VENDOR_PASSPHRASE", "development");
    let requested =
        caller.json(&["license", "request", "--force", "-o", text(&dir.join("request"))]);
    let now = eventually("a cluster date", || {
        let status = caller.json(&["cluster", "status"]);
        status["cluster"]["wall_floor"].as_str()?.parse::<jiff::Timestamp>().ok()
    });
    let [from, until] = days.map(|days| now + jiff::SignedDuration::from_secs(days * DAY_SECONDS));
    let (file, ca) = (format!("{code}-{tmr}-{serial}"), word(&requested, "ca_fingerprint"));
    let issue = format!(
        "vendor issue --dir . --request request --ca-fingerprint {ca} --product p{code} \
         --product-code {code} --tmr-id {tmr} --serial {serial} --seats 2 \
         --activation {from} --expiration {until} -o {file}"
    );
    vendor.json(&issue.split(' ').collect::<Vec<_>>());
    caller.json(&["license", "install", text(&dir.join(file))])
}

fn metric(cluster: &Cluster, series: &str) -> f64 {
    let leader = Server::Node(cluster.leader());
    let port = cluster.servers().ports().health(leader);
    eventually(series, || {
        health::metric(&cluster.block_on(health::get(port, "/metrics"))?.body, series)
    })
}

#[test]
fn a_license_outside_its_dates_is_an_error_only_if_its_product_has_expired() {
    let cluster = Cluster::in_process();
    let caller = cluster.caller();
    let required = || metric(&cluster, r#"trine_license_required{license="6000010:7:2"}"#);
    assert_eq!(install(&cluster, [7, 3, 1], [100, 400])["phase"], "not-yet-active");
    until_found(caller, &[], 7, &[("LICENSE_NOT_ACTIVE", "p7 (6000010:7:3)")]);

    let expired = install(&cluster, [7, 2, 1], [-9, -1]);
    assert_eq!((&expired["phase"], &expired["serving"]), (&"expired".into(), &false.into()));
    until_found(caller, &[], 8, &[("LICENSE_NOT_SERVING", "p7 (6000010:7:2)")]);
    assert_eq!(required(), 1.0);

    assert_eq!(install(&cluster, [7, 1, 1], [-1, 29])["serving"], true);
    until_found(caller, &[], 0, &[]);
    assert_eq!(required(), 0.0);

    caller.json(&["acquire", "p7"]);
    assert_eq!(caller.json(&["usage", "--summary"])["products"][0]["peak"], 1);
}

#[test]
fn the_end_of_a_license_is_a_warning_until_a_renewal_without_a_gap_is_installed() {
    let cluster = Cluster::in_process();
    let caller = cluster.caller();
    let series = r#"trine_license_remaining_seconds{license="6000010:7:1",product="p7"}"#;
    let days_left = || (metric(&cluster, series) / DAY_SECONDS as f64).round();
    for (serial, days, phase) in
        [(1, [-1, 27], "active"), (2, [-9, -1], "expired"), (3, [28, 400], "not-yet-active")]
    {
        assert_eq!(install(&cluster, [7, 1, serial], days)["phase"], phase);
        until_found(caller, &[], 7, &[("LICENSE_EXPIRING", "p7 (6000010:7:1)")]);
        assert_eq!(days_left(), 27.0);
    }

    install(&cluster, [7, 1, 4], [26, 400]);
    until_found(caller, &[], 0, &[]);
    assert_eq!(days_left(), 400.0);
    for command in [&["license", "list"][..], &["license", "show", "p7"], &["cluster", "status"]] {
        let shown = caller.json(command);
        let update = &shown["pending_updates"][0];
        assert_eq!((&shown["licenses"][0]["serial"], &update["serial"]), (&1.into(), &4.into()));
        assert!(caller.page(command).contains(&word(update, "activation")), "{command:?}");
    }
}
