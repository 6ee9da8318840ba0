//! The plain values that queries of the ledger return.
//!
//! They serve status output, metrics and the node's own decisions. None of them contains a
//! [`LeaseId`](crate::command::LeaseId): operators identify seats by fencing token.

use license::build::Build;
use license::container::{ContainerIdentity, ContainerSerial};
use license::product::{Epoch, FirmCode, LicenseId, LicenseSerial, NodeId, ProductName, WallTime};
use license::repair::RepairedShare;
use license::terms::Terms;
use license::trust::VendorRoot;
use serde::{Deserialize, Serialize};

pub use crate::accounts::query::{AccountLicense, AccountView};
use crate::command::{ShareState, Token};
pub use crate::machines::counted::CONTAINERS;
use crate::name::{HolderName, Subject};
pub use crate::query::leases::{Filter, Flags, HolderView, LeaseDetails, Paged, QueuedView};
pub use crate::query::products::{Entitlement, ProductView};
pub use crate::seats::payment::Payment;
pub use crate::seats::prices::Priced;
use crate::state::table::Sum;
use crate::time::{ClusterTime, Ttl};

/// One live seat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeatView {
    /// The fencing token, which is the seat's number to operators.
    pub token: Token,
    /// The product.
    pub product: ProductName,
    /// The license it is charged to now.
    pub license: LicenseId,
    /// The authenticated holder.
    pub subject: Subject,
    /// The holder's unverified label.
    pub holder: HolderName,
    /// The cluster time of the grant.
    pub granted: ClusterTime,
    /// When the lease expires unless it is renewed.
    pub deadline: ClusterTime,
    /// How long the lease lasts after each renewal.
    pub ttl: Ttl,
    /// The operator who revoked it.
    pub revoked_by: Option<Subject>,
    /// Whether the lease exceeds its license's seat count. If so, a renewal may have to move it.
    pub surplus: bool,
}

/// One request in a product's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaiterView {
    /// The product.
    pub product: ProductName,
    /// Its position, counted from 1 at the head.
    pub position: u32,
    /// The authenticated caller.
    pub subject: Subject,
    /// The caller's unverified label.
    pub holder: HolderName,
    /// When it was queued.
    pub since: ClusterTime,
    /// When it times out, provided that its caller keeps polling.
    pub until: ClusterTime,
}

/// One bearer token. The ledger stores only the digest of its secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BearerView {
    /// The subject that it authenticates.
    pub subject: Subject,
    /// The cluster date at which it expires.
    pub expires: WallTime,
}

/// The date against which one firm's licenses are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirmDateView {
    /// The firm.
    pub firm: FirmCode,
    /// Its current date.
    pub date: WallTime,
    /// The serial of the last applied date reset; 0 before the first.
    pub last_reset: u64,
}

/// One revoked certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevokedView {
    /// SHA-256 of the certificate (DER).
    pub fingerprint: [u8; 32],
    /// The certificate's subject.
    pub subject: Subject,
    /// When it expires.
    pub expires: WallTime,
    /// The operator.
    pub by: Subject,
}

/// A digest of the set of revoked certificates or of revoked names, for detecting changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevokedMark(pub(crate) Sum);

/// One product's pool: the sum of its licenses in service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolView {
    /// The product.
    pub product: ProductName,
    /// Seats in force; `None` when an unlimited license is among them.
    pub capacity: Option<u64>,
    /// Seats taken, by each license's way of counting.
    pub seats: u64,
    /// Live leases; more than `seats` where stations share one.
    pub leases: u64,
    /// Requests waiting.
    pub waiting: u32,
    /// Its licenses, in the order in which seats are charged to them.
    pub licenses: Vec<LicenseId>,
}

/// Whether a license serves, and if not, why. The history encodes a variant by its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Service {
    /// The license is within its dates, has enough live shares, and the term is signed.
    Serving,
    /// The holders of two shares have not signed the current Raft term yet.
    TermUnsigned,
    /// Fewer than two shares live.
    SharesMissing,
    /// Before its activation time.
    NotYetActive,
    /// Its expiration time or the end of its usage period has been reached, or it was removed.
    Expired,
}

/// One node's share of a license.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareView {
    /// The node.
    pub node: NodeId,
    /// The state of its share.
    pub state: ShareState,
}

/// One installed license.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LicenseView {
    /// The terms in force.
    pub terms: Terms,
    /// Whether it serves now.
    pub service: Service,
    /// Its three shares.
    pub shares: Vec<ShareView>,
    /// Seats charged to it.
    pub seats: u64,
    /// The serial of an update that is installed, but cannot serve yet.
    pub update: Option<LicenseSerial>,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// The node.
    pub node: NodeId,
    /// Its container.
    pub container: ContainerIdentity,
    /// The cluster time of its last heartbeat. `None` if it has sent none since the cluster was
    /// formed or restored, or since it joined.
    pub heard: Option<ClusterTime>,
    /// The counter of its last heartbeat; 0 before the first.
    pub count: u64,
    /// The wall clock in its last heartbeat.
    pub wall: Option<WallTime>,
    /// The applied log index in its last heartbeat.
    pub applied: Option<u64>,
    /// Whether it sent a heartbeat in the last three seconds.
    pub live: bool,
    /// The build in its last heartbeat.
    pub build: Option<Build>,
}

/// How the last checkpoint a node reports compares with this ledger's (S18).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The hashes are equal, so both nodes had the same state at that index.
    Equal {
        /// The log index of the checkpoint.
        index: u64,
    },
    /// The hashes differ.
    Differs {
        /// The log index of the checkpoint.
        index: u64,
        /// The other node's hash.
        theirs: [u8; 32],
        /// This ledger's hash.
        ours: [u8; 32],
    },
    /// The node reports no checkpoint, or this ledger has none at that index.
    NotComparable,
}

/// A license revision that needs a threshold signature of the current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SignatureNeed {
    /// The license.
    pub license: LicenseId,
    /// The revision.
    pub serial: LicenseSerial,
    /// The epoch to sign in.
    pub epoch: Epoch,
    /// The term to sign for.
    pub term: u64,
}

/// A license revision for which a node has not yet proved possession of its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttestationNeed {
    /// The license.
    pub license: LicenseId,
    /// The revision.
    pub serial: LicenseSerial,
    /// The epoch to prove it in.
    pub epoch: Epoch,
}

/// The data of a license revision from which a node derives its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackageView<'a> {
    /// The package, exactly as the vendor issued it.
    pub package: &'a [u8],
    /// The shares that were repaired since, in order.
    pub repaired: &'a [RepairedShare],
}

/// A license revision whose lost share is to be repaired for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairNeed {
    /// The license.
    pub license: LicenseId,
    /// The revision.
    pub serial: LicenseSerial,
    /// The node that receives the share.
    pub node: NodeId,
    /// The nodes that hold the other two shares.
    pub helpers: [NodeId; 2],
    /// The container that held the lost share.
    pub lost: ContainerSerial,
}

/// A vendor whose licenses may be installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VendorView {
    /// Its root.
    pub root: VendorRoot,
    /// The installed licenses that are signed under this root.
    pub licenses: Vec<LicenseId>,
}

/// A CA of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaView {
    /// SHA-256 of its certificate.
    pub digest: [u8; 32],
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// The members whose last heartbeat named this CA, and those that have sent none.
    pub nodes: Vec<NodeId>,
}
