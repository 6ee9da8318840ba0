//! Who may certify containers: the cluster CA, or the holder of an enroller certificate.
//!
//! A CA that keeps its key delegates enrollment with an ordinary end-entity certificate for
//! `trine://enroller/NAME`. That URI is no [`Identity`](crate::Identity), so TLS admits nobody
//! with it, and no node or operator certificate can enroll.

use std::fmt;

use rcgen::{Issuer, KeyPair};
use rustls_pki_types::UnixTime;

use crate::authority::{Authority, AuthorityError, Validity, named, signing_key};
use crate::chain::Chain;
use crate::container::{ContainerSubject, certify};
use crate::credentials::{CredentialError, expires, key_fits};
use crate::identity::trine_uris;
use crate::pem::{self, Pem};
use crate::profile::Profile;

pub(crate) const URI_PREFIX: &str = "trine://enroller/";

/// How many certificates a license request holds above a container's.
const PATH_LENGTH_MAX: usize = 3;

/// The longest certificate in a license request, as DER.
pub(crate) const CERTIFICATE_BYTES_MAX: usize = 4 * 1024;

/// Signs container certificates.
pub struct Enroller {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate and those of its issuers.
    path_pem: String,
    /// When its own certificate ends.
    expires: Option<UnixTime>,
}

impl Enroller {
    /// Reads an enroller certificate and its key, and verifies them at `now`.
    pub fn parse(
        ca: Pem<'_>,
        certificate: Pem<'_>,
        key: Pem<'_>,
        now: UnixTime,
    ) -> Result<Self, CredentialError> {
        let chain = Chain::parse(ca, certificate)?;
        key_fits(&chain.presented, &pem::key(key)?, certificate.name, key.name)?;
        if enroller_of(chain.own()).is_none() {
            return Err(chain.refused(format!(
                "an enroller needs {} as its only trine:// URI; have your CA sign the request \
                 from `trine pki request enroller`",
                Profile::enroller().uri()
            )));
        }
        chain.verify(&chain.cas[..1], &[], now)?;
        let path = chain.path().into_iter().take(PATH_LENGTH_MAX);
        let path: Vec<_> = path.take_while(|one| one.len() <= CERTIFICATE_BYTES_MAX).collect();
        if !chain.cas.iter().any(|ca| path.contains(ca.der())) {
            return Err(chain.refused(format!(
                "its chain is over the {PATH_LENGTH_MAX} certificates of {CERTIFICATE_BYTES_MAX} \
                 bytes that a license request holds; add the issuing CA to {}, here and on the nodes",
                ca.name
            )));
        }
        let key = signing_key(key).map_err(|error| chain.refused(error.to_string()))?;
        Ok(Self {
            issuer: Issuer::new(named("enroller"), key),
            path_pem: pem::encode(&path),
            expires: expires(chain.own()),
        })
    }

    /// Certifies a container, at most until the signer's certificate expires. Returns the
    /// chain as PEM, the container's certificate first.
    pub fn certify_container(
        &self,
        subject: &ContainerSubject<'_>,
        mut validity: Validity,
    ) -> Result<String, AuthorityError> {
        if let Some(expires) = self.expires {
            validity.not_after = validity.not_after.min(expires);
        }
        Ok(certify(&self.issuer, subject, validity)? + &self.path_pem)
    }
}

impl From<Authority> for Enroller {
    fn from(authority: Authority) -> Self {
        let path_pem = authority.pem().certificate_pem.clone();
        Self { expires: authority.ca().expires(), issuer: authority.issuer, path_pem }
    }
}

impl fmt::Debug for Enroller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Enroller").finish_non_exhaustive()
    }
}

/// The enroller that a certificate (DER) names, if it names nothing else. Verifies nothing.
pub fn enroller_of(certificate: &[u8]) -> Option<String> {
    match &trine_uris(certificate)?[..] {
        [uri] => uri.strip_prefix(URI_PREFIX).map(str::to_owned),
        _ => None,
    }
}
