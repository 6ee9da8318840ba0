//! Unit counters. A license states the total of units sold and the ledger counts those used, so
//! installing a top-up twice adds nothing.
//!
//! A *unit* is a pay-per-use credit, which an application consumes and does not return. A *pinned*
//! request accepts units only from licenses under the vendor roots that it names.

mod ids;

use license::local::MachineClaim;
use license::product::{LicenseId, WallTime};
use license::terms::Terms;
use serde::{Deserialize, Serialize};

use crate::choice::suits::keep_most_useful;
use crate::command::{Consume, ConsumePinned, LeaseId, Refusal, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::machines::counted::{Caller, Counted};
use crate::name::Name;
use crate::seats::requests::BodyDigest;
use crate::time::ClusterTime;
use crate::usage::Denial;
use crate::usage::detail::{Detail, RequestDetail};

/// A request for units, whichever command has encoded it.
#[derive(Clone, Copy)]
pub(crate) struct Order<'a> {
    pub(crate) body: &'a Consume,
    pub(crate) project: Option<&'a Name>,
    pub(crate) claim: Option<&'a MachineClaim>,
    /// The vendor roots whose licenses may pay; `None` for any.
    pub(crate) roots: Option<&'a [[u8; 32]]>,
}

impl<'a> From<&'a Consume> for Order<'a> {
    fn from(body: &'a Consume) -> Self {
        Self { body, project: None, claim: None, roots: None }
    }
}

/// The remembered outcome of a [`Consume`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumption {
    digest: BodyDigest,
    /// The latest deadline of any attempt. The id is never forgotten before it.
    pub(crate) not_after: ClusterTime,
    /// The units left afterward, or the refusal.
    outcome: Result<u64, Box<Refusal>>,
}

/// The data that a node needs to prove a consumption, also for a later retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// The program's own id, from its first pinned attempt. It never changes, so that one charge
    /// cannot prove two requests.
    request: Option<[u8; 16]>,
    /// The units that each license paid.
    parts: Box<[(LicenseId, u64)]>,
}

/// A refused request, from which an automatic refill learns how much is needed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shortage {
    missing: u64,
    /// The units of the license's pool at that time.
    sold: u64,
    at: ClusterTime,
}

impl Ledger {
    /// Returns how many units the latest refused request lacked. Returns 0 if that request is older
    /// than `age_ms`, or if the product was refilled since.
    pub fn units_missing(&self, license: LicenseId, age_ms: u64) -> u64 {
        let is_current = |it: &&Shortage| {
            self.clock().millis_since(it.at) <= age_ms && it.sold == self.units_in_pool(license)
        };
        self.state.tagged.shortages.get(&license).filter(is_current).map_or(0, |it| it.missing)
    }

    /// Returns the licenses that have ever refused a request for lack of units.
    pub fn short_licenses(&self) -> impl Iterator<Item = &LicenseId> {
        self.state.tagged.shortages.iter().map(|it| it.0)
    }

    fn units_in_pool(&self, license: LicenseId) -> u64 {
        let pool = self.terms(license).and_then(|terms| self.index.pools.get(&terms.pool()));
        let licenses = pool.into_iter().flat_map(|pool| &pool.licenses);
        licenses.filter_map(|id| self.rules(*id)?.model.units).fold(0, u64::saturating_add)
    }

    /// Returns the product's units that were left right after this consumption, if it succeeded.
    pub fn consumed(&self, id: LeaseId) -> Option<u64> {
        self.state.tagged.consumptions.get(&id)?.outcome.as_ref().ok().copied()
    }

    /// Returns the licenses that paid for a remembered consumption. There are none below level 6.
    pub fn paid_by(&self, id: LeaseId) -> impl Iterator<Item = LicenseId> {
        self.state.tagged.receipts.get(&id).into_iter().flat_map(|it| &it.parts).map(|it| it.0)
    }

