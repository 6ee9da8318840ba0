//! What a refusal by the ledger means for an idempotency key.
//!
//! The ledger refuses one command. REST reports `refused` only if that also settles every other
//! send with the same key, because the caller may then continue with a new key.

use crate::Problem;

/// The refusals that settle the key of an acquire. `tests/outcomes.rs` checks them on a ledger.
const FINAL: &[&str] = &[
    "BORROW_REFUSED",
    "COUNT_TOO_HIGH",
    "FEATURE_MISSING",
    "IDENTITY_REQUIRED",
    "LICENSE_EXPIRED",
    "MAINTENANCE_EXPIRED",
    "NAMED_USERS_FULL",
    "NOT_YET_ACTIVE",
    "NO_SEAT_FREE",
    "POLICY_DENIED",
    "POLICY_MAXIMUM",
    "QUEUE_FULL",
    "SEATS_RESERVED",
    "SHARES_MISSING",
    "STATION_HOLDS",
    "TOO_MANY_DEVICES",
    "TOO_MANY_SEATS",
    "UNKNOWN_PRODUCT",
    "USAGE_PERIOD_OVER",
    "VERSION_TOO_HIGH",
    "WAITED_IN_VAIN",
    "WITHDRAWN",
    // A backend reports these as unknown if the key may still have a live lease.
    "LEASE_ENDED",
    "RESTORED",
    "SEAT_REVOKED",
];

impl Problem {
    /// Corrects the outcome of a failed acquire. The status stays the same.
    #[must_use]
    pub fn for_acquire(self) -> Self {
        match self.reason() {
            reason if !self.is_refused() || FINAL.contains(&reason) => self,
            // These follow a grant.
            "PROOF_REFUSED" | "NO_SUCH_LEASE" => self.with_unknown_outcome(),
            _ => self.with_outcome("not-done"),
        }
    }

    /// No refusal settles the key of a consumption: the ledger decides each later send anew,
    /// until one succeeds.
    pub(crate) fn for_consume_with_key(self) -> Self {
        if self.is_refused() { self.with_outcome("not-done") } else { self }
    }

    /// Whether the outcome is `refused`.
    pub fn is_refused(&self) -> bool {
        self.outcome() == "refused"
    }
}
