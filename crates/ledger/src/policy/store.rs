//! Replaces the policy atomically.
//!
//! As one log entry, a large policy would delay heartbeats. It is therefore logged in parts, which
//! have no effect until one command names their digest. From level 6, the parts also hold the
//! licenses that the rules name, encoded after the policy.

use std::sync::Arc;

use license::product::{FirmCode, LicenseId, ProductName, WallTime};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Compiled, ENCODED_BYTES_MAX, Policy, PolicyRefusal, Rule, RuleId, RuleLicenses};
use crate::command::{Blob, Command, Refusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::name::Subject;
use crate::state::{State, encoding};
use crate::usage::detail::Detail;

const PART_BYTES: usize = 128 << 10;

/// Stages part of an encoded policy. Part 0 discards any parts staged earlier.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyPart {
    /// Its position.
    pub index: u32,
    /// At most 128 KiB.
    pub bytes: Blob,
}

/// Puts the staged policy in force. Applying the current policy again changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyPolicy {
    /// SHA-256 of the encoded policy.
    pub digest: [u8; 32],
    /// The revision that it replaces; 0 for the first policy.
    pub expected_revision: u64,
    /// The operator.
    pub by: Subject,
}

/// The policy in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPolicy {
    /// Counts changes, from 1.
    pub revision: u64,
    /// The operator who applied it.
    pub by: Subject,
    /// The cluster's date at that time.
    pub date: Option<WallTime>,
    /// The policy.
    pub policy: Arc<Policy>,
    digest: [u8; 32],
}

impl Policy {
    /// Returns the lowest feature level that can apply the policy.
    pub fn level(&self) -> Level {
        let least = match self.settings() {
            None => Level::TWO,
            Some(_) if self.projects().is_empty() && self.anonymous_subnets().is_empty() => {
                Level::THREE
            }
            Some(_) => Level::FOUR,
        };
        self.rules.iter().map(Rule::level).fold(least, Level::max)
    }

    /// Returns the commands that apply this policy and the licenses that its rules name, in order.
    pub fn commands(
        &self,
        licenses: &RuleLicenses,
        expected_revision: u64,
        by: &Subject,
    ) -> Vec<Command> {
        let mut bytes = encoding::encode(Vec::new(), self);
        if !licenses.is_empty() {
            bytes = encoding::encode(bytes, licenses);
        }
        let digest = Sha256::digest(&bytes).into();
        let apply = ApplyPolicy { digest, expected_revision, by: by.clone() };
        let parts = (0..).zip(bytes.chunks(PART_BYTES));
        let parts = parts.map(|(index, part)| PolicyPart { index, bytes: Blob(part.to_vec()) });
        parts.map(Command::PolicyPart).chain([Command::ApplyPolicy(apply)]).collect()
    }
}

impl State {
    pub(crate) fn compile_policy(&self) -> Arc<Compiled> {
        let stored = self.tagged.policy.get(&());
        let licenses = self.tagged.rule_licenses.iter().map(|(rule, ids)| (*rule, ids.clone()));
        let compile = |it: &StoredPolicy| {
            Compiled::at_level(it.policy.clone(), licenses.collect(), self.scalars.level)
        };
        Arc::new(stored.map(compile).unwrap_or_default())
    }
}

impl Ledger {
    /// Returns the policy in force, if one was ever applied.
    pub fn stored_policy(&self) -> Option<&StoredPolicy> {
        self.state.tagged.policy.get(&())
    }

    /// Returns the policy in force, compiled for evaluation.
    pub fn policy(&self) -> &Compiled {
        &self.index.policy
    }

    pub(crate) fn stage_policy(&mut self, part: &PolicyPart) -> Result<(), Refusal> {
        if part.bytes.0.len() > PART_BYTES || part.index as usize >= ENCODED_BYTES_MAX / PART_BYTES
        {
            return Err(PolicyRefusal::Invalid.into());
        }
        let staged = &mut self.state.tagged.policy_parts;
        if part.index == 0 {
            *staged = Default::default();
        }
        staged.insert(part.index, part.bytes.clone());
        Ok(())
    }

