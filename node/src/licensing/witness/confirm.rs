//! Compares a claim with this node's ledger, and the ledger with what the vendor signed.

use std::collections::BTreeMap;

use ledger::Ledger;
use ledger::command::LeaseId;
use ledger::name::{Name, Subject};
use ledger::seats::evidence::Evidence;
use license::product::WallTime;
use license::proof::{Checkout, Claim};
use license::terms::{Counting, Terms};

use super::vouched::Charge;
use crate::licensing::prover::{Decided, NotProved};
use crate::licensing::shares::Opened;

/// How far a claim's stamp may lie behind the ledger's clock. An older stamp would
/// overstate the time that the lease has left.
pub(crate) const STAMP_AGE_MILLIS_MAX: u64 = 2_000;
/// How far a claim's date may differ from the ledger's.
const DATE_SKEW_MILLIS_MAX: u64 = 60_000;
/// How long after a license's end, by its own wall clock, a node still signs. The cluster date
/// normally ends the license sooner, but it does not advance without a quorum.
pub(super) const EXPIRY_TOLERANCE_MILLIS: i64 = 24 * 60 * 60 * 1_000;

/// The data against which this node checks a lease claim.
pub(super) struct Facts<'a> {
    pub(super) ledger: &'a Ledger,
    /// The license whose share is used.
    pub(super) signing: &'a Opened,
    /// The signed terms of the other licenses that the lease draws on. They are under the same
    /// root, and are for the same product or have a price for it.
    pub(super) others: &'a [Terms],
    pub(super) wall: WallTime,
}

impl Facts<'_> {
    /// Returns the lease's evidence, if it is counted under exactly the vendor's signed terms.
    pub(super) fn evidence(&self, lease: LeaseId) -> Option<Evidence<'_>> {
        let (evidence, terms) = (self.ledger.evidence(lease)?, self.signing.license.terms());
        let earliest = self.wall.plus_millis(-EXPIRY_TOLERANCE_MILLIS);
        let is_valid = evidence.terms == terms
            && evidence.subject.account() == terms.account()
            && evidence.end.is_none_or(|end| end > earliest)
            && (evidence.emergency_end.is_none() || terms.model().emergencies > 0);
        is_valid.then_some(evidence)
    }

    /// Returns the seats to count for a claim, or `None` if the ledger does not confirm the claim.
    pub(super) fn confirm(&self, claim: &Claim) -> Option<Vec<Charge>> {
        let (ledger, lease) = (self.ledger, lease_of(claim)?);
        let evidence = self.evidence(lease)?;
        let date = ledger.date_of(evidence.terms.license.firm)?;
        let is_valid = evidence.token.0 == claim.token
            && subject(&evidence) == claim.subject
            && evidence.deadline.0 >= claim.deadline_ms
            && ledger.clock().0.checked_sub(claim.stamp_ms)? <= STAMP_AGE_MILLIS_MAX
            && ledger.release_lock(lease) == Some(claim.release_lock)
            && date.0.abs_diff(claim.date.0) <= DATE_SKEW_MILLIS_MAX
            && checkout(&evidence) == claim.checkout
            && is_covered(&evidence, claim)
            // A license under another root must not add seats to this vendor's proof.
            && evidence.split.iter().all(|(terms, _)| *terms == evidence.terms || self.others.contains(terms));
        let charges = evidence.split.iter().filter_map(|(terms, seats)| self.charge(terms, *seats));
        is_valid.then(|| charges.collect())
    }

    /// Returns the seats to count against one license, or `None` if it allows any number of leases.
    fn charge(&self, terms: &Terms, seats: u32) -> Option<Charge> {
        let model = terms.model();
        let in_emergency = model.emergencies > 0
            && self.ledger.entitlement(terms.license).is_some_and(|it| it.emergency_end.is_some());
        let is_counted = !matches!(terms.counting, Counting::PerStation | Counting::Unlimited);
        (is_counted && !in_emergency).then(|| Charge {
            license: (terms.license, self.signing.root),
            seats: seats.into(),
            limit: u64::from(terms.seats) + u64::from(model.overdraft),
        })
    }
}

/// Returns whether the seats and tokens that a lease takes pay for its claim. The client checks the
/// price only under the proof's own terms, and a lease keeps the price of its grant. Tokens of any
/// other pool must meet their signed price.
fn is_covered(evidence: &Evidence<'_>, claim: &Claim) -> bool {
    let (product, seats) = claim.granted(evidence.terms);
    let mut pools = BTreeMap::<_, (u64, u32)>::new();
    for (terms, amount) in &evidence.split {
        let (sum, price) = pools.entry(&terms.name).or_insert((0, u32::MAX));
        (*sum, *price) = (*sum + u64::from(*amount), terms.price(product).unwrap_or(1).min(*price));
    }
    let covered: u64 = pools.values().map(|(sum, price)| sum / u64::from(*price).max(1)).sum();
    let own = pools.get(&evidence.terms.name).map_or(0, |(sum, _)| *sum);
    own >= u64::from(claim.checkout.count) || covered >= u64::from(seats)
}

/// Returns the ledger's id of a claim's lease.
pub(super) fn lease_of(claim: &Claim) -> Option<LeaseId> {
    Some(Subject::parse(claim.identity()).ok()?.scope(LeaseId(u128::from_be_bytes(claim.lease))))
}

/// Returns the claim for a grant or renewal, from the lease as the ledger has it now.
pub(crate) fn claim(
    ledger: &Ledger,
    decided: Decided,
    nonce: [u8; 32],
) -> Result<Claim, NotProved> {
    let Decided { lease, named, stamp_ms, deadline_ms, .. } = decided;
    let evidence = ledger.evidence(lease).ok_or_else(NotProved::not_live)?;
    Ok(Claim {
        lease: named.0.to_be_bytes(),
        token: evidence.token.0,
        subject: subject(&evidence),
        stamp_ms,
        deadline_ms,
        release_lock: ledger.release_lock(lease).ok_or(NotProved::NotLocked)?,
        nonce,
        date: ledger.date_of(evidence.terms.license.firm).ok_or_else(NotProved::not_live)?,
        checkout: checkout(&evidence),
    })
}

/// Returns a claim's `subject`: the lease's subject and, in a token pool, the product and seats
/// that the tokens pay for.
fn subject(evidence: &Evidence<'_>) -> String {
    match &evidence.priced {
        Some(it) => format!("{} {} {}", evidence.subject, it.product.bare(), it.count),
        None => evidence.subject.to_string(),
    }
}

/// Returns a claim's `checkout` for this lease.
fn checkout(evidence: &Evidence<'_>) -> Checkout {
    let text = |name: Option<&Name>| name.map(Name::to_string).unwrap_or_default();
    Checkout {
        count: evidence.count,
        user: text(evidence.requester.and_then(|requester| requester.user.as_ref())),
        machine: text(evidence.requester.and_then(|requester| requester.machine.as_ref())),
        borrowed: evidence.borrowed,
        overdraft: evidence.overdraft,
        emergency: evidence.emergency_end.is_some(),
        end: evidence.end,
    }
}
