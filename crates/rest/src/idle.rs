//! Finds the connection that a server closes when it has reached a connection limit.
//!
//! A connection that waits for a seat is never idle. Such connections therefore have lower limits
//! of their own, which leave room for a holder that must connect to renew.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::quota::{Claim, Quota};

/// How far connections that are closing may exceed a limit.
pub const CLOSING_MAX: usize = 256;

/// How long an evicted connection without a call gets to read its GOAWAY.
const GRACE: Duration = Duration::from_secs(1);
/// The same in multiples of [`GRACE`], if a call has crossed the GOAWAY.
const GRACES_MAX: u32 = 10;

/// How long a connection still counts as waiting after a wait. A client polls again within 1 s.
const BETWEEN_POLLS: Duration = Duration::from_secs(2);

/// The message for a caller whose wait is refused.
pub const TOO_MANY_WAITERS: &str = "too many connections are waiting for seats, and the remaining \
    ones are reserved for renewals; send the request again later";

/// Whether a connection has open calls, and since when it has none. Clones share it.
#[derive(Debug, Clone)]
pub struct Activity(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    calls: Mutex<Calls>,
    is_evicted: watch::Sender<bool>,
    caller: OnceLock<String>,
}

#[derive(Debug)]
struct Calls {
    open: usize,
    last_ended: Instant,
    /// The limits on waiting connections that apply to this one, each with its name there.
    wait_limits: Vec<(Arc<Quota>, String)>,
    /// Shared by all waits on this connection.
    wait_claims: Weak<Vec<Claim>>,
}

/// Counts its connection as waiting, until [`BETWEEN_POLLS`] after it is dropped.
#[derive(Debug)]
pub struct Wait(Arc<Vec<Claim>>);

/// Keeps its connection from being evicted until it is dropped.
#[derive(Debug)]
pub struct OpenCall(Activity);

impl Default for Activity {
    fn default() -> Self {
        Self(Arc::new(Shared {
            calls: Mutex::new(Calls {
                open: 0,
                last_ended: Instant::now(),
                wait_limits: Vec::new(),
                wait_claims: Weak::new(),
            }),
            is_evicted: watch::Sender::new(false),
            caller: OnceLock::new(),
        }))
    }
}

impl PartialEq for Activity {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Activity {
    /// Counts a call as open.
    pub fn begin_call(&self) -> OpenCall {
        self.calls().open += 1;
        OpenCall(self.clone())
    }

    /// Makes the connection count under `name` in `quota` while it waits.
    pub fn limit_waits(&self, quota: &Arc<Quota>, name: String) {
        self.calls().wait_limits.push((Arc::clone(quota), name));
    }

    /// Counts the connection as waiting for a seat. At a limit, evicts it and returns `None`; the
    /// call must then be answered at once.
    pub fn begin_wait(&self) -> Option<Wait> {
        let mut calls = self.calls();
        if let Some(claims) = calls.wait_claims.upgrade() {
            return Some(Wait(claims));
        }
        let claims = calls.wait_limits.iter().map(|(quota, name)| quota.claim(name));
        let claims: Option<Vec<Claim>> = claims.collect();
        let Some(claims) = claims.filter(|_| !*self.0.is_evicted.borrow()).map(Arc::new) else {
            self.evict();
            return None;
        };
        calls.wait_claims = Arc::downgrade(&claims);
        Some(Wait(claims))
    }

    /// Says who is at the other end, for the log.
    pub fn name_caller(&self, caller: String) {
        drop(self.0.caller.set(caller));
    }

    /// Who is at the other end; empty if that is unknown.
    pub fn caller(&self) -> &str {
        self.0.caller.get().map_or("", String::as_str)
    }

    /// `None` while it has an open call, and once it is evicted.
    pub fn idle_since(&self) -> Option<Instant> {
        let calls = self.calls();
        (calls.open == 0 && !*self.0.is_evicted.borrow()).then_some(calls.last_ended)
    }

    /// Asks the connection to close.
    pub fn evict(&self) {
        self.0.is_evicted.send_replace(true);
    }

    /// Resolves when the connection is asked to close.
    pub async fn evicted(&self) {
        drop(self.0.is_evicted.subscribe().wait_for(|is_evicted| *is_evicted).await);
    }

    /// Resolves when an evicted connection has had its time. A leaked client may never read the
    /// GOAWAY, and a graceful shutdown would wait for that.
    pub async fn grace_ended(&self) {
        for _ in 0..GRACES_MAX {
            sleep(GRACE).await;
            let calls = self.calls();
            if calls.open == 0 && calls.last_ended.elapsed() >= GRACE {
                return;
            }
        }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.0.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let mut calls = self.0.calls();
        calls.open -= 1;
        calls.last_ended = Instant::now();
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if !self.0.is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            let claims = Arc::clone(&self.0);
            runtime.spawn(async move {
                sleep(BETWEEN_POLLS).await;
                drop(claims);
            });
        }
    }
}

/// The caller with the most of these connections. An idle one may be its neighbor's.
pub fn busiest_caller(connections: &[Activity]) -> &str {
    let mut counts = BTreeMap::<&str, usize>::new();
    connections.iter().for_each(|connection| *counts.entry(connection.caller()).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map_or("", |(caller, _)| caller)
}

/// The connection that has been idle longest.
pub fn longest_idle(connections: &[Activity]) -> Option<&Activity> {
    let idle = connections.iter().filter_map(|it| Some((it.idle_since()?, it)));
    idle.min_by_key(|(since, _)| *since).map(|(_, connection)| connection)
}
