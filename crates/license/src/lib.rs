//! The license model and its cryptography: a vendor's signed terms, the 2-of-3 split of a
//! license's signing key for one cluster, and the proofs that two share holders sign.
//!
//! The vendor is also called the *firm*; [`trust`] describes its keys. A license travels as a
//! [`package`]. Its signing key is split into three *shares* ([`share`]), and each is encrypted to
//! one node's *container*, a secret identity ([`container`]). `docs/glossary.md` defines the other
//! terms.
//!
//! The crate does no IO, reads no clock and has no source of randomness. A function that needs
//! randomness takes a [`rand_core::CryptoRng`].

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod account;
#[doc(hidden)]
pub mod addendum;
pub mod build;
pub mod bundle;
pub mod codec;
pub mod container;
pub mod content;
pub mod device;
pub mod enrollment;
mod frost;
pub mod hosting;
pub mod hostseal;
pub mod inspect;
pub mod key;
pub mod keyfile;
#[doc(hidden)]
pub mod local;
pub mod model;
pub mod package;
pub mod product;
pub mod proof;
pub mod repair;
pub mod report;
pub mod request;
pub mod reset;
pub mod revocation;
mod seal;
pub mod share;
#[doc(hidden)]
pub mod sort;
#[doc(hidden)]
pub mod span;
#[doc(hidden)]
pub mod succession;
pub mod terms;
#[cfg(feature = "testing")]
pub mod testing;
pub mod traits;
pub mod trust;
pub mod vendor;

#[cfg(test)]
mod tests;

pub use p256::elliptic_curve::rand_core;
