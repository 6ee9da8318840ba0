//! The request for seats and its reply, as the client, the agent and the nodes use them.
//!
//! On the wire, `trine.v2` wraps `trine.v1`, so the first product of a request is stored
//! apart from the others. Only this module knows that.

mod reply;
mod request;
mod v1;

pub use self::reply::{SeatGrant, SeatReply};
pub use self::request::{SeatRequest, item_lease};
pub use crate::v2::Item;
use crate::v2::session_request::Call;

/// How many proofs a call asks for.
pub fn proofs(call: &Call) -> usize {
    match call {
        Call::Acquire(call) if !call.nonce.is_empty() => 1 + call.more.len(),
        Call::Renew(call) if !call.nonce.is_empty() => 1,
        _ => 0,
    }
}

impl crate::v2::ConsumeRequest {
    /// The id that a proof names.
    pub fn program_id(&self) -> &[u8] {
        if self.proof_id.is_empty() { &self.id } else { &self.proof_id }
    }
}

/// How far ahead of cluster time a request's `not_after` is set. It is half of what the
/// ledger allows, so that an estimate of cluster time may err either way. Nodes of different
/// releases must agree on it to recognize a REST retry.
pub const NOT_AFTER_AHEAD_MS: u64 = 30_000;

/// The longest that a node holds a queued request open.
pub const HOLD_OPEN_MS_MAX: u32 = 5_000;