    /// Returns the program's id of a consumption and the units that each license paid, for a proof.
    ///
    /// Returns `None` if one of the licenses is removed or revoked, has fewer units than were used,
    /// or has ended by the date `earliest`. The terms may come from a restored backup, so the
    /// caller must compare them with the signed packages.
    #[expect(clippy::type_complexity, reason = "only a witness reads it")]
    pub fn units_evidence(
        &self,
        id: LeaseId,
        earliest: WallTime,
    ) -> Option<([u8; 16], Vec<(&Terms, u64)>)> {
        let receipt = self.state.tagged.receipts.get(&id)?;
        let covered = |&(license, units): &(LicenseId, u64)| {
            let terms = self.terms(license).filter(|terms| !terms.is_revocation())?;
            let sold = self.rules(license)?.model.units?;
            let is_valid = self.state.end_of(terms).is_none_or(|end| end > earliest);
            let is_counted = (units..=sold).contains(&self.state.used(license).units);
            (is_valid && is_counted).then_some((terms, units))
        };
        Some((receipt.request?, receipt.parts.iter().map(covered).collect::<Option<_>>()?))
    }

    pub(crate) fn consume_pinned(
        &mut self,
        pinned: &ConsumePinned,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let ConsumePinned { consume: body, project, claim, roots, request } = pinned;
        let order =
            Order { body, project: project.as_ref(), claim: claim.as_ref(), roots: Some(roots) };
        self.consume(order, entry)?;
        self.state.tagged.receipts.update(&body.id, |it| _ = it.request.get_or_insert(*request));
        Ok(())
    }

    pub(crate) fn consume(&mut self, order: Order<'_>, entry: &mut Entry) -> Result<(), Refusal> {
        let body = order.body;
        let digest = BodyDigest::of(&(&body.subject, &body.product, body.units));
        let timely = self.check_times(body.not_after, None);
        let outcome = match self.state.tagged.consumptions.get(&body.id).cloned() {
            Some(known) if known.digest != digest => return Err(Refusal::IdReused),
            Some(known) if body.not_after <= known.not_after || timely.is_err() => {
                return known.outcome.map(drop).map_err(|refusal| *refusal);
            }
            Some(Consumption { outcome: Ok(left), .. }) => Ok(left),
            // A later attempt may succeed where an earlier one was refused.
            Some(_) => self.take_units(order, entry),
            None => {
                timely?;
                self.make_room_for_consumption(&body.subject)?;
                self.take_units(order, entry)
            }
        };
        match &outcome {
            // The caller retries after this refusal, so it is not stored as the outcome.
            Err(unsigned @ Refusal::TermUnsigned { .. }) => return Err(unsigned.clone()),
            Err(refusal) => {
                let (subject, product) =
                    (Some(body.subject.clone()), Some(body.subject.pool(&body.product)));
                let denial = Denial { subject, product, holder: None, reason: refusal.reason() };
                self.record_or_count_denial(
                    denial,
                    Some(RequestDetail::new(&self.normalized(&body.requester), 0, refusal)),
                    entry,
                );
            }
            Ok(_) => {}
        }
        self.note_caller(&body.subject);
        let remembered = Consumption {
            digest,
            not_after: body.not_after,
            outcome: outcome.clone().map_err(Box::new),
        };
        self.remember_consumption(body, remembered);
        outcome.map(drop)
    }

