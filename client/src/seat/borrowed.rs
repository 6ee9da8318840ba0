//! A seat that rests on this machine's borrow, and its move to an ordinary lease.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use super::keeper::{Keeper, QUEUE_MAX, RETRY_EVERY};
use super::state::{State, signed_details};
use super::{NAP_MAX, Seat, Source};
use crate::borrow::{BorrowError, Checked, Slot};
use crate::clock::Moment;
use crate::core::Core;
use crate::error::{Failure, Outcome, Reason};
use crate::hold::Hold;
use crate::lease::Grant;
use crate::patience::Patience;
use crate::proof::{Counting, covers};
use crate::protocol::Call;
use crate::time::millis;

pub(super) const OVER: &str = "the borrowing period is over";

/// How often a running program saves the clock's reading and looks for an extension.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long before a borrow ends its seat asks for an ordinary lease.
const HANDOVER: Duration = Duration::from_secs(10);
/// How long past its end a borrowed seat stays usable if it is next in line for itself.
const BRIDGE: Duration = Duration::from_secs(5);

/// The borrow behind a seat.
pub(super) struct Offline {
    /// Keeps the borrow from being returned while it is in use.
    slot: Mutex<Option<Arc<Slot>>>,
    until: SystemTime,
    /// The seat's hold with [`BRIDGE`] added.
    pub(super) bridged: Hold,
}

impl Offline {
    pub(super) fn slot(&self) -> Option<Arc<Slot>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn unlock(&self) -> Option<Arc<Slot>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Seat {
    /// A seat for as much of an item's count as is borrowed, and that count.
    pub(crate) fn borrowed(
        core: &Arc<Core>,
        mut source: Source,
    ) -> Result<(Self, u32), BorrowError> {
        let slot = open(core, &source)?;
        let checked = slot.check(core.verifier())?;
        let item = &mut Arc::make_mut(&mut source.request).items[source.position];
        // A station is charged only for its largest lease, so its leases do not add up.
        if matches!(checked.terms.counting, Counting::PerInstance | Counting::Unlimited) {
            item.count = item.count.min(checked.claim.checkout.count);
        }
        let count = item.count;
        let state = State::borrowed(core, &source, slot, checked)?;
        Ok((Self::start(Arc::clone(core), source, state), count))
    }
}

fn open(core: &Core, source: &Source) -> Result<Arc<Slot>, BorrowError> {
    let product = &source.request.items[source.position].product;
    let none = || BorrowError::NotBorrowed { product: product.clone() };
    Ok(Arc::new(core.borrowed.as_ref().ok_or_else(none)?.shared(product)?))
}

impl State {
    /// The seat ends by the boot clock, whatever happens to the wall clock.
    fn borrowed(
        core: &Core,
        source: &Source,
        slot: Arc<Slot>,
        checked: Checked,
    ) -> Result<Self, BorrowError> {
        let Checked { borrowed, terms, claim, proof } = checked;
        if covers::item(&source.request, source.position, &terms, &claim).is_err() {
            let why = "it does not cover this count, version or release date".to_owned();
            return Err(BorrowError::Invalid { product: terms.name.to_string(), why });
        }
        let grant = Grant::signed(&terms, &claim);
        // A hold is usable for nine tenths of its length, a borrowed seat to its end.
        let now = core.now();
        let hold = |usable: Duration| Hold::counted(now, 0, millis(usable / 9 * 10));
        let details = Some(signed_details(&terms, &claim));
        let mut state =
            Self::new(source, grant, hold(borrowed.remaining), details, proof.map(Arc::new));
        state.offline = Some(Arc::new(Offline {
            slot: Mutex::new(Some(slot)),
            until: borrowed.until,
            bridged: hold(borrowed.remaining + BRIDGE),
        }));
        Ok(state)
    }
}

impl Keeper {
    /// Moves an ordinary lease that is failing to a borrow that was made since its grant.
    pub(super) fn use_borrowed(&self) -> bool {
        let slot = self.source.may_use_borrowed.then(|| open(&self.core, &self.source));
        let state = slot.and_then(|slot| self.read_borrow(slot.ok()?));
        let state = state.filter(|state| self.suits(state));
        // Not the borrow that the seat has just left.
        let Some(state) = state.filter(|it| it.hold.until() > self.core.now() + HANDOVER) else {
            return false;
        };
        let before = self.state.borrow().clone();
        if self.publish(state) && before.is_releasable() {
            self.core.courtesy(Call::Release(before.ticket().to_release()), before.grant.ttl());
        }
        true
    }

