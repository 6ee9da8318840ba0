//! What the system knows of this process, under the names that [Prometheus gives
//! it in every program](https://prometheus.io/docs/instrumenting/writing_clientlibs/#process-metrics).
//!
//! | name | kind | meaning |
//! |---|---|---|
//! | `process_cpu_seconds_total` | counter | processor time, of all threads, in user and kernel mode |
//! | `process_resident_memory_bytes` | gauge | memory that it has now |
//! | `process_open_fds` | gauge | files and connections that are open |
//! | `process_max_fds` | gauge | the most there may be; absent without a limit |
//! | `process_start_time_seconds` | gauge | when it started, since 1970; absent where the system hides when it booted |
//! | `trine_log_failing` | gauge | 1 while standard error has stalled, or refuses writes |
//! | `trine_log_lines_dropped_total` | counter | log lines that were lost for that reason |
#![forbid(unsafe_code)]

use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use trine_os::{log, process};

/// Adds the figures to a registry. It must have no prefix, or they get it.
pub fn register(registry: &mut Registry) {
    registry.register_collector(Box::new(Reader {
        started: process::started().map(|it| it.as_secs_f64()),
    }));
}

/// Processor time and memory of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Processor time since it started, to a hundredth of a second.
    pub cpu: Duration,
    /// Resident memory.
    pub memory_bytes: u64,
}

impl Usage {
    /// Of this process, now; `None` where the system does not say.
    pub fn now() -> Option<Self> {
        process::usage().map(|it| Self { cpu: it.cpu, memory_bytes: it.memory_bytes })
    }
}

/// Reads the figures of the table whenever Prometheus asks.
#[derive(Debug)]
struct Reader {
    /// Read once: it is reckoned from the wall clock, and setting that is no restart.
    started: Option<f64>,
}

impl Collector for Reader {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let mut tell = |name: &str, help, unit, metric: &dyn EncodeMetric| {
            metric.encode(encoder.encode_descriptor(name, help, unit, metric.metric_type())?)
        };
        let is_failing = ConstGauge::new(i64::from(log::is_failing()));
        tell("trine_log_failing", "1 while the log cannot be written", None, &is_failing)?;
        tell(
            "trine_log_lines_dropped",
            "Log lines lost",
            None,
            &ConstCounter::new(log::dropped()),
        )?;
        // Where the system tells nothing, neither do we.
        let Some(usage) = process::usage() else { return Ok(()) };
        let cpu = ConstCounter::new(usage.cpu.as_secs_f64());
        tell("process_cpu", "Processor time used", Some(&Unit::Seconds), &cpu)?;
        let memory = ConstGauge::new(usage.memory_bytes);
        tell("process_resident_memory", "Resident memory", Some(&Unit::Bytes), &memory)?;
        tell("process_open_fds", "Open files", None, &ConstGauge::new(usage.files_open as u64))?;
        if let Some(most) = usage.files_max {
            tell("process_max_fds", "Limit on open files", None, &ConstGauge::new(most))?;
        }
        if let Some(started) = self.started {
            let started = ConstGauge::new(started);
            tell(
                "process_start_time",
                "Process start, in Unix time",
                Some(&Unit::Seconds),
                &started,
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn a_page_has_each_figure_of_the_table() {
        let mut registry = Registry::default();
        register(&mut registry);
        let mut page = String::new();
        encode(&mut page, &registry).expect("a String takes all that is written");
        let table = include_str!("lib.rs").lines().filter_map(|line| line.strip_prefix("//! | `"));
        let names: Vec<_> = table.filter_map(|row| row.split('`').next()).collect();
        assert_eq!(names.len(), 7);
        for name in names {
            let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            let value: f64 = line
                .unwrap_or_else(|| panic!("{name} is not in {page}"))
                .parse()
                .expect("a number");
            assert!(value >= 0.0, "{name}: {value}");
        }
    }

    #[test]
    fn work_and_memory_are_counted() {
        let before = Usage::now().expect("a system with /proc");
        let held = vec![1_u8; 64 << 20];
        let mut sum = 0_u64;
        let after = loop {
            sum = std::hint::black_box(held.iter().map(|byte| u64::from(*byte)).sum::<u64>() + sum);
            let now = Usage::now().expect("a system with /proc");
            if now.cpu > before.cpu {
                break now;
            }
        };
        assert!(after.memory_bytes >= before.memory_bytes + (32 << 20), "{before:?} {after:?}");
    }
}
