//! One attempt to send a mail or a webhook event, for the portal and for `trine notify`.

#![forbid(unsafe_code)]

pub mod mail;
pub mod webhook;

use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

const REASON_CHARS_MAX: usize = 300;

/// Why a message did not arrive.
#[derive(Debug)]
pub struct Undelivered {
    /// For people. It contains no secret.
    pub reason: String,
    /// The least wait that the receiver asks for, or `None` if it refuses for good.
    pub retry_after: Option<Duration>,
}

impl Undelivered {
    fn new(reason: impl Display, retry_after: Option<Duration>) -> Self {
        Self { reason: reason.to_string().chars().take(REASON_CHARS_MAX).collect(), retry_after }
    }

    /// Names the innermost cause, such as "Connection refused".
    fn temporary(error: &dyn Error) -> Self {
        let mut cause = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        Self::new(cause, Some(Duration::ZERO))
    }
}

/// reqwest and lettre use the process's default provider. An error means that there is one.
fn install_crypto_provider() {
    let _ = rustls::crypto::ring::default_provider().install_default();
}
