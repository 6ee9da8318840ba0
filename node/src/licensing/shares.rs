//! Decrypts and caches this node's shares, proves possession of them, and signs with them.
//!
//! Below feature level 3, a license serves in a Raft term only after two shares have signed that
//! term. The leader (`coordinator.rs`) asks for a commitment, then for a partial signature. The
//! nonces are kept in memory for two seconds, and are used once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ledger::Ledger;
use ledger::command::Attest;
use ledger::view::{AttestationNeed, PackageView, RepairNeed, SignatureNeed};
use license::container::{Container, ContainerIdentity, ContainerSerial, NodeTerm};
use license::device::Chain;
use license::hosting::Hosting;
use license::key::PublicKey;
use license::package::{License, Package};
use license::product::{ClusterId, Epoch, LicenseId, LicenseSerial, NodeId};
use license::proof::PackageHash;
use license::proof::paired::Delegation;
use license::repair::{self, Contribution, Half, RepairedShare};
use license::request::ContainerRequest;
use license::share::{Commitment, Nonces, Share, ShareProof, ShareRefusal};
use license::terms::Terms;
use openraft::async_runtime::WatchReceiver as _;
use sha2::{Digest, Sha256};
use tonic::Status;
use wire::peer::{CommitTermReply, CommitTermRequest, SignTermReply, SignTermRequest};

use crate::base::entropy::{Entropy, EntropyRng};
use crate::base::expiring_map::ExpiringMap;
use crate::raft::Raft;
use crate::store::state_machine::View;
use enrollment::Enrolled;

/// How many license revisions stay cached after their share was proved. Others are opened again on
/// first use. So are those of accounts, most of which are idle.
const KEPT_OPEN_MAX: usize = 8_192;

/// Why a single server refuses a license.
pub(crate) const NEEDS_CLUSTER: &str = "this license is for a cluster of three nodes, and this is a \
    single server; ask the vendor to issue it with `--hosting server`";

/// One revision of one license.
pub(crate) type RevisionId = (LicenseId, LicenseSerial);

/// The node's shares. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Shares {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    hosting: Hosting,
    container: Container,
    enrolled: Arc<dyn Enrolled>,
    boot: [u8; 32],
    raft: Raft,
    view: View,
    entropy: Arc<dyn Entropy>,
    opened: Mutex<BTreeMap<RevisionId, Arc<Opened>>>,
    pending_nonces: Mutex<ExpiringMap<u64, Committed>>,
}

/// A verified license revision, and this node's decrypted share of it.
pub(crate) struct Opened {
    pub(crate) license: License,
    /// A copy of its terms, which may be kept after the share is dropped.
    pub(crate) terms: Arc<Terms>,
    /// The file that `license` was verified from.
    pub(crate) package: Vec<u8>,
    pub(crate) hash: PackageHash,
    /// The containers that the file lists, by position: the index of each one's share, from 0 to 2.
    issued_to: Vec<ContainerSerial>,
    /// A statement, signed with this node's share, that this node's container holds that share. It
    /// is set only if the file does not list the container, as after a share repair.
    pub(crate) delegation: Option<Delegation>,
    /// The delegations that were already verified, by position.
    delegations: [OnceLock<Delegation>; 3],
    /// The vendor's signing key (firm key) that signed `package`.
    pub(crate) firm_key: PublicKey,
    /// The digest of the vendor root that certified `firm_key`.
    pub(crate) root: [u8; 32],
    /// Set if the license has a device quota.
    pub(crate) device_chain: Option<Chain>,
    /// This node's share, or why it cannot be opened. An error is cached too, because it follows
    /// from the license.
    share: Result<Share, ShareRefusal>,
    /// The number of share repairs when this was opened. A further repair makes the entry stale.
    repairs: usize,
}

impl Opened {
    pub(crate) fn revision_id(&self) -> RevisionId {
        (self.license.terms().license, self.license.terms().serial)
    }

    pub(crate) fn share(&self) -> Result<&Share, ShareRefusal> {
        self.share.as_ref().map_err(Clone::clone)
    }

    /// Returns the position of a container's share, if a verifier would accept the container with
    /// `delegation`.
    pub(crate) fn position_of(
        &self,
        container: &ContainerIdentity,
        delegation: Option<&Delegation>,
    ) -> Option<u8> {
        let position = self.license.signer(container.serial())?;
        let known = &self.delegations[position];
        let holds = match delegation {
            None => self.issued_to[position] == container.serial(),
            Some(delegation) if known.get() == Some(delegation) => true,
            Some(delegation) => {
                let holder = delegation.verify(&self.license.verifying()[position], &self.hash);
                holder == Some(container.key()) && known.get_or_init(|| *delegation) == delegation
            }
        };
        holds.then_some(position as u8)
    }
}

