//! One clock for the portal, the nodes and the clients.
//!
//! Tokio's paused clock jumps to the next timer when no task can run. SQLite works on threads of
//! its own, so the clock is held while a transaction is open.

use std::cell::RefCell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use license::product::WallTime;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;
use trine_client::clock::Moment;

use crate::db::Database;

/// Noon on 2029-01-10. The three years from then have no leap day.
const START_MS: i64 = 1_862_740_800_000;
const DAY_MS: i64 = 86_400_000;
const LEAP_FREE_DAYS: i64 = 1_100;

thread_local! {
    static DATABASES: RefCell<Vec<Database>> = RefCell::default();
    static HOLD: RefCell<Option<Sender<()>>> = RefCell::default();
}

pub(super) struct Time {
    started: Instant,
    skipped_ms: AtomicI64,
}

impl Time {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), skipped_ms: 0.into() }
    }

    pub(super) fn date(&self) -> WallTime {
        let elapsed = self.started.elapsed().as_millis() as i64;
        WallTime(START_MS + elapsed + self.skipped_ms.load(Ordering::Relaxed))
    }

    /// Five more minutes put the end of a period of so many days in the past.
    pub(super) async fn skip(&self, days: i64) {
        self.skipped_ms.fetch_add(days * DAY_MS + 300_000, Ordering::Relaxed);
        // The nodes' next heartbeats bring the date.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
    }
}

/// Whether a year from this day has 365 days.
pub(super) fn is_leap_free(day: i64) -> bool {
    day + 365 < LEAP_FREE_DAYS
}

pub(super) fn show_day(day: i64) -> String {
    common::dates::show_date(WallTime(START_MS + day * DAY_MS))[..10].to_owned()
}

/// The same day of the next month. After a short month it returns to the day of `first`.
pub(super) fn month_after(day: i64, first: i64) -> i64 {
    let [date, first] = [day, first].map(|it| show_day(it).parse::<jiff::civil::Date>().unwrap());
    let rest = date.days_in_month() - date.day();
    let wanted = if rest == 0 { date.day().max(first.day()) } else { date.day() };
    day + i64::from(rest + wanted.min(date.last_of_month().tomorrow().unwrap().days_in_month()))
}

pub(super) fn parse_day(date: &serde_json::Value) -> Option<i64> {
    let midnight = common::dates::parse_date(&date.as_str()?[..10]).unwrap();
    Some((midnight.0 + DAY_MS / 2 - START_MS) / DAY_MS)
}

impl node::base::clock::Clock for Time {
    fn boot(&self) -> Duration {
        self.started.elapsed() + Duration::from_secs(1)
    }

    fn wall(&self) -> WallTime {
        self.date()
    }
}

impl trine_client::clock::Clock for Time {
    fn now(&self) -> Moment {
        Moment(self.started.elapsed())
    }

    fn date_ms(&self) -> u64 {
        self.date().0.cast_unsigned()
    }
}

/// Holds the clock until the result is dropped, because no time passes during a blocking task.
pub(super) fn hold() -> Sender<()> {
    let (sender, receiver) = mpsc::channel();
    tokio::task::spawn_blocking(move || receiver.recv());
    sender
}

pub(super) fn hold_during_transactions(database: &Database) {
    DATABASES.with_borrow_mut(|all| all.push(database.clone()));
}

/// The caller must call [`release`] before it drops the runtime, which waits for blocking tasks.
pub(super) fn runtime() -> Runtime {
    let before_sleep = || {
        let is_busy = DATABASES.with_borrow(|all| all.iter().any(|it| !it.is_idle()));
        HOLD.set(is_busy.then(|| HOLD.take().unwrap_or_else(hold)));
    };
    let mut builder = Builder::new_current_thread();
    builder.enable_all().start_paused(true).on_thread_park(before_sleep).build().unwrap()
}

pub(super) fn release() {
    drop((DATABASES.take(), HOLD.take()));
}
