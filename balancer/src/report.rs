//! The VRRP state that a paired balancer sends with each probe, for `trine cluster doctor`.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Probe;
use crate::keepalived::{Keepalived, Standing};

pub(crate) const HEADER: &str = "trine-balancer";

/// keepalived runs its check every second. One that was killed or frozen sends no notice.
const CHECK_SILENCE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Reporter {
    pair: Keepalived,
    /// How long a node may rely on a report: one probe may be lost.
    valid: Duration,
    /// When keepalived last ran its check, and whether the host had the virtual IP then.
    check: Mutex<Option<(Instant, Option<bool>)>>,
}

impl Reporter {
    pub(crate) fn new(pair: Keepalived, probe: &Probe) -> Self {
        let valid = 2 * (probe.interval + probe.timeout) + Duration::from_millis(500);
        Self { pair, valid, check: Mutex::default() }
    }

    pub(crate) fn checked(&self, holds_ip: bool) {
        *self.check() = Some((Instant::now(), Some(holds_ip)));
    }

    /// keepalived has changed state, so the last check's finding is out of date.
    pub(crate) fn state_changed(&self) {
        if let Some(check) = &mut *self.check() {
            *check = (Instant::now(), None);
        }
    }

    /// The value of [`HEADER`].
    pub(crate) fn report(&self, standing: Standing) -> String {
        let check = *self.check();
        let is_silent = check.is_some_and(|(at, _)| at.elapsed() > CHECK_SILENCE_MAX);
        let report = serde_json::json!({
            "address": self.pair.address,
            "peer": self.pair.peer,
            "virtual_ip": self.pair.virtual_ip.address,
            "state": if is_silent { Standing::Unknown } else { standing },
            "holds_ip": check.and_then(|(_, holds)| holds).unwrap_or(standing == Standing::Master),
            "valid_ms": self.valid.as_millis() as u64,
        });
        report.to_string()
    }

    fn check(&self) -> MutexGuard<'_, Option<(Instant, Option<bool>)>> {
        self.check.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
