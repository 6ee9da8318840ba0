//! Installed licenses: revisions, which shares are live, and repair of a lost share.

mod install;
pub(crate) mod repair;
pub(crate) mod share;
mod verify;
