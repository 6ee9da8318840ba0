//! Clients at work for a time, whatever they work on.

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cpu::Processes;
use crate::{Failure, Turn};

/// Work before it counts.
const WARMUP: Duration = Duration::from_secs(1);

/// One client.
pub(crate) trait Worker: Send + 'static {
    /// One operation, after which everything is as it was. Says when it had its
    /// seat, if it took one.
    fn operate(&mut self) -> impl Future<Output = Result<Option<Instant>, Failure>> + Send;
}

/// In microseconds.
struct Latencies {
    operations: Histogram<u64>,
    seats: Histogram<u64>,
}

impl Latencies {
    fn new() -> Result<Self, Failure> {
        Ok(Self { operations: Histogram::new(3)?, seats: Histogram::new(3)? })
    }
}

/// Lets `workers` do one operation after another. Those count that begin within `secs`,
/// however late they end.
pub(crate) async fn work<W: Worker>(
    workers: Vec<W>,
    secs: Duration,
    processes: &Processes,
) -> Result<Turn, Failure> {
    let counted_from = Instant::now() + WARMUP;
    let until = counted_from + secs;
    let mut working = JoinSet::new();
    for worker in workers {
        working.spawn(work_until(worker, counted_from, until));
    }
    tokio::time::sleep_until(counted_from).await;
    let before = processes.read();
    tokio::time::sleep_until(until).await;
    let after = processes.read();
    let mut all = Latencies::new()?;
    while let Some(worked) = working.join_next().await {
        let (Latencies { operations, seats }, _) = worked??;
        all.operations.add(operations)?;
        all.seats.add(seats)?;
    }
    Ok(Turn {
        per_second: all.operations.len() as f64 / secs.as_secs_f64(),
        p50_us: all.operations.value_at_quantile(0.5),
        p99_us: all.operations.value_at_quantile(0.99),
        seat_p50_us: (!all.seats.is_empty()).then(|| all.seats.value_at_quantile(0.5)),
        memory_bytes: None,
        expiry: None,
        cpu: after?.each_since(before?, all.operations.len()),
    })
}

/// Returns the worker too, so that its process lasts until the CPU time is read.
async fn work_until<W: Worker>(
    mut worker: W,
    counted_from: Instant,
    until: Instant,
) -> Result<(Latencies, W), Failure> {
    let mut latencies = Latencies::new()?;
    loop {
        let began = Instant::now();
        if began >= until {
            return Ok((latencies, worker));
        }
        let seated = worker.operate().await?;
        if began >= counted_from {
            latencies.operations.record(u64::try_from(began.elapsed().as_micros())?)?;
            if let Some(seated) = seated {
                latencies.seats.record(u64::try_from((seated - began).as_micros())?)?;
            }
        }
    }
}
