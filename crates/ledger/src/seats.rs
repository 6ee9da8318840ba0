//! Seat accounting: leases, the pool of each product, its queue, and the request
//! records that make a retried acquire idempotent.

pub mod counters;
pub mod evidence;
pub(crate) mod lease;
mod options;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod requests;
