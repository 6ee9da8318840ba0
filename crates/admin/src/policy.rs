//! The site policy in force, and checks of a new one against the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use common::failure::Failure;
use jiff::tz::TimeZone;
use license::product::{FirmCode, LicenseId, ProductName};
use policy::{Capacities, Compiled, Policy, Problem, RuleLicenses};
use trine_client::{CallError, Operator};
use wire::v2::Validity;
use wire::v2::revision::Phase;

use crate::connection::{Connection, translate};
use crate::context::Target;
use crate::validity;

/// The policy in force. It is empty, at revision 0, if none was ever applied.
#[derive(Debug, Clone, Default)]
pub struct Current {
    /// Counts changes, including LDAP syncs.
    pub revision: u64,
    /// The operator who made the last change.
    pub applied_by: String,
    /// When, in milliseconds since 1970.
    pub applied_ms: Option<i64>,
    /// The policy, with its source text and LDAP users.
    pub policy: Policy,
    /// The licenses that its rules name.
    pub licenses: RuleLicenses,
    /// The synced LDAP groups whose last sync failed.
    pub stale: BTreeSet<String>,
}

impl Current {
    /// Prepares it for evaluation.
    pub fn compile(&self) -> Compiled {
        Compiled::new(Arc::new(self.policy.clone()), self.licenses.clone())
    }
}

/// Fetches the policy in force.
pub async fn current(operator: &Operator) -> Result<Current, Failure> {
    let reply = operator.get_policy().await.map_err(unread)?;
    let (mut policy, licenses) = policy::parse(&reply.source).map_err(|problems| {
        Failure::failed(format!("this build cannot read the cluster's policy: {}", problems[0]))
            .next("use the same version of trine as the nodes")
    })?;
    let stale = reply.directory.iter().filter(|it| it.stale).map(|it| it.ldap.clone()).collect();
    policy.directory = reply.directory.into_iter().map(|it| (it.ldap, it.users)).collect();
    let (revision, applied_by, applied_ms) = (reply.revision, reply.applied_by, reply.applied_ms);
    Ok(Current { revision, applied_by, applied_ms, policy, licenses, stale })
}

/// The site's time zone, if the policy names one.
pub async fn time_zone(operator: &Operator) -> Result<Option<TimeZone>, Failure> {
    let current = current(operator).await?;
    let zone = current.policy.time_zone().map(common::dates::time_zone).transpose();
    zone.map_err(|why| Failure::failed(format!("the policy's time_zone: {why}")))
}

/// The firm of a product's licenses, if any rule of `policy` depends on it.
pub async fn vendor(
    operator: &Operator,
    policy: &Policy,
    product: &ProductName,
) -> Result<Option<FirmCode>, Failure> {
    if vendors(policy).next().is_none() {
        return Ok(None);
    }
    let licenses = operator.status().await.map_err(unread)?.licenses;
    Ok(licenses.iter().find(|it| it.product == product.as_str()).and_then(|it| firm(&it.id)))
}

/// The token pools that pay for a product without a license of its own, and their vendor.
pub fn token_pools<'a>(
    licenses: impl Iterator<Item = &'a wire::v2::LicenseTerms>,
    product: &ProductName,
) -> (Vec<ProductName>, Option<FirmCode>) {
    let (mut pools, mut vendor, name) = (Vec::new(), None, product.bare());
    for license in licenses {
        if license.product == product.as_str() {
            return Default::default();
        }
        if license.prices.contains_key(name.as_str())
            && let Ok(pool) = crate::accounts::parse_pool(&license.product)
            && pool.account() == product.account()
            && !pools.contains(&pool.bare())
        {
            pools.push(pool.bare());
            vendor = firm(&license.license);
        }
    }
    (pools, vendor)
}

/// The licenses that are for a product, or that have a price for it.
pub fn paying_licenses<'a>(
    licenses: impl Iterator<Item = &'a wire::v2::LicenseTerms>,
    product: &ProductName,
) -> Vec<LicenseId> {
    let pays = |it: &&wire::v2::LicenseTerms| {
        let pool = crate::accounts::parse_pool(&it.product);
        it.product == product.as_str()
            || it.prices.contains_key(product.bare().as_str())
                && pool.is_ok_and(|pool| pool.account() == product.account())
    };
    licenses.filter(pays).filter_map(|it| LicenseId::parse(&it.license).ok()).collect()
}

