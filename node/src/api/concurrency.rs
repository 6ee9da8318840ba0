//! How many calls there may be at once: some being answered, others held open
//! for a seat. Each has its own room, so that who waits for a seat never keeps
//! out who renews one. Of the calls being answered no caller has more than half (L9).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ledger::name::Subject;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::config::Limits;

/// The room of one listener.
pub(super) struct Room {
    in_flight: Arc<Semaphore>,
    held_open: Arc<Semaphore>,
    callers: Arc<Callers>,
}

/// How many places each caller has.
struct Callers {
    places: Mutex<BTreeMap<Subject, usize>>,
    most: usize,
}

/// A caller's place among those being answered, until it is dropped.
struct Answering {
    _permit: OwnedSemaphorePermit,
    caller: Subject,
    callers: Arc<Callers>,
}

/// One call's place, in the extensions of its request. Cloning shares it.
#[derive(Clone)]
pub struct Place {
    in_flight: Arc<Mutex<Option<Answering>>>,
    held_open: Arc<Semaphore>,
}

/// The place of a call that is held open; dropping it frees the place.
#[derive(Debug)]
pub struct HeldOpen(#[expect(dead_code, reason = "held for its drop")] OwnedSemaphorePermit);

impl Room {
    /// Room for `in_flight` calls being answered, and half as many held open.
    pub(super) fn new(limits: &Limits) -> Self {
        let in_flight = usize::try_from(limits.in_flight).unwrap_or(Semaphore::MAX_PERMITS);
        Self {
            in_flight: Arc::new(Semaphore::new(in_flight)),
            held_open: Arc::new(Semaphore::new((in_flight / 2).max(1))),
            callers: Arc::new(Callers { places: Mutex::default(), most: in_flight.div_ceil(2) }),
        }
    }

    /// A place for one more call of `caller`, if there is one.
    pub(super) fn enter(&self, caller: &Subject) -> Option<Place> {
        let permit = self.in_flight.clone().try_acquire_owned().ok()?;
        let answering = Callers::count(&self.callers, caller, permit)?;
        let in_flight = Arc::new(Mutex::new(Some(answering)));
        Some(Place { in_flight, held_open: self.held_open.clone() })
    }
}

impl Callers {
    fn count(
        callers: &Arc<Self>,
        caller: &Subject,
        permit: OwnedSemaphorePermit,
    ) -> Option<Answering> {
        let mut places = callers.places();
        match places.get_mut(caller) {
            Some(taken) if *taken >= callers.most => return None,
            Some(taken) => *taken += 1,
            None => drop(places.insert(caller.clone(), 1)),
        }
        Some(Answering { _permit: permit, caller: caller.clone(), callers: Arc::clone(callers) })
    }

    /// Nothing panics under this lock.
    fn places(&self) -> MutexGuard<'_, BTreeMap<Subject, usize>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        let mut places = self.callers.places();
        if let Some(taken) = places.get_mut(&self.caller) {
            *taken -= 1;
            if *taken == 0 {
                places.remove(&self.caller);
            }
        }
    }
}

impl fmt::Debug for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (in_flight, held_open) = (&self.in_flight, &self.held_open);
        write!(
            f,
            "Room({} places free, {} to be held open)",
            in_flight.available_permits(),
            held_open.available_permits()
        )
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Place")
    }
}

impl Place {
    /// Changes the call's place for one among those held open. `None`, and
    /// nothing changed, when these are all taken: answer the call at once.
    pub fn hold_open(&self) -> Option<HeldOpen> {
        let permit = self.held_open.clone().try_acquire_owned().ok()?;
        // Nothing panics under this lock.
        drop(self.in_flight.lock().unwrap_or_else(PoisonError::into_inner).take());
        Some(HeldOpen(permit))
    }
}
