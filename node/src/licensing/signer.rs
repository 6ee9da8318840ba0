//! Background tasks that prove possession of this node's shares, and sign each Raft term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use ledger::command::{Command, Outcome, SignTerm};
use ledger::view::{AttestationNeed, SignatureNeed};
use license::product::{LicenseId, LicenseSerial};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::base::notify::changed_throttled;
use crate::licensing::coordinator::Coordinator;
use crate::licensing::shares::Shares;
use crate::peer::pool::Peers;
use crate::raft::service::Service;

/// The polling interval while a proof or signature is missing.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long two rounds with a peer may take.
const PEER_WAIT_MAX: Duration = Duration::from_millis(500);

/// The maximum number of concurrent term signatures. It is below the number of nonces that a peer
/// keeps.
const SIGNING_MAX: usize = 16;

/// The maximum number of shares that are proved at once. Their cryptography delays other calls.
const PROVING_MAX: usize = 8;

/// A term that is still unsigned after this time is logged as an error.
const UNSIGNED_MAX: Duration = Duration::from_secs(1);

/// The first retry delay for a share that cannot be proved. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(100);

const RETRY_MAX: Duration = Duration::from_secs(10);

/// Logs a proof of possession for each of this node's shares. Never returns.
pub(crate) async fn prove_shares(shares: Shares, service: Service) {
    let mut refused: BTreeMap<(LicenseId, LicenseSerial), Refused> = BTreeMap::new();
    let mut progress = service.progress();
    loop {
        let needs = shares.attestation_needs();
        let revision_id = |need: &AttestationNeed| (need.license, need.serial);
        let revisions: BTreeSet<_> = needs.iter().map(revision_id).collect();
        refused.retain(|revision_id, _| revisions.contains(revision_id));
        let now = Instant::now();
        let is_due = |need: &_| refused.get(&revision_id(need)).is_none_or(|it| it.retry_at <= now);
        let due: Vec<_> = needs.into_iter().filter(is_due).collect();
        for needs in due.chunks(PROVING_MAX) {
            let proved = join_all(needs.iter().map(|need| prove(&shares, &service, *need))).await;
            for (need, proved) in needs.iter().zip(proved) {
                if let Err(reason) = proved {
                    refused
                        .entry(revision_id(need))
                        .or_insert_with(Refused::new)
                        .record_failure(*need, reason);
                }
            }
            tokio::task::yield_now().await;
        }
        next_poll(&mut progress, !revisions.is_empty()).await;
    }
}

/// Waits until the next check. Only a log entry can create new work, so an idle node does not poll.
async fn next_poll<T>(progress: &mut watch::Receiver<T>, may_have_needs: bool) {
    if may_have_needs { sleep(POLL_INTERVAL).await } else { changed_throttled(progress).await }
}

/// Signs each term that the node enters with its container, from feature level 3. Never returns.
pub(crate) async fn sign_own_terms(shares: Shares, service: Service) {
    let mut progress = service.progress();
    let mut elections = service.elections();
    loop {
        let missing = service.leader().map(|_| shares.missing_term());
        let is_signed = matches!(missing, Some(None));
        if let Some(term) = missing.flatten() {
            // An election makes this term obsolete. After any other failure, the loop retries.
            tokio::select! {
                biased;
                () = elections.next() => continue,
                _ = service.submit(Command::SignNodeTerm(term)) => {}
            }
        }
        tokio::select! {
            biased;
            () = elections.next() => {}
            () = next_poll(&mut progress, !is_signed) => {}
        }
    }
}

/// A share that could not be proved, and when to try again.
struct Refused {
    reason: String,
    failures: u32,
    retry_at: Instant,
}

impl Refused {
    fn new() -> Self {
        Self { reason: String::new(), failures: 0, retry_at: Instant::now() }
    }

