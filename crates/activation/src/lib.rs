//! The protocol between a customer's site and the vendor's portal.
//!
//! The site keeps no state of its own. It names its cluster, and the portal answers with
//! the current licenses and with the receipts and reports that it lacks.

#![forbid(unsafe_code)]

mod client;
mod functions;
mod period;
mod protocol;
pub mod proxy;

pub use client::{Portal, printable, sign_in};
pub use functions::*;
pub use period::periods;
pub use protocol::*;
