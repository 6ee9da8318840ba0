//! Converts an acquire's options to lines, and checks release locks.

use std::borrow::Cow;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::command::{
    Acquire, AcquireOption, AcquireWith, Cancel, LeaseId, LogId, Outcome, Refusal, Release, Unlock,
};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::machines::counted::Caller;
use crate::seats::admission::Line;
use crate::seats::checkout::{Checkout, NO_OPTIONS};
use crate::seats::requests::{BodyDigest, WantedSeats};

/// The release key of every REST request that does not supply its own.
const DEFAULT_KEY: [u8; 32] = [0; 32];

/// Returns the digest of everything that a retry must repeat.
///
/// It omits the requester, the release date, the features, the host fingerprint and the options about
/// an earlier lease. Lower levels do not log those, and the level may rise between two attempts.
pub(crate) fn digest(body: &Acquire, options: &[AcquireOption]) -> BodyDigest {
    let is_compared = |option: &&AcquireOption| {
        !matches!(
            option,
            AcquireOption::Requester(_)
                | AcquireOption::ReleaseDate(_)
                | AcquireOption::Count(1)
                | AcquireOption::Features(_)
                | AcquireOption::Reclaim
                | AcquireOption::Machine(_)
                | AcquireOption::Paused
                | AcquireOption::FormerToken(_)
                | AcquireOption::Start
                | AcquireOption::Replaces(_)
        )
    };
    let compared: Vec<_> = options.iter().filter(is_compared).collect();
    if compared.is_empty() { BodyDigest::of(body) } else { BodyDigest::of(&(body, compared)) }
}

/// Returns the identity that an acquire states.
pub(crate) fn caller<'a>(body: &'a Acquire, options: &'a [AcquireOption]) -> Caller<'a> {
    let mut caller =
        Caller { subject: &body.subject, requester: &NO_OPTIONS.requester, claim: None };
    for option in options {
        match option {
            AcquireOption::Requester(requester) => caller.requester = requester,
            AcquireOption::Machine(claim) => caller.claim = Some(claim),
            _ => {}
        }
    }
    caller
}

impl Ledger {
    pub(crate) fn acquire_with(
        &mut self,
        body: &AcquireWith,
        log_id: LogId,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        if !body.is_canonical() {
            return Err(Refusal::OptionsInvalid);
        }
        self.acquire(&body.acquire, &body.options, log_id, entry)
    }

    /// Returns one line for each product of a request, or each pool that may serve it, in order.
    pub(crate) fn lines(&self, body: &Acquire, options: &[AcquireOption]) -> Vec<Line> {
        let (mut first, mut more) = (NO_OPTIONS.clone(), &[][..]);
        let (mut project, mut features) = (None, &[][..]);
        for option in options {
            match option {
                AcquireOption::ReleaseLock(lock) => first.release_lock = Some(*lock),
                AcquireOption::Requester(requester) => first.requester = requester.clone(),
                AcquireOption::Count(count) => first.count = *count,
                AcquireOption::More(items) => {
                    more = items.as_slice();
                    first.group.push(body.lease);
                    first.group.extend(items.iter().map(|item| item.lease));
                }
                AcquireOption::ReleaseDate(date) => first.release_date = Some(*date),
                AcquireOption::Borrow(millis) => first.borrow_ms = Some(*millis),
                AcquireOption::Project(name) => project = Some(name),
                AcquireOption::Alternatives(items) => more = items.as_slice(),
                AcquireOption::Features(masks) => features = masks.as_slice(),
                AcquireOption::Reclaim
                | AcquireOption::Machine(_)
                | AcquireOption::Paused
                | AcquireOption::FormerToken(_)
                | AcquireOption::Start
                | AcquireOption::Replaces(_) => {}
            }
        }
        let is_group = !first.group.is_empty();
        let counted = self.counted(caller(body, options)).map(Arc::new);
        let line = |id, product, version, checkout: Checkout| {
            let mut wanted = WantedSeats {
                product: self.index.interned(&body.subject.pool(product)),
                holder: body.holder.clone(),
                version,
                ttl: body.ttl,
                row: (checkout != NO_OPTIONS).then(|| Arc::new(checkout)),
                accounting: None,
                features: 0,
                priced: None,
                payments: None,
                counted: counted.clone(),
                evaluation: None,
            };
            if let Cow::Owned(requester) = self.normalized(&wanted.checkout().requester) {
                wanted.accounting_mut().requester = Some(requester);
            }
            if let Some(project) = project {
                wanted.accounting_mut().project = Some(project.clone());
            }

            Line { id, wanted }
        };
        let mut lines = Vec::with_capacity(1 + more.len());
        lines.extend(more.iter().map(|item| {
            let count = item.count;
            let release_lock = if is_group { item.release_lock } else { first.release_lock };
            line(
                item.lease,
                &item.product,
                item.version,
                Checkout { count, release_lock, ..first.clone() },
            )
        }));
        lines.insert(0, line(body.lease, &body.product, body.version, first));
        lines.iter_mut().zip(features).for_each(|(line, mask)| line.wanted.features = *mask);
        let mut lines = self.add_token_pools(&body.subject, lines);
        for at in 0..lines.len() {
            let group = lines.iter().filter(|_| is_group).map(|line| &line.wanted);
            lines[at].wanted.evaluation =
                self.evaluate_policy(lines[at].wanted.by(&body.subject), group);
        }
        lines
    }

    /// Returns the release lock of a live or queued request.
    pub fn release_lock(&self, id: LeaseId) -> Option<[u8; 32]> {
        self.state.demand(id)?.checkout().release_lock
    }

    /// Releases or cancels a lease with the key of its release lock.
    pub(crate) fn unlock(&mut self, body: &Unlock, entry: &mut Entry) -> Result<Outcome, Refusal> {
        let Unlock { lease, subject, token, key } = body.clone();
        // A borrow can outlast the credential that took it, so a secret key is enough to return it.
        let is_secret = key != DEFAULT_KEY || self.level() < Level::SIX;
        let borrower = self.state.lease(lease).filter(|(held, owner)| {
            self.level() >= Level::FIVE
                && is_secret
                && held.is_borrowed()
                && owner.account() == subject.account()
                && held.wanted.checkout().check_key(Some(&key)).is_ok()
        });
        let subject = borrower.map_or(subject, |(_, owner)| owner.clone());
        match token {
            Some(token) => self.release(&Release { lease, subject, token }, Some(&key), entry),
            None => self.cancel(&Cancel { lease, subject }, Some(&key), entry),
        }
    }
}

impl Checkout {
    /// Checks that a caller that presents `key` may end the lease before its deadline.
    pub(crate) fn check_key(&self, key: Option<&[u8; 32]>) -> Result<(), Refusal> {
        let opens = |lock: [u8; 32]| key.is_some_and(|key| Sha256::digest(key)[..] == lock);
        if self.release_lock.is_none_or(opens) { Ok(()) } else { Err(Refusal::ReleaseLocked) }
    }
}
