//! What the processes of a cluster use up: processor time, memory, syncs. They tell
//! it themselves, at their health listeners.

use std::time::Duration;

use admin::health::{self, metric};
use common::failure::Failure;
use futures_util::future::join_all;
use process_metrics::Usage;
use trine_client::Endpoint;

/// A server that is to tell what it uses.
#[derive(Debug)]
pub(super) struct Teller {
    /// How the result calls it.
    pub(super) name: String,
    /// Its health listener.
    pub(super) health: Endpoint,
}

/// What had been used up at one moment.
#[derive(Debug)]
pub(super) struct Reading {
    /// What each server told, in the order asked; `None` of one that did not.
    servers: Vec<Option<Told>>,
    /// Of this process, the clients.
    clients: Option<Usage>,
}

/// What a server says of itself. All but the memory only rises while it runs.
#[derive(Debug)]
struct Told {
    usage: Usage,
    /// Syncs of the log.
    syncs: u64,
    /// Log entries that it proposed as a leader.
    entries: u64,
    /// The commands in them.
    commands: u64,
    leads: bool,
}

/// What was used up between two readings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) processes: Vec<Spent>,
    /// Syncs of the log, of all servers asked.
    pub(super) syncs: u64,
    /// Log entries that the leader proposed, if it was asked.
    pub(super) entries: u64,
    /// The commands in them.
    pub(super) commands: u64,
    /// Who led at the end, if it was asked.
    pub(super) leader: Option<String>,
}

/// What one process used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Spent {
    /// The server's, or bench: the clients.
    pub(super) name: String,
    pub(super) cpu: Duration,
    /// Resident, at the end.
    pub(super) memory_bytes: u64,
}

impl Teller {
    /// Its page of metrics; `None` when nobody answers.
    async fn page(&self) -> Option<String> {
        let answer = health::get_from(self.health.host(), self.health.port(), "/metrics").await;
        answer.map(|answer| answer.body)
    }

    /// `None` when nobody answers, or something else does.
    async fn ask(&self) -> Option<Told> {
        Told::on(&self.page().await?)
    }

    /// Finds out before anything is taken.
    pub(super) async fn see_that_it_tells(&self) -> Result<(), Failure> {
        let why = match self.page().await.as_deref().map(Told::on) {
            Some(Some(_)) => return Ok(()),
            Some(None) => "this address is not a Trine health listener",
            None => "no HTTP response from this address",
        };
        Err(Failure::usage(format!("cannot read the resource usage of {}: {why}", self.health))
            .next(
                "name a health listener with its port: `listen.health` in a node's configuration, \
             `health` in a balancer's",
            ))
    }
}

/// A server's resident memory after a pause of a few heartbeats.
pub(super) async fn idle_memory(server: &Teller) -> Result<u64, Failure> {
    tokio::time::sleep(Duration::from_secs(3)).await;
    let told = server.ask().await.map(|told| told.usage.memory_bytes);
    told.ok_or_else(|| Failure::failed("the server does not report its memory use"))
}

impl Told {
    /// What is on the page of a node or a balancer.
    fn on(page: &str) -> Option<Self> {
        // Other programs tell their processor time too.
        if !page.lines().any(|line| line.starts_with("trine_")) {
            return None;
        }
        // A balancer has no log.
        let count = |name| metric(page, name).unwrap_or(0.0) as u64;
        Some(Self {
            usage: Usage {
                cpu: Duration::try_from_secs_f64(metric(page, "process_cpu_seconds_total")?)
                    .ok()?,
                memory_bytes: metric(page, "process_resident_memory_bytes")? as u64,
            },
            syncs: count("trine_sync_duration_seconds_count"),
            entries: count("trine_batch_commands_count"),
            commands: count("trine_batch_commands_sum"),
            leads: count("trine_is_leader") == 1,
        })
    }
}

impl Reading {
    /// Asks them all, and the system about the clients.
    pub(super) async fn of(servers: &[Teller]) -> Self {
        Self { servers: join_all(servers.iter().map(Teller::ask)).await, clients: Usage::now() }
    }

