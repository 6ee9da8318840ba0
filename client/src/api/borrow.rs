//! Borrowed seats, which work without a network until their period ends.
//!
//! [`Client::borrow`] saves the proof of a long lease in a [`Store`]. A client created with
//! [`Options::from_env`](crate::Options::from_env) then serves [`Client::acquire`] from that
//! store. When the period ends, a seat that is in use switches to an ordinary lease if one is
//! available.

use std::time::Duration;

use license::proof::read_unverified;
use wire::seats::NOT_AFTER_AHEAD_MS;
use wire::{v1, v2};

use super::client::Client;
use crate::sources::source::failure_rank_among;
use crate::stores::borrow::record::{Extension, Record, Supplement};
use crate::stores::borrow::store::Slot;
pub use crate::stores::borrow::store::Store;
pub use crate::stores::borrow::{BorrowError, Borrowed};
use crate::types::error::{CallError, Failure, Outcome, Reason};
use crate::types::lease::LeaseId;
use crate::types::lock;
use crate::types::proof::{Claim, ProofError, Terms};
use crate::types::protocol::{Answer, Call};
use crate::types::time::millis;

/// A request to borrow seats.
#[derive(Debug, Clone)]
#[must_use]
pub struct Borrow {
    product: String,
    period: Duration,
    count: u32,
    user: Option<String>,
    project: Option<String>,
    version: String,
    features: u32,
}

impl Borrow {
    /// Requests one seat of `product` for `period`, or until the license ends if that is sooner.
    /// The period must be at least one second.
    pub fn new(product: &str, period: Duration) -> Self {
        let product = product.to_ascii_lowercase();
        let version = String::new();
        Self { product, period, count: 1, user: None, project: None, version, features: 0 }
    }

    /// Sets the number of seats. The default is 1.
    pub fn count(self, count: u32) -> Self {
        Self { count, ..self }
    }

    /// Sets the user name, overriding the [client's](crate::Options::user).
    pub fn user(self, user: &str) -> Self {
        Self { user: Some(user.to_owned()), ..self }
    }

    /// Charges the use to this project instead of the [client's](crate::Options::project).
    pub fn project(self, project: &str) -> Self {
        Self { project: Some(project.to_owned()), ..self }
    }

    /// Requires a license that covers this version, such as `2.1.4`. Only `MAJOR.MINOR` counts.
    pub fn version(self, version: &str) -> Self {
        Self { version: version.to_owned(), ..self }
    }

