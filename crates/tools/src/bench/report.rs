//! What was measured, as tables and as JSON.

use std::time::Duration;

use admin::terminal::{Cell, Page, Tone};
use hdrhistogram::Histogram;
use serde::Serialize;

use super::cost::{Cost, Spent};
use super::plan::Step;
use super::tally::Tally;

/// So many times as long as the longest at half load is no crowd's doing.
const STALL: u64 = 5;

/// `trine bench --json`.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// This build, which the clients are of.
    pub(super) version: &'static str,
    /// RFC 3339.
    pub(super) began: String,
    /// How long each was to be measured, and how long they worked before that.
    pub(super) secs: u32,
    pub(super) warmup_secs: u32,
    /// Which the clients shared.
    pub(super) connections: u32,
    /// Each call was made alone, and not over a stream for all of a connection's.
    pub(super) calls_alone: bool,
    /// How many products were licensed for the clients.
    pub(super) products: u32,
    /// How many accounts `--accounts` created.
    pub(super) accounts: Option<u32>,
    /// The resident memory that an idle account added to a node; null below 1,000 accounts.
    pub(super) account_memory_bytes: Option<u64>,
    /// Each grant and renewal came with a proof that its client verified.
    pub(super) proofs: bool,
    /// The storage engine of the bench's own cluster; null of another.
    pub(super) engine: Option<String>,
    /// Its data was in memory, so that syncs cost nothing.
    pub(super) data_in_memory: bool,
    /// Rules applied by `--policy-rules`.
    pub(super) policy_rules: u32,
    /// With `--single`: its resident memory when licensed, before any client has connected.
    pub(super) idle_memory_bytes: Option<u64>,
    /// Ctrl-C ended it early.
    pub(super) interrupted: bool,
    pub(super) runs: Vec<Run>,
}

/// One mode with so many clients.
#[derive(Debug, Serialize)]
pub(super) struct Run {
    /// The mode; `expire-before` are the renewals before seats end, `expire` those
    /// from then until they are free, a second at least.
    pub(super) mode: &'static str,
    pub(super) clients: u32,
    /// Leases that `renew` kept alive or `expire` abandoned; else 0.
    leases: u32,
    /// How long they did as much as they could, or were to keep --rate.
    pub(super) seconds: f64,
    /// Operations that were done in that time.
    operations: u64,
    pub(super) per_second: f64,
    /// At which load latency was measured.
    pub(super) latency_at: Load,
    latency_us: Latency,
    /// Until the seat was taken, where an operation takes one and gives it back.
    seat_us: Option<Latency>,
    /// The longest while they did as much as they could; null where latency is of that time.
    full_load_max_us: Option<u64>,
    /// The ledger said no. This and the next two are of the whole step.
    refused: u64,
    /// They may or may not have been done.
    unknown: u64,
    /// They never reached the ledger.
    failed: u64,
    /// Due, and not begun when it was over.
    never_begun: u64,
    /// What the first was told that was not done.
    trouble: Option<String>,
    /// Of `expire`.
    pub(super) expiry: Option<Expiry>,
    /// With --spawn or --server; null where a server was silent or started again meanwhile.
    cost: Option<PerOperation>,
}

/// The load under which latency was measured.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Load {
    /// Operations a second that were due; null in a closed loop, or if Ctrl-C came
    /// before latency was measured by itself.
    pub(super) due_per_second: Option<u32>,
    /// Those that were done.
    done_per_second: f64,
    /// Latencies that the percentiles are of.
    samples: u64,
}

impl Load {
    fn of(due_per_second: Option<u32>, tally: &Tally) -> Self {
        let samples = tally.latencies.len();
        Self { due_per_second, done_per_second: per_second(tally), samples }
    }

    /// Whether what was due was done, but for one in ten. If not, latency is how long
    /// the backlog grew.
    fn is_kept(&self) -> bool {
        self.due_per_second.is_none_or(|due| self.done_per_second >= 0.9 * f64::from(due))
    }
}

fn per_second(tally: &Tally) -> f64 {
    let seconds = tally.took.as_secs_f64();
    if seconds > 0.0 { tally.done as f64 / seconds } else { 0.0 }
}

