//! The certificate profile: what Trine issues, asks another CA for, and checks.

use std::net::IpAddr;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, IsCa, KeyPair, KeyUsagePurpose, SanType};
use rustls_pki_types::{ServerName, UnixTime};

use crate::authority::{AuthorityError, named, signing_key};
use crate::chain::{Chain, x509};
use crate::credentials::{CredentialError, Credentials};
use crate::enroller::{self, CERTIFICATE_BYTES_MAX, Enroller};
use crate::identity::{Identity, identity_of};
use crate::pem::Pem;
use crate::tls::{node_server_name, server_name};

/// The names and usages that one certificate needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// `None` for an enroller.
    identity: Option<Identity>,
    /// Empty unless it is a node's.
    hosts: Vec<ServerName<'static>>,
}

/// A key and the request to certify it.
#[non_exhaustive]
pub struct SigningRequest {
    /// PKCS#8; secret.
    pub key_pem: String,
    /// PKCS#10.
    pub request_pem: String,
    /// The requested extensions, for `openssl x509 -req -extfile`.
    pub openssl_extensions: String,
}

impl Profile {
    /// The profile of an identity. A node gets the names `trine`, `node-N` and `hosts` (DNS
    /// names or IP addresses); other roles get none.
    pub fn new(identity: &Identity, hosts: &[&str]) -> Result<Self, AuthorityError> {
        let mut names = Vec::new();
        if let Some(id) = identity.node_id() {
            names = vec![server_name(), node_server_name(id)];
            for &host in hosts {
                let name = ServerName::try_from(host.to_owned())
                    .map_err(|_| AuthorityError::HostName { name: host.to_owned() })?;
                if !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        Ok(Self { identity: Some(identity.clone()), hosts: names })
    }

    /// The profile of an [`Enroller`].
    pub fn enroller() -> Self {
        Self { identity: None, hosts: Vec::new() }
    }

    /// Its `trine://` URI.
    pub fn uri(&self) -> String {
        let enroller = || format!("{}cluster", enroller::URI_PREFIX);
        self.identity.as_ref().map_or_else(enroller, Identity::to_string)
    }

    /// A signing request for `key`, or for a new P-256 key.
    pub fn request(&self, key: Option<Pem<'_>>) -> Result<SigningRequest, AuthorityError> {
        let key = match key {
            Some(key) => signing_key(key)?,
            None => KeyPair::generate().map_err(AuthorityError::Failed)?,
        };
        let request = self.params()?.serialize_request(&key).and_then(|request| request.pem());
        Ok(SigningRequest {
            key_pem: key.serialize_pem(),
            request_pem: request.map_err(AuthorityError::Failed)?,
            openssl_extensions: self.openssl_extensions(),
        })
    }

    /// Checks a signed certificate: its key, names, usages, dates and chain.
    pub fn check(
        &self,
        ca: Pem<'_>,
        certificate: Pem<'_>,
        key: Pem<'_>,
        now: UnixTime,
    ) -> Result<(), CredentialError> {
        let Some(wanted) = &self.identity else {
            return Enroller::parse(ca, certificate, key, now).map(drop);
        };
        let Credentials { chain, identity, .. } = Credentials::parse(ca, certificate, key)?;
        if identity != *wanted {
            return Err(chain.refused(format!(
                "it is for {identity}, not {wanted}; have the request for {wanted} signed"
            )));
        }
        chain.verify(&chain.cas[..1], &self.hosts, now)?;
        check_portable(&chain)
    }

    pub(crate) fn params(&self) -> Result<CertificateParams, AuthorityError> {
        // X.520 bounds a common name at 64; the identity is in the URI in full.
        let name = self.identity.as_ref().map_or("enroller", Identity::name);
        let mut params = named(&name.chars().take(64).collect::<String>());
        let hosts = self.hosts.iter().map(|host| match host {
            ServerName::IpAddress(address) => Ok(SanType::IpAddress(IpAddr::from(*address))),
            name => name.to_str().into_owned().try_into().map(SanType::DnsName),
        });
        let names = hosts.chain([self.uri().try_into().map(SanType::URI)]);
        params.subject_alt_names =
            names.collect::<Result<_, _>>().map_err(AuthorityError::Failed)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            if self.hosts.is_empty() { vec![ClientAuth] } else { vec![ServerAuth, ClientAuth] };
        Ok(params)
    }

    fn openssl_extensions(&self) -> String {
        let server = if self.hosts.is_empty() { "" } else { "serverAuth, " };
        // The section and the quotes keep `,`, `$` and `'` in a name literal.
        let mut text = format!(
            "basicConstraints = critical, CA:FALSE\nkeyUsage = critical, digitalSignature\n\
             extendedKeyUsage = {server}clientAuth\nsubjectAltName = @names\n\n\
             [names]\nURI = \"{}\"\n",
            self.uri()
        );
        for (index, host) in self.hosts.iter().enumerate() {
            let kind = if matches!(host, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
            text += &format!("{kind}.{index} = {}\n", host.to_str());
        }
        text
    }
}

/// See [`Credentials::check_portable`].
pub(crate) fn check_portable(chain: &Chain) -> Result<(), CredentialError> {
    let is_server = identity_of(chain.own()).is_ok_and(|own| own.node_id().is_some());
    for certificate in chain.path().iter().filter_map(|der| x509(der)) {
        let purposes = certificate.extended_key_usage().ok().flatten();
        if is_server && purposes.is_some_and(|it| !it.value.server_auth && !it.value.any) {
            return Err(chain.refused(
                "its CA is not for TLS servers; use one with the extended key usage serverAuth",
            ));
        }
        let Ok(Some(usage)) = certificate.key_usage() else { continue };
        let missing = match certificate.is_ca() {
            true if !usage.value.key_cert_sign() => "keyCertSign",
            false if !usage.value.digital_signature() => "digitalSignature",
            _ => continue,
        };
        return Err(chain.refused(format!(
            "{:?} lacks the key usage {missing}; have it issued again with that usage",
            certificate.subject().to_string()
        )));
    }
    if chain.cas[0].der().len() > CERTIFICATE_BYTES_MAX {
        return Err(chain.refused(format!(
            "its CA's certificate is over the {CERTIFICATE_BYTES_MAX} bytes that a license \
             request holds; use a CA with a smaller certificate"
        )));
    }
    Ok(())
}