    /// An application that did not ask to reacquire goes on using the features that it read
    /// at the start, so a move to or from a seat on this machine must keep them.
    pub(super) fn suits(&self, next: &State) -> bool {
        let now = self.state.borrow();
        self.source.reacquire
            || (now.offline.is_none() && now.local.is_none() && next.offline.is_none())
            || (now.grant.feature_map & !next.grant.feature_map == 0
                && now.grant.feature_text == next.grant.feature_text)
    }

    /// Follows the borrow and its extensions until the seat has an ordinary lease, or cannot
    /// get one after the end.
    pub(super) async fn leave_borrow(&self) -> Result<(), Failure> {
        loop {
            let (start, end) = (self.hold().start(), self.hold().until());
            let period = end.since(start);
            let handover = start + (period - HANDOVER.min(period / 2));
            self.sleep_until(handover.min(self.core.now() + CHECK_INTERVAL)).await;
            if self.follow_extension() || self.core.now() < handover {
                continue;
            }
            tokio::select! {
                biased;
                replaced = self.replace_borrow(end) => return replaced,
                () = self.until_extended() => {}
            }
        }
    }

    async fn until_extended(&self) {
        loop {
            self.nap(NAP_MAX).await;
            if self.follow_extension() {
                return;
            }
            self.tell_standing();
        }
    }

    /// Saves the clock's reading, too. A full disk must not stop a running program, so
    /// errors are ignored.
    fn follow_extension(&self) -> bool {
        let Some(offline) = self.state.borrow().offline.clone() else { return false };
        let is_later =
            |state: &State| state.offline.as_ref().is_some_and(|it| it.until > offline.until);
        let extended = offline.slot().and_then(|slot| self.read_borrow(slot)).filter(is_later);
        extended.is_some_and(|state| self.publish(state))
    }

    fn read_borrow(&self, slot: Arc<Slot>) -> Option<State> {
        let checked = slot.check(self.core.verifier()).ok()?;
        State::borrowed(&self.core, &self.source, slot, checked).ok()
    }

    /// Asks for an ordinary lease until a request fails that the borrow could not have blocked.
    async fn replace_borrow(&self, end: Moment) -> Result<(), Failure> {
        let is_returned = AtomicBool::new(false);
        let returning = async {
            self.sleep_until(end).await;
            self.return_expired().await;
            is_returned.store(true, Ordering::Relaxed);
            std::future::pending::<Infallible>().await
        };
        let asking = async {
            loop {
                let is_last = is_returned.load(Ordering::Relaxed);
                let wait = (end + BRIDGE).since(self.core.now());
                let wait = if self.source.reacquire { QUEUE_MAX } else { wait };
                let request = self.queued_replacement(wait).patience(self.core.answer_within);
                let Err(error) = self.replace(request).await else { return Ok(()) };
                if is_last {
                    return Err(Failure { message: format!("{OVER}, and {error}"), ..over() });
                }
                // The borrow itself is in the way, and these requests are not queued.
                if matches!(error.reason(), Reason::StationHolds | Reason::NoSeatFree) {
                    self.state.send_modify(State::bridge);
                }
                tokio::time::sleep(RETRY_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            replaced = asking => replaced,
            never = returning => match never {},
        }
    }

    /// The cluster's deadline is later than this machine's, by the length of any outage.
    async fn return_expired(&self) {
        let offline = self.state.borrow().offline.clone();
        let release = offline.and_then(|it| it.unlock()?.expire(it.until));
        if let Some(release) = release {
            let patience = Patience::until(self.core.now() + self.core.answer_within);
            if let Err(error) = self.core.ask(&release, patience).await {
                tracing::debug!(%error, "the expired borrow was not returned");
            }
        }
    }
}

pub(super) fn over() -> Failure {
    Failure::new(Outcome::Refused, Reason::LeaseEnded, OVER)
}
