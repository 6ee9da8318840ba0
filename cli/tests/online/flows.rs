//! The main flow of each component around the cluster. The pytest suites cover the rest.

mod agent;
mod console;
mod devices;
mod plan;
mod portal;
mod web;

use serde_json::Value;

use super::caller::{Caller, Running};
use super::cluster::word;

/// Splits a command line that has no quotes.
fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs a command that must succeed, and returns its JSON result.
fn run(caller: &Caller, line: &str) -> Value {
    caller.json(&words(line))
}

/// Waits for a `trine --json` server to print its result, and returns one top-level string.
#[track_caller]
fn printed(server: &mut Running, field: &str) -> String {
    // The result has one indented line for each field. Log lines are not indented.
    let line = server.until_said(&format!("  \"{field}\": "));
    let (_, value) = line.split_once(": ").expect("a field");
    serde_json::from_str(value.trim_end_matches(',')).expect("a string")
}

/// Requests a license, issues it with the keys in `vendor/`, and installs it.
fn install_license(operator: &Caller, terms: &str) -> Value {
    let ca = word(&run(operator, "license request -o site.request"), "ca_fingerprint");
    let files = "--dir vendor --request site.request -o site.license";
    run(&as_vendor(operator), &format!("vendor issue {files} --ca-fingerprint {ca} {terms}"));
    run(operator, "license install site.license")
}

/// Adds the passphrase of the vendor's keys.
fn as_vendor(caller: &Caller) -> Caller {
    caller.with("TRINE_VENDOR_PASSPHRASE", "development")
}
