//! The commands that the ledger applies, and its replies.
//!
//! These types are the log format. An existing command never changes its behavior, so a changed
//! rule needs a new command (S22). A variant is stored by its position, so new commands go at the
//! end of [`Command`].

mod account;
mod devices;
mod firm;
mod later;
mod options;
mod replace;
mod restore;
mod terms;
mod trust;

use std::fmt;

pub use account::{AccountChange, AccountCommand, AccountToken, LicenseUse};
pub use devices::{DeviceCommand, DeviceItem, DeviceOrder, DeviceRefusal};
pub use firm::{FirmRefusal, RecordPortal, RemoveLicense, RotateRoot};
pub use later::LaterCommand;
use license::build::Level;
use license::container::{NodeTerm, SignedHeartbeat};
use license::product::{
    ClusterId, LicenseId, LicenseSerial, NodeId, ProductName, Version, WallTime,
};
use license::share::{ShareProof, TermSignature};
use license::terms::Feature;
use license::trust::VendorRoot;
pub use options::{
    AcquireOption, AcquireWith, ExtendBorrow, Item, RenewIdle, Requester, SetMaintenance, Unlock,
};
pub use replace::{
    AbandonReplacement, BeginReplacement, FinishReplacement, OrderRepair, RepairRefusal,
    RepairShare, ReplacementRefusal,
};
use serde::{Deserialize, Serialize};
pub use terms::{Consume, ConsumePinned, NamedUser, RuleRefusal, StartEmergency};
pub use trust::{Anchor, AnchorId, Anchors, Distrust, Trust, TrustRefusal};

pub use self::restore::{Blob, Restore, RestoreFinish, RestorePart, RestorePlan, RestoreRefusal};
pub use crate::auth::joining::{AccessChange, JoinCode, JoinRefusal, Machine};
pub use crate::bound::Bound;
use crate::name::{HolderName, Subject};
use crate::policy::{ApplyPolicy, PolicyPart};
pub use crate::refusal::{GenesisRefusal, ProofKind, Refusal, ShareState};
use crate::time::{ClusterTime, Stamp, Ttl};
use crate::usage::Retention;
pub use crate::usage::actions::Action;

/// The id of a lease and of the request for it: 128 bits that the client generates once.
///
/// A caller with this id and the same subject can renew and release the lease, so the id is not
/// shown to other callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub u128);

/// The fencing token of a grant. It increases with every grant and is never reused.
///
/// It also identifies the seat to operators, who never see a [`LeaseId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token(pub u64);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The position of a reply in the cluster's history. Log ids are ordered, also across restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// Restore epoch, 0 until the first restore.
    pub epoch: u64,
    /// Index of the Raft entry.
    pub index: u64,
    /// Position among the entry's replies, in the order in which they were decided.
    ///
    /// An entry has one reply for each command, and one for each queued request that it grants or
    /// refuses. Log ids therefore sort in the order of events, and a grant with a higher log id
    /// has a higher fencing token.
    pub position: u32,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.epoch, self.index, self.position)
    }
}

/// The payload of one Raft log entry: a timestamp and the commands that were proposed together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Cluster time and term, set by the leader that proposed it.
    pub stamp: Stamp,
    /// The commands, in the order they are applied.
    pub commands: Vec<Command>,
}

