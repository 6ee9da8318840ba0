//! PEM files: what is read from them, and which file an error is about.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The bytes of a PEM file and the name by which errors call it.
#[derive(Clone, Copy)]
pub struct Pem<'a> {
    /// A path, or a setting such as `TRINE_CA`.
    pub name: &'a str,
    /// What the file holds.
    pub bytes: &'a [u8],
}

impl<'a> Pem<'a> {
    /// The bytes of the file called `name`.
    pub fn new(name: &'a str, bytes: &'a [u8]) -> Self {
        Self { name, bytes }
    }
}

impl fmt::Debug for Pem<'_> {
    /// Not the bytes: they may be a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pem").field(&self.name).finish()
    }
}

/// A PEM file that does not hold what it should.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// No `CERTIFICATE` block.
    #[error(
        "{file} holds no certificate: a block that begins with -----BEGIN CERTIFICATE----- is needed"
    )]
    NoCertificate {
        /// The file.
        file: String,
    },
    /// No private key block.
    #[error(
        "{file} holds no private key: a block that begins with -----BEGIN PRIVATE KEY----- is needed"
    )]
    NoKey {
        /// The file.
        file: String,
    },
    /// A block that is truncated, garbled or encrypted, or a file in another format.
    #[error("{file} is {reason}")]
    Damaged {
        /// The file.
        file: String,
        /// What is wrong with it.
        reason: String,
    },
    /// More than one certificate where one is meant.
    #[error("{file} holds {count} certificates; keep only the cluster CA's in it")]
    NotOneCertificate {
        /// The file.
        file: String,
        /// How many.
        count: usize,
    },
}

/// Every certificate in the file, in order; at least one.
pub(crate) fn certificates(pem: Pem<'_>) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = input::to_pem(pem.bytes);
    let found: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| damaged(pem, &error))?;
    if found.is_empty() {
        if text.contains("-----BEGIN PKCS7-----") {
            let reason = "a PKCS#7 bundle; convert it with `openssl pkcs7 -print_certs -in FILE`";
            return Err(unusable(pem, reason));
        }
        if is_der(pem) {
            return Err(not_pem(pem, "x509"));
        }
        return Err(PemError::NoCertificate { file: pem.name.to_owned() });
    }
    Ok(found)
}

/// The one certificate in the file.
pub(crate) fn certificate(pem: Pem<'_>) -> Result<CertificateDer<'static>, PemError> {
    let mut found = certificates(pem)?;
    match (found.pop(), found.len()) {
        (Some(one), 0) => Ok(one),
        (_, others) => {
            Err(PemError::NotOneCertificate { file: pem.name.to_owned(), count: others + 1 })
        }
    }
}

/// The certificates as PEM text.
pub(crate) fn encode(certificates: &[CertificateDer<'_>]) -> String {
    let block = |der: &CertificateDer<'_>| {
        let lines: String =
            der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    };
    certificates.iter().map(block).collect()
}

/// The first private key in the file.
pub(crate) fn key(pem: Pem<'_>) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = input::to_pem(pem.bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") => {
            unusable(pem, "an encrypted key; decrypt it with `openssl pkey -in FILE -out NEW`")
        }
        _ if is_der(pem) => not_pem(pem, "pkey"),
        pem::Error::NoItemsFound => PemError::NoKey { file: pem.name.to_owned() },
        error => damaged(pem, &error),
    })
}

fn damaged(pem: Pem<'_>, error: &pem::Error) -> PemError {
    let reason = match error {
        pem::Error::MissingSectionEnd { .. } => "a block has no -----END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a -----BEGIN line is malformed".to_owned(),
        pem::Error::Base64Decode(_) => "a block is not base64".to_owned(),
        other => other.to_string(),
    };
    unusable(pem, &format!("damaged: {reason}; copy it again from where it was issued"))
}

/// Whether the file is binary and begins with an ASN.1 SEQUENCE.
fn is_der(pem: Pem<'_>) -> bool {
    pem.bytes.starts_with(&[0x30]) && std::str::from_utf8(pem.bytes).is_err()
}

fn not_pem(pem: Pem<'_>, subcommand: &str) -> PemError {
    let reason = format!(
        "DER or PKCS#12, not PEM; convert it with `openssl {subcommand} -inform DER -in FILE` \
         or `openssl pkcs12 -nodes -in FILE`"
    );
    unusable(pem, &reason)
}

fn unusable(pem: Pem<'_>, reason: &str) -> PemError {
    PemError::Damaged { file: pem.name.to_owned(), reason: reason.to_owned() }
}
