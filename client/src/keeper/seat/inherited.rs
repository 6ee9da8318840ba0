//! The status of a seat in memory that forked children share.
//!
//! A child has none of its parent's threads, and must not touch their locks or connections. So it
//! only reads what the parent's keeper has written.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tokio::sync::watch;

use super::{Loss, Standing, combined};
use crate::types::clock::{Clock, Moment};
use crate::types::error::{Failure, Outcome, Reason, refused};
use crate::types::places::{Place, Places};

/// How often a child that waits reads the status.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One seat's place. Its first word counts the seats that have ended there. The second is the
/// deadline in microseconds, with the lowest bit set while the seat is at risk.
pub(in crate::keeper) struct Slot {
    places: Arc<Places>,
    place: Place,
    generation: u64,
}

impl Slot {
    pub(super) fn new(places: &Arc<Places>) -> Self {
        let place = places.take();
        Self { places: Arc::clone(places), generation: place.0[place.1].load(SeqCst), place }
    }

    pub(super) fn is_inherited(&self) -> bool {
        !self.places.owner.is_current()
    }

    pub(in crate::keeper) fn publish(&self, standing: &Standing, usable_until: Moment) {
        let until = u64::try_from(usable_until.0.as_micros()).unwrap_or(u64::MAX);
        match standing {
            Standing::Held { .. } => self.word(1).store(until & !1, SeqCst),
            Standing::AtRisk { .. } => self.word(1).store(until | 1, SeqCst),
            Standing::Overdue { .. } => self.word(1).store(0, SeqCst),
            Standing::Lost(_) => self.end(),
        }
    }

    pub(super) fn end(&self) {
        self.word(0).store(self.generation + 1, SeqCst);
    }

    fn word(&self, offset: usize) -> &AtomicU64 {
        &self.place.0[self.place.1 + offset]
    }

    fn standing(&self, now: Moment) -> Standing {
        // In this order, because the place may pass to another seat.
        let (deadline, generation) = (self.word(1).load(SeqCst), self.word(0).load(SeqCst));
        let until = Moment(Duration::from_micros(deadline));
        let late = |message| Failure::new(Outcome::Unknown, Reason::NoAnswer, message);
        if generation != self.generation || !self.places.owner.is_alive() {
            let message = "the parent process has lost or released this seat, or has ended";
            Standing::Lost(Loss::Ended(refused(Reason::LeaseEnded, message)))
        } else if now >= until {
            Standing::Overdue { why: Some(late("the parent process is waiting for its seat")) }
        } else if deadline & 1 == 1 {
            Standing::AtRisk { until, why: late("the parent process cannot renew its seat") }
        } else {
            Standing::Held { until }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !self.is_inherited() {
            self.end();
            self.places.give_back(self.place.clone());
        }
    }
}

/// A seat as a forked child sees it.
#[derive(Clone)]
pub struct Inherited {
    /// One for each part of the seat.
    pub(super) slots: Vec<Arc<Slot>>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Inherited {
    /// Returns the status that the parent has written. It takes no lock.
    pub fn standing(&self) -> Standing {
        let parts = self.slots.iter().map(|slot| slot.standing(self.clock.now()));
        parts.reduce(combined::worse).expect("a seat has a part")
    }

    /// Follows the status on a thread, which ends with the receiver, the seat or `limit`.
    pub fn watch(&self, limit: Duration) -> watch::Receiver<Standing> {
        let (seat, end) = (self.clone(), self.clock.now() + limit);
        let (sender, receiver) = watch::channel(self.standing());
        let follow = move || {
            let is_lost = || matches!(*sender.borrow(), Standing::Lost(_));
            while !sender.is_closed() && !is_lost() && seat.clock.now() < end {
                std::thread::sleep(POLL_INTERVAL.min(end.since(seat.clock.now())));
                let now = seat.standing();
                sender.send_if_modified(|old| std::mem::replace(old, now.clone()) != now);
            }
        };
        // Without a thread, the receiver reports that the sender is gone.
        drop(trine_os::without_signals(|| std::thread::Builder::new().spawn(follow)));
        receiver
    }
}