    /// Each server's resident memory; `None` for one that did not answer.
    pub(super) fn memory_bytes(&self) -> impl Iterator<Item = Option<u64>> {
        self.servers.iter().map(|told| Some(told.as_ref()?.usage.memory_bytes))
    }

    /// What was used up from this reading of `servers` to a later one; else the name of one
    /// that was silent or started again, so that what it used cannot be known.
    pub(super) fn until(self, later: Self, servers: &[Teller]) -> Result<Cost, String> {
        let mut cost = Cost::default();
        for ((server, before), after) in servers.iter().zip(self.servers).zip(later.servers) {
            let added =
                before.zip(after).and_then(|(before, after)| cost.add(&server.name, before, after));
            added.ok_or_else(|| server.name.clone())?;
        }
        let clients = self.clients.zip(later.clients);
        let clients = clients.and_then(|(before, after)| Spent::between("bench", before, after));
        cost.processes.extend(clients);
        Ok(cost)
    }
}

impl Cost {
    fn add(&mut self, server: &str, before: Told, after: Told) -> Option<()> {
        self.processes.push(Spent::between(server, before.usage, after.usage)?);
        self.syncs += after.syncs.checked_sub(before.syncs)?;
        self.entries += after.entries.checked_sub(before.entries)?;
        self.commands += after.commands.checked_sub(before.commands)?;
        if after.leads {
            self.leader = Some(server.to_owned());
        }
        Some(())
    }
}

impl Spent {
    fn between(name: &str, before: Usage, after: Usage) -> Option<Self> {
        let cpu = after.cpu.checked_sub(before.cpu)?;
        Some(Self { name: name.to_owned(), cpu, memory_bytes: after.memory_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that has used so much.
    fn told(cpu: u64, syncs: u64) -> Option<Told> {
        let usage = Usage { cpu: Duration::from_millis(cpu), memory_bytes: cpu };
        Some(Told { usage, syncs, entries: 0, commands: 0, leads: true })
    }

    /// The cost of two servers from one reading to the next.
    fn cost(before: [Option<Told>; 2], after: [Option<Told>; 2]) -> Result<Cost, String> {
        let teller =
            |name: &str| Teller { name: name.to_owned(), health: Endpoint::new("localhost", 1) };
        let reading = |servers: [_; 2]| Reading { servers: servers.into(), clients: Usage::now() };
        reading(before).until(reading(after), &["one", "two"].map(teller))
    }

    #[test]
    fn a_cost_is_a_difference() {
        let cost = cost([told(100, 5), told(7, 7)], [told(350, 9), told(7, 8)]);
        let Cost { processes, syncs, leader, .. } = cost.expect("a cost");
        assert_eq!((processes[0].cpu, syncs), (Duration::from_millis(250), 5));
        assert_eq!((processes[0].memory_bytes, processes.len()), (350, 3));
        assert_eq!(leader.as_deref(), Some("two"));
    }

    #[test]
    fn what_a_server_did_not_tell_is_not_guessed() {
        let since = |after| cost([told(100, 5), told(7, 7)], after).expect_err("no cost");
        assert_eq!(since([None, told(8, 8)]), "one", "silent at the end");
        assert_eq!(since([told(350, 9), told(3, 8)]), "two", "started again");
        assert_eq!(since([told(350, 1), told(8, 8)]), "one", "started again");
        let silent_at_first = cost([told(1, 1), None], [told(2, 2), told(2, 2)]);
        assert_eq!(silent_at_first, Err("two".to_owned()));
    }

    #[test]
    fn only_a_server_of_ours_tells() {
        let usage = "process_cpu_seconds_total 1.5\nprocess_resident_memory_bytes 4096\n";
        let told = |page: &str| Told::on(page).map(|told| told.usage.memory_bytes);
        assert_eq!(told(usage), None, "another program");
        assert_eq!(told(&format!("{usage}trine_is_leader 0\n")), Some(4096));
        assert_eq!(told("process_cpu_seconds_total 1e30\ntrine_is_leader 0\n"), None);
    }
}