/// A command in the replicated log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Forms a new cluster. Until then, every other command except [`Command::Restore`] is refused.
    Genesis(Genesis),
    /// Requests a seat, and may queue the request if none is free.
    Acquire(Acquire),
    /// Extends a live lease's deadline.
    Renew(Renew),
    /// Ends a lease and frees its seats.
    Release(Release),
    /// Withdraws a request: removes it from the queue, or releases its lease.
    Cancel(Cancel),
    /// Stops the renewals of a lease, at an operator's request.
    Revoke(Revoke),
    /// Installs or updates a license.
    Install(Install),
    /// Proves that a node holds its share of a license.
    Attest(Attest),
    /// Records the threshold signature of two shares over the current Raft term.
    SignTerm(SignTerm),
    /// Takes one node's share of a license out of service.
    WithdrawShare(WithdrawShare),
    /// Records a node's signed heartbeat.
    Heartbeat(SignedHeartbeat),
    /// Registers a bearer token for an application.
    IssueToken(IssueToken),
    /// Revokes all bearer tokens of a subject.
    RevokeToken(RevokeToken),
    /// One step of restoring a backup into a cluster that is not formed.
    Restore(Restore),
    /// Starts replacing a member with a new node.
    BeginReplacement(BeginReplacement),
    /// Completes a replacement: the new node becomes a member.
    FinishReplacement(FinishReplacement),
    /// Cancels a replacement and retires the new node.
    AbandonReplacement(AbandonReplacement),
    /// Authorizes the repair of a lost share.
    OrderRepair(OrderRepair),
    /// Records a repaired share.
    RepairShare(RepairShare),
    /// Applies a vendor-signed date reset to that vendor's licenses.
    ResetClock(ResetClock),
    /// Revokes a certificate.
    RevokeCertificate(RevokeCertificate),
    /// Raises the feature level, which enables the commands of that level.
    RaiseLevel(RaiseLevel),
    /// Sets how much usage history is kept.
    SetRetention(SetRetention),
    /// Adds a trusted vendor root or cluster CA.
    Trust(Trust),
    /// Removes a trusted vendor root or cluster CA.
    Distrust(Distrust),
    /// An acquire with options.
    AcquireWith(AcquireWith),
    /// Releases or cancels a lease that has a release lock.
    Unlock(Unlock),
    /// Lets a new vendor root sign for the firms of an old one.
    RotateRoot(RotateRoot),
    /// Takes a license out of service.
    RemoveLicense(RemoveLicense),
    /// Stages part of a site policy.
    PolicyPart(PolicyPart),
    /// Puts the staged site policy in force.
    ApplyPolicy(ApplyPolicy),
    /// Consumes units.
    Consume(Consume),
    /// Starts a license's emergency mode.
    StartEmergency(StartEmergency),
    /// Assigns a named user.
    AddNamedUser(NamedUser),
    /// Removes a named user with all devices, and revokes the user's leases.
    RemoveNamedUser(NamedUser),
    /// Records what an operator changed.
    RecordAction(Action),
    /// Changes a device quota.
    Device(Box<DeviceCommand>),
    /// Moves the deadline of a borrowed lease.
    ExtendBorrow(ExtendBorrow),
    /// Records one node's signature of the Raft term. It covers all licenses, and replaces a
    /// [`Command::SignTerm`] for each.
    SignNodeTerm(NodeTerm),
    /// A renewal by a holder that is idle.
    RenewIdle(RenewIdle),
    /// Changes an account.
    Account(Box<AccountCommand>),
    /// Records a firm's portal: the vendor's web service that issues and updates its licenses.
    RecordPortal(Box<RecordPortal>),
    /// Opens or ends a maintenance window.
    SetMaintenance(SetMaintenance),
    /// A renewal whose holder accepts a lease beyond its TTL.
    RenewLonger(RenewIdle),
    /// Changes access control. Logs also store some other commands of levels 5 and 6 in this
    /// variant.
    Access(Box<AccessChange>),
    /// Consumes units and charges them to a project.
    ConsumeFor(Consume, crate::name::Name),
    /// Records the operator's command that precedes it in the same batch, unless that was refused
    /// or changed nothing.
    RecordChange(Action),
    /// Reports that an application's request has reached a restored cluster.
    NoteRequest(Route),
}

/// How an application's request has reached a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// Through a balancer, or directly if the node has none.
    Usual,
    /// Directly, although the node has balancers.
    PastBalancers,
}

