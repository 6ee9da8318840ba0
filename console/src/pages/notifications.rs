//! The present state of each kind of condition that `trine notify` reports.

use std::sync::Arc;

use admin::doctor::finding::{Finding, Severity};
use askama::Template;
use axum::extract::State;
use web::{Page, Prose};

use super::ROWS_MAX;
use crate::App;
use crate::cache::{Freshness, TICK};
use crate::conditions::Conditions;
use crate::show::Label;

/// Each kind's title, and how its codes begin. The first match counts.
const KINDS: &[(&str, &[&str])] = &[
    (
        "A server is down",
        &["CLUSTER_DOWN", "LEADER_", "NODE_", "BALANCER_", "DOOR_", "KEEPALIVED_", "VIRTUAL_IP_"],
    ),
    (
        "A license is about to end, or does not serve",
        &["LICENSE_", "UNITS_EXPIRING", "USERS_WITHOUT_PLACE"],
    ),
    ("A credential is about to end", &["CREDENTIAL_ENDING", "CERTIFICATE_ENDING"]),
    ("Requests are denied repeatedly", &["REPEATED_DENIALS"]),
    ("Few units or devices are left", &["UNITS_LOW", "DEVICES_LOW"]),
    ("The backup is old", &["BACKUP_"]),
    ("Another health check fails", &[""]),
];

struct Kind<'a> {
    title: &'static str,
    state: Label,
    findings: Vec<&'a Finding>,
}

#[derive(Template)]
#[template(path = "notifications.html")]
struct Notifications<'a> {
    freshness: &'a Freshness,
    kinds: Vec<Kind<'a>>,
}

pub(super) async fn show(State(app): State<Arc<App>>) -> Page {
    let loaded = Conditions::load(&app).await;
    let freshness = &loaded.freshness;
    let check = loaded.value.as_ref().filter(|_| !freshness.stale).map(|it| &it.check);
    let outage = freshness.error.as_ref().map(|error| kind_of(error.reason()));
    let kinds = KINDS.iter().map(|&(title, _)| {
        let all = check.iter().flat_map(|it| &it.findings);
        let own = |it: &&Finding| it.severity != Severity::NotKnownYet && kind_of(it.code) == title;
        let findings: Vec<_> = all.filter(own).collect();
        let state = if !findings.is_empty() || outage == Some(title) {
            Label::new("bad", "Active")
        } else if check.is_none_or(|it| it.unknown.iter().any(|code| kind_of(code) == title)) {
            Label::new("", "Unknown")
        } else {
            Label::new("good", "Clear")
        };
        Kind { title, state, findings }
    });
    let page = Notifications { freshness, kinds: kinds.collect() };
    Page::new("Notifications", &page).section("/").refresh(TICK * 2)
}

fn kind_of(code: &str) -> &'static str {
    let kind = KINDS.iter().find(|(_, starts)| starts.iter().any(|start| code.starts_with(start)));
    kind.map_or("", |(title, _)| title)
}
