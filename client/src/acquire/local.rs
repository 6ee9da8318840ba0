//! Serves a request from this machine's node-locked licenses, and passes the rest on.

use std::sync::Arc;
use std::time::Duration;

use super::Acquire;
use crate::error::{AcquireError, Failure, Reason};
use crate::local::{self, Granted, Store};
use crate::seat::Seat;

/// How often a request that waits looks for a free instance.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(250);

impl Acquire {
    pub(super) async fn send_with_local(
        mut self,
        store: &Store,
    ) -> Result<Vec<Seat>, AcquireError> {
        let (whole, end) = (Arc::clone(&self.request), self.core.now() + self.wait);
        let mut is_only_local = false;
        loop {
            (self.request, self.wait) = (Arc::clone(&whole), end.since(self.core.now()));
            let (seats, cause) = self.take_local(store).await;
            let is_busy = cause.as_ref().is_some_and(|it| it.reason == Reason::NoSeatFree);
            let may_wait = is_busy && !self.wait.is_zero();
            if may_wait && is_only_local {
                // Holding some seats while waiting for others could deadlock two programs.
                drop(seats);
                tokio::time::sleep(POLL_EVERY.min(self.wait)).await;
                continue;
            }
            let mut served = seats.iter().map(Option::is_some);
            self.edit().items.retain(|_| served.next() == Some(false));
            let rest = if self.request.items.is_empty() {
                Ok(Vec::new())
            } else {
                self.send_floating().await
            };
            match rest {
                Ok(rest) => {
                    let mut rest = rest.into_iter();
                    return Ok(seats
                        .into_iter()
                        .filter_map(|it| it.or_else(|| rest.next()))
                        .collect());
                }
                Err(error) if may_wait && error.reason() == Reason::UnknownProduct => {
                    is_only_local = true;
                }
                Err(error) => return Err(explained(error, cause)),
            }
        }
    }

    /// A seat for each item that a license serves, and why the first of the others did not.
    pub(super) async fn take_local(&self, store: &Store) -> (Vec<Option<Seat>>, Option<Failure>) {
        let (core, request) = (Arc::clone(&self.core), Arc::clone(&self.request));
        let grants = store.run(move |store| {
            let positions = 0..request.items.len();
            positions.map(|position| store.acquire(&core, &request, position)).collect::<Vec<_>>()
        });
        let mut cause = None;
        let seat = |(position, granted): (usize, Result<Option<Granted>, Failure>)| {
            let granted = granted.map_err(|why| _ = cause.get_or_insert(why)).ok()??;
            Some(Seat::local(&self.core, self.source(position), granted))
        };
        let seats = grants.await.into_iter().enumerate().map(seat).collect();
        (seats, cause)
    }
}

pub(super) fn explained(mut error: AcquireError, cause: Option<Failure>) -> AcquireError {
    use AcquireError::{NotDone, Refused, Unknown};
    if let (Some(cause), Refused(failure) | NotDone(failure) | Unknown { failure, .. }) =
        (cause, &mut error)
    {
        local::explain(failure, cause);
    }
    error
}
