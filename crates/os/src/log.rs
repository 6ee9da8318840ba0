//! Standard error for a log that nothing waits for.
//!
//! A stalled log driver stops reading its pipe, and every writer then blocks. [`Queue`] hands
//! lines to one thread instead, and drops them when that thread falls behind. Unlike the queue of
//! `tracing-appender`, it reports a stall before it overflows, and can be flushed more than once.

use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// About 5,000 lines.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// A longer write to a slow reader would look like a stall.
const WRITE_BYTES_MAX: usize = 4_096;

/// A write that takes this long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// How long [`flush`] waits for a reader that is slow, but not stalled.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// After a refused write, as on a full disk or a pipe without a reader.
const RETRY_AFTER: Duration = Duration::from_millis(200);

static STATE: Mutex<State> =
    Mutex::new(State { queued: Vec::new(), writing_since: None, dropped: 0 });
static CHANGED: Condvar = Condvar::new();

struct State {
    queued: Vec<u8>,
    /// When the present write began, or last made progress.
    writing_since: Option<Instant>,
    dropped: u64,
}

impl State {
    fn take(&mut self) -> Vec<u8> {
        self.writing_since = Some(now());
        std::mem::take(&mut self.queued)
    }

    fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.writing_since.is_none()
    }

    fn is_stalled(&self) -> bool {
        self.writing_since.is_some_and(|since| since.elapsed() >= STALLED_AFTER)
    }
}

/// Queues each write whole, or drops it. It never blocks or fails.
#[derive(Debug, Default)]
pub struct Queue;

impl Write for Queue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = state();
        if state.queued.len() + bytes.len() > QUEUED_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.queued.extend(bytes);
            CHANGED.notify_all();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the thread that writes the queue, and sends panic messages through it too.
/// `on_gap` gets the number of dropped lines once writing works again.
pub fn start(on_gap: fn(u64)) -> io::Result<()> {
    std::thread::Builder::new().name("log".into()).spawn(move || write_forever(on_gap))?;
    std::panic::set_hook(Box::new(|panic| {
        let (thread, backtrace) = (std::thread::current(), std::backtrace::Backtrace::capture());
        let name = thread.name().unwrap_or("<unnamed>");
        drop(Queue.write(format!("thread '{name}' {panic}\n{backtrace}\n").as_bytes()));
        flush();
    }));
    Ok(())
}

fn write_forever(on_gap: fn(u64)) {
    let mut reported = 0;
    loop {
        let waited = CHANGED.wait_while(state(), |state| state.queued.is_empty());
        let taken = waited.unwrap_or_else(PoisonError::into_inner).take();
        let mut lines = &taken[..];
        while !lines.is_empty() {
            match io::stderr().write(&lines[..lines.len().min(WRITE_BYTES_MAX)]) {
                Ok(written @ 1..) => {
                    lines = &lines[written..];
                    state().writing_since = Some(now());
                }
                _ => std::thread::sleep(RETRY_AFTER),
            }
        }
        let dropped = dropped();
        if dropped > reported {
            on_gap(dropped - std::mem::replace(&mut reported, dropped));
        }
        state().writing_since = None;
        CHANGED.notify_all();
    }
}

#[expect(clippy::disallowed_methods, reason = "a real pipe stalls in real time")]
fn now() -> Instant {
    Instant::now()
}

/// Waits a moment for the queue to be written. Returns `false` if standard error has stalled, so
/// that a further write would block.
pub fn flush() -> bool {
    let is_busy = |state: &mut State| !state.is_idle() && !state.is_stalled();
    let waited = CHANGED.wait_timeout_while(state(), FLUSH_MAX, is_busy);
    !waited.unwrap_or_else(PoisonError::into_inner).0.is_stalled()
}

/// Whether standard error has stalled, or refuses writes.
pub fn is_failing() -> bool {
    state().is_stalled()
}

/// The lines that were lost since the process started.
pub fn dropped() -> u64 {
    state().dropped
}

fn state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}
