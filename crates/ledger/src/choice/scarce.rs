//! The feature bits that programs ask for. Such a bit is *scarce*, and other requests get a license
//! with it last.

use license::product::ProductName;
use serde::{Deserialize, Serialize};

use crate::command::AcquireOption;
use crate::ledger::{Entry, Ledger};
use crate::limits::SCARCE_DAYS;
use crate::seats::admission::{Blocked, Line};
use crate::time::ClusterTime;

/// The bits that were requested from a pool on each recent day of cluster time, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestedBits(Vec<(u64, u32)>);

fn day(time: ClusterTime) -> u64 {
    time.0 / 86_400_000
}

impl Ledger {
    pub(super) fn requested_bits(&self, pool: &ProductName) -> u32 {
        let days = self.state.tagged.requested_bits.get(pool).into_iter().flat_map(|it| &it.0);
        let recent = days.filter(|(asked, _)| day(self.clock()) <= asked + SCARCE_DAYS);
        recent.fold(0, |all, (_, bits)| all | bits)
    }

    /// Remembers the bits of a program's own request. The replacement of a lease names all the bits
    /// of that lease, whether or not its program needs them.
    pub(super) fn note_requested_bits(
        &mut self,
        (lines, options): (&[Line], &[AcquireOption]),
        blocked: Option<&Blocked>,
        entry: &mut Entry,
    ) {
        use AcquireOption::{Paused, Reclaim, Replaces};
        let replaces = options.iter().any(|it| matches!(it, Replaces(true) | Paused | Reclaim));
        if replaces || blocked.is_some_and(|it| !it.may_wait) {
            return;
        }
        let counts =
            options.contains(&Replaces(false)) || blocked.is_some_and(Blocked::found_no_seat);
        for wanted in lines.iter().map(|it| &it.wanted).filter(|it| it.features != 0) {
            // If the caller does not say, a request for a license's whole map may be a replacement.
            let is_whole_map =
                |id: &_| self.rules(*id).is_some_and(|it| it.feature_map == wanted.features);
            if counts || !wanted.pools().flat_map(|it| self.licenses_of(it)).any(is_whole_map) {
                wanted.pools().for_each(|it| self.add_requested_bits(it, wanted.features, entry));
            }
        }
    }

    pub(super) fn add_requested_bits(&mut self, pool: &ProductName, bits: u32, entry: &mut Entry) {
        let (today, known) = (day(self.clock()), self.state.tagged.requested_bits.get(pool));
        let last = known.and_then(|it| it.0.last()).filter(|(asked, _)| *asked == today);
        let of_today = last.map_or(0, |(_, bits)| *bits);
        if bits & !of_today == 0 || self.licenses_of(pool).is_empty() {
            return;
        }
        let mut days = known.cloned().unwrap_or_default();
        days.0.retain(|(asked, _)| *asked < today && today <= asked + SCARCE_DAYS);
        days.0.push((today, of_today | bits));
        self.state.tagged.requested_bits.insert(pool.clone(), days);
        // Large waiters claim seats by rank, so a new order may free seats for others.
        self.mark_claims_changed(pool, entry);
    }

    /// Rechecks the claims of large waiters on a new day, when bits are forgotten.
    pub(crate) fn mark_forgotten_bits(&self, since: ClusterTime, entry: &mut Entry) {
        if day(since) != day(self.clock()) && self.state.tagged.requested_bits.len() > 0 {
            self.index.queued.iter().for_each(|pool| self.mark_claims_changed(pool, entry));
        }
    }
}
