//! How far a dial has come, which tells a busy server from a frozen one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Written by a connector while it connects.
#[derive(Debug, Default)]
pub struct Progress(Mutex<Times>);

#[derive(Debug, Default)]
struct Times {
    accepted: Option<Instant>,
    queued: Option<Instant>,
    expires: Option<Instant>,
    takes_any_node: bool,
    is_resolving: bool,
}

impl Progress {
    /// The server's host has accepted the connection.
    pub fn accepted(&self) {
        self.times().accepted = Some(Instant::now());
    }

    /// The server has signaled that the handshake waits in its queue.
    pub fn queued(&self) {
        self.times().queued = Some(Instant::now());
    }

    /// Begins a dial, for a connection that may need no leader.
    pub(crate) fn reset(&self, takes_any_node: bool) {
        *self.times() = Times { takes_any_node, ..Times::default() };
    }

    pub(crate) fn takes_any_node(&self) -> bool {
        self.times().takes_any_node
    }

    /// Notes the start or the end of a name lookup.
    pub(crate) fn set_resolving(&self, is_resolving: bool) {
        self.times().is_resolving = is_resolving;
    }

    pub(crate) fn is_resolving(&self) -> bool {
        self.times().is_resolving
    }

    /// The dial will have ended by then, unless its runtime stands still.
    pub(crate) fn expires_at(&self, at: Instant) {
        self.times().expires = Some(at);
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.times().expires.is_some_and(|at| at <= Instant::now())
    }

    pub(crate) fn is_accepted(&self) -> bool {
        let times = self.times();
        times.accepted.or(times.queued).is_some()
    }

    /// When the server last signaled.
    pub(crate) fn queued_at(&self) -> Option<Instant> {
        self.times().queued
    }

    /// Resolves when `limit` has passed since `began`, and since the connection was accepted.
    /// Returns that moment.
    pub(crate) async fn overdue(&self, began: Instant, limit: Duration) -> Instant {
        sleep_until(began + limit).await;
        let due = self.times().accepted.map_or(began, |accepted| accepted.max(began)) + limit;
        sleep_until(due).await;
        due
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
