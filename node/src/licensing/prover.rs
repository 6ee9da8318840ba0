//! Collects proofs, content key parts and device signatures from two nodes.
//!
//! A *claim* states the facts about one lease or one consumption of units, and a *proof* is a claim
//! that two nodes have signed. In format 1, they sign jointly with their shares of the license. In
//! format 2 (*paired*), each signs with its container's key.
//!
//! Any node can coordinate. It has one batch in progress for all proofs of format 2, and one for
//! each license in format 1. Claims that arrive meanwhile form the next batch.

mod pair;
mod paired;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use ledger::command::{DeviceItem, LeaseId};
use ledger::level::Level;
use license::content;
use license::device::GroupSignature;
use license::product::{LicenseId, NodeId};
use license::proof::paired::AnyClaim;
use license::proof::{BATCH_MAX, Claim, NEWEST_FORMAT};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;
use tonic::Status;
use wire::peer_v2::{CommitDevicesRequest, ContentPartRequest, Scope};

use self::pair::Pair;
use super::shares::{Opened, RevisionId, encode};
use super::witness::{Witness, claim, lock};
use crate::peer::pool::Peers;
use crate::raft::speed::Speeds;

/// How long one pair of nodes may take.
const PAIR_MAX: Duration = Duration::from_millis(600);
/// When an answer is this late, the third node is asked as well.
const HEDGE_AFTER: Duration = Duration::from_millis(100);
/// A peer that takes longer than this to answer is asked last the next time.
const SLOW_ANSWER: Duration = Duration::from_millis(50);
/// How long a caller waits for its proof.
const PROOF_MAX: Duration = Duration::from_millis(1_500);

/// While the average batch is at least this large, each batch waits `BUSY_GAP` for the other claims
/// of its log entry.
const BUSY_BATCH: u64 = 8;
const BUSY_GAP: Duration = Duration::from_millis(2);

/// The maximum number of format 1 batches in progress. Each costs milliseconds of CPU time.
const SHARE_BATCHES_MAX: usize = 8;

/// A caller's request for a proof.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Challenge {
    pub(crate) nonce: [u8; 32],
    /// The newest format that the caller reads.
    pub(crate) format: u32,
}

/// The key of a queue of claims that are signed together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    /// Format 1.
    Shares(RevisionId),
    /// Format 2.
    Paired,
}

/// Why two nodes did not sign a lease or a consumption.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NotProved {
    #[error("two nodes did not confirm the lease: {0}; retry, or tell the operator")]
    Unavailable(String),
    #[error(
        "the lease has no release lock, so it cannot be proved; acquire a new seat with a proof"
    )]
    NotLocked,
    #[error(
        "the stored terms of license {0} differ from those the vendor signed; restore an unmodified backup, or install a new license"
    )]
    Tampered(LicenseId),
    #[error("license {0} carries no content key; ask the vendor to issue it again")]
    NoContentKey(LicenseId),
    #[error(
        "the units are charged, but two nodes did not confirm that: {0}; retry with the same id"
    )]
    UnitsUnconfirmed(String),
    #[error(
        "this id was charged to license {0}, which is not under the vendor's pinned root; install the vendor's license and retry, or use a new id"
    )]
    OtherRoot(LicenseId),
}

impl NotProved {
    pub(super) fn not_live() -> Self {
        Self::Unavailable("it has ended or is revoked, or its license does not serve".to_owned())
    }

    fn not_counted() -> Self {
        Self::Unavailable("the lease has ended, or earlier proofs still cover all seats".to_owned())
    }

    fn late() -> Self {
        Self::Unavailable("no response in time".to_owned())
    }
}

impl From<Status> for NotProved {
    fn from(status: Status) -> Self {
        Self::Unavailable(status.message().to_owned())
    }
}

