//! What a client knows of the cluster's load.
//!
//! A cluster counts as busy after it queued a handshake, stalled two in a row, answered late,
//! or said `OVERLOADED`. Its client then waits longer and keeps its connection, because a new
//! one adds to the load.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long one sign of overload counts. Longer than the default time between two renewals.
const BUSY_FOR: Duration = Duration::from_secs(15);

/// How long an acquire goes on after the server last showed that it works through its load.
const PROGRESS_LASTS: Duration = Duration::from_secs(60);

/// If this process runs a timer so late, it cannot tell whether the server is silent.
const LAG_MIN: Duration = Duration::from_millis(400);

/// The longest pause that a server can ask for.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// How long a busy node may report no quorum before another is tried.
const NO_QUORUM_MAX: Duration = Duration::from_secs(3);

/// How often a server is asked for the delay of its disks, and how long its answer counts.
pub(crate) const DELAY_ASKED_EVERY: Duration = Duration::from_secs(1);
const DELAY_LASTS: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Load {
    delay: Mutex<Delay>,
    overload: Mutex<Option<Overload>>,
    progress: Mutex<Option<Instant>>,
    /// The first `NO_QUORUM` since the last success.
    no_quorum_since: Mutex<Option<Instant>>,
}

#[derive(Debug, Clone, Copy)]
struct Overload {
    last_sign: Instant,
    /// The pause that the server asked for.
    retry_delay: Duration,
    has_timed_out: bool,
}

/// How much longer than usual answers take, by the server's own account.
#[derive(Debug, Default)]
struct Delay {
    asked: Option<Instant>,
    told: Option<(Duration, Instant)>,
}

impl Load {
    /// True for one caller in each interval.
    pub(crate) fn take_turn_to_ask(&self) -> bool {
        let asked = &mut self.known_delay().asked;
        let is_due = asked.is_none_or(|at| at.elapsed() >= DELAY_ASKED_EVERY);
        asked.take_if(|_| is_due);
        asked.get_or_insert_with(Instant::now);
        is_due
    }

    pub(crate) fn note_delay(&self, delay: Duration) {
        self.known_delay().told = Some((delay, Instant::now()));
    }

    /// The delay that slow disks add to an answer.
    pub(crate) fn delay(&self) -> Duration {
        let told = self.known_delay().told.filter(|(_, at)| at.elapsed() < DELAY_LASTS);
        told.map_or(Duration::ZERO, |(delay, _)| delay)
    }

    /// Whether the server's last recent word was that its disks are slow. A connection that is
    /// closing cannot ask again.
    pub(crate) fn was_delayed(&self) -> bool {
        let told = self.known_delay().told;
        told.is_some_and(|(delay, at)| !delay.is_zero() && at.elapsed() < BUSY_FOR)
    }

    fn known_delay(&self) -> MutexGuard<'_, Delay> {
        self.delay.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The server is busy, and alive.
    pub(crate) fn note_overload(&self, retry_delay: Duration) {
        *self.progress() = Some(Instant::now());
        self.suspect_overload(retry_delay);
    }

    /// How late a timer ran that was `due`; zero unless this machine is overloaded itself.
    pub(crate) fn note_lag(&self, due: Instant) -> Duration {
        let lag = Some(due.elapsed()).filter(|lag| *lag >= LAG_MIN);
        lag.inspect(|_| self.suspect_overload(Duration::ZERO)).unwrap_or_default()
    }

    /// Whether a call should outlast its usual patience.
    pub(crate) fn is_worth_waiting(&self) -> bool {
        self.is_busy() || self.progress().is_some_and(|at| at.elapsed() < PROGRESS_LASTS)
    }

    fn progress(&self) -> MutexGuard<'_, Option<Instant>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The server may be busy, or frozen.
    pub(crate) fn suspect_overload(&self, retry_delay: Duration) {
        let has_timed_out = self.current().is_some_and(|it| it.has_timed_out);
        let retry_delay = retry_delay.min(RETRY_DELAY_MAX);
        *self.last() = Some(Overload { last_sign: Instant::now(), retry_delay, has_timed_out });
    }

    pub(crate) fn note_timeout(&self) {
        if let Some(overload) = &mut *self.last() {
            overload.has_timed_out = true;
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.current().is_some()
    }

    pub(crate) fn note_no_quorum(&self) {
        self.no_quorum_since().get_or_insert_with(Instant::now);
    }

    pub(crate) fn note_success(&self) {
        *self.no_quorum_since() = None;
    }

    /// Whether a node's failures are more likely due to load than to a lost quorum.
    pub(crate) fn explains_failures(&self) -> bool {
        self.is_busy() && self.no_quorum_since().is_none_or(|at| at.elapsed() < NO_QUORUM_MAX)
    }

    /// How many times longer than usual an answer is waited for. With a fixed limit, no call
    /// would ever succeed once the delay exceeded it.
    pub(crate) fn slowdown(&self) -> u32 {
        self.current().map_or(1, |it| if it.has_timed_out { 4 } else { 2 })
    }

    /// The pause that the server asked for, and up to as long again by `jitter`.
    pub(crate) fn retry_delay(&self, jitter: u64) -> Duration {
        let asked = self.current().map_or(Duration::ZERO, |it| it.retry_delay);
        asked.mul_f64(1.0 + (jitter % 1_000) as f64 / 1e3)
    }

    fn current(&self) -> Option<Overload> {
        self.last().filter(|it| it.last_sign.elapsed() < BUSY_FOR)
    }

    fn last(&self) -> MutexGuard<'_, Option<Overload>> {
        self.overload.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn no_quorum_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.no_quorum_since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
