//! What is asked and answered, and what a license says, in the words of the paper.

use std::collections::BTreeSet;

/// Names a request.
pub type Id = u128;
/// Who asks, by any number.
pub type Subject = u32;
/// A node.
pub type Node = u64;

/// How a license counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Every lease takes a seat.
    Instance,
    /// Leases of one station share one.
    Station,
    /// A station may have one lease.
    Exclusive,
    /// Nothing is counted.
    Unlimited,
}

/// One update of a license on paper. Dates are milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct Edition {
    /// The license.
    pub id: u32,
    /// Which update of it.
    pub serial: u64,
    /// What it is for.
    pub product: &'static str,
    /// How it counts.
    pub mode: Mode,
    /// How many.
    pub seats: u64,
    /// When the vendor wrote it.
    pub issued: i64,
    /// When it ends.
    pub until: Option<i64>,
    /// The highest version it covers.
    pub version: Option<u32>,
    /// The nodes that it has a share for.
    pub holders: BTreeSet<Node>,
    /// Those that proved theirs.
    pub attested: BTreeSet<Node>,
    /// Those whose share an operator withdrew.
    pub withdrawn: BTreeSet<Node>,
    /// The last term that two shares signed.
    pub signed: Option<u64>,
}

/// A request for a seat. Times are milliseconds of cluster time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ask {
    /// Its name.
    pub id: Id,
    /// Who asks.
    pub subject: Subject,
    /// For what.
    pub product: &'static str,
    /// The version that will run.
    pub version: Option<u32>,
    /// How long the seat lives without renewal.
    pub ttl: u64,
    /// When it must have been granted.
    pub not_after: u64,
    /// How long it waits in the queue.
    pub wait_until: Option<u64>,
}

/// What a request asks beyond one ordinary seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extras {
    /// The number of seats.
    pub count: u64,
    /// The borrowing period in milliseconds.
    pub borrow: Option<u64>,
}

impl Default for Extras {
    fn default() -> Self {
        Self { count: 1, borrow: None }
    }
}

/// What an edition allows beyond seats.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sold {
    /// The longest borrowing period in milliseconds.
    pub borrow_max: Option<u64>,
    /// The units sold in all.
    pub units: Option<u64>,
}

/// An answer, as far as the paper tells it. Times are milliseconds of cluster time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Said {
    /// A seat, now or when it was first asked for.
    Granted {
        /// Its fencing token.
        token: u64,
        /// Of which license.
        license: u32,
        /// When.
        at: u64,
        /// Until when at first.
        deadline: u64,
        /// How it stands now.
        stands: Stands,
    },
    /// The request waits.
    Queued {
        /// 1 is the head.
        position: u32,
        /// How many wait.
        length: u32,
        /// When to ask again at the latest.
        ask_before: u64,
    },
    /// Until then.
    Renewed(u64),
    /// The seat is free.
    Released,
    /// The request holds nothing and will take nothing.
    Cancelled,
    /// Nothing more to tell.
    Done,
    /// Why not, by the ledger's label.
    Refused(&'static str),
}

/// How a seat that was granted stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stands {
    /// Held until then.
    Live(u64),
    /// Ended in this way.
    Ended(&'static str),
}

impl Edition {
    /// Whether a node's share may sign, heard or not.
    pub(super) fn is_in_service(&self, node: Node) -> bool {
        self.holders.contains(&node)
            && self.attested.contains(&node)
            && !self.withdrawn.contains(&node)
    }
}
