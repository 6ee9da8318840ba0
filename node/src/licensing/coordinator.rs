//! Coordinates the 2-of-3 signature of a Raft term on the leader.
//!
//! The scheme is FROST, a threshold signature in two rounds: each signer first sends a commitment
//! to fresh nonces, and then its partial signature.
//!
//! The leader signs with its own share and one other, if its share may sign. Otherwise the other
//! two nodes sign, and the leader relays their messages; aggregation needs only the license's
//! public data. A node whose share is lost, corrupt or withdrawn can therefore still lead.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use futures_util::future::{select_ok, try_join};
use ledger::view::SignatureNeed;
use license::container::ContainerSerial;
use license::package::License;
use license::product::{LicenseId, NodeId};
use license::share::{
    Commitment, Nonces, Share, SignRefusal, SignatureShare, TermSignature, aggregate_term,
};
use wire::peer::{CommitTermRequest, SignTermRequest};

use crate::licensing::shares::{Opened, Shares, decode, encode};
use crate::peer::pool::Peers;

/// The leader's coordinator of term signatures.
pub(crate) struct Coordinator {
    shares: Shares,
    peers: Peers,
    /// The node that has not answered the last request for a commitment; 0 if there is none.
    unanswered_node: AtomicU64,
    /// The last error logged for each license and node, so that it is not repeated.
    last_errors: Mutex<BTreeMap<(LicenseId, NodeId), String>>,
}

/// Why a term was not signed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotSigned {
    #[error("this node cannot read the license: {0}")]
    License(String),
    #[error("{} and two are needed", Ready(.0))]
    TooFew(Vec<NodeId>),
    /// The node is unreachable, or refuses to sign.
    #[error("{node} does not sign: {why}")]
    Declined { node: NodeId, why: String },
    /// The node sent an invalid commitment or partial signature.
    #[error("{node} made an invalid signature: {why}")]
    Wrong { node: NodeId, why: String },
    #[error(transparent)]
    Refused(SignRefusal),
}

/// The two nodes that signed, and their aggregate signature.
pub(crate) type Signed = ([NodeId; 2], TermSignature);

/// Formats, for an error message, the nodes whose shares are proved and not withdrawn.
struct Ready<'a>(&'a [NodeId]);

impl fmt::Display for Ready<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => write!(f, "no share is proved and in service,"),
            [node, ..] => write!(f, "only the share of {node} is proved and in service,"),
        }
    }
}

/// Another node whose share may sign.
#[derive(Debug, Clone, Copy)]
struct PeerSigner {
    node: NodeId,
    container: ContainerSerial,
}

/// Another node's commitment, and that node's id for the secret nonces behind it.
struct Committed {
    nonce: u64,
    commitment: Commitment,
}

impl Coordinator {
    pub(crate) fn new(shares: Shares, peers: Peers) -> Self {
        Self { shares, peers, unanswered_node: AtomicU64::new(0), last_errors: Mutex::default() }
    }

    /// Collects the signature of a term from two shares.
    pub(crate) async fn sign(&self, need: SignatureNeed) -> Result<Signed, NotSigned> {
        let revision_id = (need.license, need.serial);
        let opened = self.shares.opened(revision_id);
        let opened = opened.map_err(|unusable| NotSigned::License(unusable.to_string()))?;
        let round = &Round { coordinator: self, need, opened: &opened };

        let signers = self.shares.signers(revision_id);
        let is_own = |(node, _): &(NodeId, ContainerSerial)| *node == self.shares.node();
        let others = signers.iter().filter(|signer| !is_own(signer));
        let others: Vec<_> = others
            .map(|(node, container)| PeerSigner { node: *node, container: *container })
            .collect();
        let own = opened.share().ok().filter(|_| signers.iter().any(is_own));
        match (own, &others[..]) {
            // Ask both peers at once and take the first signature, so a dead peer adds no delay.
            (Some(own), [_, ..]) => {
                let with_each = others.iter().map(|other| {
                    Box::pin(async {
                        let signature = round.sign_with(own, *other).await?;
                        Ok(([self.shares.node(), other.node], signature))
                    })
                });
                select_ok(with_each).await.map(|(signed, _)| signed)
            }
            (None, [one, other]) => {
                let signature = round.sign_between(*one, *other).await?;
                Ok(([one.node, other.node], signature))
            }
            _ => Err(NotSigned::TooFew(signers.iter().map(|(node, _)| *node).collect())),
        }
    }
}

