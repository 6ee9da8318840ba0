//! Sends seat calls as `trine.v2` and checks the proofs in their replies.

use std::sync::{Arc, Mutex, PoisonError};

use tonic::Status;
use wire::v1::{acquire_reply, standing};
use wire::v2::licensing_client::LicensingClient;
use wire::{v1, v2};

use super::{ProofError, ReleaseSecret, VendorRoot, Verified, Verifier, Version};
use crate::connection::Connection;
use crate::core::origin;
use crate::error::{Failure, Outcome, Reason};
use crate::observe::{Call, Reply};
use crate::session;

/// The state of a client that pins a vendor root or has a release secret.
pub(crate) struct Proofs {
    pub(crate) secret: ReleaseSecret,
    /// `None` if no root is pinned: such a client only releases proved seats.
    verifier: Option<Mutex<Verifier>>,
}

/// One send of one call, with a nonce that is used for nothing else.
pub(crate) struct Exchange<'a> {
    pub(crate) proofs: &'a Proofs,
    pub(crate) call: &'a Call,
    pub(crate) nonce: [u8; 32],
}

impl Proofs {
    pub(crate) fn new(roots: Vec<VendorRoot>, secret: ReleaseSecret) -> Self {
        Self { secret, verifier: (!roots.is_empty()).then(|| Mutex::new(Verifier::new(roots))) }
    }
}

impl Exchange<'_> {
    /// The reply and its proof, both unchecked.
    pub(crate) async fn send(&self, connection: Connection) -> Result<(Reply, Vec<u8>), Status> {
        let mut client = LicensingClient::with_origin(connection.clone(), origin());
        let (secret, nonce) = (self.proofs.secret, self.nonce.to_vec());
        let is_pinned = self.proofs.verifier.is_some();
        let release = |lease: &[u8], token| v2::ReleaseRequest {
            lease: lease.to_vec(),
            token,
            release_key: secret.key(lease).to_vec(),
        };
        Ok(match self.call.clone() {
            Call::Acquire(request) if is_pinned => {
                let release_lock = secret.lock(&request.lease).to_vec();
                let request = v2::AcquireRequest { request: Some(request), release_lock, nonce };
                let answer = client.acquire(request).await?.into_inner();
                (Reply::Acquire(answer.reply.unwrap_or_default()), answer.proof)
            }
            Call::Renew(request) if is_pinned => {
                let request = v2::RenewRequest { request: Some(request), nonce };
                let answer = client.renew(request).await?.into_inner();
                (Reply::Renew(answer.reply.unwrap_or_default()), answer.proof)
            }
            Call::Release(request) => {
                let answer = client.release(release(&request.lease, Some(request.token))).await?;
                (Reply::Release(answer.into_inner()), Vec::new())
            }
            Call::Cancel(request) => {
                let answer = client.release(release(&request.lease, None)).await?.into_inner();
                (Reply::Cancel(v1::CancelReply { envelope: answer.envelope }), Vec::new())
            }
            call => (session::alone(connection, call).await?, Vec::new()),
        })
    }

    /// Checks the proof of a reply that lets the caller use a seat, and replaces what the
    /// reply says with the signed values. `None` for other replies.
    pub(crate) fn check(
        &self,
        reply: &mut Reply,
        proof: &[u8],
    ) -> Result<Option<Arc<Verified>>, ProofError> {
        let Some(verifier) = &self.proofs.verifier else { return Ok(None) };
        let verify = |lease: &[u8], token: u64| {
            let proof = verifier.lock().unwrap_or_else(PoisonError::into_inner).verify(proof)?;
            let claim = proof.claim();
            require(claim.lease == lease && claim.token == token, "lease")?;
            require(claim.nonce == self.nonce, "nonce")?;
            require(claim.release_lock == self.proofs.secret.lock(lease), "release lock")?;
            Ok::<_, ProofError>(proof)
        };
        let (proof, envelope, deadline_ms) = match (self.call, reply) {
            (Call::Acquire(request), Reply::Acquire(reply)) => {
                let Some(acquire_reply::Outcome::Granted(granted)) = &mut reply.outcome else {
                    return Ok(None);
                };
                let standing = granted.standing.get_or_insert_default();
                if !matches!(standing.state(), standing::State::Live | standing::State::Unspecified)
                {
                    return Ok(None);
                }
                let proof = verify(&request.lease, granted.token)?;
                proof.covers(&request.product, Version::parse(&request.version).ok())?;
                require_ttl(&proof, request.ttl_ms)?;
                let terms = proof.terms();
                granted.product = terms.name.to_string();
                granted.license = terms.license.to_string();
                granted.feature_map = terms.feature.map;
                granted.feature_text.clone_from(&terms.feature.text);
                // The first deadline is not signed, but may promise no more than the TTL.
                let granted_ms = granted.granted.map_or(0, |at| at.stamp_ms);
                granted.deadline_ms =
                    granted.deadline_ms.min(granted_ms.saturating_add(request.ttl_ms));
                (proof, &mut reply.envelope, &mut standing.deadline_ms)
            }
            (Call::Renew(request), Reply::Renew(reply)) => (
                verify(&request.lease, request.token)?,
                &mut reply.envelope,
                &mut reply.deadline_ms,
            ),
            _ => return Ok(None),
        };
        envelope.get_or_insert_default().stamp_ms = proof.claim().stamp_ms;
        *deadline_ms = proof.claim().deadline_ms;
        Ok(Some(Arc::new(proof)))
    }
}

/// The latest proof of one seat.
pub(crate) struct SeatProof {
    latest: Mutex<Arc<Verified>>,
    version: Option<Version>,
    ttl_ms: u64,
}

impl SeatProof {
    pub(crate) fn new(first: Arc<Verified>, request: &v1::AcquireRequest) -> Arc<Self> {
        Arc::new(Self {
            latest: Mutex::new(first),
            version: Version::parse(&request.version).ok(),
            ttl_ms: request.ttl_ms,
        })
    }

    pub(crate) fn latest(&self) -> Arc<Verified> {
        Arc::clone(&self.latest.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Accepts the proof of a renewal. A lease may move to another license, but only
    /// within its cluster, product and version.
    pub(crate) fn renew(&self, proof: Option<Arc<Verified>>) -> Result<(), ProofError> {
        let proof = proof.ok_or(ProofError::Malformed)?;
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        require(proof.terms().cluster == latest.terms().cluster, "cluster")?;
        proof.covers(latest.terms().name.as_str(), self.version)?;
        require_ttl(&proof, self.ttl_ms)?;
        *latest = proof;
        Ok(())
    }
}

/// The application chooses how long it runs on one proof, not a proxy.
fn require_ttl(proof: &Verified, ttl_ms: u64) -> Result<(), ProofError> {
    require(proof.claim().deadline_ms.saturating_sub(proof.claim().stamp_ms) <= ttl_ms, "TTL")
}

fn require(matches: bool, what: &'static str) -> Result<(), ProofError> {
    matches.then_some(()).ok_or(ProofError::OtherRequest(what))
}

pub(crate) fn refused(error: ProofError) -> Failure {
    Failure::new(
        Outcome::Refused,
        Reason::ProofRefused,
        format!("the seat is not accepted: {error}"),
    )
}
