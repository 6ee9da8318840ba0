//! The options of an acquire, and the release lock among them.

use license::product::LicenseId;
use sha2::{Digest, Sha256};

use crate::command::{
    AcquireOption, AcquireWith, Cancel, LeaseId, LogId, Outcome, Refusal, Release, Unlock,
};
use crate::ledger::{Entry, Ledger};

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

    /// The options that a remembered request was made with.
    pub(crate) fn options(&self, id: LeaseId) -> &[AcquireOption] {
        self.state.tagged.options.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The release lock of a request, for as long as the request is remembered.
    pub fn release_lock(&self, id: LeaseId) -> Option<[u8; 32]> {
        self.options(id).iter().find_map(AcquireOption::release_lock)
    }

    pub(crate) fn unlock(&mut self, body: &Unlock, entry: &mut Entry) -> Result<Outcome, Refusal> {
        let Unlock { lease, subject, token, key } = body.clone();
        match token {
            Some(token) => self.release(&Release { lease, subject, token }, Some(&key), entry),
            None => self.cancel(&Cancel { lease, subject }, Some(&key), entry),
        }
    }

    /// A locked lease moves only within its vendor root. Parked on a self-issued license,
    /// it would leave its real seat free while its holder runs.
    pub(crate) fn may_move(&self, id: LeaseId, from: LicenseId, to: LicenseId) -> bool {
        self.release_lock(id).is_none() || self.license_root(from) == self.license_root(to)
    }

    /// Whether a caller that shows `key` may end a live lease before its deadline.
    pub(crate) fn check_key(&self, id: LeaseId, key: Option<&[u8; 32]>) -> Result<(), Refusal> {
        let opens = |lock: [u8; 32]| key.is_some_and(|key| Sha256::digest(key)[..] == lock);
        if self.release_lock(id).is_none_or(opens) { Ok(()) } else { Err(Refusal::ReleaseLocked) }
    }
}
