//! Frees the seats of a job whose wrapper was killed, as Jupyter does when it restarts a kernel.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use trine_os::marker::{self, Marker};

use super::tree;

/// The supervisor has the job's standard streams, so it waits no longer for the release.
const RELEASE_MAX: Duration = Duration::from_secs(2);
/// A large process takes seconds to die.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How to run this executable so that it releases the job's seats.
#[derive(Serialize, Deserialize)]
pub struct Courier {
    pub arguments: Vec<OsString>,
    pub variable: (String, String),
}

impl Courier {
    /// Call this only when no process of the job is left.
    pub(super) async fn run(self) {
        let mut command = Command::new("/proc/self/exe");
        command.args(self.arguments).envs([self.variable]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let delivered = async {
            while tree::reap() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        if command.spawn().is_ok() {
            let _ = timeout(RELEASE_MAX, delivered).await;
        }
    }
}

/// Shows that seats of this user are about to be released.
pub(super) fn announce() -> Option<Marker> {
    Marker::new(name())
}

/// Waits for the release of this user's killed job, if there is one.
pub async fn until_released() {
    if let Ok(released) = marker::watch_own(&name()).await {
        let _ = timeout(WAIT_MAX, released).await;
    }
}

fn name() -> String {
    format!("releasing-{}", geteuid())
}
