//! Keep-alive messages for systemd's watchdog.
//!
//! They show that the runtime and each registered [`Loop`] make progress. They ignore the quorum,
//! the network and the load, because a restart would not fix those.
//!
//! Each message also sets the timeout, to the value of `WATCHDOG_USEC`. The units set that variable
//! instead of `WatchdogSec=`, so the watchdog starts with the first message.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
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
    /// Starts watching a loop.
    pub fn register() -> Self {
        let has_turned = Arc::new(AtomicBool::new(true));
        let mut loops = loops();
        loops.retain(|other| other.strong_count() > 0);
        loops.push(Arc::downgrade(&has_turned));
        Self(has_turned)
    }

    /// Records that the loop made progress.
    pub fn turned(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends the messages, if systemd expects them from this process. Spawn it as a task of its own,
/// so that a slow startup does not hold it up.
pub async fn run() {
    let Some(sender) = spawn_sender() else { return };
    loop {
        if all_have_turned() {
            // The next message makes up for a lost one.
            let _ = sender.try_send(());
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

/// Starts a thread that sends one message for each item of the channel. Sending blocks while
/// systemd's queue is full, which must hold up neither the runtime nor its shutdown.
#[cfg(target_os = "linux")]
fn spawn_sender() -> Option<SyncSender<()>> {
    use sd_notify::NotifyState::{Watchdog, WatchdogUsec};

    let timeout = sd_notify::watchdog_enabled()?.as_micros().try_into().unwrap_or(u32::MAX);
    let (sender, due) = std::sync::mpsc::sync_channel(1);
    let send_all = move || {
        for () in due {
            drop(sd_notify::notify(&[WatchdogUsec(timeout), Watchdog]));
        }
    };
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(send_all).ok()?;
    Some(sender)
}

#[cfg(not(target_os = "linux"))]
fn spawn_sender() -> Option<SyncSender<()>> {
    None
}
