//! The simulated boot clock and wall clock of a host.
//!
//! The boot clock counts the host's uptime, including suspends. The wall clock gives the date.
//! Both derive from true time, the simulator's own clock. Faults can make them jump, drift or
//! stop. A host's timers are not affected, because they run on true time.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use license::product::WallTime;
use node::base::clock::Clock;
use trine_client::clock::Moment;

use super::seed::Now;

/// The clocks of one host. Clones share their state.
#[derive(Clone)]
pub(crate) struct HostClock {
    now: Now,
    state: Arc<Mutex<ClockState>>,
}

#[derive(Debug, Clone, Copy)]
struct ClockState {
    /// The true time of the last adjustment.
    adjusted_at: Duration,
    /// The boot clock's reading at `adjusted_at`.
    boot: Duration,
    /// The wall clock's reading at `adjusted_at`, in milliseconds since the Unix epoch.
    wall: i64,
    /// How much faster than true time both clocks run, in parts per million.
    drift_ppm: i64,
    stopped: bool,
    /// The true time at which the host was suspended, while it is.
    suspended_at: Option<Duration>,
    /// The number of jumps of the boot clock.
    jumps: u64,
}

impl ClockState {
    /// Returns the state advanced to the true time `now`.
    fn at(self, now: Duration) -> Self {
        if self.stopped {
            return Self { adjusted_at: now, ..self };
        }
        let passed = now.saturating_sub(self.adjusted_at).as_nanos() as i128;
        let ran = passed + passed * i128::from(self.drift_ppm) / 1_000_000;
        let ran = Duration::from_nanos(u64::try_from(ran).unwrap_or(0));
        // Each adjustment truncates the wall clock to whole milliseconds.
        let wall = self.wall.saturating_add(i64::try_from(ran.as_millis()).unwrap_or(i64::MAX));
        Self { adjusted_at: now, boot: self.boot + ran, wall, ..self }
    }
}

impl HostClock {
    /// Creates the clocks of a host whose uptime is `uptime` when the simulation starts.
    pub(crate) fn new(now: Now, uptime: Duration, epoch: u64) -> Self {
        let wall = i64::try_from(epoch * 1_000).unwrap_or(i64::MAX);
        let (adjusted_at, suspended_at) = (Duration::ZERO, None);
        let state = ClockState {
            adjusted_at,
            boot: uptime,
            wall,
            drift_ppm: 0,
            stopped: false,
            suspended_at,
            jumps: 0,
        };
        Self { now, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, ClockState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn adjust(&self, change: impl FnOnce(&mut ClockState)) {
        let mut state = self.state();
        *state = state.at(self.now.get());
        change(&mut state);
    }

    /// Makes both clocks run faster than true time by `ppm` parts per million.
    pub(crate) fn drift(&self, ppm: i64) {
        self.adjust(|state| state.drift_ppm = ppm);
    }

    /// Steps the boot clock, as a suspend or a faulty hypervisor does.
    pub(crate) fn jump_boot(&self, millis: i64) {
        self.adjust(|state| {
            let by = Duration::from_millis(millis.unsigned_abs());
            state.boot = if millis < 0 { state.boot.saturating_sub(by) } else { state.boot + by };
            state.jumps += 1;
        });
    }

    pub(crate) fn jump_wall(&self, millis: i64) {
        self.adjust(|state| state.wall = state.wall.saturating_add(millis));
    }

    pub(crate) fn stop(&self) {
        self.adjust(|state| state.stopped = true);
    }

    /// Restarts both clocks from the readings at which they stopped.
    pub(crate) fn restart(&self) {
        self.adjust(|state| state.stopped = false);
    }

    /// Stops both clocks for a suspend. Returns `false` if the host is already suspended.
    pub(crate) fn suspend(&self) -> bool {
        let was_awake = self.state().suspended_at.is_none();
        if was_awake {
            self.adjust(|state| {
                (state.stopped, state.suspended_at) = (true, Some(state.adjusted_at))
            });
        }
        was_awake
    }

    /// Ends a suspend, and steps both clocks forward by its duration.
    pub(crate) fn resume(&self) {
        self.adjust(|state| {
            let Some(since) = state.suspended_at.take() else { return };
            let lasted = state.adjusted_at.saturating_sub(since);
            state.stopped = false;
            state.boot += lasted;
            let millis = i64::try_from(lasted.as_millis()).unwrap_or(i64::MAX);
            state.wall = state.wall.saturating_add(millis);
            state.jumps += 1;
        });
    }

    /// Returns the number of jumps of the boot clock so far.
    pub(crate) fn jumps(&self) -> u64 {
        self.state().jumps
    }

    /// Makes both clocks run at the true rate again. They keep their offsets.
    pub(crate) fn heal(&self) {
        // Healing can interrupt a suspend, and the clocks must still account for its duration.
        self.resume();
        self.adjust(|state| (state.drift_ppm, state.stopped) = (0, false));
    }
}

impl Clock for HostClock {
    fn boot(&self) -> Duration {
        self.state().at(self.now.get()).boot
    }

    fn wall(&self) -> WallTime {
        WallTime(self.state().at(self.now.get()).wall)
    }
}

impl trine_client::clock::Clock for HostClock {
    fn now(&self) -> Moment {
        Moment(self.state().at(self.now.get()).boot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without that, a client on the host would use its seat after the lease expired (seed 1046).
    #[test]
    fn healing_during_a_suspend_advances_the_clocks_by_its_duration() {
        let now = Now::default();
        let clock = HostClock::new(now.clone(), Duration::ZERO, 1);
        now.stepped(Duration::from_secs(3));
        clock.suspend();
        now.stepped(Duration::from_secs(11));
        assert_eq!(clock.boot(), Duration::from_secs(3));
        clock.heal();
        assert_eq!((clock.boot(), clock.wall()), (Duration::from_secs(11), WallTime(12_000)));
        clock.heal();
        assert_eq!((clock.boot(), clock.jumps()), (Duration::from_secs(11), 1));
    }

    /// A second suspend must not reset the start of the first (seed 1013).
    #[test]
    fn suspending_a_suspended_host_has_no_effect() {
        let now = Now::default();
        let clock = HostClock::new(now.clone(), Duration::ZERO, 1);
        assert!(clock.suspend());
        now.stepped(Duration::from_secs(4));
        assert!(!clock.suspend());
        now.stepped(Duration::from_secs(5));
        clock.resume();
        assert_eq!(clock.boot(), Duration::from_secs(5));
    }
}
