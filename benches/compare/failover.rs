//! The time from a leader's failure to the next grant.
//!
//! Trine's client has default settings and is connected to the leader through a balancer.
//! etcd's is given the best case: it is connected to a follower and retries quickly, so
//! that its time is that of the election.

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Serialize;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::etcd::Etcd;
use crate::etcd::api::kv_client::KvClient;
use crate::etcd::api::{PutRequest, TxnRequest, request_op};
use crate::{Failure, Turn};

/// As in `trine bench failover`: before the failure, and for the signal to take effect.
const SETTLE: Duration = Duration::from_secs(1);
const DELIVERY: Duration = Duration::from_millis(10);
/// A follower does not repeat a proposal that it forwarded to a failed leader.
const RETRY_AFTER: Duration = Duration::from_millis(25);
const FAILOVER_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Fault {
    Killed,
    Frozen,
}

impl Fault {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Frozen => "frozen",
        }
    }
}

pub(crate) async fn trine(program: &Path, fault: Fault) -> Result<Turn, Failure> {
    let mut bench = Command::new(program);
    bench.args(["--json", "bench", "failover", "--leader", fault.name()]);
    let report = crate::trine::report(bench).await?;
    Ok(turn(Duration::from_millis(crate::trine::number(&report["runs"][0]["next_grant_ms"])?)))
}

pub(crate) async fn etcd(etcd: &Etcd, fault: Fault) -> Result<Turn, Failure> {
    sleep(SETTLE).await;
    let mut keys = KvClient::new(etcd.connect_to_follower()?);
    let put = PutRequest { key: b"seats/0".to_vec(), lease: 0 };
    let success = vec![request_op::Request::RequestPut(put).into()];
    let write = TxnRequest { success, ..TxnRequest::default() };
    keys.txn(write.clone()).await?;

    let failed = Instant::now();
    etcd.signal_leader(match fault {
        Fault::Killed => Signal::SIGKILL,
        Fault::Frozen => Signal::SIGSTOP,
    })?;
    sleep(DELIVERY).await;
    while failed.elapsed() < FAILOVER_MAX {
        match timeout(RETRY_AFTER, keys.txn(write.clone())).await {
            Ok(Ok(_)) => return Ok(turn(failed.elapsed())),
            Ok(Err(_)) => sleep(DELIVERY).await,
            Err(_) => {}
        }
    }
    Err("etcd did not replace its leader".into())
}

/// A turn of one operation.
fn turn(took: Duration) -> Turn {
    let micros = took.as_micros() as u64;
    Turn {
        per_second: took.as_secs_f64().recip(),
        p50_us: micros,
        p99_us: micros,
        seat_p50_us: Some(micros),
        memory_bytes: None,
        expiry: None,
        cpu: None,
    }
}
