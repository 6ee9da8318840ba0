//! The signer's side of proofs: checks and signs claims (see `prover`), and returns content key
//! parts.
//!
//! The calling node is not trusted. Every claim is looked up in this node's own ledger, and
//! the ledger's terms are compared with the package that the vendor signed.

mod confirm;
mod devices;
mod units;
mod vouched;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ledger::command::LeaseId;
use license::content;
use license::proof::paired::{AnyClaim, Claims};
use license::proof::{BATCH_MAX, Batch, Claim};
use license::share::{Commitment, Nonces};
use license::terms::Terms;
use tonic::{Request, Response, Status};
use wire::peer_v2::{
    CommitDevicesRequest, CommitReply, CommitRequest, ContentPartRequest, PartReply, Scope,
    SignRequest, VouchReply, VouchRequest, witness_server,
};

pub(crate) use self::confirm::STAMP_AGE_MILLIS_MAX;
pub(super) use self::confirm::claim;
use self::confirm::{Facts, lease_of};
use self::devices::DeviceRound;
use self::vouched::{Allowance, SignedProofs};
use super::prover::{Decided, NotProved};
use super::shares::{self, Opened, RevisionId, Shares, decode, encode};
use crate::base::clock::Clock;
use crate::base::expiring_map::ExpiringMap;
use crate::store::state_machine::View;

/// How long a node waits to apply the entry that a request refers to.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(500);
/// The maximum number of open signing rounds. It suffices for three coordinators and their retries.
const ROUNDS_MAX: usize = 1_024;

pub(crate) struct Witness {
    pub(super) shares: Shares,
    pub(super) view: View,
    clock: Arc<dyn Clock>,
    signed_proofs: Arc<Mutex<SignedProofs>>,
    /// The log index at which the moved leases were last counted.
    moves_counted_at: AtomicU64,
    rounds: Mutex<ExpiringMap<u64, Round, ROUNDS_MAX>>,
    device_rounds: Mutex<ExpiringMap<u64, DeviceRound, ROUNDS_MAX>>,
}

/// The state between the two FROST signing rounds. It is never written to disk.
struct Round {
    opened: Arc<Opened>,
    /// `None` for a claim that the ledger does not confirm.
    claims: Vec<Option<Claim>>,
    nonces: Nonces,
}

impl Witness {
    pub(crate) fn new(shares: Shares, view: View, clock: Arc<dyn Clock>) -> Self {
        let signed_proofs = Arc::<Mutex<SignedProofs>>::default();
        let released = Arc::clone(&signed_proofs);
        view.on_release_key(move |key| lock(&released).release(key));
        Self {
            shares,
            view,
            clock,
            signed_proofs,
            moves_counted_at: AtomicU64::default(),
            rounds: Mutex::default(),
            device_rounds: Mutex::default(),
        }
    }

