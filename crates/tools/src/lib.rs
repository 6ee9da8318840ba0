//! The load tools: `trine bench`, `trine demo` and `trine drill`.
//!
//! This crate is internal to Trine. Its API may change in any release.

#![forbid(unsafe_code)]

pub mod bench;
pub mod demo;
pub mod drill;
