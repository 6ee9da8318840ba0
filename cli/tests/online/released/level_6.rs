//! The data and files that every release has written since 0.1.5.

use serde_json::json;

use super::{fields, rows, run, since_level};
use crate::caller::Caller;

pub(super) fn assert_license_rule_machine_and_charge_are_restored(user: &Caller) {
    let named = run(user, "license users list render");
    assert_eq!(rows(&named["users"], "user machines"), json!([["gus", ["ws8"]]]));
    let rule = format!("licenses = [{}]", named["license"]);
    assert!(user.page(&["policy", "show"]).contains(&rule), "{rule}");
    let counters = rows(&run(user, "units list")["counters"], "product remaining");
    assert!(counters.as_array().unwrap().contains(&json!(["render", 18])), "{counters}");
}

#[test]
fn its_signed_report_verifies_and_divides_a_portals_product_by_license() {
    for files in since_level(6) {
        let verified = run(&files.user(), "vendor verify-report usage.report --dir vendor");
        let reports = verified["reports"].as_array().expect("reports");
        let of = |product: &str| reports.iter().find(|it| it["product"] == product).expect(product);
        assert_eq!(fields(&of("render")["usage"], "granted units"), json!([2, 12]));
        assert_eq!(of("viewer")["licenses"].as_array().map(Vec::len), Some(1));
    }
}
