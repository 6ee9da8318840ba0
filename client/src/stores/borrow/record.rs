//! The saved state of a borrow, and its offline verification.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use license::content::Recipient;
use license::local::MachineId;
use license::proof::read_unverified;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wire::v2;

use super::{BorrowError, Borrowed};
use crate::stores::offline::{SKEW_MS_MAX, Stored, is_set_back};
use crate::types::lease::LeaseId;
use crate::types::proof::{Claim, Terms, Verified, Verifier};
use crate::types::protocol::Call;
use crate::types::time::millis;

/// The main file of a borrow. Times are milliseconds since the Unix epoch by this machine's clock.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) lease: [u8; 16],
    pub(crate) subject: String,
    salt: [u8; 32],
    /// The time just before the request was sent.
    start_ms: u64,
    /// The highest clock reading at any check. It detects a clock that was set back.
    seen_ms: u64,
    /// Empty while a borrow or return is in progress.
    pub(crate) proof: Vec<u8>,
    /// The id of the machine, from which the keys are derived.
    #[serde(skip, default = "machine_id")]
    machine: String,
}

/// The machine id and host fingerprint at the time of the borrow. The id alone is not reliable,
/// because it can change or be copied to a clone. A borrow from before 0.1.4 lacks this file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Origin {
    lease: [u8; 16],
    machine: String,
    /// The hashed host fingerprint.
    traits: MachineId,
}

fn machine_id() -> String {
    let id = machine_uid::get().ok().filter(|id| !id.is_empty());
    id.or_else(|| whoami::hostname().ok()).unwrap_or_default()
}

/// Further data of a borrow. It has its own file, because the record keeps the format of release
/// 0.1.1. It is useless without the record.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Supplement {
    pub(crate) extension: Option<Extension>,
    /// The parts of the content key, encrypted to [`Record::recipient`].
    pub(crate) key_parts: Vec<Vec<u8>>,
}

/// The latest extension. Its proof has the [nonce](Record::nonce) of its start.
#[derive(Serialize, Deserialize)]
pub(crate) struct Extension {
    /// The time just before the request was sent.
    pub(crate) start_ms: u64,
    pub(crate) proof: Vec<u8>,
}

/// A proof that allows offline use on this machine, with the start and end of that use.
pub(crate) struct Period {
    pub(crate) terms: Terms,
    pub(crate) claim: Claim,
    proof: Option<Verified>,
    start_ms: u64,
    end_ms: u64,
}

/// A borrow that is valid now.
pub(crate) struct Checked {
    pub(crate) borrowed: Borrowed,
    pub(crate) terms: Terms,
    pub(crate) claim: Claim,
    /// `None` unless a vendor root is pinned.
    pub(crate) proof: Option<Verified>,
}

impl Record {
    pub(crate) fn new(lease: LeaseId, salt: [u8; 32], subject: String, start_ms: u64) -> Self {
        let lease = lease.0.to_be_bytes();
        let (proof, machine) = (Vec::new(), machine_id());
        Self { lease, subject, salt, start_ms, seen_ms: start_ms, proof, machine }
    }

    pub(crate) fn origin(&self) -> Origin {
        let traits = trine_host::claim().for_cluster(&self.salt).id;
        Origin { lease: self.lease, machine: self.machine.clone(), traits }
    }

    /// Uses the host fingerprint to decide whether this is the machine that borrowed. It sets the
    /// machine id accordingly, because the keys are derived from that id.
    pub(crate) fn recognize(&mut self, origin: Origin) {
        let here = self.origin();
        if origin.lease == self.lease && origin.traits.is_other_hardware(&here.traits) {
            self.machine = "another machine".to_owned();
        } else if origin.lease == self.lease && origin.traits.is_same(&here.traits) {
            self.machine = origin.machine;
        }
    }

    /// Derives the release key. A lease's release lock never changes, so deriving the key from the
    /// machine id and start time binds every proof of that lease to both.
    fn key(&self) -> [u8; 32] {
        self.derive(b"trine borrow key v1\0", self.start_ms)
    }

    pub(crate) fn lock(&self) -> [u8; 32] {
        Sha256::digest(self.key()).into()
    }

    /// Builds the call that reveals the release key and frees the seats.
    pub(crate) fn release(&self) -> Call {
        let (lease, release_key) = (self.lease.to_vec(), self.key().to_vec());
        Call::Unlock(v2::ReleaseRequest { lease, token: None, release_key })
    }

    /// Derives the nonce of an extension that starts at `start_ms`.
    pub(crate) fn nonce(&self, start_ms: u64) -> [u8; 32] {
        self.derive(b"trine borrow extension v1\0", start_ms)
    }

    /// Derives the key that decrypts the saved parts of the content key, on this machine only.
    pub(crate) fn recipient(&self) -> Recipient {
        Recipient::from_seed(&self.derive(b"trine borrow content v1\0", self.start_ms))
    }

    fn derive(&self, purpose: &[u8], start_ms: u64) -> [u8; 32] {
        let hash = Sha256::new_with_prefix(purpose).chain_update(self.salt);
        hash.chain_update(start_ms.to_be_bytes()).chain_update(&self.machine).finalize().into()
    }