    /// Requires a license whose feature map has all these bits.
    pub fn features(self, features: u32) -> Self {
        Self { features, ..self }
    }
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
                if slot.read().ok().zip(slot.supplement().ok()).is_some_and(|(old, more)| {
                    old.is_live_elsewhere(&more, store.clock.date_ms())
                }) =>
            {
                let why = "it was borrowed on another machine; return it there, or set \
                           TRINE_BORROW_DIR to a directory that only this machine uses";
                return Err(BorrowError::Invalid { product, why: why.to_owned() });
            }
            Err(_) => {}
        }
        if let Ok(old) = slot.read() {
            self.lender(&request.product, &old).await?.release_borrow(&slot, old).await?;
        }
        let mut errors = Vec::new();
        for client in self.servers_of(&request.product).await {
            let deadline = client.rpc.default_deadline();
            if let Err(error) = self.require_vendor(&client.rpc, &request.product, deadline).await {
                errors.push(error);
                continue;
            }
            match client.borrow_here(request, store, &slot).await {
                // If the record remains, this server may hold seats for it, so try no other.
                Err(BorrowError::Cluster(error)) if slot.read().is_err() => errors.push(error),
                decided => return decided,
            }
        }
        let has_outage = errors.iter().any(|it| it.reason().is_outage());
        let closest =
            errors.into_iter().min_by_key(|it| failure_rank_among(it.failure(), has_outage));
        Err(closest.expect("servers_of is never empty").into())
    }

    async fn borrow_here(
        &self,
        request: &Borrow,
        store: &Store,
        slot: &Slot,
    ) -> Result<Borrowed, BorrowError> {
        let clock = self.whoami().await?;
        // Save the record first, so that a crash cannot lose the only key that releases the seats.
        let mut record = Record::new(
            self.mint(),
            self.rpc.context.nonce(),
            clock.subject,
            store.clock.date_ms(),
        );
        slot.write(&record.origin())?;
        slot.write(&record)?;
        let taken = async {
            record.proof = self.take(request, &record, clock.cluster_time_ms).await?;
            let checked = record.check(
                &request.product,
                None,
                self.rpc.context.verifier(),
                store.clock.date_ms(),
            )?;
            let key_parts = self.key_parts(&record, &checked.terms, &checked.claim).await?;
            if !key_parts.is_empty() {
                slot.write(&Supplement { extension: None, key_parts })?;
            }
            slot.write(&record)?;
            Ok(checked.borrowed)
        };
        let taken = taken.await;
        if taken.is_err() && self.release_borrow(slot, record).await.is_err() {
            tracing::warn!("a failed borrow may hold seats; return the product to free them");
        }
        taken
    }

    /// Extends a borrow to `period` from now, or until the license ends if that is sooner. This
    /// never shortens a borrow, and needs no free seat. Running programs pick up the extension.
    ///
    /// # Errors
    /// No valid borrow exists, the license or the site policy does not allow this period, or
    /// the cluster is unreachable or below feature level 3. The seats stay usable as before,
    /// but the cluster may already count the longer period. The call can be repeated.
    pub async fn extend_borrowed(
        &self,
        product: &str,
        period: Duration,
        store: &Store,
    ) -> Result<Borrowed, BorrowError> {
        if period < Duration::from_secs(1) {
            return Err(BorrowError::Request { why: "extend by at least one second".to_owned() });
        }
        let (slot, verifier) = (store.shared(product)?, self.rpc.context.verifier());
        let (claim, record) = (slot.check(verifier)?.claim, slot.read()?);
        let client = self.lender(product, &record).await?;
        client.require_borrower(product, &record).await?;
        let start_ms = store.clock.date_ms();
        let call = Call::Renew(v2::RenewRequest {
            nonce: record.nonce(start_ms).to_vec(),
            // The record is shared with programs that may know only the first format.
            proof_format: 1,
            borrow_ms: millis(period),
            ..renewal(&claim).into()
        });
        let Answer::Renew(v2::RenewReply { proof, .. }) = client.relay(call).await? else {
            return Err(
                CallError::from(Failure::bad_answer("the reply belongs to another call")).into()
            );
        };
        let extension = Extension { start_ms, proof };
        let extended =
            record.extended(product, &extension, verifier).map_err(|why| BorrowError::Invalid {
                product: product.to_owned(),
                why: format!("it was not extended, because {why}"),
            })?;
        require_extended(&extended.claim, period)?;
        let key_parts = client.key_parts(&record, &extended.terms, &extended.claim).await?;
        slot.write(&Supplement { extension: Some(extension), key_parts })?;
        Ok(slot.check(verifier)?.borrowed)
    }

    /// Returns borrowed seats before their period ends.
    ///
    /// # Errors
    /// Nothing is borrowed, a program is using the seats, or the cluster cannot be reached.
    /// The call can be repeated.
    pub async fn return_borrowed(&self, product: &str, store: &Store) -> Result<(), BorrowError> {
        let slot = store.exclusive(product)?;
        let mut record = slot.read()?;
        let client = self.lender(product, &record).await?;
        // Without a network, this call fails before the proof is erased, so the seats stay usable.
        match client.require_borrower(product, &record).await {
            Err(BorrowError::Request { .. }) if client.accepts_return(&record).await? => {}
            checked => checked?,
        }
        if let Err(error @ BorrowError::Invalid { .. }) =
            record.check(product, None, None, store.clock.date_ms())
        {
            return Err(error);
        }
        client.release_borrow(&slot, record).await
    }

    /// Returns a client of the server that has the record's lease. Fails if a vendor root is
    /// pinned and the borrow is another vendor's.
    async fn lender(&self, product: &str, record: &Record) -> Result<Self, BorrowError> {
        let verified =
            self.rpc.context.verifier().map(|verifier| lock(verifier).verify(&record.proof));
        if let Some(Err(why @ ProofError::OtherRoot { .. })) = verified {
            return Err(BorrowError::Invalid { product: product.to_owned(), why: why.to_string() });
        }
        let (mut servers, mut unreachable) = (self.servers_of(product).await, None);
        let lease = read_unverified(&record.proof).ok().filter(|_| servers.len() > 1);
        for (index, server) in servers.iter().enumerate() {
            let Some((_, claim)) = &lease else { break };
            match server.relay(Call::Renew(renewal(claim).into())).await {
                Err(error)
                    if error.reason() == Reason::NoSuchLease
                        && !server.accepts_return(record).await? => {}
                Err(error @ (CallError::NotDone(_) | CallError::Unknown(_))) => {
                    unreachable = Some(error)
                }
                _ => return Ok(servers.swap_remove(index)),
            }
        }
        unreachable.map_or_else(|| Ok(servers.swap_remove(0)), |error| Err(error.into()))
    }

    async fn require_borrower(&self, product: &str, record: &Record) -> Result<(), BorrowError> {
        if self.whoami().await?.subject == record.subject {
            return Ok(());
        }
        let why = format!("{product} was borrowed as {}; use that credential", record.subject);
        Err(BorrowError::Request { why })
    }

    /// Returns whether the server lent these seats, and accepts their return with this client's
    /// credential. From feature level 5, it accepts any credential of the same account.
    async fn accepts_return(&self, record: &Record) -> Result<bool, CallError> {
        fn account(subject: &str) -> Option<&str> {
            subject.strip_prefix("acct:")?.split('/').next()
        }
        let subject = self.whoami().await?.subject;
        let lender =
            read_unverified(&record.proof).ok().map(|(terms, _)| terms.cluster.to_string());
        // An interrupted return has already erased the proof, so the lender may be unknown.
        let is_lender = self
            .rpc
            .cluster()
            .is_some_and(|(own, level)| level >= 5 && lender.is_none_or(|lender| lender == own));
        Ok(is_lender && account(&subject) == account(&record.subject))
    }

    /// Fetches the parts of the content key. Returns none if the license forbids saving them.
    async fn key_parts(
        &self,
        record: &Record,
        terms: &Terms,
        claim: &Claim,
    ) -> Result<Vec<Vec<u8>>, CallError> {
        if !terms.borrow_content() {
            return Ok(Vec::new());
        }
        let recipient = record.recipient().public().to_vec();
        let request = v2::ContentKeyRequest { request: Some(renewal(claim)), recipient };
        Ok(self.relay_content_key(request).await?.parts)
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
            .features(borrow.features)
            .id(LeaseId(u128::from_be_bytes(record.lease)))
            .not_after_ms(now_ms.saturating_add(NOT_AFTER_AHEAD_MS));
        if let Some(user) = &borrow.user {
            request = request.user(user);
        }
        if let Some(project) = &borrow.project {
            request = request.project(project);
        }
        request.borrow(borrow.period, record.lock()).await
    }

    /// Releases the seats and deletes the record. It erases the proof before it reveals the
    /// release key, so that no seat is both free at the server and usable here.
    async fn release_borrow(&self, slot: &Slot, mut record: Record) -> Result<(), BorrowError> {
        record.proof.clear();
        slot.write(&record)?;
        match self.relay(record.release()).await {
            Err(error) if !leaves_nothing_to_release(&error) => Err(error.into()),
            _ => slot.remove(),
        }
    }
}

