//! Keep-alive messages for systemd's watchdog.
//!
//! They show that the runtime and each registered [`Loop`] make progress. They ignore the quorum,
//! the network and the load, because a restart would not fix those.
//!
//! Each message also sets the timeout, to the value of `WATCHDOG_USEC`. The units set that variable
//! instead of `WatchdogSec=`, which would kill an older release after a rollback.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// A [`Loop`] must turn at least this often, even without work.
pub const TURN_MAX: Duration = Duration::from_secs(4);

const INTERVAL: Duration = Duration::from_secs(2);

static LOOPS: Mutex<Vec<Weak<AtomicBool>>> = Mutex::new(Vec::new());

/// A loop without which the process is useless. It is watched until it is dropped.
#[derive(Debug)]
pub struct Loop(Arc<AtomicBool>);

impl Loop {
    pub fn register() -> Self {
        let has_turned = Arc::new(AtomicBool::new(true));
        let mut loops = loops();
        loops.retain(|other| other.strong_count() > 0);
        loops.push(Arc::downgrade(&has_turned));
        Self(has_turned)
    }

    pub fn turned(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends the messages, if systemd expects them from this process. Spawn it as a task of its own,
/// so that a slow startup does not hold it up.
pub async fn run() {
    let variable = |name| std::env::var(name).ok();
    let is_ours = variable("WATCHDOG_PID").is_none_or(|pid| pid == std::process::id().to_string());
    let timeout = variable("WATCHDOG_USEC").and_then(|text| text.parse::<u64>().ok());
    let asked = timeout.zip(variable("NOTIFY_SOCKET")).filter(|_| is_ours);
    let Some((timeout, socket)) = asked else { return };
    let message = format!("WATCHDOG_USEC={timeout}\nWATCHDOG=1");
    loop {
        if all_have_turned() {
            // The next message makes up for a lost one.
            drop(notify(&socket, &message));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether each loop has turned since this last returned `true`.
fn all_have_turned() -> bool {
    let loops: Vec<_> = loops().iter().filter_map(Weak::upgrade).collect();
    let all = loops.iter().all(|has_turned| has_turned.load(Ordering::Relaxed));
    if all {
        loops.iter().for_each(|has_turned| has_turned.store(false, Ordering::Relaxed));
    }
    all
}

fn loops() -> MutexGuard<'static, Vec<Weak<AtomicBool>>> {
    LOOPS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(target_os = "linux")]
fn notify(socket: &str, message: &str) -> std::io::Result<()> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(not(target_os = "linux"))]
fn notify(_socket: &str, _message: &str) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
