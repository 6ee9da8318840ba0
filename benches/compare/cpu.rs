//! The CPU time of a contender's processes.

use procfs::process::Process;
use serde::Serialize;

use crate::Failure;

/// In microseconds.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Cpu {
    pub(crate) servers_us: f64,
    pub(crate) clients_us: f64,
}

impl Cpu {
    /// What each of `operations` has cost since an earlier reading.
    pub(crate) fn each_since(self, earlier: Self, operations: u64) -> Option<Self> {
        (operations > 0).then(|| Self {
            servers_us: (self.servers_us - earlier.servers_us) / operations as f64,
            clients_us: (self.clients_us - earlier.clients_us) / operations as f64,
        })
    }
}

pub(crate) struct Processes {
    pub(crate) servers: Vec<u32>,
    pub(crate) clients: Vec<u32>,
}

impl Processes {
    /// The clients run in this process.
    pub(crate) fn with_servers(servers: Vec<u32>) -> Self {
        Self { servers, clients: vec![std::process::id()] }
    }

    /// The time so far, with that of children that have ended.
    pub(crate) fn read(&self) -> Result<Cpu, Failure> {
        let micros = |pid: &u32| {
            let stat = Process::new(pid.cast_signed())?.stat()?;
            let ticks = (stat.utime + stat.stime) as f64 + (stat.cutime + stat.cstime) as f64;
            Ok(ticks * 1e6 / procfs::ticks_per_second() as f64)
        };
        let sum = |pids: &[u32]| pids.iter().map(micros).sum::<Result<f64, Failure>>();
        Ok(Cpu { servers_us: sum(&self.servers)?, clients_us: sum(&self.clients)? })
    }
}
