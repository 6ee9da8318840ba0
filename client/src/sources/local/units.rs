//! Consumes the units of node-locked licenses.

use std::path::{Path, PathBuf};

use common::detail::Detail;
use license::local::Keys;
use license::sort::sort_by_key;

use super::lease::{no_seats, prove};
use crate::sources::source::{self, failure_rank, other_root, unknown_product};
use crate::stores::local::Store;
use crate::stores::local::entry::SYNC;
use crate::stores::local::installation::{Charge, State};
use crate::stores::local::store::read;
use crate::types::context::Context;
use crate::types::error::{Failure, Outcome, Reason, invalid, refused};
use crate::types::proof::ProofError;
use crate::types::proof::exchange::unproved_charge;

/// How long a caller's request id is remembered, as in a cluster.
const REMEMBERED_MS: u64 = 24 * 60 * 60 * 1_000;
/// The most request ids that are remembered. Each change to the file rewrites them all.
const CHARGES_MAX: usize = 4_096;

impl Store {
    /// Consumes all of the units or none, and returns how many are left and whether that is proved.
    /// `charged` is called with the file that was charged.
    pub(super) fn consume(
        &self,
        context: &Context,
        request: &source::Charge,
        mut charged: impl FnMut(&Path, &State),
    ) -> Result<(u64, bool), Failure> {
        let (product, now_ms) = (&request.product, self.clock.date_ms());
        let (paths, mut causes): (Vec<_>, Vec<_>) =
            self.files_with(product).map(|path| of_vendor(path?, request)).partition(Result::is_ok);
        // An earlier file may have been topped up since a later one was charged.
        let mut has_checked_charges = false;
        for path in paths.iter().flatten().filter(|_| request.is_chosen) {
            if let Ok(earlier) =
                self.update(path, |state, keys| Ok(state.earlier(context, keys, request, now_ms)))
            {
                has_checked_charges = true;
                if let Some(remaining) = earlier {
                    return remaining;
                }
            }
        }
        if request.is_repeat && !has_checked_charges {
            let message = format!(
                "this request may have been charged to a node-locked license of {product} that cannot be read now; restore it, or use a new id"
            );
            let message = Detail::NodeLocked.tag(message);
            return Err(Failure::new(Outcome::NotDone, Reason::LicenseGone, message));
        }
        for path in paths.iter().flatten() {
            // Changes are saved even after a refusal, because they include the clock's reading.
            let result = self.update(path, |state, keys| {
                // Another process may have charged this id since the check above.
                let earlier = state
                    .earlier(context, keys, request, now_ms)
                    .map(|it| it.map_err(|why| vec![why]));
                Ok(earlier.unwrap_or_else(|| {
                    let remaining = state.charge(context, keys, request, now_ms)?;
                    state.remember(request, remaining, now_ms);
                    charged(path, state);
                    Ok((remaining, context.verifier().is_some()))
                }))
            });
            match result.unwrap_or_else(|failure| Err(vec![failure])) {
                Ok(consumed) => return Ok(consumed),
                Err(refusals) => causes.extend(refusals.into_iter().map(Err)),
            }
        }
        let closest =
            causes.into_iter().filter_map(Result::err).min_by_key(|it| failure_rank(it.reason));
        Err(closest.unwrap_or_else(|| unknown_product(product)))
    }
}

/// Fails unless the file is under one of the request's roots. An agent's store has the files of all
/// vendors, so the roots come from its caller.
fn of_vendor(path: PathBuf, request: &source::Charge) -> Result<PathBuf, Failure> {
    let roots = &request.pin.roots;
    let is_own = roots.is_empty() || roots.contains(&read(&path)?.state.root.key.digest().to_vec());
    is_own.then_some(path).ok_or_else(|| other_root(&request.product))
}

impl Charge {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.at_ms) < REMEMBERED_MS
    }
}

impl State {
    /// Returns the result of an earlier request with this id, if there was one: the units that were
    /// left, and whether that is proved.
    fn earlier(
        &self,
        context: &Context,
        keys: &Keys,
        request: &source::Charge,
        now_ms: u64,
    ) -> Option<Result<(u64, bool), Failure>> {
        let charge = self
            .charges
            .iter()
            .find(|it| it.id == request.id.0 && it.is_recent(now_ms) && it.at_ms < u64::MAX)?;
        if (&charge.product, charge.units) != (&request.product, request.units) {
            let why = "the request id was used for another product or number of units";
            return Some(Err(refused(Reason::IdReused, why)));
        }
        // The machine's owner can write a file with any root and any charges.
        let proved = self.candidates(&request.product).iter().any(|(index, terms)| {
            let entry = &self.entries[*index];
            entry.units_left(terms).is_some()
                && matches!(
                    prove(context, keys, entry, &no_seats(entry.date_ms(now_ms))),
                    Ok(Some(_))
                )
        });
        if request.pin.requires_proof && !proved {
            return Some(Err(unproved_charge(ProofError::Malformed)));
        }
        Some(Ok((charge.remaining, proved)))
    }

    fn remember(&mut self, request: &source::Charge, remaining: u64, at_ms: u64) {
        if request.is_chosen {
            self.charges.retain(|charge| charge.is_recent(at_ms));
            // The charges that hold an emergency mode or a clock's lag must stay.
            sort_by_key(&mut self.charges, |charge| charge.at_ms == u64::MAX);
            self.charges.drain(..self.charges.len().saturating_sub(CHARGES_MAX - 1));
            let (id, product, units) = (request.id.0, request.product.clone(), request.units);
            self.charges.push(Charge { id, product, units, remaining, at_ms });
        }
    }

    /// Spreads the units over the licenses that serve.
    fn charge(
        &mut self,
        context: &Context,
        keys: &Keys,
        request: &source::Charge,
        now_ms: u64,
    ) -> Result<u64, Vec<Failure>> {
        let (product, units) = (&request.product, request.units);
        if units == 0 {
            return Err(vec![invalid("consume at least one unit")]);
        }
        let (mut serving, mut causes) = (Vec::new(), Vec::new());
        for (index, terms) in self.candidates(product) {
            let entry = &mut self.entries[index];
            entry.observe(&terms, now_ms, 0);
            let checked = entry.check(&terms, now_ms).and_then(|date_ms| {
                let none = || entry.refusal(Reason::NoUnitCounter, "has no units");
                let left = entry.units_left(&terms).ok_or_else(none)?;
                prove(context, keys, entry, &no_seats(date_ms))?;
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
        // An agent's caller cannot verify that a node-locked license is on its machine.
        if request.pin.requires_proof && !request.pin.nonce.is_empty() {
            let message = format!(
                "the agent cannot prove the units of its node-locked license of {product}; give the program access to that license's directory, or have its vendor allow unproved charges"
            );
            return Err(vec![Failure::new(Outcome::NotDone, Reason::LevelTooLow, message)]);
        }
        sort_by_key(&mut serving, |(index, terms, ..)| {
            let entry = &self.entries[*index];
            (terms.model().trial, entry.is_unused(terms), entry.end_ms(terms).unwrap_or(u64::MAX))
        });
        let mut uncharged = units;
        for (index, terms, date_ms, left) in serving {
            let (entry, part) = (&mut self.entries[index], left.min(uncharged));
            if part > 0 {
                entry.start(&terms, date_ms);
                entry.units_used += part;
                uncharged -= part;
            }
        }
        Ok(total - units)
    }
}
