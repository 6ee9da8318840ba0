//! The ledger: the replicated state machine that records licenses, leases and cluster membership.
//!
//! The crate uses no IO, clock, randomness or hash order. [`Ledger::apply`] is total and
//! deterministic, so the same log produces the same state on every node.
//!
//! # Terms
//!
//! `docs/concepts.md` and `docs/glossary.md` define the product's terms. Ids such as S18 and L6
//! refer to the invariants in `docs/internals/invariants.md`. These terms appear throughout the
//! crate:
//!
//! - *Level N* is a [feature level](level): a version of the ledger's rules.
//! - *Cluster time* advances only while there is a leader, and measures leases. The *cluster date*
//!   is a lower bound on the real date, and decides when licenses start and end. See [`time`].
//! - A *term* is a Raft term. A license's *terms* are the conditions that its vendor signed.
//! - An *epoch* is a number that increases with each restore from a backup.
//! - A *firm* is a vendor, identified by its firm code. A *vendor root* is a vendor's public key.
//! - A *container* is a node's secret identity file, unless a comment says otherwise.
//! - A *share* is one of the three parts into which a license is split, each encrypted to one
//!   node's container. A license *serves*, that is, grants and renews seats, while it is within its
//!   dates, two of its shares are live, and their nodes have signed the current term.
//! - A *revision* is one issue of a license, numbered by its *serial*.
//! - A *proof* of a lease is a signature by two nodes that an application can verify.
//! - A *subject* is a caller's authenticated name. An *account* is one customer's separate part of
//!   a cluster that a vendor hosts.
//!
//! [`seats`] defines the terms of seat accounting, and [`usage`] those of the usage history.

#![forbid(unsafe_code)]

mod accounts;
mod auth;
mod bound;
mod choice;
pub mod cluster;
pub mod command;
pub mod devices;
pub mod event;
mod ledger;
pub mod level;
mod licenses;
pub mod limits;
mod machines;
pub mod name;
pub mod policy;
mod query;
pub mod reason;
mod refusal;
pub mod seats;
mod state;
pub mod time;
pub mod usage;
pub mod view;

pub use crate::event::{Applied, Event};
pub use crate::ledger::{Ledger, Still};
pub use crate::state::codec;
pub use crate::state::codec::CodecError;
