//! A certificate from a public CA, for callers that do not know the cluster CA.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::credentials::{CredentialError, date, is_authority, key_fits};
use crate::pem::{self, Pem};
use crate::shown::Shown;
use crate::summary::Summary;
use crate::tls::SERVER_NAME;

/// Reads a server's chain and key. With `now`, also checks the certificate's dates.
pub fn public_certificate(
    chain: Pem<'_>,
    key: Pem<'_>,
    now: Option<UnixTime>,
) -> Result<Shown, CredentialError> {
    let refused = |reason| CredentialError::Refused { file: chain.name.to_owned(), reason };
    let (mut certificates, key_der) = (pem::certificates(chain)?, pem::key(key)?);
    certificates.sort_by_key(is_authority);
    key_fits(&certificates, &key_der, chain.name, key.name)?;
    let own = Summary::of(&certificates[0]).map_err(|why| refused(why.to_string()))?;
    if own.hosts.is_empty() || covers(&own.der, SERVER_NAME) {
        return Err(refused(format!(
            "it must have the cluster's public DNS name as a subject alternative name, \
             and not `{SERVER_NAME}`"
        )));
    }
    if now.is_some_and(|now| now < own.from || now > own.expires) {
        let (from, until) = (date(own.from), date(own.expires));
        return Err(refused(format!("it is valid from {from} until {until}; renew it")));
    }
    Shown::without_issuers(certificates, &key_der, &own)
}

/// Like `config`, but presents `public` to callers that ask for one of its names.
pub fn with_public_certificate(config: &ServerConfig, public: &Shown) -> Arc<ServerConfig> {
    let mut config = config.clone();
    let private = config.cert_resolver;
    config.cert_resolver = Arc::new(ByName { public: public.clone(), private });
    Arc::new(config)
}

#[derive(Debug)]
struct ByName {
    public: Shown,
    private: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let public = self.public.certified_key();
        match hello.server_name() {
            Some(name) if covers(&public.cert[0], name) => Some(public),
            _ => self.private.resolve(hello),
        }
    }
}

fn covers(certificate: &CertificateDer<'_>, name: &str) -> bool {
    match (ParsedCertificate::try_from(certificate), ServerName::try_from(name)) {
        (Ok(parsed), Ok(name)) => verify_server_name(&parsed, &name).is_ok(),
        _ => false,
    }
}
