//! Installed licenses: revisions, which shares are live, and repair of a lost share.

pub(crate) mod repair;
pub(crate) mod share;
