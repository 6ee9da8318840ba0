//! Emergency mode of a node-locked license: ten days without its seat limit and its dates.

use license::model::Model;

use super::activation::not_installed;
use super::entry::{Entry, Phase, wall};
use super::installation::State;
use super::units::Charge;
use super::{License, Store};
use crate::error::{CallError, Failure, Reason};

/// The starts that a license has used, and when the last one ends.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Emergency {
    pub(super) starts: u32,
    pub(super) end_ms: u64,
}

impl Store {
    /// Starts emergency mode for the licenses of a product, or the one with this id. It needs no
    /// network and cannot be stopped. Repeating the call meanwhile changes nothing.
    ///
    /// # Errors
    /// No such license has a start left, or the store cannot be written.
    pub fn start_emergency(&self, product: &str) -> Result<Vec<License>, CallError> {
        let (path, now_ms) = (self.only_file_with(product)?, self.clock.date_ms());
        self.update(&path, |state, _| {
            let mut result = Err(not_installed(product));
            for index in 0..state.entries.len() {
                let entry = &state.entries[index];
                if entry.is_named(product) && entry.phase == Phase::Active {
                    result = result.or(state.start_emergency(index, now_ms));
                }
            }
            result
        })?;
        Ok(self.status_of(&path))
    }
}

impl State {
    /// Release 0.1.2 refuses a file with further fields, and keeps a charge that never gets old.
    /// So each license's emergency mode is saved as one.
    pub(super) fn load_emergencies(&mut self) {
        for entry in &mut self.entries {
            let name = name(entry);
            let saved = self.charges.iter().find(|charge| charge.product == name);
            let read = |it: &Charge| Emergency { starts: it.units as u32, end_ms: it.remaining };
            entry.emergency = saved.map(read).unwrap_or_default();
        }
    }

    fn start_emergency(&mut self, index: usize, now_ms: u64) -> Result<(), Failure> {
        let entry = &mut self.entries[index];
        let (terms, date_ms) = (entry.terms()?, entry.date_ms(now_ms));
        if entry.is_in_emergency(&terms, date_ms) {
            return Ok(());
        } else if entry.emergency.starts >= terms.model().emergencies {
            let why = "has no emergency start left; ask the vendor for one";
            return Err(entry.refusal(Reason::EmergencyRefused, why));
        }
        // Emergency mode does not lift this, so the start would be wasted.
        if terms.activation.is_some_and(|start| start > wall(date_ms.max(entry.contact_ms))) {
            entry.check(&terms, now_ms)?;
        }
        let (starts, end_ms) = (entry.emergency.starts + 1, date_ms + Model::EMERGENCY_MS);
        entry.emergency = Emergency { starts, end_ms };
        entry.set_date(date_ms, now_ms);
        let product = name(entry);
        self.charges.retain(|charge| charge.product != product);
        self.charges.push(Charge {
            id: 0,
            product,
            units: starts.into(),
            remaining: end_ms,
            at_ms: u64::MAX,
        });
        Ok(())
    }
}

/// No product has a name with a space.
fn name(entry: &Entry) -> String {
    format!("emergency {}", entry.license)
}