/// The line and firm of each rule for one vendor.
pub fn vendors(policy: &Policy) -> impl Iterator<Item = (u32, FirmCode)> {
    policy.rules.iter().filter_map(|rule| Some((rule.line, rule.conditions.as_ref()?.vendor?)))
}

fn firm(license: &str) -> Option<FirmCode> {
    LicenseId::parse(license).ok().map(|id| id.firm)
}

/// Likely mistakes, such as unknown products and vendors, or reservations beyond capacity.
pub async fn warnings(
    operator: &Operator,
    policy: &Policy,
    licenses: &RuleLicenses,
) -> Result<Vec<Problem>, Failure> {
    let (mut capacities, mut firms) = (Capacities::new(), BTreeSet::new());
    for license in operator.status().await.map_err(unread)?.licenses {
        firms.extend(firm(&license.id));
        let total = capacities.entry(license.product).or_insert(Some(0));
        if license.serving {
            *total = total.filter(|_| license.seats > 0).map(|total| total + license.seats);
        }
    }
    let products = operator.list_products().await.map_err(unread)?;
    let paid = products.into_iter().filter(|it| !it.pools.is_empty());
    capacities.extend(paid.map(|it| (it.name, it.total)));
    let uses_ldap = policy.groups.iter().any(|group| group.ldap.is_some());
    let in_force = if uses_ldap { current(operator).await? } else { Current::default() };
    let mut found = policy::warnings(policy, &in_force.policy, &capacities);
    for (line, FirmCode(code)) in vendors(policy).filter(|(_, firm)| !firms.contains(firm)) {
        let message = format!("no license of vendor {code} is installed; see `trine license list`");
        found.push(Problem { line, message });
    }
    if !licenses.is_empty() {
        let installed = validity::fetch(operator).await.map_err(unread)?;
        found.extend(outdated_rules(policy, licenses, &installed));
    }
    found.sort_by_key(|problem| problem.line);
    Ok(found)
}

/// Rules that name a license which is gone, or which will be replaced by one that they do not name.
pub(crate) fn outdated_rules(
    policy: &Policy,
    licenses: &RuleLicenses,
    installed: &[Validity],
) -> Vec<Problem> {
    let installed = validity::by_license(installed);
    let has_ended = |id: &LicenseId| {
        let current = installed.get(id.to_string().as_str()).and_then(|it| it.current);
        current.is_none_or(|it| it.phase() == Phase::Expired)
    };
    let mut found = Vec::new();
    for (rule, ids) in licenses {
        let named: BTreeSet<_> = ids.iter().map(ToString::to_string).collect();
        for id in ids {
            let known = installed.get(id.to_string().as_str());
            let mut successors = known.into_iter().flat_map(|it| &it.successors);
            let message = match successors.find(|it| !named.contains(*it)) {
                Some(next) => {
                    format!("license {next} replaces {id}, and this rule does not name it")
                }
                None if known.is_none() => format!("license {id} is not installed"),
                None if ids.iter().all(has_ended) => format!("license {id} has ended"),
                None => continue,
            };
            let message = format!("{message}; update `licenses` from `trine license list`");
            found.push(Problem { line: policy.rules[*rule as usize].line, message });
        }
    }
    found
}

pub(crate) fn unread(error: CallError) -> Failure {
    let failure = error.failure();
    translate(failure.outcome, failure.reason, &failure.message)
}

/// A connection that allows time to upload a policy of several megabytes.
pub async fn uploader(target: Target) -> Result<Connection, Failure> {
    let (attempt, total) = (Duration::from_secs(20), Duration::from_secs(60));
    // Not `slow_answers`: on a slow link, its probe would wait behind the upload.
    Connection::configured(target, |options| options.answer_within(attempt).patience(total)).await
}