    pub(crate) fn apply_policy(
        &mut self,
        body: &ApplyPolicy,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let staged = std::mem::take(&mut self.state.tagged.policy_parts);
        if self.stored_policy().is_some_and(|stored| stored.digest == body.digest) {
            return Ok(());
        }
        let revision = self.stored_policy().map_or(0, |stored| stored.revision);
        if revision != body.expected_revision {
            return Err(PolicyRefusal::Changed(revision).into());
        }
        let bytes = staged.into_values().map(|part| part.0).collect::<Vec<_>>().concat();
        if Sha256::digest(&bytes)[..] != body.digest {
            return Err(PolicyRefusal::Incomplete.into());
        }
        let (policy, licenses) = self.decode_policy(&bytes).ok_or(PolicyRefusal::Invalid)?;
        let table = &mut self.state.tagged.rule_licenses;
        *table = Default::default();
        licenses.into_iter().for_each(|(rule, ids)| table.insert(rule, ids));
        let (by, date, digest) = (body.by.clone(), self.state.wall(), body.digest);
        let (revision, rules) = (revision + 1, policy.rules.len() as u32);
        entry.note_detail(Detail::PolicyApplied { revision, rules, by: by.clone() });
        let stored = StoredPolicy { revision, by, date, policy, digest };
        self.state.tagged.policy.insert((), stored);
        self.reevaluate_policy(entry);
        Ok(())
    }

    /// Decodes a staged policy. Returns `None` if it is invalid or needs a higher feature level.
    fn decode_policy(&self, bytes: &[u8]) -> Option<(Arc<Policy>, RuleLicenses)> {
        let (policy, mut rest) = postcard::take_from_bytes::<Policy>(bytes).ok()?;
        let mut licenses = RuleLicenses::new();
        if !rest.is_empty() && self.level() >= Level::SIX {
            (licenses, rest) = postcard::take_from_bytes(rest).ok()?;
        }
        policy.validate().and(policy.validate_licenses(&licenses)).ok()?;
        (rest.is_empty() && policy.level() <= self.level()).then(|| (Arc::new(policy), licenses))
    }

    /// Recounts seats and reconsiders the queues under a new policy or feature level.
    pub(crate) fn reevaluate_policy(&mut self, entry: &mut Entry) {
        self.index.policy = self.state.compile_policy();
        if self.level() >= Level::SIX {
            self.index.sort_licenses(&self.state);
        }
        self.evaluate_policy_for_all();
        self.merge_requesters(entry);
        self.merge_named_users(entry);
        self.mark_queues_for_policy(entry);
    }

    /// Returns the firm of a product's licenses, if the policy has any rule for a vendor.
    pub(crate) fn vendor_for_rules(&self, product: &ProductName) -> Option<FirmCode> {
        if !self.index.policy.has_vendor_rules() {
            return None;
        }
        Some(self.index.pools.get(product)?.licenses.first()?.firm)
    }

    /// Adds a license to its pool, or removes it. If that frees a product name, the next price list
    /// that has the name takes it over.
    pub(crate) fn arrange_license(&mut self, id: LicenseId, entry: &mut Entry) {
        self.exclude_foreign_products(id);
        self.arrange_one(id, entry);
        for other in Vec::from_iter(self.state.tagged.left_out.iter().map(|(id, _)| *id)) {
            if self.exclude_foreign_products(other) {
                self.arrange_one(other, entry);
                self.mark_license_queues(other, entry);
                self.note_prices(other, entry);
            }
        }
    }

    /// Updates one license's pool. Requests can outlast a product's last license, so the vendor
    /// rules that apply to them may change.
    fn arrange_one(&mut self, id: LicenseId, entry: &mut Entry) {
        let Some(known) = self.known_license(id) else { return };
        let product = known.current.license.terms().pool();
        let before = self.vendor_for_rules(&product);
        self.index.arrange_license(&self.state, id);
        if self.licenses_of(&product).is_empty() {
            self.forget_features(&product);
        }
        let pool = self.index.pools.get(&product);
        let is_used = pool.is_some_and(|pool| !(pool.leases.is_empty() && pool.queue.is_empty()));
        if is_used && self.vendor_for_rules(&product) != before {
            self.evaluate_policy_for_all();
            self.mark_queues_for_policy(entry);
        }
    }

    /// Returns how many seats of a reservation are in use.
    pub fn reserved_in_use(&self, product: &ProductName, rule: RuleId) -> u64 {
        let reserved = self.policy().reservations(product).iter().find(|it| it.rule == rule);
        self.index.pools.get(product).zip(reserved).map_or(0, |(pool, it)| pool.quotas.used_of(it))
    }
}
