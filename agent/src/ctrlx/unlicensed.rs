//! The emergency mode of a controller that has no license: once, for ten days, for every product.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::model::Model;
use serde::{Deserialize, Serialize};
use trine_client::local::{Calendar, Lag};

use crate::leases::Leases;
use crate::{Uptime, lock};

const WHAT: &str = "record of the emergency mode";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The oldest id is forgotten beyond this many.
const IDS_MAX: usize = 4_096;
/// Further names are granted, but not listed.
const NAMES_MAX: usize = 1_024;
/// A controller without a valid clock gains at most this much at each power cut.
const SAVE_EVERY_MS: u64 = 10 * 60_000;
/// A larger step of the clock is saved at once. After a reboot, it would count as time passed.
const STEP_MS_MAX: u64 = 60_000;
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A clock before 2025 has not been set.
const SET_CLOCK_MS_MIN: u64 = 1_735_689_600_000;

pub(super) struct Unlicensed {
    file: PathBuf,
    leases: Arc<Leases>,
    boot: String,
    /// `None` until it is started.
    mode: Mutex<Option<Mode>>,
}

/// The mode as of its last save. A file from release 0.1.4 has only the first three fields.
#[derive(Default, Serialize, Deserialize)]
struct Mode {
    left_ms: u64,
    /// The clock's reading.
    date_ms: u64,
    ids: VecDeque<u128>,
    /// The applications' spelling of each product that they were granted.
    #[serde(default)]
    names: BTreeMap<String, String>,
    #[serde(default)]
    lag: Lag,
    #[serde(default)]
    boot: String,
    /// The clock's reading less the time since boot. It changes only when the clock is set.
    #[serde(default)]
    booted_ms: i64,
}

/// One reading of the controller's clocks.
struct Now<'a> {
    date_ms: u64,
    boot: &'a str,
    uptime_ms: u64,
}

impl Mode {
    /// As for a license, the date counts only for the time that the boot clock has not measured.
    fn left_ms(&self, now: &Now) -> u64 {
        if self.boot == now.boot {
            self.calendar(Lag::default()).emergency_left_ms(self.date_without_steps_ms(now))
        } else {
            // A clock that has not been set says nothing about the time without power.
            self.calendar(self.lag).emergency_left_ms(now.date_ms.max(SET_CLOCK_MS_MIN))
        }
    }

    fn needs_saving(&self, now: &Now) -> bool {
        self.boot != now.boot
            || now.date_ms.abs_diff(self.date_without_steps_ms(now)) > STEP_MS_MAX
            || now.date_ms.abs_diff(self.date_ms) >= SAVE_EVERY_MS
    }

    fn advance(&mut self, now: &Now) {
        let calendar = self.calendar(self.lag);
        self.left_ms = self.left_ms(now);
        self.lag = calendar.lag_at(calendar.date_ms(now.date_ms), now.date_ms);
        self.date_ms = now.date_ms;
        self.boot = now.boot.to_owned();
        self.booted_ms = now.date_ms.cast_signed().saturating_sub_unsigned(now.uptime_ms);
    }

    fn calendar(&self, lag: Lag) -> Calendar {
        let left_ms = self.left_ms.min(Model::EMERGENCY_MS);
        Calendar::of_emergency(SET_CLOCK_MS_MIN, self.date_ms, lag, left_ms)
    }

    /// What the clock would show if nobody had set it since the last save, in the same boot.
    fn date_without_steps_ms(&self, now: &Now) -> u64 {
        now.uptime_ms.saturating_add_signed(self.booted_ms)
    }
}