    /// Records a failure and backs off. Logs the reason when it changes.
    fn record_failure(&mut self, need: AttestationNeed, reason: String) {
        self.retry_at =
            Instant::now() + common::backoff::exponential(RETRY_MIN, RETRY_MAX, self.failures);
        self.failures = self.failures.saturating_add(1);
        if self.reason != reason {
            tracing::error!(
                license = %need.license,
                serial = need.serial.0,
                reason,
                "this node's share cannot be proved; ask the vendor for a new package"
            );
            self.reason = reason;
        }
    }
}

async fn prove(shares: &Shares, service: &Service, need: AttestationNeed) -> Result<(), String> {
    let attest = shares.prove(need)?;
    match service.submit(Command::Attest(attest)).await.map(|reply| reply.outcome) {
        Ok(Outcome::Refused(refusal)) => Err(refusal.to_string()),
        // If the command was lost, the next check finds the proof still missing.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Has every license sign the current term while this node leads, below feature level 3. It starts
/// at the election, so that signing is in progress when the term's first request arrives. Never
/// returns.
pub(crate) async fn sign_terms(shares: Shares, service: Service, peers: Peers) {
    let coordinator = Coordinator::new(shares.clone(), peers);
    let mut unsigned: BTreeMap<SignatureNeed, Unsigned> = BTreeMap::new();
    let mut progress = service.progress();
    let mut elections = service.elections();
    let mut may_have_needs = true;
    loop {
        tokio::select! {
            () = next_poll(&mut progress, may_have_needs) => {}
            () = elections.next() => {}
        }
        // Poll while no leader is known, because the end of startup fencing sends no notification.
        may_have_needs = service.leader().is_none();
        let Some(term) = service.leading_term() else {
            unsigned.clear();
            continue;
        };
        let needs = shares.signature_needs(term);
        may_have_needs |= !needs.is_empty();
        unsigned.retain(|need, _| needs.contains(need));
        // Sign concurrently, so that a license with invalid or missing shares delays no other.
        let attempts = stream::iter(needs).map(|need| {
            let signed = sign_and_submit(&coordinator, &service, need);
            async move { (need, signed.await) }
        });
        let attempts: Vec<_> = attempts.buffer_unordered(SIGNING_MAX).collect().await;
        for (need, signed) in attempts {
            if let Err(reason) = signed {
                unsigned.entry(need).or_insert_with(Unsigned::new).record_failure(need, reason);
            }
        }
    }
}

/// A term that was not signed at the first attempt.
struct Unsigned {
    since: Instant,
    reason: String,
}

impl Unsigned {
    fn new() -> Self {
        Self { since: Instant::now(), reason: String::new() }
    }

    /// Records a failure. After `UNSIGNED_MAX`, logs an error whenever the reason changes.
    fn record_failure(&mut self, need: SignatureNeed, reason: String) {
        let SignatureNeed { license, serial, term, .. } = need;
        tracing::debug!(%license, serial = serial.0, term, reason, "term not signed yet");
        if self.since.elapsed() >= UNSIGNED_MAX && self.reason != reason {
            tracing::error!(
                %license,
                serial = serial.0,
                term,
                reason,
                "a license cannot grant seats: two shares have not signed for this term"
            );
            self.reason = reason;
        }
    }
}

async fn sign_and_submit(
    coordinator: &Coordinator,
    service: &Service,
    need: SignatureNeed,
) -> Result<(), String> {
    let signed = tokio::time::timeout(PEER_WAIT_MAX, coordinator.sign(need)).await;
    let (signers, signature) = signed
        .map_err(|_| "the other nodes did not answer in time".to_owned())?
        .map_err(|error| error.to_string())?;
    let SignatureNeed { license, serial, term, .. } = need;
    let sign = SignTerm { license, serial, term, signers, signature };
    match service.submit_here(Command::SignTerm(sign)).await.map(|reply| reply.outcome) {
        Ok(Outcome::Refused(refusal)) => Err(refusal.to_string()),
        // If the command was lost, the next check finds the signature still missing.
        Ok(_) | Err(_) => Ok(()),
    }
}
