//! Replicated credentials: bearer tokens, revoked certificates, trusted CAs and
//! vendor roots.

pub(crate) mod bearer;
pub(crate) mod firm;
pub(crate) mod joining;
pub(crate) mod revoked;
pub(crate) mod trust;
