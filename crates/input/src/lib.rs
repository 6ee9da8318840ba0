//! Files and paths that users supply.

#![forbid(unsafe_code)]

mod place;

pub use place::place;