impl Command {
    /// Returns the request for units, if the command is one in any of its encodings.
    pub fn consumption(&self) -> Option<&Consume> {
        match self {
            Self::Consume(body) | Self::ConsumeFor(body, _) => Some(body),
            Self::Access(change) if let AccessChange::Consume(body, ..) = &**change => Some(body),
            _ if let Some(LaterCommand::ConsumePinned(body)) = self.as_later() => {
                Some(&body.consume)
            }
            _ => None,
        }
    }
}

/// The initial members and trust roots of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    /// The new cluster's identity.
    pub cluster: ClusterId,
    /// The cluster CA's certificate (DER), of at most
    /// [`CA_BYTES_MAX`](crate::limits::CA_BYTES_MAX) bytes.
    pub ca: Vec<u8>,
    /// The vendors whose licenses may be installed.
    pub vendor_roots: Vec<VendorRoot>,
    /// The three members.
    pub members: Vec<Member>,
    /// The wall clock of the node that formed it.
    pub formed: WallTime,
    /// The initial feature level: the highest that all three nodes support.
    pub level: Level,
}

/// One node and the container that holds its shares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Its container, with the public key that heartbeats are checked against.
    pub container: license::container::ContainerIdentity,
}

/// A request for one seat. A retry must repeat every field unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// The id of the request, and of the lease if it is granted.
    pub lease: LeaseId,
    /// The authenticated caller. By default, it is also the station in per-station counting.
    pub subject: Subject,
    /// The requested product.
    pub product: ProductName,
    /// An unverified label for the caller, shown to operators.
    pub holder: HolderName,
    /// The product version that will run, if the caller states one.
    pub version: Option<Version>,
    /// How long the lease lives without renewal.
    pub ttl: Ttl,
    /// The request's deadline, after which it must have no effect. At most 60 s ahead.
    pub not_after: ClusterTime,
    /// How long to wait in the queue. With `None`, the request is refused if no seat is free.
    pub wait_until: Option<ClusterTime>,
}

/// Renews one lease by its own TTL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renew {
    /// The lease.
    pub lease: LeaseId,
    /// Must be the subject that acquired it.
    pub subject: Subject,
    /// Must be the grant's token.
    pub token: Token,
    /// Whether the lease had already run out by the holder's own clock, so that the holder is not
    /// using the seat. After a restore, such a seat may belong to a lease that the backup lacks, so
    /// the renewal is refused during the grant freeze.
    pub hold_ended: bool,
}

/// Releases one lease. A retry succeeds and has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The lease.
    pub lease: LeaseId,
    /// Must be the subject that acquired it.
    pub subject: Subject,
    /// Must be the grant's token.
    pub token: Token,
}

/// Withdraws a request that its caller no longer needs.
///
/// It is safe in every state. A queued request leaves the queue, and a granted one is released. If
/// the id is unknown, the ledger remembers it so that a delayed acquire takes no seat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    /// The request.
    pub lease: LeaseId,
    /// Must be the subject that sent the request.
    pub subject: Subject,
}

/// Stops the renewals of a lease. Its seat stays taken until it is released or expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    /// The seat, by its token.
    pub seat: Token,
    /// The operator.
    pub by: Subject,
}

/// Installs a license package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Install {
    /// The encoded package, exactly as the vendor issued it.
    pub package: Vec<u8>,
    /// The operator.
    pub by: Subject,
}

/// A node's proof that it holds its share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attest {
    /// The license.
    pub license: LicenseId,
    /// The license revision.
    pub serial: LicenseSerial,
    /// The node.
    pub node: NodeId,
    /// The proof of possession, bound to the cluster, license, serial and node.
    pub proof: ShareProof,
}

/// The threshold signature that lets a license serve in a term.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignTerm {
    /// The license.
    pub license: LicenseId,
    /// The license revision.
    pub serial: LicenseSerial,
    /// The Raft term it is for.
    pub term: u64,
    /// The nodes whose shares made the signature. The signature itself does not identify them.
    pub signers: [NodeId; 2],
    /// Their signature over cluster, license, serial and term.
    pub signature: TermSignature,
}