impl Unlicensed {
    pub(super) fn open(state_dir: &Path, leases: Arc<Leases>) -> Result<Arc<Self>, Failure> {
        let file = state_dir.join("emergency.json");
        let mode = match input::read(&file, FILE_BYTES_MAX) {
            // A damaged file gives no second start, and must not stop the licensed products.
            Ok(json) => Some(serde_json::from_slice(&json).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(Failure::reading(WHAT, &file, &error)),
        };
        let boot = procfs::sys::kernel::random::boot_id().map_err(Failure::failed)?;
        let this = Arc::new(Self { file, leases, boot, mode: Mutex::new(mode) });
        tokio::spawn(Self::keep_saved(Arc::downgrade(&this)));
        Ok(this)
    }

    pub(super) fn is_used(&self) -> bool {
        lock(&self.mode).is_some()
    }

    /// When the mode ends by the controller's clock, while it is on.
    pub(super) fn end_ms(&self) -> Option<i64> {
        let mode = lock(&self.mode);
        let now = self.now();
        let left_ms = mode.as_ref()?.left_ms(&now);
        (left_ms > 0).then(|| now.date_ms.cast_signed().saturating_add_unsigned(left_ms))
    }

    /// The spelling of each product that was granted during the mode.
    pub(super) fn names(&self) -> BTreeMap<String, String> {
        lock(&self.mode).as_ref().map(|mode| mode.names.clone()).unwrap_or_default()
    }

    /// Starts the mode, unless it was started before. The start counts only once it is on disk.
    pub(super) async fn start(self: Arc<Self>) -> Result<(), Failure> {
        let start = move || {
            let mut current = lock(&self.mode);
            if current.is_none() {
                let Now { date_ms, .. } = self.now();
                let mut mode = Mode { left_ms: Model::EMERGENCY_MS, date_ms, ..Mode::default() };
                self.save(&mut mode)?;
                *current = Some(mode);
                tracing::warn!(
                    "emergency mode has started; ctrlX applications need no license for ten days"
                );
            }
            Ok(())
        };
        tokio::task::spawn_blocking(start).await.map_err(Failure::failed)?
    }

    /// Returns the id of a new grant.
    pub(super) async fn grant(self: Arc<Self>, product: String, name: String) -> u128 {
        let id = self.leases.new_id();
        let add = move |mode: &mut Mode| {
            mode.ids.drain(..mode.ids.len().saturating_sub(IDS_MAX - 1));
            mode.ids.push_back(id);
            if mode.names.len() < NAMES_MAX {
                mode.names.insert(product, name);
            }
        };
        self.change(add).await;
        id
    }

    /// Whether this mode has granted the id.
    pub(super) async fn release(self: Arc<Self>, id: u128) -> bool {
        let is_known = lock(&self.mode).as_ref().is_some_and(|mode| mode.ids.contains(&id));
        if is_known {
            self.change(move |mode| mode.ids.retain(|known| *known != id)).await;
        }
        is_known
    }

    /// Runs until the end of the mode is on disk.
    async fn keep_saved(weak: Weak<Self>) {
        while let Some(this) = weak.upgrade() {
            let is_due = lock(&this.mode).as_ref().is_some_and(|it| it.needs_saving(&this.now()));
            let is_over = this.end_ms().is_none();
            if is_due && this.change(|_| ()).await && is_over {
                return;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Whether the change is on disk. It counts anyway, so that a full disk stops no application.
    async fn change(self: Arc<Self>, change: impl FnOnce(&mut Mode) + Send + 'static) -> bool {
        tokio::task::spawn_blocking(move || self.change_now(change)).await.unwrap_or(false)
    }

    fn change_now(&self, change: impl FnOnce(&mut Mode)) -> bool {
        let mut current = lock(&self.mode);
        let Some(mode) = current.as_mut() else { return false };
        change(mode);
        let warn = |failure: &Failure| tracing::warn!(%failure, "cannot save the emergency mode");
        self.save(mode).inspect_err(warn).is_ok()
    }

    fn save(&self, mode: &mut Mode) -> Result<(), Failure> {
        mode.advance(&self.now());
        let json = serde_json::to_vec(mode).map_err(Failure::failed)?;
        files::write(WHAT, &self.file, &json, Access::Secret, Existing::Replace)
    }

    fn now(&self) -> Now<'_> {
        let date_ms = self.leases.date_ms().cast_unsigned();
        Now { date_ms, boot: &self.boot, uptime_ms: Uptime::SYSTEM.millis() }
    }
}

impl Drop for Unlicensed {
    /// A script may set the clock and reboot before the next check.
    fn drop(&mut self) {
        self.change_now(|_| ());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;
    /// In January 2027.
    const TODAY: u64 = 20_820 * DAY;

    /// A controller whose agent saves at each step.
    struct Spare {
        saved: String,
        date_ms: u64,
        boots: u32,
        uptime_ms: u64,
    }

    impl Spare {
        /// It has the file that 0.1.4 writes.
        fn with(days_left: u64, date_ms: u64) -> Self {
            let (left_ms, id) = (days_left * DAY, u128::MAX);
            let saved = format!(r#"{{"left_ms":{left_ms},"date_ms":{date_ms},"ids":[{id}]}}"#);
            Self { saved, date_ms, boots: 0, uptime_ms: 0 }
        }

        /// Returns the days left.
        fn run(&mut self, days: u64) -> u64 {
            self.date_ms += days * DAY;
            self.uptime_ms += days * DAY;
            let boot = &self.boots.to_string();
            let mut mode: Mode = serde_json::from_str(&self.saved).unwrap();
            mode.advance(&Now { date_ms: self.date_ms, boot, uptime_ms: self.uptime_ms });
            assert_eq!((mode.left_ms % DAY, mode.ids[0]), (0, u128::MAX));
            self.saved = serde_json::to_string(&mode).unwrap();
            mode.left_ms / DAY
        }

        fn set_clock(&mut self, date_ms: u64) -> u64 {
            self.date_ms = date_ms;
            self.run(0)
        }

        fn reboot(&mut self, date_ms: u64) -> u64 {
            (self.boots, self.uptime_ms) = (self.boots + 1, 0);
            self.set_clock(date_ms)
        }
    }

    #[test]
    fn a_corrected_date_neither_costs_nor_gains_days() {
        for wrong in [0, TODAY - 400 * DAY, TODAY - 3 * DAY, TODAY + 400 * DAY] {
            let mut spare = Spare::with(10, wrong);
            assert_eq!([spare.run(0), spare.run(1), spare.set_clock(TODAY)], [10, 9, 9]);
            assert_eq!([spare.reboot(TODAY), spare.reboot(TODAY + 2 * DAY)], [9, 7]);
            assert_eq!([spare.run(6), spare.run(1)], [1, 0]);
            assert_eq!([spare.set_clock(wrong), spare.reboot(0), spare.reboot(TODAY)], [0; 3]);
        }
    }

    #[test]
    fn without_a_real_time_clock_the_running_time_counts() {
        // It starts in 1970, in 2000, or on the date of its image.
        for start in [0, 10_957 * DAY, TODAY - 300 * DAY] {
            let mut spare = Spare::with(10, TODAY);
            for left in (0..10).rev() {
                spare.reboot(start);
                assert_eq!(spare.run(1), left);
            }
        }
    }

    #[test]
    fn a_boot_with_an_old_date_is_no_time_without_power() {
        for (start, left) in [(0, 10), (TODAY - 300 * DAY, 9)] {
            let mut spare = Spare::with(10, TODAY);
            assert_eq!([spare.reboot(start), spare.reboot(TODAY + DAY)], [10, left]);
        }
        assert_eq!(Spare::with(10, 0).reboot(10_957 * DAY), 10);
    }

    #[test]
    fn an_upgrade_keeps_the_days_that_are_left() {
        assert_eq!(Spare::with(6, TODAY).reboot(TODAY + DAY), 5);
        assert_eq!(Spare::with(6, TODAY).reboot(TODAY + 30 * DAY), 0);
        assert_eq!(Spare::with(0, TODAY).reboot(TODAY - 30 * DAY), 0);
    }
}