    /// Waits until this node has applied the entry at `index`.
    pub(super) async fn applied(&self, index: u64) -> Result<(), Status> {
        let mut progress = self.view.progress();
        let applied = progress.wait_for(|last| last.is_some_and(|last| last.index >= index));
        match tokio::time::timeout(APPLY_WAIT_MAX, applied).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::unavailable(format!("log entry {index} is not applied yet"))),
        }
    }

    async fn open(&self, scope: Option<Scope>) -> Result<Arc<Opened>, Status> {
        let scope = scope.unwrap_or_default();
        let revision_id = shares::revision_id(&scope.license, scope.serial)?;
        self.applied(scope.index).await?;
        self.shares.require_in_service(revision_id)?;
        self.shares.opened(revision_id).map_err(refuse)
    }

    /// Opens the license with these terms from the ledger. Fails unless the vendor signed exactly
    /// these terms.
    pub(super) fn open_as_signed(&self, terms: &Terms) -> Result<Arc<Opened>, NotProved> {
        let opened = self.shares.opened((terms.license, terms.serial));
        let opened = opened.map_err(|why| NotProved::Unavailable(why.to_string()))?;
        if opened.license.terms() != terms {
            return Err(NotProved::Tampered(terms.license));
        }
        Ok(opened)
    }

    /// Opens a license revision. Returns `None` unless this node may sign for it.
    async fn open_for_signing(&self, revision_id: RevisionId) -> Option<Arc<Opened>> {
        let opened = match self.shares.already_opened(revision_id) {
            Some(opened) => opened,
            None => {
                // Opening a batch's many licenses at once would stall this thread.
                tokio::task::yield_now().await;
                self.shares.opened(revision_id).ok()?
            }
        };
        let may_sign =
            opened.share().is_ok() && self.shares.require_in_service(revision_id).is_ok();
        may_sign.then_some(opened)
    }

    /// Returns the signed terms of the other licenses that a claim draws seats from. They must be
    /// under the same root, and either be for the same product or have a price for it.
    fn other_terms(&self, signing: &Opened, claim: &Claim) -> Vec<Terms> {
        if claim.checkout.count <= 1 {
            return Vec::new();
        }
        let revisions: Vec<_> = self.view.look(|ledger| {
            let evidence = lease_of(claim).and_then(|lease| ledger.evidence(lease));
            let parts = evidence.into_iter().flat_map(|it| it.split);
            parts.map(|(terms, _)| (terms.license, terms.serial)).collect()
        });
        let opened = revisions.into_iter().filter_map(|it| self.shares.opened(it).ok());
        let own = signing.license.terms();
        let (product, _) = claim.granted(own);
        let pays =
            |terms: &Terms| terms.account() == own.account() && terms.price(product).is_some();
        opened
            .filter(|other| other.root == signing.root)
            .map(|other| other.license.terms().clone())
            .filter(|terms| terms.pool() == own.pool() || pays(terms))
            .collect()
    }

    /// Returns whether this node will sign a claim. If so, counts the claim's seats.
    fn admit(&self, signing: &Opened, claim: &Claim) -> bool {
        let mut fits = self.count(signing, claim);
        if fits == Some(false) {
            self.count_moved_leases();
            fits = self.count(signing, claim);
        }
        fits == Some(true)
    }

    /// Counts a claim's seats, and returns whether they fit beside those of earlier proofs. Returns
    /// `None` if the ledger does not confirm the claim.
    fn count(&self, signing: &Opened, claim: &Claim) -> Option<bool> {
        let others = &self.other_terms(signing, claim);
        // The ledger stays locked, so that no release is applied between the check and the count.
        self.view.look(|ledger| {
            let facts = Facts { ledger, signing, others, wall: self.clock.wall() };
            let charges = facts.confirm(claim)?;
            // A client relies on a proof for nine tenths of the lease's duration.
            let usable_ms = claim.deadline_ms.saturating_sub(claim.stamp_ms) / 10 * 9;
            let (mut proofs, now) = (lock(&self.signed_proofs), self.clock.boot());
            proofs.expire(now);
            let (product, seats) = claim.granted(&signing.terms);
            let allowance = Allowance {
                lease: (lease_of(claim)?, LeaseId(u128::from_be_bytes(claim.lease))),
                root: signing.root,
                terms: Arc::clone(&signing.terms),
                product: product.into(),
                seats,
            };
            let end = now + Duration::from_millis(usable_ms);
            Some(proofs.admit(&charges, (claim.release_lock, end), allowance))
        })
    }

    /// Counts each lease that has moved to other licenses as if this node had signed its new proof.
    /// The two other nodes may have signed that.
    fn count_moved_leases(&self) {
        let moved = self.view.look(|ledger| {
            // This reads all proofs, so it runs once for each log entry.
            let (index, mut moved) = (ledger.applied(), Vec::new());
            if self.moves_counted_at.swap(index, Ordering::Relaxed) == index {
                return moved;
            }
            for ((lease, named), license, counted) in lock(&self.signed_proofs).leases() {
                let Some(evidence) = ledger.evidence(lease) else { continue };
                let mut parts = evidence.split.iter();
                if parts.any(|it| it.0.license == license && u64::from(it.1) >= counted) {
                    continue;
                }
                let (stamp_ms, deadline_ms) = (ledger.clock().0, evidence.deadline.0);
                let decided = Decided { lease, named, index, stamp_ms, deadline_ms };
                moved.push((evidence.terms.clone(), claim(ledger, decided, [0; 32])));
            }
            moved
        });
        for (terms, claim) in moved {
            if let (Ok(opened), Ok(claim)) = (self.open_as_signed(&terms), claim) {
                self.count(&opened, &claim);
            }
        }
    }

    /// Signs the claims that the ledger confirms once it has applied `index`.
    async fn sign_confirmed(
        &self,
        index: u64,
        claims: Vec<(RevisionId, AnyClaim)>,
    ) -> Result<Response<VouchReply>, Status> {
        self.applied(index).await?;
        let (mut accepted, mut signed) = (Vec::new(), Vec::new());
        for (revision_id, claim) in &claims {
            let opened = self.open_for_signing(*revision_id).await.filter(|opened| match claim {
                AnyClaim::Lease(claim) => self.admit(opened, claim),
                AnyClaim::Units(claim) => self.confirms_units(opened, claim),
            });
            accepted.push(opened.is_some());
            signed.extend(opened.map(|opened| (opened, claim)));
        }
        let batch = Claims::new(signed.iter().map(|(opened, claim)| (&opened.hash, *claim)));
        let signature = batch.map(|batch| batch.sign(self.shares.container()).to_bytes().to_vec());
        let delegations: Vec<_> = signed.iter().map(|(opened, _)| opened.delegation).collect();
        Ok(Response::new(VouchReply {
            accepted,
            signature: signature.unwrap_or_default(),
            delegations: encode(&delegations).map_err(Status::internal)?,
        }))
    }
}

