//! The status report that a balancer of a pair sends with each probe, for `trine cluster doctor`.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Probe;
use crate::keepalived::{Keepalived, Standing};
use crate::topology::NodeId;

/// The HTTP header that carries the report.
pub(crate) const HEADER: &str = "trine-balancer";

/// The VRRP state is unknown if keepalived, which checks every second, has not checked for this
/// long. A killed or hung keepalived sends no notification.
const CHECK_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Builds the report from keepalived's notifications and the results of its check script.
pub(crate) struct Reporter {
    pair: Keepalived,
    /// How long a node may rely on a report. It allows for one lost probe.
    valid_for: Duration,
    /// The time and result of keepalived's last check.
    check: Mutex<Option<(Instant, Check)>>,
}

/// The findings of `trine balancer check` on this host.
#[derive(Clone, Copy, Default)]
pub(crate) struct Check {
    /// Whether this host has the virtual IP, if that is known.
    pub(crate) holds_ip: Option<bool>,
    /// Whether keepalived still uses an interface that was deleted.
    pub(crate) has_stale_interface: bool,
}

/// The results of the balancer's port probes.
pub(crate) struct Ports {
    pub(crate) closed_client: Vec<NodeId>,
    pub(crate) closed_health: Vec<NodeId>,
    pub(crate) peer_answers: Option<bool>,
}

impl Reporter {
    pub(crate) fn new(pair: Keepalived, probe: &Probe) -> Self {
        let valid_for = 2 * (probe.interval + probe.timeout) + Duration::from_millis(500);
        Self { pair, valid_for, check: Mutex::default() }
    }

    pub(crate) fn peer(&self) -> IpAddr {
        self.pair.peer
    }

    pub(crate) fn checked(&self, found: Check) {
        *self.check() = Some((Instant::now(), found));
    }

    /// Forgets whether the last check found the virtual IP, because the VRRP state has changed.
    /// keepalived may hang before its first check, so its silence counts from now.
    pub(crate) fn state_changed(&self) {
        let mut check = self.check();
        let last = check.map(|(_, found)| found).unwrap_or_default();
        *check = Some((Instant::now(), Check { holds_ip: None, ..last }));
    }

    /// Returns the state that keepalived has `reported`, unless its checks contradict it.
    pub(crate) fn verified(&self, reported: Standing) -> Standing {
        match *self.check() {
            Some((at, _)) if at.elapsed() > CHECK_SILENCE_MAX => Standing::Unknown,
            Some((_, found)) if found.has_stale_interface => Standing::Fault,
            _ => reported,
        }
    }

    /// Returns the value of the [`HEADER`] header.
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
            "valid_ms": self.valid_for.as_millis() as u64,
        });
        report.to_string()
    }

    fn check(&self) -> MutexGuard<'_, Option<(Instant, Check)>> {
        self.check.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
