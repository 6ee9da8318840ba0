//! Calls to one cluster or agent: its options, connections, TLS, sessions and retries.

mod anonymous;
pub mod connect;
pub(crate) mod connection;
pub(crate) mod hosted;
mod keepalive;
pub(crate) mod options;
pub(crate) mod paging;
pub(crate) mod rpc;
pub(crate) mod self_renewal;
mod session;
mod tls_alert;
