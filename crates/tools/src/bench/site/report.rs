//! The result of `trine bench site`, as tables and as JSON.

use std::time::Duration;

use admin::terminal::Page;
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;

use crate::bench::cost::{Cost, Reading};

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) clients: u32,
    pub(super) products: u32,
    pub(super) proofs: bool,
    pub(super) engine: String,
    pub(super) phases: [Phase; 3],
    /// While the seats were only held. Empty if a server did not report.
    pub(super) usage: Vec<Usage>,
    /// By the ledger, at the end.
    pub(super) seats_held: u64,
    /// Seats whose application was told to stop.
    pub(super) seats_lost: usize,
    /// Terms started other than to replace the killed leader.
    pub(super) further_elections: u64,
}

/// One acquire or renewal by every client.
#[derive(Serialize)]
pub(super) struct Phase {
    name: &'static str,
    /// Until half of the calls had ended, and until all had.
    half_ms: u128,
    all_ms: u128,
    failed: usize,
    first_error: Option<String>,
    /// TLS handshakes that the nodes started, up to the next phase.
    handshakes_per_client: f64,
    /// Connections that reached a node, also those that left before their handshake.
    connections_per_client: f64,
}

#[derive(Serialize)]
pub(super) struct Usage {
    name: String,
    is_leader: bool,
    cpu_cores: f64,
    memory_bytes: u64,
    /// Resident before the clients arrived.
    memory_before_bytes: u64,
}

impl Phase {
    pub(super) fn new(name: &'static str, mut times: Vec<Duration>, errors: Vec<String>) -> Self {
        times.sort_unstable();
        Self {
            name,
            half_ms: times.get(times.len() / 2).map_or(0, Duration::as_millis),
            all_ms: times.last().map_or(0, Duration::as_millis),
            failed: errors.len(),
            first_error: errors.into_iter().next(),
            handshakes_per_client: 0.0,
            connections_per_client: 0.0,
        }
    }

    pub(super) fn with_handshakes(self, [handshakes, connections]: [f64; 2]) -> Self {
        Self { handshakes_per_client: handshakes, connections_per_client: connections, ..self }
    }
}

impl Usage {
    /// One for each server, from what it used over `period` and before any client arrived.
    pub(super) fn of(empty: &Reading, cost: Option<Cost>, period: Duration) -> Vec<Self> {
        let Cost { processes, leader, .. } = cost.unwrap_or_default();
        let servers = processes.into_iter().zip(empty.memory_bytes()).map(|(spent, before)| {
            Some(Self {
                is_leader: leader.as_ref() == Some(&spent.name),
                name: spent.name,
                cpu_cores: spent.cpu.div_duration_f64(period),
                memory_bytes: spent.memory_bytes,
                memory_before_bytes: before?,
            })
        });
        servers.collect::<Option<_>>().unwrap_or_default()
    }
}

impl Report {
    pub(super) fn show(&self, page: &mut Page) {
        let seconds = |millis: u128| format!("{:.1} s", millis as f64 / 1e3);
        let phases = self.phases.iter().map(|phase| {
            vec![
                phase.name.to_owned(),
                seconds(phase.half_ms),
                seconds(phase.all_ms),
                phase.failed.to_string(),
                format!("{:.2}", phase.handshakes_per_client),
            ]
        });
        page.table(
            &["phase", "half served", "all served", "failed", "handshakes per client"],
            phases,
        );
        page.line("");
        let servers = self.usage.iter().map(|usage| {
            let added = usage.memory_bytes.saturating_sub(usage.memory_before_bytes);
            vec![
                format!("{}{}", usage.name, if usage.is_leader { " (leader)" } else { "" }),
                format!("{:.2}", usage.cpu_cores),
                format!("{} MiB", usage.memory_bytes >> 20),
                format!("{:.1} KiB", added as f64 / 1_024.0 / f64::from(self.clients)),
            ]
        });
        page.table(&["holding seats", "CPU cores", "memory", "added per client"], servers);
        page.line("");
        page.facts(&[
            ("Seats held", format!("{} of {}", self.seats_held, self.clients)),
            ("Seats lost", self.seats_lost.to_string()),
            ("Further elections", self.further_elections.to_string()),
        ]);
    }

    pub(super) fn verdict(&self) -> Result<Exit, Failure> {
        let error = self.phases.iter().find_map(|it| Some((it.name, it.first_error.as_ref()?)));
        let problem = if let Some((phase, error)) = error {
            format!("calls failed in the phase {phase}: {error}")
        } else if self.seats_lost > 0 || self.seats_held != u64::from(self.clients) {
            "not every client kept exactly one seat".to_owned()
        } else if self.further_elections > 0 {
            "the load caused an election".to_owned()
        } else {
            return Ok(Exit::Done);
        };
        Err(Failure::failed(problem)
            .next("clients and servers share this machine; stop other work or lower --clients"))
    }
}