/// The nonces of one commitment, and what they may sign.
struct Committed {
    revision_id: RevisionId,
    term: u64,
    nonces: Nonces,
}

/// Why this node's share cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    #[error("the cluster is not formed")]
    NotFormed,
    #[error("no such license is installed")]
    NotInstalled,
    #[error("the package is invalid: {0}")]
    Package(#[from] license::package::PackageRefusal),
    #[error("{NEEDS_CLUSTER}")]
    NeedsCluster,
    #[error("a repaired share does not match the package")]
    Repaired,
    #[error("the share does not open: {0}")]
    Share(#[from] ShareRefusal),
    #[error("the share does not sign: {0}")]
    Sign(#[from] license::share::SignRefusal),
}

impl Shares {
    pub(crate) fn new(
        (node, hosting): (NodeId, Hosting),
        container: Container,
        enrolled: Arc<dyn Enrolled>,
        boot: [u8; 32],
        raft: Raft,
        view: View,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let inner = Inner {
            node,
            hosting,
            container,
            enrolled,
            boot,
            raft,
            view,
            entropy,
            opened: Mutex::default(),
            pending_nonces: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns this node's container request, for bootstrap and for the vendor.
    ///
    /// Fails if this node belongs to a cluster other than `cluster`.
    pub(crate) fn container_request(&self, cluster: ClusterId) -> Result<ContainerRequest, String> {
        let inner = &self.inner;
        let ours = inner.view.look(|ledger| ledger.charter().map(|charter| charter.cluster));
        if let Some(ours) = ours.filter(|ours| *ours != cluster) {
            return Err(format!("{} belongs to cluster {ours}, not {cluster}", inner.node));
        }
        let chain = inner.enrolled.chain()?;
        ContainerRequest::make_for(
            inner.hosting,
            &inner.container,
            cluster,
            inner.node,
            inner.boot,
            chain,
        )
        .map_err(|refusal| refusal.to_string())
    }

    pub(crate) fn hosting(&self) -> Hosting {
        self.inner.hosting
    }

    /// Returns whether this node is part of a single server and the terms require a cluster.
    pub(crate) fn needs_cluster(&self, terms: &Terms) -> bool {
        self.inner.hosting == Hosting::Server && terms.hosting() == Hosting::Cluster
    }

    pub(crate) fn enrolled(&self) -> &dyn Enrolled {
        &*self.inner.enrolled
    }

    pub(crate) fn container(&self) -> &Container {
        &self.inner.container
    }

    /// Returns the license revisions for which this node has not proved possession of its share.
    pub(crate) fn attestation_needs(&self) -> Vec<AttestationNeed> {
        self.inner.view.look(|ledger| ledger.attestation_needs(self.inner.node))
    }

    /// Returns the license revisions that lack a signature of `term`.
    pub(crate) fn signature_needs(&self, term: u64) -> Vec<SignatureNeed> {
        self.inner.view.look(|ledger| ledger.signature_needs(term))
    }

    /// Returns the command that proves this node's possession of its share of a revision.
    pub(crate) fn prove(&self, need: AttestationNeed) -> Result<Attest, String> {
        let AttestationNeed { license, serial, epoch } = need;
        let node = self.inner.node;
        let opened = self.opened((license, serial)).map_err(|unusable| unusable.to_string())?;
        let share = opened.share().map_err(|refusal| Unusable::from(refusal).to_string())?;
        let proof = share.prove(epoch, node, &mut self.rng()).map_err(|e| e.to_string())?;
        let mut open = self.opened_shares();
        if open.len() > KEPT_OPEN_MAX || opened.license.terms().account().is_some() {
            open.remove(&(license, serial));
        }
        Ok(Attest { license, serial, node, proof })
    }

    /// Signs the node's current Raft term with its container, if the ledger lacks that signature.
    pub(crate) fn missing_term(&self) -> Option<NodeTerm> {
        let Inner { node, container, raft, view, .. } = &*self.inner;
        let term = raft.server_metrics().borrow_watched().vote.leader_id().term;
        let cluster = view.look(|ledger| {
            Some(ledger.charter().filter(|_| ledger.lacks_node_term(*node, term))?.cluster)
        })?;
        Some(container.sign_term(cluster, self.epoch(), *node, term))
    }

    /// Returns the members whose share of a revision may sign, according to the local ledger, and
    /// their containers.
    pub(crate) fn signers(&self, (license, serial): RevisionId) -> Vec<(NodeId, ContainerSerial)> {
        self.inner.view.look(|ledger| ledger.signers(license, serial))
    }

    pub(crate) fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Handles the first signing round of a term: returns a fresh commitment to the leader.
    pub(crate) fn commit(&self, request: &CommitTermRequest) -> Result<CommitTermReply, Status> {
        let revision_id = revision_id(&request.license, request.serial)?;
        self.require_term(request.term)?;
        self.require_in_service(revision_id)?;
        let opened = self.opened(revision_id).map_err(refuse)?;
        let share = opened.share().map_err(|e| refuse(e.into()))?;
        let (nonces, commitment) = share.commit(&mut self.rng()).map_err(|e| refuse(e.into()))?;

        let committed = Committed { revision_id, term: request.term, nonces };
        let nonce = self.fresh_id();
        if !self.pending_nonces().insert(nonce, committed) {
            return Err(Status::resource_exhausted("too many signatures under way"));
        }
        Ok(CommitTermReply { nonce, commitment: encode(&commitment).map_err(Status::internal)? })
    }

    /// Handles the second round: returns this node's partial signature of the term it committed to.
    pub(crate) fn sign(&self, request: &SignTermRequest) -> Result<SignTermReply, Status> {
        let revision_id = revision_id(&request.license, request.serial)?;
        self.require_term(request.term)?;
        self.require_in_service(revision_id)?;
        // Remove the nonces first, so that they are used only once even if signing fails.
        let committed = self.pending_nonces().take(request.nonce);
        let committed = committed
            .filter(|committed| {
                committed.revision_id == revision_id && committed.term == request.term
            })
            .ok_or_else(|| Status::not_found("no such nonce, or it was dropped after 2 s"))?;
        let commitments: Vec<Commitment> =
            decode(&request.commitments).map_err(Status::invalid_argument)?;
        let opened = self.opened(revision_id).map_err(refuse)?;
        let share = opened.share().map_err(|e| refuse(e.into()))?;
        let part = share
            .sign_term(self.epoch(), request.term, committed.nonces, &commitments)
            .map_err(|e| refuse(e.into()))?;
        Ok(SignTermReply { signature_share: encode(&part).map_err(Status::internal)? })
    }

    /// Fails unless this node is in `term`. A share signs only its node's current term.
    fn require_term(&self, term: u64) -> Result<(), Status> {
        let current = self.inner.raft.metrics().borrow_watched().current_term;
        if current == term {
            return Ok(());
        }
        Err(Status::failed_precondition(format!("this node is in term {current}, not {term}")))
    }

    /// Fails if this node's share of the revision is withdrawn. A share that replaces it may sign.
    pub(super) fn require_in_service(&self, (license, serial): RevisionId) -> Result<(), Status> {
        let node = self.inner.node;
        if self.inner.view.look(|ledger| ledger.is_withdrawn(license, serial, node)) {
            return Err(Status::failed_precondition("this node's share is withdrawn"));
        }
        Ok(())
    }

    /// Verifies a revision against the ledger's vendor roots and decrypts this node's share. The
    /// result is cached.
    pub(crate) fn opened(&self, revision_id: RevisionId) -> Result<Arc<Opened>, Unusable> {
        if let Some(opened) = self.already_opened(revision_id) {
            return Ok(opened);
        }
        let (license, package, repairs) = self.license(revision_id)?;
        let share = Share::open(&license, &self.inner.container);
        let (file, own) = (package.encode(), self.inner.container.identity());
        let hash = Sha256::digest(&file).into();
        let issued_to: Vec<_> = package.claimed_containers().collect();
        let repaired = share.as_ref().ok().filter(|_| !issued_to.contains(&own.serial()));
        let opened = Arc::new(Opened {
            terms: Arc::new(license.terms().clone()),
            license,
            package: file,
            hash,
            issued_to,
            delegation: repaired.and_then(|share| Delegation::new(share, &hash, *own.key())),
            delegations: Default::default(),
            firm_key: *package.claimed_certificate().key(),
            root: *package.claimed_certificate().issuer(),
            device_chain: Chain::of(&package),
            share,
            repairs,
        });
        let mut shares = self.opened_shares();
        // Evict older revisions. The preceding one stays, because it may still be in force.
        let (id, in_force) = (revision_id.0, LicenseSerial(revision_id.1.0.saturating_sub(1)));
        shares.extract_if((id, LicenseSerial(0))..(id, in_force), |_, _| true).for_each(drop);
        shares.insert(revision_id, opened.clone());
        Ok(opened)
    }

    pub(crate) fn already_opened(&self, revision_id: RevisionId) -> Option<Arc<Opened>> {
        let repairs =
            self.inner.view.look(|ledger| ledger.repairs_made(revision_id.0, revision_id.1));
        self.opened_shares().get(&revision_id).filter(|opened| opened.repairs == repairs).cloned()
    }

    /// Verifies a revision against the ledger's vendor roots, and applies its share repairs.
    /// Returns the license, its package and the number of repairs.
    ///
    /// The shares may be for containers of former members, because the ledger checked the
    /// membership at installation. Other revisions are not verified: after a restore into new
    /// containers, no node can use the revision in force, and that must not block its update.
    fn license(&self, (id, serial): RevisionId) -> Result<(License, Package, usize), Unusable> {
        let (charter, revisions) = self.inner.view.look(|ledger| {
            let copy =
                |revision: PackageView<'_>| (revision.package.to_vec(), revision.repaired.to_vec());
            let revisions: Vec<_> = ledger.packages(id).into_iter().map(copy).collect();
            (ledger.charter().cloned(), revisions)
        });
        let charter = charter.ok_or(Unusable::NotFormed)?;
        let containers: Vec<_> = charter.containers_ever().cloned().collect();
        for (package, repaired) in revisions {
            let package = Package::decode(&package)?;
            if package.claimed_terms().serial != serial {
                continue;
            }
            // The license may have come from a restore, or through a leader on another machine.
            if self.needs_cluster(package.claimed_terms()) {
                return Err(Unusable::NeedsCluster);
            }
            let license = package.verify(&charter.vendor_roots, &charter.cluster, &containers)?;
            let repaired_license = repaired.iter().try_fold(license, |license, repaired| {
                license.reseat(repaired).map(|(license, _)| license)
            });
            return Ok((repaired_license.ok_or(Unusable::Repaired)?, package, repaired.len()));
        }
        Err(Unusable::NotInstalled)
    }

    pub(crate) fn rng(&self) -> EntropyRng {
        EntropyRng(self.inner.entropy.clone())
    }

    /// Returns the repair orders for `node`'s shares, according to the local ledger.
    pub(crate) fn repair_needs(&self, node: NodeId) -> Vec<RepairNeed> {
        self.inner.view.look(|ledger| ledger.repair_needs(node))
    }

    /// Returns the repair order for `node`'s share of one revision.
    pub(crate) fn repair_need(&self, node: NodeId, revision_id: RevisionId) -> Option<RepairNeed> {
        self.inner.view.look(|ledger| ledger.repair_need(node, revision_id.0, revision_id.1))
    }

    pub(crate) fn container_of(&self, node: NodeId) -> Option<ContainerSerial> {
        self.inner.view.look(|ledger| Some(ledger.charter()?.member(node)?.container.serial()))
    }

    /// Splits this node's input to a repair into two halves. It keeps the first, and sends the
    /// second to the other helper.
    pub(crate) fn split_input(
        &self,
        need: &RepairNeed,
        partner: ContainerSerial,
    ) -> Result<(Half, Half), Status> {
        let revision_id = (need.license, need.serial);
        self.require_in_service(revision_id)?;
        let opened = self.opened(revision_id).map_err(refuse)?;
        let share = opened.share().map_err(|e| refuse(e.into()))?;
        let halves = share.halve(&opened.license, partner, need.lost, &mut self.rng());
        halves.map_err(|error| Status::failed_precondition(error.to_string()))
    }

    /// Rebuilds this node's share from two contributions. Also returns the proof of possession.
    pub(crate) fn restore(
        &self,
        need: &RepairNeed,
        contributions: &[Contribution; 2],
    ) -> Result<(RepairedShare, ShareProof), String> {
        let inner = &self.inner;
        let license = self.license((need.license, need.serial));
        let (license, ..) = license.map_err(|unusable| unusable.to_string())?;
        let rng = &mut self.rng();
        let (license, repaired) =
            repair::restore(&license, need.lost, contributions, &inner.container, rng)
                .map_err(|error| error.to_string())?;
        let share = Share::open(&license, &inner.container).map_err(|error| error.to_string())?;
        let proof =
            share.prove(self.epoch(), inner.node, rng).map_err(|error| error.to_string())?;
        Ok((repaired, proof))
    }

    fn epoch(&self) -> Epoch {
        Epoch(self.inner.view.look(Ledger::epoch))
    }

    /// Returns a random id for a repair session.
    pub(crate) fn fresh_session(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.inner.entropy.fill(&mut bytes);
        bytes
    }

    pub(super) fn fresh_id(&self) -> u64 {
        let mut bytes = [0; 8];
        self.inner.entropy.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    fn opened_shares(&self) -> MutexGuard<'_, BTreeMap<RevisionId, Arc<Opened>>> {
        self.inner.opened.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pending_nonces(&self) -> MutexGuard<'_, ExpiringMap<u64, Committed>> {
        self.inner.pending_nonces.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn revision_id(license: &str, serial: u64) -> Result<RevisionId, Status> {
    let license =
        LicenseId::parse(license).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok((license, LicenseSerial(serial)))
}

fn refuse(unusable: Unusable) -> Status {
    Status::failed_precondition(unusable.to_string())
}

pub(crate) fn encode(value: &impl serde::Serialize) -> Result<Vec<u8>, String> {
    postcard::to_allocvec(value).map_err(|error| error.to_string())
}

pub(crate) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    postcard::from_bytes(bytes).map_err(|error| error.to_string())
}
