//! A production line issues device licenses from a quota.

use std::fs;

use super::{install_license, run, words};
use crate::cluster::Cluster;

#[test]
fn each_device_is_counted_once_until_the_quota_is_exhausted() {
    let cluster = Cluster::single();
    let (line, dir) = (cluster.caller(), cluster.caller().dir());
    install_license(line, "--product sensor --devices 3 --hosting server");
    let issued_and_remaining = || {
        let quota = &run(line, "device status sensor")["quotas"][0];
        ["issued", "remaining"].map(|field| quota[field].clone())
    };

    // The last row is another spelling of the first id.
    fs::write(dir.join("lot.csv"), "id\n00124b00000000a1\n00124b00000000b2\n0x124B00000000A1\n")
        .unwrap();
    run(line, "device issue sensor --csv lot.csv -o lot");
    assert_eq!(issued_and_remaining(), [2, 1]);

    let first = "lot/00124b00000000a1.lic";
    let verify =
        |file, id| format!("device verify {file} --id {id} --vendor-root vendor/vendor.root");
    assert_eq!(run(line, &verify(first, "00124b00000000a1"))["product"], "sensor");
    run(line, &verify("lot/00124b00000000b2.lic", "00124b00000000b2"));
    line.refused(3, &words(&verify(first, "00124b00000000b2")));

    assert_eq!(run(line, "device issue sensor --id c3 -o third.lic")["new"], true);
    let refusal = line.refused(3, &words("device issue sensor --id d4 -o fourth.lic"));
    assert_eq!(refusal.reason, "DEVICES_EXHAUSTED");
    assert!(!dir.join("fourth.lic").exists());
    assert!(line.page(&["device", "status"]).contains("empty"));

    // A known id gets the same license, even from an empty quota.
    let again = run(line, "device issue sensor --id 00:12:4B:00:00:00:00:A1 -o again.lic");
    assert_eq!(again["new"], false);
    assert_eq!(fs::read(dir.join("again.lic")).unwrap(), fs::read(dir.join(first)).unwrap());
    assert_eq!(issued_and_remaining(), [3, 0]);
}
