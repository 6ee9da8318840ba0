//! Builds and verifies the chain from a certificate to its CA.
//!
//! Intermediates may be in the certificate's file or in the CA's, in any order.

use rustls::CertificateError;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate, X509Error};

use crate::credentials::{Ca, CredentialError, expires, is_authority, within_dates};
use crate::pem::{self, Pem};
use crate::tls;

type Der = CertificateDer<'static>;

/// The longest path that TLS verifies: a certificate, six intermediates and a root.
const PATH_LENGTH_MAX: usize = 8;

/// A certificate with its intermediates and the configured CAs.
#[derive(Clone)]
pub(crate) struct Chain {
    /// What TLS presents, the certificate itself first. Never empty.
    pub(crate) presented: Vec<Der>,
    /// The certificate's issuers, nearest first, then the unrelated CAs. Never empty.
    pub(crate) cas: Vec<Ca>,
    /// How many of `cas` are issuers; at least 1.
    pub(crate) issuers: usize,
    pub(crate) file: String,
    pub(crate) ca_file: String,
}

impl Chain {
    pub(crate) fn parse(ca: Pem<'_>, certificate: Pem<'_>) -> Result<Self, CredentialError> {
        let mut cas = Ca::parse_all(ca)?;
        let (authorities, mut given): (Vec<_>, Vec<_>) =
            pem::certificates(certificate)?.into_iter().partition(is_authority);
        given.extend(authorities);
        let candidates = given.iter().chain(cas.iter().map(Ca::der));
        let mut presented = path(&given[0], candidates.filter(|one| !is_root(one)));
        let distance = |ca: &Ca| presented.iter().position(|one| may_have_issued(ca.der(), one));
        cas.sort_by_cached_key(|ca| distance(ca).unwrap_or(usize::MAX));
        let issuers = 1 + cas[1..].iter().map_while(distance).count();
        // A cross-signed certificate may lead some verifiers to another root.
        given.retain(|one| !presented.contains(one));
        presented.extend(given);
        let (file, ca_file) = (certificate.name.to_owned(), ca.name.to_owned());
        Ok(Self { presented, cas, issuers, file, ca_file })
    }

    pub(crate) fn own(&self) -> &Der {
        &self.presented[0]
    }

    /// The certificate and all its known issuers, including the root.
    pub(crate) fn path(&self) -> Vec<Der> {
        let cas = self.cas.iter().map(Ca::der);
        // A renewed copy of a configured CA must not displace it: the cluster pins its digest.
        let intermediates =
            self.presented.iter().filter(|one| !cas.clone().any(|ca| same_key(ca, one)));
        path(self.own(), intermediates.chain(cas.clone()))
    }

    /// Verifies the certificate as a TLS client's, and as a server's under each of `names`.
    pub(crate) fn verify(
        &self,
        cas: &[Ca],
        names: &[ServerName<'_>],
        now: UnixTime,
    ) -> Result<(), CredentialError> {
        let in_date = |ca: &&Ca| within_dates(ca.der(), &self.ca_file, now).is_ok();
        let trusted: Vec<Ca> = cas.iter().filter(in_date).cloned().collect();
        if let (Some(ca), []) = (cas.first(), &trusted[..]) {
            within_dates(ca.der(), &self.ca_file, now)?;
        }
        let (own, intermediates) = (self.own(), &self.presented[1..]);
        within_dates(own, &self.file, now)?;
        verify_client(&trusted, own, intermediates, now)
            .map_err(|error| self.explain(error, "client"))?;
        names
            .iter()
            .try_for_each(|name| tls::verify_server(&trusted, own, intermediates, name, now))
            .map_err(|error| self.explain(error, "server"))
    }

    pub(crate) fn refused(&self, reason: impl Into<String>) -> CredentialError {
        CredentialError::Refused { file: self.file.clone(), reason: reason.into() }
    }

    fn explain(&self, error: rustls::Error, usage: &'static str) -> CredentialError {
        use CertificateError as E;
        let rustls::Error::InvalidCertificate(error) = error else {
            return self.refused(error.to_string());
        };
        let file = self.file.clone();
        match error {
            E::UnknownIssuer | E::BadSignature => {
                CredentialError::NotSignedByCa { file, ca_file: self.ca_file.clone() }
            }
            E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
                CredentialError::Usage { file, usage }
            }
            E::ExpiredContext { time, not_after } => {
                let file = format!("{file} (an intermediate)");
                CredentialError::Expired { file, expired: not_after, now: time }
            }
            E::NotValidYetContext { time, not_before } => {
                let file = format!("{file} (an intermediate)");
                CredentialError::NotYetValid { file, from: not_before, now: time }
            }
            E::NotValidForNameContext { expected, .. } => self.refused(format!(
                "it lacks the subject alternative name `{}`; have your CA keep every name that \
                 `trine pki request` asks for",
                expected.to_str()
            )),
            E::UnsupportedSignatureAlgorithmContext { .. }
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => self.refused(
                "a signature in its chain uses an unsupported algorithm; have it signed with \
                 SHA-256 or SHA-384 by an RSA, P-256 or P-384 key, or with Ed25519",
            ),
            // rustls has no variant for this error.
            E::Other(other) if format!("{other:?}").contains("NameConstraint") => self.refused(
                "its CA's name constraints forbid one of its names; use a CA that permits the \
                 DNS names `trine` and `node-N` and does not constrain URIs",
            ),
            other => self.refused(format!(
                "{other}; have it issued with the profile in docs/operate/company-ca.md"
            )),
        }
    }
}

/// Verifies a certificate as a TLS server verifies its client's.
pub(crate) fn verify_client(
    cas: &[Ca],
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), rustls::Error> {
    WebPkiClientVerifier::builder_with_provider(tls::roots(cas)?.into(), tls::provider())
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?
        .verify_client_cert(certificate, intermediates, now)
        .map(drop)
}

/// `first`, its issuer, that one's issuer and so on, as far as `candidates` has them.
pub(crate) fn path<'a>(first: &Der, candidates: impl Iterator<Item = &'a Der> + Clone) -> Vec<Der> {
    let mut path = vec![first.clone()];
    while let Some(last) = path.last().filter(|last| path.len() < PATH_LENGTH_MAX && !is_root(last))
    {
        let issuers =
            candidates.clone().filter(|one| !path.contains(one) && may_have_issued(one, last));
        let Some(issuer) = issuers.max_by_key(|one| expires(one)) else { break };
        path.push(issuer.clone());
    }
    path
}

/// For ordering only. An unsupported algorithm passes, so that verification reports it.
fn may_have_issued(issuer: &[u8], certificate: &[u8]) -> bool {
    x509(issuer).zip(x509(certificate)).is_some_and(|(issuer, certificate)| {
        certificate.issuer().as_raw() == issuer.subject().as_raw()
            && matches!(
                certificate.verify_signature(Some(issuer.public_key())),
                Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm)
            )
    })
}

fn same_key(a: &[u8], b: &[u8]) -> bool {
    x509(a).zip(x509(b)).is_some_and(|(a, b)| a.public_key().raw == b.public_key().raw)
}

fn is_root(certificate: &[u8]) -> bool {
    x509(certificate).is_some_and(|x509| x509.issuer().as_raw() == x509.subject().as_raw())
}

pub(crate) fn x509(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, x509)| x509)
}
