//! Each vendor term, from `trine vendor issue` to the refusal that names it.

use serde_json::json;

use super::{degraded, words};
use crate::caller::eventually;

#[test]
fn seats_are_counted_by_machine_or_by_user() {
    let site = degraded();
    for (counted, other) in [("machine", "user"), ("user", "machine")] {
        site.sell(counted, &format!("--seats 1 --counting per-{counted}"));
        site.json(&format!("acquire {counted} --{counted} a --{other} x"));
        site.json(&format!("acquire {counted} --{counted} a --{other} y"));
        assert_eq!(
            site.refusal(&format!("acquire {counted} --{counted} b --{other} x")),
            "NO_SEAT_FREE"
        );
    }
}

#[test]
fn units_are_consumed_once_and_a_top_up_counts_once() {
    let site = degraded();
    site.sell("render", "--seats 1 --units 10");
    let consume = "units consume render 7 --id job-1".to_owned();
    assert_eq!(site.json(&consume)["remaining"], 3);
    assert_eq!(site.json(&consume)["remaining"], 3);
    assert_eq!(site.refusal(&consume.replace(" 7 ", " 1 ")), "ID_REUSED");
    assert_eq!(site.refusal("units consume render 4"), "UNITS_EXHAUSTED");

    site.sell("render", "--seats 1 --units 5");
    assert_eq!(site.json("units consume render 4 --user bob --machine ws1")["remaining"], 4);
    site.caller().run(&words("license install render.license"));
    let listed = site.json("units list");
    let counter =
        listed["counters"].as_array().unwrap().iter().find(|it| it["product"] == "render");
    assert_eq!(counter.unwrap()["remaining"], 4);
    assert!(site.caller().page(&["license", "list"]).contains("4 of 15 units left"));
}

#[test]
fn named_users_and_their_devices_are_limited() {
    let site = degraded();
    site.sell("named", "--seats 9 --named-users 2");
    site.json("license users add named alice");
    for machine in ["a", "b", "c"] {
        site.json(&format!("acquire named --user bob --machine {machine}"));
    }
    assert_eq!(site.refusal("acquire named --user bob --machine d"), "TOO_MANY_DEVICES");
    assert_eq!(site.refusal("acquire named --user carol"), "NAMED_USERS_FULL");
    assert_eq!(site.refusal("acquire named --user="), "IDENTITY_REQUIRED");
    let users = &site.json("license users list named")["users"];
    assert_eq!(users[1]["user"], "bob");
    assert_eq!(users[1]["machines"], json!(["a", "b", "c"]));
    assert!(users[1]["last_use"].is_string());

    site.caller().refused(2, &words("license users remove named bob")).says(&["--yes"]);
    assert_eq!(site.json("license users remove named Bob --yes")["removed"], true);
    assert_eq!(site.json("license users remove named bob --yes")["removed"], false);
    site.json("acquire named --user carol");
}

#[test]
fn a_trial_starts_at_first_use_and_emergency_mode_outlasts_it() {
    let site = degraded();
    site.sell("tried", "--seats 1 --trial=3s --allow-emergency");
    assert!(site.terms("tried")["usage_period_end"].is_null());
    let seat = site.json("acquire tried");
    assert!(seat["trial"] == true && seat["license_end"].is_string(), "{seat}");
    eventually("the trial to end", || {
        (site.refusal("acquire tried") == "USAGE_PERIOD_OVER").then_some(())
    });

    site.caller().refused(2, &words("license emergency tried")).says(&["--yes"]);
    let started = site.json("license emergency tried --yes");
    assert_eq!(site.json("license emergency tried --yes"), started);
    assert_eq!(site.caller().page(&words("run tried:5 -- printenv TRINE_EMERGENCY")), "1\n");
}

#[test]
fn maintenance_covers_only_earlier_releases() {
    let site = degraded();
    site.sell("maintained", "--seats 2 --maintenance-until 2025-06-01");
    site.json("acquire maintained --release-date 2025-05-31");
    assert_eq!(site.refusal("acquire maintained --release-date 2025-06-02"), "MAINTENANCE_EXPIRED");
}

#[test]
fn a_released_seat_lingers_for_its_user() {
    let site = degraded();
    site.sell("lingers", "--seats 1 --linger 10m");
    site.caller().give_back(&site.json("acquire lingers --user alice"));
    assert_eq!(site.cluster.held("lingers")[0]["lingering"], true);
    assert_eq!(site.refusal("acquire lingers --user bob"), "NO_SEAT_FREE");
    site.json("acquire lingers --user Alice");
}

#[test]
fn overdraft_is_flagged_and_limited() {
    let site = degraded();
    site.sell("over", "--seats 1 --overdraft 1");
    assert_eq!(site.json("acquire over")["overdraft"], false);
    assert_eq!(site.json("acquire over")["overdraft"], true);
    assert_eq!(site.refusal("acquire over"), "NO_SEAT_FREE");
    assert!(site.caller().page(&["seats", "over"]).contains("overdraft"));
}

#[test]
fn terms_that_were_not_sold_are_refused() {
    let site = degraded();
    site.sell("basic", "--seats 1");
    assert_eq!(site.refusal("units consume basic 1"), "NO_UNIT_COUNTER");
    assert_eq!(site.refusal("license emergency basic --yes"), "EMERGENCY_REFUSED");
    assert_eq!(site.refusal("license users add basic alice"), "NAMED_USER_REFUSED");
    assert_eq!(site.refusal("license users list missing"), "UNKNOWN_LICENSE");
}