#[tonic::async_trait]
impl witness_server::Witness for Witness {
    async fn vouch(&self, request: Request<VouchRequest>) -> Result<Response<VouchReply>, Status> {
        let VouchRequest { index, claims } = request.into_inner();
        let leases = decode_batch::<(RevisionId, Claim)>(&claims)?.into_iter();
        let claims = leases.map(|(revision_id, claim)| (revision_id, AnyClaim::Lease(claim)));
        self.sign_confirmed(index, claims.collect()).await
    }

    async fn vouch_mixed(
        &self,
        request: Request<VouchRequest>,
    ) -> Result<Response<VouchReply>, Status> {
        let VouchRequest { index, claims } = request.into_inner();
        self.sign_confirmed(index, decode_batch(&claims)?).await
    }

    async fn commit(
        &self,
        request: Request<CommitRequest>,
    ) -> Result<Response<CommitReply>, Status> {
        let CommitRequest { scope, claims } = request.into_inner();
        let claims: Vec<Claim> = decode_batch(&claims)?;
        let opened = self.open(scope).await?;
        let admit = |claim| self.admit(&opened, &claim).then_some(claim);
        let claims: Vec<_> = claims.into_iter().map(admit).collect();
        let accepted = claims.iter().map(Option::is_some).collect();
        let share = opened.share().map_err(refuse)?;
        let (nonces, commitment) = share.commit(&mut self.shares.rng()).map_err(refuse)?;
        let round = self.shares.fresh_id();
        if !lock(&self.rounds).insert(round, Round { opened, claims, nonces }) {
            return Err(Status::resource_exhausted("too many signatures are in progress"));
        }
        let commitment = encode(&commitment).map_err(Status::internal)?;
        Ok(Response::new(CommitReply { round, commitment, accepted }))
    }

    async fn sign(&self, request: Request<SignRequest>) -> Result<Response<PartReply>, Status> {
        let SignRequest { round, commitments, included } = request.into_inner();
        // Remove the round first, because signing twice with the same nonces reveals the share.
        let round = lock(&self.rounds).take(round);
        let Round { opened, claims, nonces } =
            round.ok_or_else(|| Status::not_found("the signing round is unknown or expired"))?;
        let claims = claims.into_iter().zip(included).filter(|(_, included)| *included);
        let claims: Option<Vec<Claim>> = claims.map(|(claim, _)| claim).collect();
        let claims = claims.ok_or_else(|| refuse("a lease is not in this node's ledger"))?;
        let batch = Batch::new(&opened.package, claims).ok_or_else(|| {
            refuse("the lease has ended, or earlier proofs still cover all seats")
        })?;
        let commitments: Vec<Commitment> =
            decode(&commitments).map_err(Status::invalid_argument)?;
        let part = batch.sign(opened.share().map_err(refuse)?, nonces, &commitments);
        let part = encode(&part.map_err(refuse)?).map_err(Status::internal)?;
        Ok(Response::new(PartReply { part }))
    }

    async fn commit_devices(
        &self,
        request: Request<CommitDevicesRequest>,
    ) -> Result<Response<CommitReply>, Status> {
        self.begin_device_round(request.into_inner()).await.map(Response::new)
    }

    async fn sign_devices(
        &self,
        request: Request<SignRequest>,
    ) -> Result<Response<PartReply>, Status> {
        self.finish_device_round(request.get_ref()).map(Response::new)
    }

    async fn content_part(
        &self,
        request: Request<ContentPartRequest>,
    ) -> Result<Response<PartReply>, Status> {
        let ContentPartRequest { scope, lease, recipient } = request.into_inner();
        let (Ok(lease), Ok(recipient)) = (lease.try_into(), recipient.try_into()) else {
            return Err(Status::invalid_argument("lease must have 16 bytes and recipient 32"));
        };
        let opened = self.open(scope).await?;
        let lease = LeaseId(u128::from_be_bytes(lease));
        let (signing, wall) = (&*opened, self.clock.wall());
        let product = self.view.look(|ledger| {
            let facts = Facts { ledger, signing, others: &[], wall };
            let evidence = facts.evidence(lease)?;
            Some(evidence.priced.as_ref().map_or(&evidence.terms.name, |it| &it.product).bare())
        });
        let product = product.ok_or_else(|| refuse("the lease is not in this node's ledger"))?;
        let (share, rng) = (opened.share().map_err(refuse)?, &mut self.shares.rng());
        let part = content::deliver_for(
            product.as_str(),
            &opened.firm_key,
            &opened.license,
            share,
            &recipient,
            rng,
        )
        .ok_or_else(|| refuse("the license's content key or the recipient key is invalid"))?;
        Ok(Response::new(PartReply { part }))
    }
}

fn decode_batch<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<Vec<T>, Status> {
    let claims: Vec<T> = decode(bytes).map_err(Status::invalid_argument)?;
    if claims.len() > BATCH_MAX {
        return Err(Status::invalid_argument(format!("more than {BATCH_MAX} claims")));
    }
    Ok(claims)
}

fn refuse(why: impl ToString) -> Status {
    Status::failed_precondition(why.to_string())
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