/// A grant or renewal that the ledger decided.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Decided {
    /// The ledger's id of the lease.
    pub(crate) lease: LeaseId,
    /// The id that the caller chose. It differs from `lease` if the caller belongs to an account.
    pub(crate) named: LeaseId,
    pub(crate) index: u64,
    pub(crate) stamp_ms: u64,
    pub(crate) deadline_ms: u64,
}

struct Pending {
    opened: Arc<Opened>,
    /// In a queue of format 1, this is always a lease claim.
    claim: AnyClaim,
    index: u64,
    reply: oneshot::Sender<Result<Vec<u8>, NotProved>>,
}

pub(crate) struct Prover {
    witness: Arc<Witness>,
    peers: Peers,
    /// A queue has an entry exactly while a task signs its batches.
    queues: Mutex<BTreeMap<Queue, Vec<Pending>>>,
    share_batches: Semaphore,
    /// One request at a time may ask two pairs at once, so that overload does not double the work.
    hedge: Semaphore,
    /// The node that last failed or was slow, which is asked last.
    suspect: AtomicU64,
    /// A moving average of the claims in a batch.
    average_batch_len: AtomicU64,
    speeds: Speeds,
    /// The node's runtime, where a batch does not wait behind client tasks.
    runtime: Handle,
}

impl Prover {
    pub(crate) fn new(witness: Arc<Witness>, peers: Peers, speeds: Speeds) -> Self {
        Self {
            witness,
            peers,
            queues: Mutex::default(),
            share_batches: Semaphore::new(SHARE_BATCHES_MAX),
            hedge: Semaphore::new(1),
            suspect: AtomicU64::default(),
            average_batch_len: AtomicU64::default(),
            speeds,
            runtime: Handle::current(),
        }
    }

    /// Returns the encoded proof of a grant or renewal.
    pub(crate) async fn prove(
        self: &Arc<Self>,
        decided: Decided,
        Challenge { nonce, format }: Challenge,
    ) -> Result<Vec<u8>, NotProved> {
        let opened = self.license_of(decided).await?;
        let claim = self.witness.view.look(|ledger| claim(ledger, decided, nonce))?;
        let is_paired =
            format >= NEWEST_FORMAT && self.witness.view.look(|it| it.level()) >= Level::THREE;
        let queue = if is_paired { Queue::Paired } else { Queue::Shares(opened.revision_id()) };
        self.sign(queue, opened, AnyClaim::Lease(claim), decided.index).await
    }

    /// Returns the encoded proof of the consumption `id`, which this node has applied at `index`.
    /// The result is empty if the ledger has no evidence for a proof.
    pub(crate) async fn prove_units(
        self: &Arc<Self>,
        id: LeaseId,
        index: u64,
        roots: &[[u8; 32]],
        nonce: [u8; 32],
    ) -> Result<Vec<u8>, NotProved> {
        // An earlier attempt may have named no roots, or the license has changed its root since.
        let foreign = self.witness.view.look(|ledger| {
            let is_pinned = |it| ledger.license_root(it).is_some_and(|root| roots.contains(&root));
            ledger.paid_by(id).find(|license| !is_pinned(*license))
        });
        if let Some(license) = foreign {
            return Err(NotProved::OtherRoot(license));
        }
        let proof = match self.witness.units_claim(id, nonce) {
            Ok(Some((opened, claim))) => {
                self.sign(Queue::Paired, opened, AnyClaim::Units(claim), index).await
            }
            other => other.map(|_| Vec::new()),
        };
        proof.map_err(|why| match why {
            NotProved::Unavailable(why) => NotProved::UnitsUnconfirmed(why),
            other => other,
        })
    }

