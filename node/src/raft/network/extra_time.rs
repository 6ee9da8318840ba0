//! The extra time that a transfer of entries or of a snapshot gets on a slow link.
//!
//! A timeout cannot tell a slow link from a dead one. So transfers start with short timeouts, and
//! each large one that breaks off gives the next four times as long. The extra time ends when the
//! peer has caught up.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Fewer bytes are answered in time on any link that carries the heartbeats.
const LARGE_BYTES: usize = 4 << 10;

/// The extra time stops growing at 256 s, in which 32 kbit/s carry a whole flow-control window.
const FAILURES_MAX: u32 = 4;

/// The number of large transfers that have broken off since the peer last caught up.
#[derive(Default)]
pub(super) struct ExtraTime(AtomicU32);

impl ExtraTime {
    pub(super) fn get(&self) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            failures => Duration::from_secs(4_u64.pow(failures.min(FAILURES_MAX))),
        }
    }

    /// Records a transfer that timed out or lost its connection with `outstanding` bytes unanswered.
    ///
    /// More time would not have helped one that ended before its time was up. If those counted, a
    /// short outage would give the next transfer minutes in which to wait on a dead connection.
    pub(super) fn broke_off(&self, lasted: Duration, outstanding: usize) {
        if outstanding >= LARGE_BYTES && lasted >= self.get() {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records an answer, before which `outstanding` bytes were unanswered.
    pub(super) fn answered(&self, outstanding: usize) {
        if outstanding < LARGE_BYTES {
            self.reset();
        }
    }

    pub(super) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transfer_that_used_up_its_time_gets_more() {
        let extra = ExtraTime::default();
        let after = |millis| {
            extra.broke_off(Duration::from_millis(millis), 1 << 20);
            extra.get().as_secs()
        };
        // Each attempt to connect to a silent host ends after 500 ms.
        assert_eq!([500; 5].map(after), [4; 5]);
        assert_eq!([4_500, 500, 16_500, 64_500, 256_500].map(after), [16, 16, 64, 256, 256]);
    }
}
