//! Finds a seat or units among the sources, and keeps a seat until it is released.
//!
//! A seat's *keeper* is its background task. It renews the lease, and replaces it when it ends.

pub(crate) mod check;
pub mod content;
mod order;
mod plan;
pub(crate) mod rule;
pub(crate) mod search;
pub(crate) mod seat;
pub(crate) mod state;
mod task;
pub(crate) mod units;
