//! Random secrets and their digests.

use ring::digest::{SHA256, digest};

/// 256 random bits, in hexadecimal.
pub fn random() -> String {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the operating system provides randomness");
    hex::encode(bytes)
}

/// The SHA-256 digest, in hexadecimal.
pub fn hash(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// Compares digests, so that the time taken reveals nothing about the secret.
pub fn equal(left: &str, right: &str) -> bool {
    hash(left) == hash(right)
}
