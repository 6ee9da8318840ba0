//! Keeps the client's `tracing` events until a thread of the application fetches them.

use std::collections::VecDeque;
use std::fmt::{Debug, Write as _};
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::SystemTime;
use std::{mem, process};

use tokio::sync::Notify;
use tracing::dispatcher::{self, DefaultGuard};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{self, Attributes, Id};
use tracing::{Dispatch, Event, Metadata, Subscriber};

pub use tracing::Level;

use crate::Task;

/// A full queue drops its oldest record.
const RECORDS_MAX: usize = 256;
const MESSAGE_BYTES_MAX: usize = 1024;

/// One event.
pub struct Record {
    /// From `ERROR` to `DEBUG`.
    pub level: Level,
    /// When it happened.
    pub time: SystemTime,
    /// The message, followed by each field as `name=value`.
    pub message: String,
}

/// Queues this thread's events until the guard is dropped. Other threads keep their subscriber.
pub fn capture() -> DefaultGuard {
    static DISPATCH: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Recorder));
    dispatcher::set_default(&DISPATCH)
}

/// Takes this process's oldest record, if there is one.
pub fn try_next() -> Option<Record> {
    let mut backlog = Queue::current().backlog();
    let time = backlog.records.front()?.time;
    match mem::take(&mut backlog.dropped) {
        0 => backlog.records.pop_front(),
        dropped => {
            let message = format!("older log records were not read in time dropped={dropped}");
            Some(Record { level: Level::INFO, time, message })
        }
    }
}

/// Waits for a record, and takes it.
pub fn next() -> Task<Record> {
    Task::new(async {
        loop {
            // Created first, so that it is notified of a record that the check misses.
            let added = Queue::current().added.notified();
            match try_next() {
                Some(record) => return Ok(record),
                None => added.await,
            }
        }
    })
}

struct Queue {
    pid: u32,
    backlog: Mutex<Backlog>,
    added: Notify,
    /// A forked child has a queue of its own, because it may have inherited a held lock.
    child: OnceLock<Box<Self>>,
}

#[derive(Default)]
struct Backlog {
    records: VecDeque<Record>,
    dropped: u64,
}

impl Queue {
    fn current() -> &'static Self {
        static FIRST: OnceLock<Box<Queue>> = OnceLock::new();
        let (pid, mut slot) = (process::id(), &FIRST);
        loop {
            let queue = slot.get_or_init(|| {
                let (backlog, added, child) = Default::default();
                Box::new(Self { pid, backlog, added, child })
            });
            if queue.pid == pid {
                return queue;
            }
            slot = &queue.child;
        }
    }

    fn push(&self, record: Record) {
        let mut backlog = self.backlog();
        if backlog.records.len() == RECORDS_MAX {
            backlog.records.pop_front();
            backlog.dropped += 1;
        }
        backlog.records.push_back(record);
        drop(backlog);
        self.added.notify_waiters();
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts the events of Trine's own crates, and no spans.
struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("trine")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn event(&self, event: &Event<'_>) {
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message.insert_str(0, &format!("{value:?}")),
            name => _ = write!(message, " {name}={value:?}"),
        });
        // A server's text must not start a line of the application's log.
        let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
            .replace(char::is_control, " ");
        #[expect(clippy::disallowed_methods, reason = "the time is only displayed")]
        let time = SystemTime::now();
        let is_debug = event.metadata().target() == trine_client::DEBUG_TARGET;
        let level = if is_debug { Level::DEBUG } else { *event.metadata().level() };
        Queue::current().push(Record { level, time, message });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
