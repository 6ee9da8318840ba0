//! Borrowed seats, which work without a network until their period ends.
//!
//! [`Client::borrow`] saves the proof of a long lease in a [`Store`]. A client made with
//! [`Options::from_env`](crate::Options::from_env) then answers [`Client::acquire`] from it.

mod error;
mod record;
mod store;

use std::time::{Duration, SystemTime};

use wire::seats::NOT_AFTER_AHEAD_MS;
use wire::v2;

pub use self::error::BorrowError;
pub(crate) use self::record::Checked;
use self::record::Record;
pub(crate) use self::store::Slot;
pub use self::store::Store;
use crate::client::Client;
use crate::error::{CallError, Reason};
use crate::lease::LeaseId;
use crate::protocol::Call;

/// A request to borrow seats.
#[derive(Debug, Clone)]
#[must_use]
pub struct Borrow {
    product: String,
    period: Duration,
    count: u32,
    user: Option<String>,
    version: String,
}

impl Borrow {
    /// One seat of `product` for `period`, or until the license ends if that is sooner.
    pub fn new(product: &str, period: Duration) -> Self {
        let product = product.to_ascii_lowercase();
        Self { product, period, count: 1, user: None, version: String::new() }
    }

    /// This many seats.
    pub fn count(self, count: u32) -> Self {
        Self { count, ..self }
    }

    /// For this user instead of the [client's](crate::Options::user).
    pub fn user(self, user: &str) -> Self {
        Self { user: Some(user.to_owned()), ..self }
    }

    /// From a license that covers this version: `MAJOR` or `MAJOR.MINOR`.
    pub fn version(self, version: &str) -> Self {
        Self { version: version.to_owned(), ..self }
    }
}

/// Seats that this machine may use offline.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Borrowed {
    /// The product, as the vendor spells it.
    pub product: String,
    /// How many seats.
    pub count: u32,
    /// When they end, by this machine's clock.
    pub until: SystemTime,
    /// The time left.
    pub remaining: Duration,
    /// The license's feature bits.
    pub feature_map: u32,
    /// The license's feature text.
    pub feature_text: String,
}

impl Client {
    /// Borrows seats and saves their proof in `store`.
    ///
    /// # Errors
    /// The product is already borrowed, or the cluster refuses or cannot be reached. Seats
    /// that a failed call may have taken are freed by the next borrow or return.
    pub async fn borrow(&self, request: &Borrow, store: &Store) -> Result<Borrowed, BorrowError> {
        if request.count == 0 || request.period < Duration::from_secs(1) {
            let why = "borrow at least one seat, for at least one second".to_owned();
            return Err(BorrowError::Request { why });
        }
        let slot = store.exclusive(&request.product)?;
        match slot.check(None) {
            Ok(_) => return Err(BorrowError::AlreadyBorrowed { product: request.product.clone() }),
            Err(error @ (BorrowError::ClockSetBack { .. } | BorrowError::Store { .. })) => {
                return Err(error);
            }
            Err(BorrowError::Invalid { product, .. })
                if slot.read().is_ok_and(|old| old.is_live_elsewhere()) =>
            {
                let why = "it was borrowed on another machine; return it there, or set \
                           TRINE_BORROW_DIR to a directory that only this machine uses";
                return Err(BorrowError::Invalid { product, why: why.to_owned() });
            }
            Err(_) => {}
        }
        let clock = self.whoami().await?;
        if let Ok(old) = slot.read() {
            self.give_back(&slot, old).await?;
        }
        // Saved first, so that a crash cannot lose the only key that frees the seats.
        let mut record = Record::new(self.mint(), self.core.nonce(), clock.subject);
        slot.write(&record)?;
        let taken = async {
            record.proof = self.take(request, &record, clock.cluster_time_ms).await?;
            let checked = record.check(&request.product, self.core.verifier())?;
            slot.write(&record)?;
            Ok(checked.borrowed)
        };
        let taken = taken.await;
        if taken.is_err() && self.give_back(&slot, record).await.is_err() {
            tracing::warn!("a failed borrow may hold seats; return the product to free them");
        }
        taken
    }

    /// Returns borrowed seats before their period ends.
    ///
    /// # Errors
    /// Nothing is borrowed, a program is using the seats, or the cluster cannot be reached.
    /// The call can be repeated.
    pub async fn return_borrowed(&self, product: &str, store: &Store) -> Result<(), BorrowError> {
        let slot = store.exclusive(product)?;
        let mut record = slot.read()?;
        // Offline, this fails while the seats are still usable.
        let subject = self.whoami().await?.subject;
        if subject != record.subject {
            let why = format!(
                "{product} was borrowed as {}; return it with that credential",
                record.subject
            );
            return Err(BorrowError::Request { why });
        }
        if let Err(error @ BorrowError::Invalid { .. }) = record.check(product, None) {
            return Err(error);
        }
        self.give_back(&slot, record).await
    }

    async fn take(
        &self,
        borrow: &Borrow,
        record: &Record,
        now_ms: u64,
    ) -> Result<Vec<u8>, CallError> {
        let mut request = self
            .acquire(&borrow.product)
            .count(borrow.count)
            .version(&borrow.version)
            .id(LeaseId(u128::from_be_bytes(record.lease)))
            .not_after_ms(now_ms.saturating_add(NOT_AFTER_AHEAD_MS));
        if let Some(user) = &borrow.user {
            request = request.user(user);
        }
        request.borrow(borrow.period, record.lock()).await
    }

    /// Erases the proof before revealing the key, so that no seat is both free and usable.
    async fn give_back(&self, slot: &Slot, mut record: Record) -> Result<(), BorrowError> {
        record.proof.clear();
        slot.write(&record)?;
        let (lease, release_key) = (record.lease.to_vec(), record.key().to_vec());
        let outcome =
            self.relay(Call::Unlock(v2::ReleaseRequest { lease, token: None, release_key })).await;
        match outcome {
            // A refusal is final: the lease has ended, or belongs to another machine.
            Ok(_) | Err(CallError::Refused(_)) => slot.remove(),
            Err(error) if matches!(error.reason(), Reason::LevelTooLow | Reason::UnknownCall) => {
                slot.remove()
            }
            Err(error) => Err(error.into()),
        }
    }
}
