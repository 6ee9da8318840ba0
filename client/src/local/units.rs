//! Consumes the units of node-locked licenses.

use license::local::Keys;
use serde::{Deserialize, Serialize};

use super::entry::{SYNC, wall};
use super::installation::State;
use super::lease::prove;
use super::{Store, invalid, refused};
use crate::core::Core;
use crate::error::{Failure, Reason};
use crate::lease::LeaseId;
use crate::offline::now_ms;
use crate::proof::{Checkout, Claim};

/// How long a caller's request id is remembered, as in a cluster.
const REMEMBERED_MS: u64 = 24 * 60 * 60 * 1_000;
/// How many are. Each change rewrites them all.
const CHARGES_MAX: usize = 4_096;

/// A request that the caller may repeat.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Charge {
    id: u128,
    product: String,
    units: u64,
    remaining: u64,
    at_ms: u64,
}

impl Store {
    /// Consumes all of the units or none, and returns how many are left. `None` if there is no
    /// license.
    pub(crate) fn consume(
        &self,
        core: &Core,
        product: &str,
        units: u64,
        id: Option<LeaseId>,
    ) -> Result<Option<u64>, Failure> {
        self.first_to_serve(product, |_, state, keys| {
            let now_ms = now_ms();
            let is_recent = |it: &Charge| now_ms.saturating_sub(it.at_ms) < REMEMBERED_MS;
            let is_repeated = |it: &&Charge| id == Some(LeaseId(it.id)) && is_recent(it);
            if let Some(charge) = state.charges.iter().find(is_repeated) {
                if (charge.product.as_str(), charge.units) == (product, units) {
                    return Ok(charge.remaining);
                }
                let why = "the request id was used for another product or number of units";
                return Err(vec![refused(Reason::IdReused, why)]);
            }
            let remaining = state.charge(core, keys, product, units)?;
            if let Some(LeaseId(id)) = id {
                state.charges.retain(is_recent);
                state.charges.drain(..state.charges.len().saturating_sub(CHARGES_MAX - 1));
                let product = product.to_owned();
                state.charges.push(Charge { id, product, units, remaining, at_ms: now_ms });
            }
            Ok(remaining)
        })
    }
}

impl State {
    /// Spreads the units over the licenses that serve.
    fn charge(
        &mut self,
        core: &Core,
        keys: &Keys,
        product: &str,
        units: u64,
    ) -> Result<u64, Vec<Failure>> {
        if units == 0 {
            return Err(vec![invalid("consume at least one unit")]);
        }
        let (now_ms, mut serving, mut causes) = (now_ms(), Vec::new(), Vec::new());
        for (index, terms) in self.candidates(product) {
            let entry = &mut self.entries[index];
            entry.observe(&terms, now_ms);
            let checked = entry.check(&terms, now_ms).and_then(|date_ms| {
                let none = || entry.refusal(Reason::NoUnitCounter, "has no units");
                let left = entry.units_left(&terms).ok_or_else(none)?;
                prove(core, keys, entry, &no_seats(date_ms))?;
                Ok((date_ms, left))
            });
            match checked {
                Ok((date_ms, left)) => serving.push((index, terms, date_ms, left)),
                Err(cause) => causes.push(cause),
            }
        }
        let total: u64 = serving.iter().map(|(.., left)| left).sum();
        if total < units {
            let why = format!("has {total} units left, not {units}; buy more, then {SYNC}");
            let exhausted =
                |index: usize| self.entries[index].refusal(Reason::UnitsExhausted, &why);
            causes.extend(serving.first().map(|(index, ..)| exhausted(*index)));
            return Err(causes);
        }
        let mut owed = units;
        for (index, terms, date_ms, left) in serving {
            let (entry, part) = (&mut self.entries[index], left.min(owed));
            if part > 0 {
                entry.start(&terms, date_ms);
                entry.units_used += part;
                owed -= part;
            }
        }
        Ok(total - units)
    }
}

/// A claim whose proof shows only that the license is the vendor's, and this machine's.
fn no_seats(date_ms: u64) -> Claim {
    Claim {
        lease: [0; 16],
        token: 0,
        subject: String::new(),
        stamp_ms: date_ms,
        deadline_ms: date_ms,
        release_lock: [0; 32],
        nonce: [0; 32],
        date: wall(date_ms),
        checkout: Checkout::default(),
    }
}
