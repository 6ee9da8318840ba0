//! A firm is bound to its vendor root, and removing a license resets nothing.

use super::cluster::{Cluster, word};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn a_self_issued_license_does_not_replace_the_vendors() {
    let cluster = Cluster::single();
    let user = cluster.caller().with("TRINE_VENDOR_PASSPHRASE", "a vendor's passphrase");
    let run = |line: &str| user.json(&words(line));
    let refused = |line: &str| user.refused(3, &words(line));
    let ca = word(&run("license request -o request"), "ca_fingerprint");
    let issue = format!(
        "vendor issue --request request --ca-fingerprint {ca} --product cad-pro --hosting server"
    );
    let [real, own] = [("real", 1, 1), ("own", 1_000_000, 2)].map(|(dir, seats, serial)| {
        run(&format!("vendor init --dir {dir} --name Example --firm 6000042"));
        run(&format!(
            "{issue} --dir {dir} --seats {seats} --serial {serial} --from-scratch -o {dir}.license"
        ));
        word(&run(&format!("trust add {dir}/vendor.root")), "fingerprint")
    });
    let license = word(&run("license install real.license"), "license");
    run("acquire cad-pro --ttl 10m");

    let refusal = refused("license install own.license");
    assert_eq!(refusal.reason, "FIRM_BOUND");
    refusal.says(&[&real, &own, "a second server"]);
    assert_eq!(run("license list")["licenses"][0]["root_fingerprint"], real);
    assert!(user.page(&["license", "list"]).contains(&real));

    // The seat that is held counts again when the license returns.
    let remove = format!("license remove {license} --yes");
    user.refused(2, &["license", "remove", &license]).says(&["--yes"]);
    assert_eq!(refused("license remove 1:1:1 --yes").reason, "UNKNOWN_LICENSE");
    assert_eq!(run(&remove)["removed"], true);
    assert_eq!(refused("acquire cad-pro").reason, "UNKNOWN_PRODUCT");
    assert_eq!(cluster.held("cad-pro").len(), 1);
    assert_eq!(run("license install real.license")["serving"], true);
    assert_eq!(refused("acquire cad-pro").reason, "NO_SEAT_FREE");

    // The binding outlives both the license and the trust in its root.
    run(&remove);
    run(&format!("trust remove {real}"));
    assert_eq!(refused("license install own.license").reason, "FIRM_BOUND");

    assert_eq!(run(&format!("trust rotate own/vendor.root --old {real}"))["firms"][0], 6_000_042);
    run("license install own.license");
    assert_eq!(run("license show cad-pro")["licenses"][0]["root_fingerprint"], own);
    run(&remove);
    run("trust rotate real/vendor.root");
    refused("license install real.license").says(&["serial 1 is not newer"]);
    run("usage verify");
}