/// One attempt at one signature.
struct Round<'a> {
    coordinator: &'a Coordinator,
    need: SignatureNeed,
    opened: &'a Opened,
}

impl Round<'_> {
    /// Signs with this node's share and one other.
    async fn sign_with(&self, own: &Share, other: PeerSigner) -> Result<TermSignature, NotSigned> {
        let theirs = self.commitment(other).await?;
        let (nonces, ours) =
            own.commit(&mut self.coordinator.shares.rng()).map_err(NotSigned::Refused)?;
        let commitments = [ours, theirs.commitment];
        let their_part = self.part(other, theirs.nonce, &commitments).await?;
        let our_part = self.own_part(own, nonces, &commitments)?;
        self.join(&[other], &commitments, &[our_part, their_part])
    }

    /// Signs with the shares of two other nodes.
    ///
    /// The commitments are requested in sequence, starting with the node that did not answer last
    /// time. Otherwise, while that node is down, each attempt would leave an unused nonce at the
    /// other node, which keeps a limited number.
    async fn sign_between(
        &self,
        one: PeerSigner,
        other: PeerSigner,
    ) -> Result<TermSignature, NotSigned> {
        let is_unanswered = |other: &PeerSigner| {
            self.coordinator.unanswered_node.load(Ordering::Relaxed) == other.node.0
        };
        let [one, other] = if is_unanswered(&other) { [other, one] } else { [one, other] };
        let first = self.commitment(one).await?;
        let second = self.commitment(other).await?;
        let commitments = [first.commitment, second.commitment];
        let (one_part, other_part) = try_join(
            self.part(one, first.nonce, &commitments),
            self.part(other, second.nonce, &commitments),
        )
        .await?;
        self.join(&[one, other], &commitments, &[one_part, other_part])
    }

    async fn commitment(&self, peer: PeerSigner) -> Result<Committed, NotSigned> {
        let declined = |why: String| NotSigned::Declined { node: peer.node, why };
        let unreachable = || declined("it is unreachable from this node".to_owned());
        let mut client = self.coordinator.peers.calls(peer.node.0).ok_or_else(unreachable)?;
        let request = CommitTermRequest {
            license: self.need.license.to_string(),
            serial: self.need.serial.0,
            term: self.need.term,
        };
        let unanswered_node = &self.coordinator.unanswered_node;
        unanswered_node.store(peer.node.0, Ordering::Relaxed);
        let answer = client.commit_term(request).await;
        let answer = answer.map_err(|status| declined(status.message().to_owned()))?.into_inner();
        // A concurrent round for another license may have stored a different node meanwhile.
        if unanswered_node.load(Ordering::Relaxed) == peer.node.0 {
            unanswered_node.store(0, Ordering::Relaxed);
        }
        let commitment: Commitment =
            decode(&answer.commitment).map_err(|why| self.log_once(peer.blame(why)))?;
        peer.require_container(commitment.container).map_err(|wrong| self.log_once(wrong))?;
        Ok(Committed { nonce: answer.nonce, commitment })
    }

    async fn part(
        &self,
        peer: PeerSigner,
        nonce: u64,
        commitments: &[Commitment; 2],
    ) -> Result<SignatureShare, NotSigned> {
        let declined = |why: String| NotSigned::Declined { node: peer.node, why };
        let unreachable = || declined("it is unreachable from this node".to_owned());
        let mut client = self.coordinator.peers.calls(peer.node.0).ok_or_else(unreachable)?;
        let request = SignTermRequest {
            license: self.need.license.to_string(),
            serial: self.need.serial.0,
            term: self.need.term,
            nonce,
            commitments: encode(&commitments.as_slice()).map_err(declined)?,
        };
        let answer = client.sign_term(request).await;
        let answer = answer.map_err(|status| declined(status.message().to_owned()))?.into_inner();
        let part: SignatureShare =
            decode(&answer.signature_share).map_err(|why| self.log_once(peer.blame(why)))?;
        peer.require_container(part.container).map_err(|wrong| self.log_once(wrong))?;
        Ok(part)
    }

    fn own_part(
        &self,
        own: &Share,
        nonces: Nonces,
        commitments: &[Commitment],
    ) -> Result<SignatureShare, NotSigned> {
        let SignatureNeed { epoch, term, .. } = self.need;
        own.sign_term(epoch, term, nonces, commitments).map_err(NotSigned::Refused)
    }

    fn join(
        &self,
        others: &[PeerSigner],
        commitments: &[Commitment],
        parts: &[SignatureShare],
    ) -> Result<TermSignature, NotSigned> {
        let joined = join(&self.opened.license, self.need, others, commitments, parts);
        joined.map_err(|why| self.log_once(why))
    }

    /// Logs an invalid signature, once for each cause. The caller may never see the error, because
    /// another pair may succeed.
    fn log_once(&self, not_signed: NotSigned) -> NotSigned {
        let NotSigned::Wrong { node, why } = &not_signed else { return not_signed };
        let SignatureNeed { license, term, .. } = self.need;
        let mut last_errors =
            self.coordinator.last_errors.lock().unwrap_or_else(PoisonError::into_inner);
        if last_errors.get(&(license, *node)) != Some(why) {
            tracing::error!(%license, term, %node, why, "a node made an invalid term signature for a license");
            last_errors.insert((license, *node), why.clone());
        }
        not_signed
    }
}

