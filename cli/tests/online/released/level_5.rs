//! The data that every release has written since 0.1.4.

use serde_json::json;

use super::{rows, run};
use crate::caller::Caller;

pub(super) fn assert_machines_and_payments_are_restored(user: &Caller) {
    assert_eq!(rows(&run(user, "seats mesh")["seats"], "holder user"), json!([["priced", "erin"]]));
    let named = &run(user, "license users list bench")["users"];
    assert_eq!(rows(named, "user machines"), json!([["fay", ["recorder"]]]));
    assert_eq!(rows(&run(user, "machine refused")["removed"], "name"), json!([["recorder"]]));
}
