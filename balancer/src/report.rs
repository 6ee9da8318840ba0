//! What a paired balancer sends with each probe, for `trine cluster doctor`.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Probe;
use crate::keepalived::{Keepalived, Standing};
use crate::topology::NodeId;

pub(crate) const HEADER: &str = "trine-balancer";

/// keepalived runs its check every second. One that was killed or frozen sends no notice.
const CHECK_SILENCE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Reporter {
    pair: Keepalived,
    /// How long a node may rely on a report: one probe may be lost.
    valid: Duration,
    /// When keepalived last ran its check, and what that found.
    check: Mutex<Option<(Instant, Check)>>,
}

/// What `trine balancer check` found on this host.
#[derive(Clone, Copy, Default)]
pub(crate) struct Check {
    pub(crate) holds_ip: Option<bool>,
    /// Whether keepalived still uses an interface that was deleted.
    pub(crate) has_stale_interface: bool,
}

/// What the balancer's probes found.
pub(crate) struct Ports {
    pub(crate) closed_client: Vec<NodeId>,
    pub(crate) closed_health: Vec<NodeId>,
    pub(crate) peer_answers: Option<bool>,
}

impl Reporter {
    pub(crate) fn new(pair: Keepalived, probe: &Probe) -> Self {
        let valid = 2 * (probe.interval + probe.timeout) + Duration::from_millis(500);
        Self { pair, valid, check: Mutex::default() }
    }

    pub(crate) fn peer(&self) -> IpAddr {
        self.pair.peer
    }

    pub(crate) fn checked(&self, found: Check) {
        *self.check() = Some((Instant::now(), found));
    }

    /// keepalived has changed state, so the last check's finding of the address is out of date.
    pub(crate) fn state_changed(&self) {
        if let Some((at, found)) = &mut *self.check() {
            (*at, found.holds_ip) = (Instant::now(), None);
        }
    }

    /// The state that keepalived has `reported`, unless its checks contradict it.
    pub(crate) fn verified(&self, reported: Standing) -> Standing {
        match *self.check() {
            Some((at, _)) if at.elapsed() > CHECK_SILENCE_MAX => Standing::Unknown,
            Some((_, found)) if found.has_stale_interface => Standing::Fault,
            _ => reported,
        }
    }

    /// The value of [`HEADER`].
    pub(crate) fn report(&self, standing: Standing, ports: Ports) -> String {
        let holds_ip = self.check().and_then(|(_, found)| found.holds_ip);
        let report = serde_json::json!({
            "address": self.pair.address,
            "peer": self.pair.peer,
            "virtual_ip": self.pair.virtual_ip.address,
            "state": self.verified(standing),
            "holds_ip": holds_ip.unwrap_or(standing == Standing::Master),
            "closed_client_ports": ports.closed_client,
            "closed_health_ports": ports.closed_health,
            "peer_answers": ports.peer_answers,
            "log_is_failing": trine_os::log::is_failing(),
            "valid_ms": self.valid.as_millis() as u64,
        });
        report.to_string()
    }

    fn check(&self) -> MutexGuard<'_, Option<(Instant, Check)>> {
        self.check.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
