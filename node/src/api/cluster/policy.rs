//! `trine.v2.SitePolicy`: reads and applies the operator's rules on who may take seats.
//!
//! The leader parses the policy file, so that the stored text and the stored rules agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledger::Ledger;
use ledger::level::Level;
use ledger::name::Subject;
use ledger::policy::{ENCODED_BYTES_MAX, Effect, Policy, Rule, RuleLicenses};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};
use wire::v2::site_policy_server::SitePolicyServer;
use wire::v2::{self, site_policy_server};

use super::compute::compute;
use super::{Cluster, envelope};
use crate::api::error;
use crate::base::outcome::NotAnswered;

pub(in crate::api) struct SitePolicy {
    cluster: Arc<Cluster>,
    /// Serializes uploads, because the ledger stages one policy at a time.
    upload: Mutex<()>,
}

pub(in crate::api) fn service(cluster: Arc<Cluster>) -> SitePolicyServer<SitePolicy> {
    let policy = SitePolicy { cluster, upload: Mutex::default() };
    SitePolicyServer::new(policy).max_decoding_message_size(ENCODED_BYTES_MAX)
}

#[tonic::async_trait]
impl site_policy_server::SitePolicy for SitePolicy {
    async fn get_policy(
        &self,
        request: Request<v2::GetPolicyRequest>,
    ) -> Result<Response<v2::GetPolicyReply>, Status> {
        self.cluster.operator(&request)?;
        let (as_of, stored) = self.cluster.read(|ledger| ledger.stored_policy().cloned()).await?;
        let Some(stored) = stored else {
            return Ok(Response::new(v2::GetPolicyReply { as_of, ..Default::default() }));
        };
        Ok(Response::new(v2::GetPolicyReply {
            as_of,
            revision: stored.revision,
            source: stored.policy.source.clone(),
            directory: directory(&stored.policy).into_values().collect(),
            applied_by: stored.by.to_string(),
            applied_ms: stored.date.map(|date| date.0),
        }))
    }

    async fn apply_policy(
        &self,
        request: Request<v2::ApplyPolicyRequest>,
    ) -> Result<Response<v2::ApplyPolicyReply>, Status> {
        let by = self.cluster.operator(&request)?;
        // A large policy may outlast the client's attempt. `record_change` lets the call finish,
        // and the retry then finds the policy applied.
        let _upload_lock = self.upload.lock().await;
        apply(&self.cluster, request.into_inner(), by).await.map(Response::new)
    }

    async fn list_reservations(
        &self,
        request: Request<v2::ListReservationsRequest>,
    ) -> Result<Response<v2::ListReservationsReply>, Status> {
        self.cluster.operator(&request)?;
        let product = request.into_inner().product;
        let (as_of, reservations) =
            self.cluster.read(|ledger| reservations(ledger, &product)).await?;
        Ok(Response::new(v2::ListReservationsReply { as_of, reservations }))
    }
}

async fn apply(
    cluster: &Cluster,
    request: v2::ApplyPolicyRequest,
    by: Subject,
) -> Result<v2::ApplyPolicyReply, Status> {
    let (as_of, stored) = cluster.read(|ledger| ledger.stored_policy().cloned()).await?;
    let (revision, current) = stored.map(|it| (it.revision, it.policy)).unwrap_or_default();
    let mut reply = v2::ApplyPolicyReply { envelope: as_of, revision };
    let groups = directory(&current);
    let is_stored = |group: &v2::DirectoryGroup| groups.get(&group.ldap) == Some(group);
    if request.source == current.source && request.directory.iter().all(is_stored) {
        return Ok(reply);
    }
    let (expected, operator) = (request.expected_revision, by.clone());
    let is_large = request.source.len() > 4_096 || request.directory.len() + groups.len() > 0;
    let commands = compute(is_large, move || {
        let (policy, licenses) = build(request, groups)?;
        let needs = if licenses.is_empty() { policy.level() } else { Level::SIX };
        Ok::<_, String>((policy.commands(&licenses, expected, &operator), policy, needs))
    });
    let commands = commands.await.map_err(|_| interrupted(cluster))?;
    let (commands, policy, needs) = commands.map_err(|why| cluster.invalid(why))?;
    // A sync of LDAP groups repeats the rules that are in force.
    if policy.source != current.source {
        cluster
            .service
            .peek(|ledger| check_enforced(ledger, &policy))
            .map_err(|why| cluster.invalid(why))?;
    }
    let level = cluster.service.peek(Ledger::level);
    if needs > level {
        let too_low = NotAnswered::LevelTooLow { needs, level };
        return Err(cluster.errors.to_status(error::not_answered(&too_low)));
    }
    for command in commands {
        reply.envelope = envelope(&cluster.command(command).await?);
    }
    reply.revision =
        cluster.service.peek(|ledger| ledger.stored_policy().map_or(0, |it| it.revision));
    tracing::info!(%by, revision = reply.revision, "policy applied");
    Ok(reply)
}