/// Percentiles in microseconds.
#[derive(Debug, Serialize)]
struct Latency {
    p50: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

impl Latency {
    fn of(all: &Histogram<u64>) -> Self {
        let at = |quantile| all.value_at_quantile(quantile);
        Self { p50: at(0.5), p99: at(0.99), p999: at(0.999), max: all.max() }
    }
}

/// Seats that ended at once.
#[derive(Debug, Serialize)]
pub(super) struct Expiry {
    seats: usize,
    /// From their end until all were free.
    free_after_ms: u128,
}

/// What an operation cost.
#[derive(Debug, Serialize)]
struct PerOperation {
    processes: Vec<Process>,
    /// Syncs of the log, of all servers that were asked.
    syncs: f64,
    /// Commands that shared a log entry; null where the leader was not asked.
    commands_per_entry: Option<f64>,
    /// Who led.
    leader: Option<String>,
}

#[derive(Debug, Serialize)]
struct Process {
    /// node-1 to node-3, balancer-1, balancer-2, or what --server calls it; bench is the clients.
    name: String,
    /// Processor time for each operation, in microseconds.
    cpu_us: f64,
    /// Resident at the end.
    memory_bytes: u64,
}

impl Run {
    pub(super) fn new(
        mode: &'static str,
        step: &Step,
        rate: Option<u32>,
        tally: Tally,
        cost: Option<Cost>,
    ) -> Self {
        Self {
            mode,
            clients: step.clients,
            leases: step.leases,
            seconds: tally.took.as_secs_f64(),
            operations: tally.done,
            per_second: per_second(&tally),
            latency_at: Load::of(rate, &tally),
            latency_us: Latency::of(&tally.latencies),
            seat_us: (!tally.seats.is_empty()).then(|| Latency::of(&tally.seats)),
            full_load_max_us: None,
            refused: tally.refused,
            unknown: tally.unknown,
            failed: tally.failed,
            never_begun: tally.behind,
            trouble: tally.trouble,
            expiry: None,
            // Nothing was done, so nothing has a price.
            cost: cost.filter(|_| tally.done > 0).map(|cost| PerOperation::of(cost, tally.done)),
        }
    }

    /// A rate that the clients can keep: half of what they did without one. Nearer to it
    /// a lone client would measure how long it waits for itself.
    pub(super) fn steady_rate(&self) -> Option<u32> {
        let rate = (self.per_second / 2.0) as u32;
        (self.latency_at.due_per_second.is_none() && rate > 0).then_some(rate)
    }

    /// Takes the latency of what was due at this rate, and its troubles.
    pub(super) fn take_latency(&mut self, rate: u32, tally: Tally) {
        self.refused += tally.refused;
        self.unknown += tally.unknown;
        self.failed += tally.failed;
        self.never_begun = tally.behind;
        // Ctrl-C may have come before anything was due, or nothing was done.
        if !tally.latencies.is_empty() {
            self.full_load_max_us = Some(self.latency_us.max);
            self.latency_at = Load::of(Some(rate), &tally);
            self.latency_us = Latency::of(&tally.latencies);
            self.seat_us = (!tally.seats.is_empty()).then(|| Latency::of(&tally.seats));
        }
        self.trouble = self.trouble.take().or(tally.trouble);
    }

    /// What was not done: refused, unknown, failed, never begun.
    fn not_done(&self) -> [u64; 4] {
        [self.refused, self.unknown, self.failed, self.never_begun]
    }

    /// Whether anything went undone, but for the one operation that each client had due when
    /// time was up.
    fn has_trouble(&self) -> bool {
        let [refused, unknown, failed, never_begun] = self.not_done();
        refused + unknown + failed > 0 || never_begun > u64::from(self.clients)
    }

    fn row(&self, with_trouble: bool) -> Vec<Cell> {
        let count = |count: u64, tone| match count {
            0 => Cell::toned(Tone::Quiet, "0"),
            count => Cell::toned(tone, count.to_string()),
        };
        let Latency { p50, p99, p999, max } = self.latency_us;
        let mut row = vec![
            Cell::from(self.mode.to_owned()),
            self.clients.to_string().into(),
            Cell::toned(Tone::Strong, format!("{:.0}", self.per_second)),
            match self.latency_at {
                Load { due_per_second: None, .. } => "full load".to_owned().into(),
                load if load.is_kept() => format!("{:.0}/s", load.done_per_second).into(),
                load => Cell::toned(Tone::Bad, format!("{:.0}/s", load.done_per_second)),
            },
        ];
        // One in a thousand of fifty is none.
        let told = |micros, of: u64| match self.latency_at.samples >= of {
            true => Cell::from(in_units(micros)),
            false => String::new().into(),
        };
        row.extend([told(p50, 1), told(p99, 100), told(p999, 1_000), told(max, 1)]);
        row.push(self.seat_us.as_ref().map_or(String::new(), |seat| in_units(seat.p50)).into());
        if with_trouble {
            let tones = [Tone::Warning, Tone::Bad, Tone::Bad, Tone::Bad];
            row.extend(
                self.not_done()
                    .into_iter()
                    .zip(tones)
                    .map(|(not_done, tone)| count(not_done, tone)),
            );
        }
        row
    }
}

impl Expiry {
    pub(super) fn new(seats: usize, free_after: Duration) -> Self {
        Self { seats, free_after_ms: free_after.as_millis() }
    }
}

impl PerOperation {
    fn of(cost: Cost, operations: u64) -> Self {
        let each = |total: f64| total / operations as f64;
        let process = |Spent { name, cpu, memory_bytes }| {
            let cpu_us = each(cpu.as_secs_f64() * 1e6);
            Process { name, cpu_us, memory_bytes }
        };
        Self {
            processes: cost.processes.into_iter().map(process).collect(),
            syncs: each(cost.syncs as f64),
            commands_per_entry: (cost.entries > 0)
                .then(|| cost.commands as f64 / cost.entries as f64),
            leader: cost.leader,
        }
    }

