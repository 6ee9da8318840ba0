//! The seat calls in gRPC: unary, or many in one [`session`](super::session).

pub(super) mod v1;
mod v2;
