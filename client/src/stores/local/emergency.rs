//! Emergency mode of a node-locked license: ten days without its seat limit and its dates.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use license::model::Model;
use license::product::{LicenseId, WallTime};

use super::activation::not_installed;
use super::calendar::SAVE_EVERY_MS;
use super::entry::{Entry, Phase, unsigned, wall};
use super::installation::{Charge, State};
use super::{License, Store};
use crate::stores::offline::SKEW_MS_MAX;
use crate::types::clock::{Moment, StoreClock};
use crate::types::error::{CallError, Failure, Reason};
use crate::types::time::millis;

/// How often a license has started emergency mode, and when the last one ends.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Emergency {
    pub(crate) starts: u32,
    pub(crate) end_ms: u64,
    /// How far clock jumps have moved the end forward since the vendor last confirmed the date.
    moved_ms: u64,
}

impl Emergency {
    /// The range of the remaining time in which the mode is on. The upper bound keeps a mode that
    /// was started with a clock far ahead from lasting from the corrected date until its end.
    pub(crate) const LEFT_MS: RangeInclusive<u64> = 1..=Model::EMERGENCY_MS + 2 * SKEW_MS_MAX;
}

/// The end on the boot clock of each emergency mode that this process has seen running, by license
/// and number of the start.
pub(crate) type EmergencyEnds = BTreeMap<(LicenseId, u32), Moment>;

impl Store {
    /// Starts emergency mode for the licenses of a product, or the license with this id. The mode
    /// lifts the seat limit and the end dates for ten days. It needs no network and cannot be
    /// stopped. Repeating the call during the mode changes nothing.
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
    /// Loads each license's emergency mode, which is saved as a dummy charge that never expires.
    /// The stored format has no field for it.
    pub(crate) fn load_emergencies(&mut self) {
        for entry in &mut self.entries {
            let name = name(entry);
            let saved = self.charges.iter().find(|charge| charge.product == name);
            let read = |it: &Charge| Emergency {
                starts: it.units as u32,
                end_ms: it.remaining,
                moved_ms: it.id as u64,
            };
            entry.emergency = saved.map(read).unwrap_or_default();
        }
    }

    /// Moves the end of each mode by as much as the date was corrected. Returns `true` if one has
    /// moved.
    pub(crate) fn keep_emergency_days(
        &mut self,
        ends: &mut EmergencyEnds,
        clock: &StoreClock,
    ) -> bool {
        let (uptime, now_ms) = (clock.now(), clock.date_ms());
        let mut has_moved = false;
        for index in 0..self.entries.len() {
            let entry = &self.entries[index];
            let key = (entry.license, entry.emergency.starts);
            let mut left_ms = entry.calendar().emergency_left_ms(now_ms);
            if Emergency::LEFT_MS.contains(&left_ms) {
                ends.entry(key).or_insert(uptime + Duration::from_millis(left_ms));
            } else {
                left_ms = 0;
            }
            // Use the larger value, because another process may have seen a correction first.
            left_ms = left_ms.max(ends.get(&key).map_or(0, |end| millis(end.since(uptime))));
            let end_ms = entry.date_ms(now_ms) + left_ms;
            let old = entry.emergency;
            if left_ms > 0 && end_ms.abs_diff(old.end_ms) >= SAVE_EVERY_MS {
                let moved_ms = (old.moved_ms + end_ms).saturating_sub(old.end_ms);
                self.set_emergency(index, Emergency { end_ms, moved_ms, ..old }, now_ms);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Adopts the vendor's date. If that undoes a clock jump, the end of emergency mode moves back
    /// too. Otherwise each such jump would add days.
    pub(crate) fn reset_clocks(&mut self, date: WallTime) {
        for index in 0..self.entries.len() {
            let entry = &mut self.entries[index];
            let (old, ahead_ms) = (entry.emergency, entry.seen_ms.saturating_sub(unsigned(date)));
            entry.reset_clock(date);
            if old.moved_ms > 0 {
                let end_ms = old.end_ms - old.moved_ms.min(ahead_ms);
                self.save_emergency(index, Emergency { end_ms, moved_ms: 0, ..old });
            }
        }
    }

    fn start_emergency(&mut self, index: usize, now_ms: u64) -> Result<(), Failure> {
        let entry = &self.entries[index];
        let (terms, date_ms) = (entry.terms()?, entry.date_ms(now_ms));
        if entry.is_in_emergency(&terms, date_ms) {
            return Ok(());
        } else if entry.emergency.starts >= terms.model().emergencies {
            let why = "has no emergency start left; ask the vendor for one";
            return Err(entry.refusal(Reason::EmergencyRefused, why));
        }
        // Emergency mode does not lift the license's start date, so this start would be wasted.
        if terms.activation.is_some_and(|start| start > wall(date_ms.max(entry.contact_ms))) {
            entry.check(&terms, now_ms)?;
        }
        let (starts, end_ms) = (entry.emergency.starts + 1, date_ms + Model::EMERGENCY_MS);
        self.set_emergency(index, Emergency { starts, end_ms, moved_ms: 0 }, now_ms);
        Ok(())
    }

    fn set_emergency(&mut self, index: usize, emergency: Emergency, now_ms: u64) {
        let entry = &mut self.entries[index];
        entry.set_date(entry.date_ms(now_ms), now_ms);
        self.save_emergency(index, emergency);
    }

    fn save_emergency(&mut self, index: usize, emergency: Emergency) {
        let entry = &mut self.entries[index];
        entry.emergency = emergency;
        let product = name(entry);
        self.charges.retain(|charge| charge.product != product);
        self.charges.push(Charge {
            id: emergency.moved_ms.into(),
            product,
            units: emergency.starts.into(),
            remaining: emergency.end_ms,
            at_ms: u64::MAX,
        });
    }
}

/// Returns the product name of the dummy charge. No real product has a space in its name.
fn name(entry: &Entry) -> String {
    format!("emergency {}", entry.license)
}