    /// Adds a claim to the next batch of its queue, and waits for its proof.
    async fn sign(
        self: &Arc<Self>,
        queue: Queue,
        opened: Arc<Opened>,
        claim: AnyClaim,
        index: u64,
    ) -> Result<Vec<u8>, NotProved> {
        let (reply, proof) = oneshot::channel();
        let start = || {
            self.runtime.spawn(Arc::clone(self).sign_batches(queue));
            Vec::new()
        };
        lock(&self.queues).entry(queue).or_insert_with(start).push(Pending {
            opened,
            claim,
            index,
            reply,
        });
        let proof = tokio::time::timeout(PROOF_MAX, proof).await;
        proof.ok().and_then(Result::ok).unwrap_or_else(|| Err(NotProved::late()))
    }

    /// Returns two nodes' parts of the content key, encrypted to `recipient`.
    pub(crate) async fn content_parts(
        &self,
        decided: Decided,
        recipient: [u8; 32],
    ) -> Result<Vec<Vec<u8>>, NotProved> {
        let opened = self.license_of(decided).await?;
        let terms = opened.license.terms();
        if !terms.extensions.iter().any(|term| term.tag == content::EXTENSION_TAG) {
            return Err(NotProved::NoContentKey(terms.license));
        }
        let request = ContentPartRequest {
            scope: Some(scope(opened.revision_id(), decided.index)),
            lease: decided.lease.0.to_be_bytes().to_vec(),
            recipient: recipient.to_vec(),
        };
        self.ask_pairs(opened.revision_id(), |pair| pair.content_parts(&request)).await
    }

    /// Has two nodes sign an item of a device quota that was logged at or before `index`.
    pub(crate) async fn sign_devices(
        &self,
        revision_id: RevisionId,
        item: DeviceItem,
        index: u64,
    ) -> Result<(Arc<Opened>, GroupSignature), String> {
        if self.witness.shares.signers(revision_id).len() < 2 {
            return Err("fewer than two nodes have a share".to_owned());
        }
        let opened = self.witness.shares.opened(revision_id).map_err(|why| why.to_string())?;
        let document = self.witness.device_document(&opened, item);
        let document = document.map_err(|status| status.message().to_owned())?;
        let request =
            CommitDevicesRequest { scope: Some(scope(revision_id, index)), item: encode(&item)? };
        match self
            .ask_pairs(revision_id, |pair| pair.sign_devices(&opened, &request, &document))
            .await
        {
            Ok(signature) => Ok((opened, signature)),
            Err(NotProved::Unavailable(why)) => Err(why),
            Err(other) => Err(other.to_string()),
        }
    }

    async fn license_of(&self, decided: Decided) -> Result<Arc<Opened>, NotProved> {
        let view = &self.witness.view;
        self.witness.applied(decided.index).await?;
        let terms = view.look(|ledger| Some(ledger.evidence(decided.lease)?.terms.clone()));
        self.witness.open_as_signed(&terms.ok_or_else(NotProved::not_live)?)
    }

    async fn sign_batches(self: Arc<Self>, queue: Queue) {
        loop {
            let _permit = match queue {
                Queue::Shares(_) => self.share_batches.acquire().await.ok(),
                Queue::Paired => None,
            };
            let average = self.average_batch_len.load(Ordering::Relaxed);
            if average >= BUSY_BATCH {
                tokio::time::sleep(BUSY_GAP).await;
            }
            let Some(batch) = self.next_batch(queue) else { return };
            self.average_batch_len.store((3 * average + batch.len() as u64) / 4, Ordering::Relaxed);
            let proofs = match queue {
                Queue::Shares(revision_id) => self.prove_with_shares(revision_id, &batch).await,
                Queue::Paired => self.prove_paired(&batch).await,
            };
            for (pending, proof) in batch.into_iter().zip(proofs) {
                // The caller may have given up.
                let _ = pending.reply.send(proof);
            }
        }
    }

    fn next_batch(&self, key: Queue) -> Option<Vec<Pending>> {
        let mut queues = lock(&self.queues);
        let queue = queues.get_mut(&key)?;
        queue.retain(|pending| !pending.reply.is_closed());
        if queue.is_empty() {
            queues.remove(&key);
            return None;
        }
        Some(queue.drain(..queue.len().min(BATCH_MAX)).collect())
    }

