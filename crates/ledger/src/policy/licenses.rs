//! Allow and deny rules that name licenses in place of products (level 6).
//!
//! They never refuse a product. They make single licenses unusable for a requester, so the
//! product's other licenses serve it.

use std::collections::BTreeMap;

use license::product::{LicenseId, ProductName};

use super::{Compiled, Effect, Policy, PolicyRefusal, RuleId};
use crate::command::Refusal;

/// The maximum number of license ids in all rules.
const LICENSES_MAX: usize = 1_000;

/// The licenses of each rule that names any, by the rule's position. They are not part of
/// [`Policy`], because logs and snapshots store that type with fixed fields.
pub type RuleLicenses = BTreeMap<u32, Vec<LicenseId>>;

impl Policy {
    /// Checks that each of these rules can name licenses.
    pub fn validate_licenses(&self, licenses: &RuleLicenses) -> Result<(), String> {
        let count: usize = licenses.values().map(Vec::len).sum();
        if count > LICENSES_MAX {
            return Err(format!(
                "the policy has {count} license ids; reduce them to {LICENSES_MAX}"
            ));
        }
        for (position, ids) in licenses {
            let rule = self.rules.get(*position as usize).ok_or("a rule does not exist")?;
            let selects_requests = rule.conditions.as_ref().is_some_and(|it| {
                it.vendor.is_some()
                    || it.borrowed
                    || !it.versions.is_empty()
                    || !it.except_products.is_empty()
            });
            if !matches!(rule.effect, Effect::Allow | Effect::Deny)
                || ids.is_empty()
                || !rule.products.is_empty()
                || selects_requests
            {
                return Err(format!("{} cannot name licenses", rule.cite()));
            }
        }
        Ok(())
    }
}

impl Compiled {
    /// Returns the rules that name each license, in file order.
    pub fn by_license(&self) -> &BTreeMap<LicenseId, Vec<RuleId>> {
        &self.by_license
    }

    /// Checks that a requester may use a license, given its [`super::Decision::license_rules`].
    pub fn check_license(
        &self,
        matching: &[RuleId],
        license: LicenseId,
        product: &ProductName,
    ) -> Result<(), Refusal> {
        let Some(rule) = self.withholding_rule(matching, license) else { return Ok(()) };
        Err(PolicyRefusal::License(self.cite(rule), product.bare(), license).into())
    }

    /// Returns the rule that denies a license to the requester, if any. That is a matching deny
    /// rule, or the license's first allow rule if no allow rule matches.
    pub(crate) fn withholding_rule(
        &self,
        matching: &[RuleId],
        license: LicenseId,
    ) -> Option<RuleId> {
        let rules = self.by_license.get(&license)?;
        let with = |effect| rules.iter().copied().filter(move |id| self.rule(*id).effect == effect);
        let matches = |id: &RuleId| matching.binary_search(id).is_ok();
        let first_allow = with(Effect::Allow).next();
        let is_allowed = with(Effect::Allow).any(|id| matches(&id));
        with(Effect::Deny).find(matches).or(first_allow.filter(|_| !is_allowed))
    }
}
