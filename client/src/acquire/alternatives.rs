//! A request for the first of several products that is free, on this machine or in the cluster.

use std::sync::Arc;
use std::time::Duration;

use wire::seats::SeatRequest;

use super::Acquire;
use super::local::{POLL_EVERY, explained};
use super::request::choices;
use crate::error::{AcquireError, Failure, Reason};
use crate::seat::Seat;

impl Acquire {
    pub(super) async fn send_alternatives(mut self) -> Result<Vec<Seat>, AcquireError> {
        let (whole, end) = (Arc::clone(&self.request), self.core.now() + self.wait);
        let mut is_only_local = false;
        loop {
            let mut cause = None;
            for (rank, choice) in choices(&whole).into_iter().enumerate() {
                self.request = Arc::new(choice);
                match self.take_from_machine().await {
                    Ok(seat) => {
                        return Ok(self.preferred(&whole, rank).await.unwrap_or(vec![seat]));
                    }
                    Err(why) => cause = cause.or(why),
                }
            }
            (self.request, self.wait) = (Arc::clone(&whole), end.since(self.core.now()));
            let is_busy = cause.as_ref().is_some_and(|it| it.reason == Reason::NoSeatFree);
            let may_wait = is_busy && !self.wait.is_zero();
            if !(may_wait && is_only_local) {
                match self.ask_cluster().await {
                    Err(error) if may_wait && error.reason() == Reason::UnknownProduct => {
                        is_only_local = true;
                    }
                    decided => return decided.map_err(|error| explained(error, cause)),
                }
            }
            tokio::time::sleep(POLL_EVERY.min(self.wait)).await;
        }
    }

    /// The whole count from a node-locked license or a borrow, or why such a license refused.
    async fn take_from_machine(&self) -> Result<Seat, Option<Failure>> {
        let mut cause = None;
        if let Some(store) = self.core.local.as_ref().filter(|store| !store.is_empty()) {
            let (mut seats, why) = self.take_local(store).await;
            if let Some(seat) = seats.swap_remove(0) {
                return Ok(seat);
            }
            cause = why;
        }
        match Seat::borrowed(&self.core, self.source(0)) {
            Ok((seat, count)) if count == self.request.items[0].count => Ok(seat),
            _ => Err(cause),
        }
    }

    /// Asks the cluster for the choices before `rank`. This machine has a seat to fall back on,
    /// so the request neither queues nor outlasts an outage.
    async fn preferred(&mut self, whole: &SeatRequest, rank: usize) -> Option<Vec<Seat>> {
        let mut request = whole.clone();
        request.alternatives.truncate(rank.checked_sub(1)?);
        self.request = Arc::new(request);
        (self.wait, self.extension, self.fail_fast) = (Duration::ZERO, Duration::ZERO, true);
        self.patience = self.patience.min(self.core.answer_within);
        self.ask_cluster().await.ok()
    }
}