/// Takes one node's share of a license out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawShare {
    /// The license.
    pub license: LicenseId,
    /// The node that holds the share.
    pub node: NodeId,
    /// The operator.
    pub by: Subject,
}

/// Records a bearer token by digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueToken {
    /// SHA-256 of the token's secret.
    pub digest: [u8; 32],
    /// The subject that the token authenticates.
    pub subject: Subject,
    /// The cluster date at which it expires.
    pub expires: WallTime,
    /// The operator.
    pub by: Subject,
}

/// Revokes all bearer tokens of a subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    /// The application.
    pub subject: Subject,
    /// The operator.
    pub by: Subject,
}

/// Applies a vendor-signed date reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetClock {
    /// The encoded reset, exactly as the vendor issued it.
    pub reset: Vec<u8>,
    /// The operator.
    pub by: Subject,
}

/// Revokes one certificate immediately, on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeCertificate {
    /// SHA-256 of the certificate (DER).
    pub fingerprint: [u8; 32],
    /// The certificate's subject, shown to operators.
    pub subject: Subject,
    /// The start of its validity period.
    pub from: WallTime,
    /// The end of its validity period. The revocation is kept beyond this date.
    pub expires: WallTime,
    /// The operator.
    pub by: Subject,
}

/// Raises the feature level, which can never be lowered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseLevel {
    /// The new level.
    pub level: Level,
    /// The operator.
    pub by: Subject,
}

/// Sets how much usage history is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRetention {
    /// The new limits.
    pub retention: Retention,
    /// The operator.
    pub by: Subject,
}

/// The result of a command, and its position in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The position of this reply. For a retry, it differs from that of the original grant.
    pub log_id: LogId,
    /// Cluster time of that entry.
    pub stamp: ClusterTime,
    /// The result.
    pub outcome: Outcome,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The request was granted. The second field says whether the lease is still live.
    Granted(Box<Grant>, Standing),
    /// The request is queued. Repeating it unchanged keeps its position.
    Queued(Place),
    /// The lease lives until this deadline.
    Renewed {
        /// The deadline, never earlier than before.
        deadline: ClusterTime,
    },
    /// The lease was released, now or earlier.
    Released,
    /// The request holds no seat and will not be granted one.
    Cancelled,
    /// The command succeeded and has no other result.
    Done,
    /// The command was refused. The ledger may remember the refusal under the request's id.
    Refused(Refusal),
}

/// A grant. Identical in every reply to the same request id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The lease.
    pub lease: LeaseId,
    /// Its fencing token.
    pub token: Token,
    /// The product.
    pub product: ProductName,
    /// The license it was charged to when granted.
    pub license: LicenseId,
    /// The log position of the grant.
    pub log_id: LogId,
    /// The cluster time of the grant.
    pub granted: ClusterTime,
    /// The first deadline, before any renewal.
    pub deadline: ClusterTime,
    /// The features that the license enables in the application.
    pub feature: Feature,
}

/// The status of a granted lease at the time of the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// Held until this deadline unless renewed.
    Live {
        /// Current deadline.
        deadline: ClusterTime,
    },
    /// The lease has ended, for this reason.
    Ended(Ending),
}

/// How a lease ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ending {
    /// Its holder released it.
    Released,
    /// Its deadline passed.
    Expired,
    /// An operator revoked it, and it was then released or expired.
    Revoked,
}

/// A request's position in a product's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The position, counted from 1 at the head.
    pub position: u32,
    /// The number of requests in the queue.
    pub length: u32,
    /// When the request stops waiting.
    pub wait_until: ClusterTime,
    /// The caller must repeat the request before this time, or it loses its position.
    pub ask_before: ClusterTime,
}