    /// `105 µs, 38 MiB`, the leader's marked.
    fn row(&self, run: &Run) -> Vec<Cell> {
        let all: f64 = self.processes.iter().map(|process| process.cpu_us).sum();
        let all = Cell::toned(Tone::Strong, format!("{all:.0} µs"));
        let mut row = vec![Cell::from(run.mode.to_owned()), run.clients.to_string().into(), all];
        row.extend(self.processes.iter().map(|Process { name, cpu_us, memory_bytes }| {
            let text = format!("{cpu_us:.0} µs, {} MiB", memory_bytes >> 20);
            match self.leader.as_ref() == Some(name) {
                true => Cell::toned(Tone::Strong, format!("{text} *")),
                false => text.into(),
            }
        }));
        row.push(format!("{:.2}", self.syncs).into());
        let shared = self.commands_per_entry.map_or(String::new(), |count| format!("{count:.1}"));
        row.push(shared.into());
        row
    }
}

impl Report {
    /// Operations that were not done for no good reason.
    pub(super) fn troubles(&self) -> u64 {
        self.runs.iter().map(|run| run.unknown + run.failed).sum()
    }

    pub(super) fn show(&self, page: &mut Page) {
        let mut header = vec!["mode", "clients", "per second", "latency at"];
        header.extend(["p50", "p99", "p99.9", "max", "seat p50"]);
        let with_trouble = self.runs.iter().any(Run::has_trouble);
        if with_trouble {
            header.extend(["refused", "unknown", "failed", "never begun"]);
        }
        page.table(&header, self.runs.iter().map(|run| run.row(with_trouble)));
        for run in &self.runs {
            if let Some(Expiry { seats, free_after_ms }) = run.expiry {
                let seats = admin::report::seats(seats as u64);
                page.line(format_args!(
                    "{seats} expired together; all were free {free_after_ms} ms later"
                ));
            }
            if let Load { due_per_second: Some(due), done_per_second: done, .. } = run.latency_at
                && !run.latency_at.is_kept()
            {
                let line = format!(
                    "{} with --clients {}: {due} per second were scheduled and {done:.0} completed, so the latency includes a backlog",
                    run.mode, run.clients
                );
                let line = page.tone(Tone::Warning, &line);
                page.line(line);
            }
            // A stall that was over before latency was measured.
            if let Some(longest) = run.full_load_max_us
                && longest > STALL * run.latency_us.max
            {
                let line = format!(
                    "{} with --clients {}: at full load one operation took {}",
                    run.mode,
                    run.clients,
                    in_units(longest)
                );
                let line = page.tone(Tone::Warning, &line);
                page.line(line);
            }
            if let Some(trouble) = &run.trouble {
                let line = format!("{} with --clients {}: {trouble}", run.mode, run.clients);
                let line = page.tone(Tone::Warning, &line);
                page.line(line);
            }
        }
        self.show_cost(page);
        if let Some(bytes) = self.account_memory_bytes {
            page.line(format_args!("Memory of an idle account: {:.1} KiB", bytes as f64 / 1_024.0));
        }
        if let Some(bytes) = self.idle_memory_bytes {
            page.line(format_args!(
                "Idle memory of the single server: {:.1} MiB",
                bytes as f64 / f64::from(1 << 20)
            ));
        }
    }

    fn show_cost(&self, page: &mut Page) {
        let priced = || self.runs.iter().filter_map(|run| Some((run, run.cost.as_ref()?)));
        let Some((_, first)) = priced().next() else { return };
        page.line("");
        page.line("Per operation: CPU time (with final memory use) and log syncs; * marks the leader, bench is the clients:");
        let mut header = vec!["mode", "clients", "all"];
        header.extend(first.processes.iter().map(|process| process.name.as_str()));
        header.extend(["syncs", "commands per entry"]);
        page.table(&header, priced().map(|(run, cost)| cost.row(run)));
        if self.data_in_memory {
            let line =
                page.tone(Tone::Warning, "Its data was in memory, where a sync costs nothing.");
            page.line(line);
        }
    }
}

/// Microseconds as people read them: `950 µs`, `1.25 ms`, `2.10 s`.
fn in_units(micros: u64) -> String {
    match micros {
        0..1_000 => format!("{micros} µs"),
        1_000..1_000_000 => format!("{:.2} ms", micros as f64 / 1e3),
        _ => format!("{:.2} s", micros as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_the_unit_that_fits() {
        assert_eq!([950, 1_250, 2_100_000].map(in_units), ["950 µs", "1.25 ms", "2.10 s"]);
    }

    #[test]
    fn a_cost_is_shared_by_the_operations() {
        let cost = Cost {
            processes: vec![Spent {
                name: "node-1".to_owned(),
                cpu: Duration::from_millis(50),
                memory_bytes: 1,
            }],
            syncs: 250,
            entries: 50,
            commands: 200,
            leader: None,
        };
        let each = PerOperation::of(cost, 100);
        assert_eq!((each.processes[0].cpu_us, each.syncs), (500.0, 2.5));
        assert_eq!(each.commands_per_entry, Some(4.0));
    }
}
