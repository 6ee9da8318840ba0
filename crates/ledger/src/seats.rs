//! Seat accounting: leases, the pool of each product, its queue, and the request
//! records that make a retried acquire idempotent.
//!
//! These modules use the following terms:
//!
//! - A *pool* holds the licenses, leases and queue of one product. Each account has its own pools.
//! - A lease is *charged* to the licenses whose seats it takes. Its *spill* is the part that is
//!   charged to licenses other than its first.
//! - An *overdraft* is a number of seats that a license allows beyond those sold.
//! - A *borrowed* lease lasts for a fixed period without renewal, for use offline.
//! - A *lingering* lease has ended for its holder, but its seats stay taken for the same user and
//!   machine until the license's linger time has passed.
//! - A *waiter* is a queued request. It is *large* if it needs several seats or products.
//! - A *claim* is a number of free seats that are held back for a large waiter.
//! - A *turn* is a request's sort key in a queue.
//! - A *line* is one product of a request.
//! - A *station* is the subject, user or machine by which a license counts seats.
//! - A *token pool* is a product whose seats, called tokens, pay for other products by a price
//!   list. These tokens are unrelated to fencing tokens and bearer tokens. A product is *listed* if
//!   a price list names it.
//! - A *row* is a request's entry in one of the tables that were added after level 1
//!   (`state/tagged.rs`).
//! - *Reservations* and *maximums* are rules of the [site policy](crate::policy).
//! - The *grant freeze* is the period without new grants after a restore.

pub(crate) mod accounting;
pub(crate) mod admission;
mod alternatives;
pub(crate) mod charge;
pub(crate) mod checkout;
pub(crate) mod claims;
pub mod counters;
pub mod evidence;
mod extend;
mod headroom;
pub(crate) mod idle;
pub(crate) mod lease;
mod linger;
mod maintenance;
pub(crate) mod names;
mod options;
mod overdraft;
mod overlap;
pub(crate) mod payment;
pub(crate) mod placement;
pub(crate) mod pool;
pub(crate) mod prices;
pub(crate) mod queue;
pub(crate) mod quota;
pub(crate) mod recent_rows;
pub(crate) mod reclaim;
pub(crate) mod requests;
pub(crate) mod serve;
mod shortage;
mod surplus;
mod unborrowed;