/// Returns whether a failed release shows that the server has no lease that the record can end.
fn leaves_nothing_to_release(error: &CallError) -> bool {
    match error {
        // During an outage, such as a change of leader, the ledger refuses without looking at the
        // lease. Otherwise the lease is unknown, or belongs to another machine.
        CallError::Refused(failure) => !failure.reason.is_outage(),
        _ => error.reason() == Reason::LevelTooLow,
    }
}

fn renewal(claim: &Claim) -> v1::RenewRequest {
    v1::RenewRequest { lease: claim.lease.to_vec(), token: claim.token, hold_ended: false }
}

/// Fails unless the claim covers the new period. A node or agent that does not know extensions
/// treats one as a plain renewal.
fn require_extended(claim: &Claim, period: Duration) -> Result<(), CallError> {
    /// The date in a proof is read a little later than the deadline is set.
    const SLACK_MS: u64 = 60_000;
    let license_ms = claim.checkout.end.map_or(u64::MAX, |end| end.0.abs_diff(claim.date.0));
    let due_ms = millis(period).min(license_ms.saturating_sub(SLACK_MS));
    if claim.deadline_ms.saturating_sub(claim.stamp_ms) >= due_ms {
        return Ok(());
    }
    let message = "the server cannot extend a borrow; upgrade the nodes and any agent, then raise the cluster's feature level";
    Err(Failure::new(Outcome::NotDone, Reason::LevelTooLow, message).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_that_is_refused_during_an_outage_keeps_the_record() {
        let deletes =
            |outcome, reason| leaves_nothing_to_release(&Failure::new(outcome, reason, "").into());
        assert!(!deletes(Outcome::Refused, Reason::LeaderChanged));
        assert!(!deletes(Outcome::Refused, Reason::NotFormed));
        assert!(!deletes(Outcome::Unknown, Reason::NoAnswer));
        assert!(deletes(Outcome::Refused, Reason::NoSuchLease));
        assert!(deletes(Outcome::Refused, Reason::ReleaseLocked));
        assert!(deletes(Outcome::Refused, Reason::LevelTooLow));
        assert!(!deletes(Outcome::NotDone, Reason::UnknownCall));
    }
}
