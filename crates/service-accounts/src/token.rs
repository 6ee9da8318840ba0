//! Checks one token's signature and claims.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use openidconnect::core::{
    CoreGenderClaim, CoreIdTokenVerifier, CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm as Algorithm,
};
use openidconnect::{
    AdditionalClaims, ClaimsVerificationError as Invalid, ClientId, IdToken, IdTokenClaims,
    IssuerUrl, Nonce, SignatureVerificationError,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::settings::Cluster;

const TOKEN_BYTES_MAX: usize = 4_096;
/// How far the issuer's clock may be ahead of this one.
const CLOCK_SKEW_SECONDS: i64 = 300;
const ALGORITHMS: [Algorithm; 3] =
    [Algorithm::RsaSsaPkcs1V15Sha256, Algorithm::EcdsaP256Sha256, Algorithm::EcdsaP384Sha384];

type Jwt = IdToken<NotBefore, CoreGenderClaim, CoreJweContentEncryptionAlgorithm, Algorithm>;

#[derive(Debug, Serialize, Deserialize)]
struct NotBefore {
    nbf: Option<i64>,
}

impl AdditionalClaims for NotBefore {}

/// A bearer token in the form of a JWT, not yet verified.
#[derive(Clone)]
pub struct Token {
    text: Arc<str>,
    pub(crate) digest: [u8; 32],
}

/// Why a token is refused. A later variant means that it passed more checks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Rejection {
    /// Not a JWT with the claims that Kubernetes sets.
    #[error("the token is not a projected ServiceAccount token; use a serviceAccountToken volume")]
    Malformed,
    /// No configured cluster has this issuer.
    #[error("the token's issuer is not trusted; add it to the nodes' service accounts file")]
    Issuer,
    /// Meant for another service.
    #[error("the token is for another audience; set `audience: {0}` in its volume")]
    Audience(String),
    /// Altered, or signed with an unsupported algorithm.
    #[error("the token has no valid RS256, ES256 or ES384 signature")]
    Signature,
    /// The issuer may have rotated its key.
    #[error("the token's signing key is unknown; check keys_url or keys_file, and the node's log")]
    UnknownKey,
    /// Valid, but not on the allow list.
    #[error("the service account {0} is not allowed; ask the operator to add it to `allow`")]
    NotAllowed(String),
    /// Before `nbf`.
    #[error("the token is not valid yet; check the clocks of the node and the API server")]
    NotYetValid,
    /// At or after `exp`.
    #[error("the token has expired; reread its file, which must not be mounted with subPath")]
    Expired,
}

/// A token that is valid, apart from its dates.
pub(crate) struct Verified {
    application: Arc<str>,
    not_before: i64,
    expires: i64,
}

impl Verified {
    pub(crate) fn application_at(&self, now: i64) -> Result<Arc<str>, Rejection> {
        if now >= self.expires {
            Err(Rejection::Expired)
        } else if now.saturating_add(CLOCK_SKEW_SECONDS) < self.not_before {
            Err(Rejection::NotYetValid)
        } else {
            Ok(self.application.clone())
        }
    }
}

impl Token {
    /// `None` for other bearer tokens, such as those of `trine token issue`.
    pub fn recognize(text: &str) -> Option<Self> {
        (text.len() <= TOKEN_BYTES_MAX && text.split('.').count() == 3)
            .then(|| Self { text: text.into(), digest: Sha256::digest(text).into() })
    }

    /// Tries every cluster, because many share Kubernetes' default issuer name.
    pub(crate) fn verify(&self, clusters: &[Cluster]) -> Result<Verified, Rejection> {
        let jwt: Jwt = self.text.parse().map_err(|_| Rejection::Malformed)?;
        let mut closest = Rejection::Issuer;
        for cluster in clusters {
            for issuer in cluster.issuers() {
                match verify(&jwt, cluster, issuer) {
                    Ok(verified) => return Ok(verified),
                    Err(rejection) => closest = closest.max(rejection),
                }
            }
        }
        Err(closest)
    }
}

fn verify(jwt: &Jwt, cluster: &Cluster, issuer: &IssuerUrl) -> Result<Verified, Rejection> {
    let audience = ClientId::new(cluster.audience.clone());
    let verifier = CoreIdTokenVerifier::new_public_client(
        audience,
        issuer.clone(),
        cluster.published.keys.clone(),
    )
    .set_allowed_algs(ALGORITHMS)
    .set_other_audience_verifier_fn(|_| true);
    let claims = undated_claims(jwt, verifier).map_err(|error| match error {
        Invalid::InvalidIssuer(_) => Rejection::Issuer,
        Invalid::InvalidAudience(_) => Rejection::Audience(cluster.audience.clone()),
        Invalid::SignatureVerification(SignatureVerificationError::NoMatchingKey) => {
            Rejection::UnknownKey
        }
        _ => Rejection::Signature,
    })?;
    let subject = claims.subject().as_str();
    let (namespace, name) = subject
        .strip_prefix("system:serviceaccount:")
        .and_then(|account| account.split_once(':'))
        .ok_or_else(|| Rejection::NotAllowed(subject.to_owned()))?;
    let account = format!("{namespace}/{name}");
    let allowed = |key: &str| cluster.allow.get(key);
    let application = allowed(&account).or_else(|| allowed(&format!("{namespace}/*")));
    Ok(Verified {
        application: application.ok_or(Rejection::NotAllowed(account))?.as_str().into(),
        not_before: claims.additional_claims().nbf.unwrap_or(claims.issue_time().timestamp()),
        expires: claims.expiration().timestamp(),
    })
}

/// The issuer that the node's own token names. The signature is not checked.
pub(crate) fn own_issuer(token: &str) -> Option<IssuerUrl> {
    let verifier = CoreIdTokenVerifier::new_insecure_without_verification();
    Some(undated_claims(&token.parse().ok()?, verifier).ok()?.issuer().clone())
}

/// Leaves the dates to [`Verified`], which checks them on every call.
fn undated_claims<'a>(
    jwt: &'a Jwt,
    verifier: CoreIdTokenVerifier<'_>,
) -> Result<&'a IdTokenClaims<NotBefore, CoreGenderClaim>, Invalid> {
    jwt.claims(&verifier.set_time_fn(|| UNIX_EPOCH.into()), |_: Option<&Nonce>| Ok(()))
}