impl PeerSigner {
    fn blame(self, why: String) -> NotSigned {
        NotSigned::Wrong { node: self.node, why }
    }

    /// Fails unless `container` is this peer's own. Otherwise the peer could have another node
    /// blamed for an invalid signature.
    fn require_container(self, container: ContainerSerial) -> Result<(), NotSigned> {
        if container == self.container {
            return Ok(());
        }
        let own = self.container;
        Err(self.blame(format!("it signed as container {container}, but its container is {own}")))
    }
}

/// Aggregates the partial signatures. If one is invalid, the error names its node in `others`.
fn join(
    license: &License,
    need: SignatureNeed,
    others: &[PeerSigner],
    commitments: &[Commitment],
    parts: &[SignatureShare],
) -> Result<TermSignature, NotSigned> {
    let joined = aggregate_term(license, need.epoch, need.term, commitments, parts);
    joined.map_err(|refusal| {
        let SignRefusal::BadShare { container } = &refusal else {
            return NotSigned::Refused(refusal);
        };
        match others.iter().find(|other| other.container == *container) {
            Some(other) => other.blame(refusal.to_string()),
            None => NotSigned::Refused(refusal),
        }
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::array;

    use license::container::Container;
    use license::product::{
        ActId, ClusterId, Epoch, FirmCode, LicenseSerial, ProductCode, ProductName, TmrId, WallTime,
    };
    use license::request::{ClusterRequest, ContainerRequest};
    use license::terms::{Counting, Feature, Terms};
    use license::vendor::{RootKey, Vendor};
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    const CLUSTER: ClusterId = ClusterId([3; 16]);
    const NEED: SignatureNeed = SignatureNeed {
        license: LicenseId { firm: FirmCode(6_000_010), product: ProductCode(201), tmr: TmrId(1) },
        serial: LicenseSerial(1),
        epoch: Epoch(5),
        term: 7,
    };

    pub(crate) fn terms() -> Terms {
        Terms {
            license: NEED.license,
            serial: NEED.serial,
            act: ActId(7),
            cluster: CLUSTER,
            name: ProductName::parse("cad").expect("a valid name"),
            seats: 5,
            counting: Counting::PerInstance,
            activation: None,
            expiration: None,
            version_max: None,
            feature: Feature { map: 0, text: String::new() },
            issued: WallTime(1_700_000_000_000),
            extensions: Vec::new(),
        }
    }

    /// Returns a license, its three shares, and the nodes that hold them.
    fn license_with_shares(rng: &mut StdRng) -> (License, [Share; 3], [PeerSigner; 3]) {
        let containers: [Container; 3] = array::from_fn(|_| Container::create(ActId(7), rng));
        let requests = array::from_fn(|index| {
            let node = NodeId(index as u64 + 1);
            ContainerRequest::make(&containers[index], CLUSTER, node, [9; 32], vec![vec![1]])
                .expect("a short chain")
        });
        let request = ClusterRequest::new(CLUSTER, [8; 32], requests).expect("three good requests");
        let root = RootKey::create("Acme root", rng).expect("a valid name");
        let vendor = Vendor::create(&root, NEED.license.firm, "Acme", rng).expect("a valid name");
        let package = vendor.issue(&request, terms(), rng).expect("valid terms");
        let members = array::from_fn::<_, 3, _>(|index| containers[index].identity());
        let license = package.verify(&[root.root().clone()], &CLUSTER, &members);
        let license = license.expect("a good package");
        let shares = array::from_fn(|index| {
            Share::open(&license, &containers[index]).expect("the container opens its share")
        });
        let nodes = array::from_fn(|index| PeerSigner {
            node: NodeId(index as u64 + 1),
            container: members[index].serial(),
        });
        (license, shares, nodes)
    }

    /// Node 1 leads and has no share, so nodes 2 and 3 sign. One of them signs for another term,
    /// and the error must name that node.
    #[test]
    fn an_invalid_partial_signature_is_blamed_on_its_signer() {
        let rng = &mut StdRng::seed_from_u64(1);
        let (license, [_, second, third], [_, node_2, node_3]) = license_with_shares(rng);
        for (terms, wrong) in [([7, 7], None), ([6, 7], Some(2)), ([7, 8], Some(3))] {
            let (two_nonces, two) = second.commit(rng).expect("good randomness");
            let (three_nonces, three) = third.commit(rng).expect("good randomness");
            let commitments = [two, three];
            let parts = [
                second.sign_term(NEED.epoch, terms[0], two_nonces, &commitments),
                third.sign_term(NEED.epoch, terms[1], three_nonces, &commitments),
            ]
            .map(|part| part.expect("the share signs with its own nonces"));
            let joined = join(&license, NEED, &[node_2, node_3], &commitments, &parts);
            match (joined, wrong) {
                (Ok(signature), None) => {
                    assert!(license.verify_term(&CLUSTER, NEED.epoch, NEED.term, &signature));
                }
                (Err(NotSigned::Wrong { node, .. }), Some(wrong)) => assert_eq!(node.0, wrong),
                (joined, wrong) => panic!("{joined:?} where {wrong:?} signed wrongly"),
            }
        }
    }

    /// Node 2 answers with node 3's container, to have node 3 blamed.
    #[test]
    fn a_peer_that_names_another_container_is_blamed_itself() {
        let (_, _, [_, node_2, node_3]) = license_with_shares(&mut StdRng::seed_from_u64(2));
        let blamed = node_2.require_container(node_3.container).unwrap_err();
        assert!(matches!(blamed, NotSigned::Wrong { node: NodeId(2), .. }), "{blamed}");
        node_2.require_container(node_2.container).expect("the node's own container is accepted");
    }
}
