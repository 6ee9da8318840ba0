//! Assembles a node and runs it.
//!
//! [`node`] takes its disk, network and clock as arguments, so the simulator can run
//! it. [`host`] supplies the real ones.

pub mod host;
pub mod inspect;
pub mod node;
mod stop_reason;
pub(crate) mod watchdog;
