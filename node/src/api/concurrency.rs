//! Concurrency limits for client calls.
//!
//! Calls in flight and calls that are held open for a seat (long polls) have separate limits, so
//! that waiting clients cannot starve renewals. One caller may have at most half of the calls in
//! flight (invariant L9). All credentials of a hosted account together may use at most a quarter of
//! either limit.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use ledger::name::Subject;
use rest::quota::{Claim, Quota};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::config::Limits;

/// The maximum number of calls in flight for one account. Summed over three nodes it is less than
/// one batch, so an account cannot fill the leader's backlog and make it shed others' calls.
const ACCOUNT_CALLS_MAX: usize = 256;

/// A concurrency limiter for one class of calls.
pub(super) struct Limiter {
    in_flight: Arc<Semaphore>,
    held_open: Arc<Semaphore>,
    callers: Arc<Quota>,
    accounts: Arc<Quota>,
    accounts_held_open: Arc<Quota>,
}

/// The limit that a call has reached.
pub(super) enum Full {
    /// The node's limit, or the half of it that one caller may use.
    Node,
    /// The limit of the caller's account.
    Account,
}

/// The concurrency permit of one call, stored in its request's extensions. Clones share it.
#[derive(Clone)]
pub struct Place {
    in_flight: Arc<Mutex<Option<(OwnedSemaphorePermit, Claim)>>>,
    held_open: Arc<Semaphore>,
    /// The caller and the limit on its held-open calls, if it belongs to an account.
    account: Option<(Subject, Arc<Quota>)>,
}

/// The permit of a call that is held open. Dropping it releases the permit.
#[derive(Debug)]
pub struct HeldOpen {
    _permit: OwnedSemaphorePermit,
    _claim: Option<Claim>,
}

impl Limiter {
    /// Allows `limits.in_flight` calls in flight, and half as many held open.
    pub(super) fn new(limits: &Limits) -> Self {
        let in_flight = usize::try_from(limits.in_flight).unwrap_or(Semaphore::MAX_PERMITS);
        let held_open = (in_flight / 2).max(1);
        Self {
            in_flight: Arc::new(Semaphore::new(in_flight)),
            held_open: Arc::new(Semaphore::new(held_open)),
            callers: Quota::new(in_flight.div_ceil(2)),
            accounts: Quota::new(in_flight.div_ceil(4).min(ACCOUNT_CALLS_MAX)),
            accounts_held_open: Quota::new(held_open.div_ceil(4)),
        }
    }

    /// Lowers the limit of each account, for calls that cost much CPU time.
    pub(super) fn per_account(self, limit: usize) -> Self {
        Self { accounts: Quota::new(limit), ..self }
    }

    /// Takes a permit for one call of `caller`.
    pub(super) fn enter(&self, caller: &Subject) -> Result<Place, Full> {
        let claim = match caller.account() {
            Some(account) => self.accounts.claim(account).ok_or(Full::Account)?,
            None => self.callers.claim(caller.as_str()).ok_or(Full::Node)?,
        };
        let permit = self.in_flight.clone().try_acquire_owned().map_err(|_| Full::Node)?;
        Ok(Place {
            in_flight: Arc::new(Mutex::new(Some((permit, claim)))),
            held_open: self.held_open.clone(),
            account: caller.account().map(|_| (caller.clone(), self.accounts_held_open.clone())),
        })
    }
}

impl fmt::Debug for Limiter {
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
    /// Exchanges the call's in-flight permit for a held-open permit. Returns `None` and changes
    /// nothing if none is available; the handler must then answer at once.
    pub fn hold_open(&self) -> Option<HeldOpen> {
        let claim = match &self.account {
            Some((caller, quota)) => Some(quota.claim(caller.account()?)?),
            None => None,
        };
        let permit = self.held_open.clone().try_acquire_owned().ok()?;
        // Nothing panics under this lock.
        drop(self.in_flight.lock().unwrap_or_else(PoisonError::into_inner).take());
        Some(HeldOpen { _permit: permit, _claim: claim })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::Config;

    #[test]
    fn the_devices_of_an_account_share_its_limits() {
        let example = include_str!("../../../deploy/node.example.toml");
        let limiter = Limiter::new(&Config::parse(example, "node.toml".as_ref()).unwrap().limits);
        let enter = |account: &str, device: usize| {
            limiter.enter(&Subject::parse(&format!("acct:{account}/{device}")).unwrap()).ok()
        };
        let waiting: Vec<_> = (0..).map_while(|device| enter("a", device)?.hold_open()).collect();
        let calls: Vec<_> = (0..).map_while(|device| enter("a", device)).collect();
        assert_eq!((waiting.len(), calls.len()), (2_048, 256));
        assert!(enter("b", 0).unwrap().hold_open().is_some());
        drop((waiting, calls));
        assert!(enter("a", 0).unwrap().hold_open().is_some());
    }
}
