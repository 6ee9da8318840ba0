//! Reaching a server whose CA is not known yet, and checking the CAs that it names.

use std::sync::Arc;

use ring::hmac;
use rustls::ClientConfig;
use sha2::{Digest, Sha256};

use crate::credentials::CredentialError;
use crate::trust::{AnyServer, Trust};

/// TLS that encrypts but accepts any server. Never send a secret over it.
pub fn unverified_config() -> Result<Arc<ClientConfig>, CredentialError> {
    let mut config = crate::client_config(&Trust::nobody(), None)?;
    Arc::make_mut(&mut config).dangerous().set_certificate_verifier(Arc::new(AnyServer));
    Ok(config)
}

/// Shows that the server which stores a token's digest names these CAs now.
pub fn authorities_tag(token_digest: &[u8; 32], nonce: &[u8], cas: &[Vec<u8>]) -> Vec<u8> {
    let mut tag = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, token_digest));
    tag.update(b"trine authorities");
    tag.update(&Sha256::digest(nonce));
    cas.iter().for_each(|ca| tag.update(&Sha256::digest(ca)));
    tag.sign().as_ref().to_vec()
}