    async fn prove_with_shares(
        &self,
        revision_id: RevisionId,
        batch: &[Pending],
    ) -> Vec<Result<Vec<u8>, NotProved>> {
        // Use the most recently opened license, which reflects any share repair.
        let Some(Pending { opened, .. }) = batch.last() else { return Vec::new() };
        let claims: Vec<Claim> = batch.iter().filter_map(|it| it.claim.lease().cloned()).collect();
        assert_eq!(claims.len(), batch.len(), "format 1 proves only leases");
        let index = batch.iter().map(|pending| pending.index).max().unwrap_or(0);
        let ask = self
            .ask_pairs(revision_id, |pair| pair.prove(opened, scope(revision_id, index), &claims));
        match ask.await {
            Ok(proofs) => proofs.into_iter().map(|it| it.ok_or_else(NotProved::not_live)).collect(),
            Err(why) => batch.iter().map(|_| Err(why.clone())).collect(),
        }
    }

    /// Returns the sort key for choosing signers. This node comes first, and a node that failed or
    /// lags comes last.
    fn rank(&self, node: NodeId) -> impl Ord + use<> {
        let is_other = node != self.witness.shares.node();
        (node.0 == self.suspect.load(Ordering::Relaxed), is_other, self.speeds.lags(node.0))
    }

    fn note_answer(&self, node: NodeId, asked: Instant) {
        if asked.elapsed() > SLOW_ANSWER && node != self.witness.shares.node() {
            self.suspect.store(node.0, Ordering::Relaxed);
        }
    }

    /// Asks pairs of share holders until one succeeds. Pairs with this node come first.
    async fn ask_pairs<'a, T, F>(
        &'a self,
        revision_id: RevisionId,
        ask: impl Fn(Pair<'a>) -> F,
    ) -> Result<T, NotProved>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let shares = &self.witness.shares;
        let mut nodes: Vec<_> =
            shares.signers(revision_id).into_iter().map(|(node, _)| node).collect();
        nodes.sort_by_cached_key(|node| self.rank(*node));
        let mut attempts = [(1, 0, 2), (2, 0, 1), (2, 1, 0)].into_iter().filter_map(|order| {
            let pair = [*nodes.get(order.0)?, *nodes.get(order.1)?];
            let answer = tokio::time::timeout(PAIR_MAX, ask(Pair { prover: self, nodes: pair }));
            Some(answer.map(move |answer| (pair, order.2, answer)))
        });
        let mut hedge_permit =
            pin!(tokio::time::sleep(HEDGE_AFTER).then(|()| self.hedge.acquire()).fuse());
        let (began, mut running) = (Instant::now(), FuturesUnordered::new());
        let (mut first_failure, mut _permit) = (None, None);
        loop {
            running.extend(attempts.next());
            let finished = tokio::select! {
                biased;
                finished = running.next() => finished,
                permit = &mut hedge_permit => {
                    _permit = Some(permit);
                    continue;
                }
            };
            let Some(([one, other], left_out, answer)) = finished else { break };
            let failure = match answer {
                Ok(Ok(answer)) => {
                    // Only the first pair leaves out the last node.
                    if left_out == 2 {
                        self.note_answer(one, began);
                    } else {
                        self.suspect.store(nodes[left_out].0, Ordering::Relaxed);
                    }
                    return Ok(answer);
                }
                Ok(Err(status)) => status.into(),
                Err(_) => NotProved::late(),
            };
            tracing::debug!(%one, %other, %failure, "a pair of nodes did not confirm leases");
            first_failure.get_or_insert(failure);
        }
        Err(first_failure.unwrap_or_else(NotProved::not_live))
    }
}

fn scope((license, serial): RevisionId, index: u64) -> Scope {
    Scope { license: license.to_string(), serial: serial.0, index }
}