    /// Deducts the units from the licenses, and returns the units left.
    fn take_units(&mut self, order: Order<'_>, entry: &mut Entry) -> Result<u64, Refusal> {
        let Order { body, project, claim, .. } = order;
        let caller = Caller { subject: &body.subject, requester: &body.requester, claim };
        let counted = self.counted(caller);
        self.note_machine(caller)?;
        let balances = self.balances(order, counted.as_ref())?;
        let total: u64 = balances.iter().map(|(_, left)| left).sum();
        let mut missing = body.units;
        let mut parts = Vec::new();
        for (license, left) in balances {
            let units = left.min(missing);
            if units == 0 {
                continue;
            }
            missing -= units;
            parts.push((license, units));
            self.note_use(license, &body.requester, counted.as_ref(), entry);
            self.state.update_used(license, |used| used.units += units);
            let (product, subject) = (body.subject.pool(&body.product), body.subject.clone());
            let requester = self.normalized(&body.requester).into_owned();
            let used = self.state.used(license).units;
            if let Some(project) = project.cloned() {
                entry.note_detail(Detail::UnitsProject { project });
            }
            entry.note_detail(Detail::UnitsConsumed {
                product,
                license,
                subject,
                requester,
                units,
                used,
            });
        }
        if self.level() >= Level::SIX {
            let receipt = Receipt { request: None, parts: parts.into() };
            self.state.tagged.receipts.insert(body.id, receipt);
        }
        Ok(total - body.units)
    }

    /// Returns the units left on each license that the caller may use, if they are enough in total.
    fn balances(
        &mut self,
        Order { body, project, roots, .. }: Order<'_>,
        counted: Option<&Counted>,
    ) -> Result<Vec<(LicenseId, u64)>, Refusal> {
        let product = body.product.bare();
        let pool = self.index.pools.get(&body.subject.pool(&product));
        // A token pool's units are consumed under its own name.
        let Some(pool) = pool.filter(|it| !(it.is_listed && it.licenses.is_empty())) else {
            return Err(Refusal::UnknownProduct { product });
        };
        let is_pinned = |id: &&LicenseId| {
            roots.is_none_or(|roots| self.license_root(**id).is_some_and(|it| roots.contains(&it)))
        };
        // To a pinned program, another vendor's product of the same name does not exist.
        if roots.is_some() && !pool.licenses.iter().any(|id| is_pinned(&id)) {
            return Err(Refusal::UnknownProduct { product });
        }
        let evaluation = self.evaluate_policy_for(
            &body.subject,
            &body.requester,
            (&product, &product, false),
            (None, None),
        );
        let evaluation = self.with_project(evaluation, &product, project);
        if let Some(denial) = evaluation.denial {
            return Err(*denial);
        }
        let (mut balances, mut refusal) = (Vec::new(), None);
        for terms in pool.licenses.iter().filter(is_pinned).filter_map(|id| self.terms(*id)) {
            let id = terms.license;
            let Some(sold) = self.rules(id).and_then(|rules| rules.model.units) else { continue };
            let serves =
                self.check_assigned(terms, &body.subject).and_then(|()| self.serves(id, terms));
            let serves =
                serves.and(self.policy().check_license(&evaluation.license_rules, id, &product));
            match serves.and_then(|()| self.check_named(terms, &body.requester, counted)) {
                Ok(()) => balances.push((id, sold.saturating_sub(self.state.used(id).units))),
                Err(why) if self.must_wait_for_own_license(id, &body.requester, &why) => {
                    return Err(why);
                }
                Err(why) => keep_most_useful(&mut refusal, why),
            }
        }
        if !balances.is_empty() {
            let (units, left) = (body.units, balances.iter().map(|(_, left)| left).sum());
            if units <= left {
                self.sort_for_units(&mut balances, &body.requester);
                return Ok(balances);
            }
            if self.level() >= Level::FIVE {
                let (sold, at) = (self.units_in_pool(balances[0].0), self.clock());
                for (id, _) in balances {
                    self.state
                        .tagged
                        .shortages
                        .insert(id, Shortage { missing: units - left, sold, at });
                }
            }
            let exhausted = RuleRefusal::UnitsExhausted { product: product.clone(), units, left };
            keep_most_useful(&mut refusal, exhausted.into());
        }
        Err(refusal.unwrap_or_else(|| RuleRefusal::NoUnitCounter { product }.into()))
    }
}