    /// Returns whether another machine made this borrow, and its period has not ended.
    pub(crate) fn is_live_elsewhere(&self, supplement: &Supplement, now_ms: u64) -> bool {
        let is_live = |proof: &[u8], start_ms: u64| {
            read_unverified(proof).is_ok_and(|(_, claim)| {
                let period = claim.deadline_ms.saturating_sub(claim.stamp_ms);
                claim.lease == self.lease
                    && claim.release_lock != self.lock()
                    && now_ms < start_ms.saturating_add(period)
            })
        };
        is_live(&self.proof, self.start_ms)
            || supplement.extension.as_ref().is_some_and(|it| is_live(&it.proof, it.start_ms))
    }

    /// Advances `seen_ms` to `time`, if that is later.
    pub(crate) fn advance_seen(&mut self, time: SystemTime) {
        let time_ms = millis(time.duration_since(UNIX_EPOCH).unwrap_or_default());
        self.seen_ms = self.seen_ms.max(time_ms);
    }

    /// Checks the proof and the clock, and advances `seen_ms`.
    pub(crate) fn check(
        &mut self,
        product: &str,
        extension: Option<&Extension>,
        verifier: Option<&Mutex<Verifier>>,
        now_ms: u64,
    ) -> Result<Checked, BorrowError> {
        let product = product.to_owned();
        if self.proof.is_empty() {
            return Err(BorrowError::Interrupted { product });
        }
        let invalid = |why: String| BorrowError::Invalid { product: product.clone(), why };
        // An invalid extension is left over from an earlier borrow, so ignore it.
        let extended = extension.and_then(|it| self.extended(&product, it, verifier).ok());
        let first = || self.period(&product, &self.proof, self.start_ms, verifier);
        let Period { terms, claim, proof, start_ms, end_ms } =
            extended.map_or_else(first, Ok).map_err(invalid)?;
        self.seen_ms = self.seen_ms.max(start_ms).max(now_ms);
        if self.seen_ms >= end_ms {
            return Err(BorrowError::Expired { product });
        }
        if is_set_back(self.seen_ms, now_ms) {
            return Err(BorrowError::ClockSetBack { product });
        }
        let until = UNIX_EPOCH.checked_add(Duration::from_millis(end_ms));
        let borrowed = Borrowed {
            product: claim.display_name(&terms),
            count: claim.granted(&terms).1,
            until: until.ok_or_else(|| invalid("its end is out of range".to_owned()))?,
            remaining: Duration::from_millis(end_ms - self.seen_ms),
            feature_map: terms.feature.map,
            feature_text: terms.feature.text.clone(),
        };
        Ok(Checked { borrowed, terms, claim, proof })
    }

    /// Verifies an extension of this borrow, and returns its period.
    pub(crate) fn extended(
        &self,
        product: &str,
        extension: &Extension,
        verifier: Option<&Mutex<Verifier>>,
    ) -> Result<Period, String> {
        let period = self.period(product, &extension.proof, extension.start_ms, verifier)?;
        if period.claim.nonce != self.nonce(extension.start_ms) {
            return Err("its proof is for another extension".to_owned());
        }
        Ok(period)
    }

    /// Returns whether the claim pays the right price. In a token pool, an extension keeps the
    /// price in the borrow's first proof.
    fn pays_price(&self, claim: &Claim, verifier: Option<&mut Verifier>) -> bool {
        claim.identity() == claim.subject
            || verifier.is_none_or(|verifier| {
                verifier.verify(&self.proof).is_ok_and(|proof| {
                    let first = proof.claim();
                    first.pays_price(proof.terms())
                        && (first.release_lock, &first.subject, first.checkout.count)
                            == (claim.release_lock, &claim.subject, claim.checkout.count)
                })
            })
    }

    /// Checks that a proof is for this product, machine and start time, and returns its period.
    fn period(
        &self,
        product: &str,
        bytes: &[u8],
        start_ms: u64,
        verifier: Option<&Mutex<Verifier>>,
    ) -> Result<Period, String> {
        let mut verifier = verifier.map(|it| it.lock().unwrap_or_else(PoisonError::into_inner));
        let proof = verifier.as_mut().map(|verifier| verifier.verify(bytes)).transpose();
        let proof = proof.map_err(|why| why.to_string())?;
        let (terms, claim) = read_unverified(bytes).map_err(|why| why.to_string())?;
        let period = claim.deadline_ms.saturating_sub(claim.stamp_ms);
        let why = if !claim.granted(&terms).0.eq_ignore_ascii_case(product) {
            "its proof is for another product"
        } else if !self.pays_price(&claim, verifier.as_deref_mut()) {
            "its proof is for another price"
        } else if claim.release_lock != self.lock() {
            "it was borrowed on another machine"
        } else if !claim.checkout.borrowed || Some(period) > terms.model().borrow_max_ms {
            "its proof does not allow offline use"
        } else if start_ms.abs_diff(claim.date.0.unsigned_abs()) > SKEW_MS_MAX {
            // Without a limit, a clock set ahead would collect proofs for future periods.
            "this machine's clock and the cluster's date differ by more than a day; correct the wrong one"
        } else {
            let end_ms = start_ms.saturating_add(period);
            return Ok(Period { terms, claim, proof, start_ms, end_ms });
        };
        Err(why.to_owned())
    }
}

impl Stored for Record {
    const MAGIC: &[u8] = b"TRINEW\x01\x00";
    const SUFFIX: &str = ".borrowed";
}

impl Stored for Origin {
    const MAGIC: &[u8] = b"TRINEO\x01\x00";
    const SUFFIX: &str = ".origin";
}

impl Stored for Supplement {
    const MAGIC: &[u8] = b"TRINEV\x01\x00";
    const SUFFIX: &str = ".supplement";
}
