//! A node: one of the three servers of a Trine cluster.
//!
//! A subsystem imports only from those before it (`tests/node/layout.rs` checks this):
//! `base`, `store`, `net`, `peer`, `raft`, `licensing`, `cluster`, `api`, `server`.
//!
//! `docs/concepts.md` and `docs/glossary.md` define the terms. Ids such as S20 and L9 name the
//! invariants in `docs/internals/invariants.md`.

#![forbid(unsafe_code)]

pub mod api;
pub mod base;
pub mod cluster;
mod licensing;
pub mod net;
pub mod peer;
pub mod raft;
pub mod server;
pub mod store;
