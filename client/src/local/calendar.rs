//! The date by which a node-locked license counts, on a clock that anyone can set.
//!
//! That date never goes back. After the clock is set back, it goes on from its latest value at the
//! clock's pace, until the clock has caught up or the vendor confirms the date.

use super::entry::Entry;
use super::installation::State;
use super::units::Charge;
use crate::offline::is_set_back;
use crate::proof::Terms;

/// The date is saved at most this often, so most requests write nothing.
const SAVE_EVERY_MS: u64 = 60_000;

/// How far the clock is behind the date, if it was set back.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Lag {
    pub(super) latest_ms: u64,
    /// Before it was set back once more. A clock that is wrong at each boot returns to this.
    earlier_ms: u64,
}

impl Entry {
    /// The date when the clock shows `now_ms`.
    pub(super) fn date_ms(&self, now_ms: u64) -> u64 {
        let (seen_ms, Lag { latest_ms, earlier_ms }) = (self.seen_ms, self.lag);
        let last_ms = seen_ms.saturating_sub(latest_ms);
        let mut caught_up = [now_ms, now_ms.saturating_add(earlier_ms)].into_iter();
        match caught_up.find(|date_ms| !is_set_back(seen_ms, *date_ms)) {
            Some(date_ms) => seen_ms.max(date_ms),
            // The step from 1990 to a plausible date is a correction, and no time that has passed.
            None if self.is_impossible(last_ms) && !self.is_impossible(now_ms) => seen_ms,
            // Only emergency mode serves on such a clock, so a jump can use up no more than that.
            None if self.is_impossible(now_ms) => {
                let left_ms = self.emergency.end_ms.saturating_sub(seen_ms);
                seen_ms + now_ms.saturating_sub(last_ms).min(left_ms)
            }
            None => seen_ms + now_ms.saturating_sub(last_ms),
        }
    }

    /// Whether the vendor has signed a later date than this reading.
    pub(super) fn is_impossible(&self, now_ms: u64) -> bool {
        is_set_back(self.contact_ms, now_ms)
    }

    /// The clock's reading at which a date will come.
    pub(super) fn on_clock(&self, date_ms: u64, now_ms: u64) -> u64 {
        date_ms.saturating_sub(behind_ms(self.date_ms(now_ms), now_ms))
    }

    /// Notes the date, which is at least `floor_ms`. A license without dates needs no clock.
    pub(super) fn observe(&mut self, terms: &Terms, now_ms: u64, floor_ms: u64) {
        let Some(limit_ms) = self.limit_ms(terms) else { return };
        let date_ms = self.date_ms(now_ms).max(floor_ms);
        if date_ms - self.seen_ms >= SAVE_EVERY_MS
            || behind_ms(date_ms, now_ms).abs_diff(self.lag.latest_ms) >= SAVE_EVERY_MS
            || (self.seen_ms < limit_ms && limit_ms <= date_ms)
        {
            self.set_date(date_ms, now_ms);
        }
    }

    pub(super) fn set_date(&mut self, date_ms: u64, now_ms: u64) {
        let (old, latest_ms) = (self.lag, behind_ms(date_ms, now_ms));
        // The lag of a clock in 1990 would put a corrected clock decades ahead.
        let was_possible = !self.is_impossible(self.seen_ms.saturating_sub(old.latest_ms));
        let earlier_ms = match old.earlier_ms {
            _ if is_set_back(old.latest_ms, latest_ms) => 0,
            0 if was_possible && is_set_back(latest_ms, old.latest_ms) => old.latest_ms,
            earlier_ms => earlier_ms,
        };
        (self.seen_ms, self.lag) = (date_ms, Lag { latest_ms, earlier_ms });
    }
}

fn behind_ms(date_ms: u64, now_ms: u64) -> u64 {
    if is_set_back(date_ms, now_ms) { date_ms - now_ms } else { 0 }
}

/// Like an emergency mode, the lag of the clock is saved as a charge that earlier releases keep.
impl State {
    pub(super) fn load_clocks(&mut self) {
        for entry in &mut self.entries {
            let name = name(entry);
            let saved = self.charges.iter().find(|charge| charge.product == name);
            // An earlier release may have corrected the date since.
            let saved = saved.filter(|charge| charge.remaining == entry.seen_ms);
            let read = |it: &Charge| Lag { latest_ms: it.units, earlier_ms: it.id as u64 };
            entry.lag = saved.map(read).unwrap_or_default();
        }
    }

    pub(super) fn save_clocks(&mut self) {
        self.charges.retain(|charge| !charge.product.starts_with(PREFIX));
        self.charges.extend(self.entries.iter().filter(|it| it.lag.latest_ms > 0).map(|entry| {
            Charge {
                id: entry.lag.earlier_ms.into(),
                product: name(entry),
                units: entry.lag.latest_ms,
                remaining: entry.seen_ms,
                at_ms: u64::MAX,
            }
        }));
    }
}

const PREFIX: &str = "clock ";

fn name(entry: &Entry) -> String {
    format!("{PREFIX}{}", entry.license)
}
