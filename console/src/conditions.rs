//! The conditions that `trine notify` reports, and the latest refusals.

use std::sync::Arc;
use std::time::Duration;

use admin::doctor::finding::Finding;
use admin::usage::listing::Entry;
use common::failure::Failure;
use license::product::WallTime;
use notify::{Check, Checker, Refusals, Thresholds};
use tokio::sync::Mutex;
use trine_client::Endpoint;

use crate::App;
use crate::cache::{Cache, Loaded, Pace};

const PACE: Pace = Pace {
    reuse: |took| (took * 5).clamp(Duration::from_secs(3), Duration::from_secs(30)),
    stale_after: Duration::from_mins(1),
    ..Pace::LIVE
};
/// What the overview adds to its own check of the servers.
const NOTICES: &[&str] = &[
    "BACKUP_NONE",
    "BACKUP_OLD",
    "CREDENTIAL_ENDING",
    "DEVICES_LOW",
    "LDAP_GROUP_STALE",
    "MACHINE_CLONED",
    "NOT_SYNCED",
    "POLICY_LICENSE_OUTDATED",
    "PRODUCT_NAME_TAKEN",
    "REPEATED_DENIALS",
    "TOKENS_UNPRICED",
    "UNITS_EXPIRING",
    "UNITS_LOW",
    "USAGE_UNREADABLE",
    "USERS_WITHOUT_PLACE",
];

/// The same for faults of servers, by the start of their codes.
const FAULTS: &[&str] = &[
    "BALANCER_DOWN",
    "BALANCER_PORT_CLOSED",
    "CONNECTION_LIMIT",
    "KEEPALIVED_",
    "LOG_BLOCKED",
    "NODE_PORT_CLOSED",
    "VIRTUAL_IP_",
];

pub(crate) struct Monitor {
    checker: Mutex<Checker>,
    cache: Cache<Conditions>,
}

pub(crate) struct Conditions {
    pub(crate) check: Check,
    pub(crate) refusals: Refusals,
}

impl Monitor {
    pub(crate) fn new(balancers: Vec<Endpoint>, thresholds: Thresholds) -> Self {
        Self { checker: Mutex::new(Checker::new(balancers, thresholds)), cache: Cache::new(PACE) }
    }

    pub(crate) fn expire(&self) {
        self.cache.make_due("");
    }
}

impl Conditions {
    /// If the cluster does not answer, the error's reason is the code of that condition.
    pub(crate) async fn load(app: &Arc<App>) -> Loaded<Self> {
        app.conditions.cache.get("", |_| Self::read(app.clone())).await
    }

    async fn read(app: Arc<App>) -> Result<Self, Failure> {
        let mut checker = app.conditions.checker.lock().await;
        let check = checker.check(&app.connection, WallTime(app.now_ms())).await;
        match check.findings.first().filter(|_| check.is_blind) {
            Some(finding) => Err(Failure::unreachable(finding.code, &finding.what)),
            None => Ok(Self { check, refusals: checker.refusals().clone() }),
        }
    }

    pub(crate) fn notices(&self) -> impl Iterator<Item = &Finding> {
        self.check.findings.iter().filter(|finding| NOTICES.contains(&finding.code))
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = &Finding> {
        self.check.findings.iter().filter(|it| FAULTS.iter().any(|code| it.code.starts_with(code)))
    }

    /// Newest first.
    pub(crate) fn refused(&self) -> impl Iterator<Item = &Entry> {
        self.refusals.entries.iter().rev().map(Arc::as_ref)
    }

    pub(crate) fn lacks_history(&self) -> bool {
        !self.check.unknown.is_empty()
    }
}