/// Fails if a rule reserves seats, or excludes them from borrowing, for a product that only a token
/// pool pays for. Feature levels below 5 cannot enforce such a rule.
fn check_enforced(ledger: &Ledger, policy: &Policy) -> Result<(), String> {
    let sets_aside = |it: &&Rule| matches!(it.effect, Effect::Reserve(_) | Effect::Unborrowable(_));
    for rule in policy.rules.iter().filter(sets_aside).filter(|_| ledger.level() < Level::FIVE) {
        for product in rule.products.iter().filter(|it| ledger.licenses_of(it).is_empty()) {
            if let Some((pool, _)) = ledger.prices_of(product).pop_first() {
                return Err(format!(
                    "line {}: this rule cannot be enforced at feature level {}, because {pool} pays for {product}; \
                     run `trine cluster upgrade`, or name {pool} and count its tokens",
                    rule.line,
                    ledger.level().number(),
                ));
            }
        }
    }
    Ok(())
}

/// Parses the file, and gives each LDAP group its new users or else its current ones.
fn build(
    request: v2::ApplyPolicyRequest,
    mut current: BTreeMap<String, v2::DirectoryGroup>,
) -> Result<(Policy, RuleLicenses), String> {
    let (mut policy, licenses) =
        policy::parse(&request.source).map_err(|problems| problems[0].to_string())?;
    let mut synced: BTreeMap<_, _> =
        request.directory.into_iter().map(|group| (group.ldap.clone(), group)).collect();
    let used: BTreeSet<_> = policy.groups.iter().filter_map(|group| group.ldap.clone()).collect();
    for ldap in used {
        let Some(group) = synced.remove(&ldap).or_else(|| current.remove(&ldap)) else { continue };
        if group.stale {
            policy::stale::mark(&mut policy, &ldap);
        }
        policy.directory.insert(ldap, group.users);
    }
    if !synced.is_empty() {
        return Err("`directory` lists an LDAP group that the policy does not use".to_owned());
    }
    policy.validate()?;
    Ok((policy, licenses))
}

fn directory(policy: &Policy) -> BTreeMap<String, v2::DirectoryGroup> {
    let groups = policy::stale::synced(policy).map(|(ldap, users, stale)| {
        (ldap.clone(), v2::DirectoryGroup { ldap: ldap.clone(), users: users.clone(), stale })
    });
    groups.collect()
}

fn interrupted(cluster: &Cluster) -> Status {
    let detail = "applying the policy was interrupted".to_owned();
    cluster.errors.to_status(error::not_answered(&NotAnswered::Unknown { detail }))
}

fn reservations(ledger: &Ledger, wanted: &str) -> Vec<v2::Reservation> {
    let (compiled, mut found) = (ledger.policy(), Vec::new());
    let is_wanted = |name: &str| wanted.is_empty() || name.eq_ignore_ascii_case(wanted);
    for product in compiled.products().filter(|product| is_wanted(product.as_str())) {
        for reservation in compiled.reservations(product) {
            let rule = compiled.rule(reservation.rule);
            found.push(v2::Reservation {
                product: product.to_string(),
                rule: rule.name.clone(),
                line: rule.line,
                holders: policy::describe_requesters(compiled.policy(), rule),
                seats: reservation.seats,
                used: ledger.reserved_in_use(product, reservation.rule),
            });
        }
    }
    found
}
