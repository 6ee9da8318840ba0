//! Tests of the ledger's rules and formats.
//!
//! `docs/glossary.md` defines the terms, such as feature level, share and station. Numbers such as
//! S19 name the invariants in `docs/internals/invariants.md`.
//!
//! The *reference model* is the crate `paper` in `crates/ledger-model`, a simpler implementation of
//! the same rules. It calls a license revision an `Edition`, and a reply `Said`.

mod backup;
mod bounds;
mod choice;
#[path = "../support/choices.rs"]
mod choices;
mod clocks;
mod codec;
mod comparison;
mod history;
mod interpreter;
mod invariants;
mod level2;
mod level3;
mod level4;
mod named_invariants;
mod random_history;
mod stories;
#[path = "../support/mod.rs"]
mod support;
