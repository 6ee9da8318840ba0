//! The cluster's certificate authority: makes itself, and certificates for
//! nodes, applications and operators.

use std::fmt;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls_pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use x509_parser::asn1_rs::Tag;
use x509_parser::x509::X509Name;

use crate::chain::{path, x509};
use crate::credentials::{Ca, CredentialError, dates, key_fits};
use crate::identity::{Identity, InvalidIdentity, Role};
use crate::pem::{self, Pem, PemError};
use crate::profile::Profile;

/// When a certificate counts, both ends included. X.509 counts whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Not before this time.
    pub not_before: UnixTime,
    /// Not after this time.
    pub not_after: UnixTime,
}

impl Validity {
    /// How far clocks may differ between the issuer and whoever checks.
    pub(crate) const SLACK: Duration = Duration::from_secs(60 * 60);

    /// Valid for `period` from `now`, and from an hour before, so that a clock
    /// that is a little slow does not refuse a new certificate.
    pub fn starting(now: UnixTime, period: Duration) -> Self {
        let now = Duration::from_secs(now.as_secs());
        Self {
            not_before: UnixTime::since_unix_epoch(now.saturating_sub(Self::SLACK)),
            not_after: UnixTime::since_unix_epoch(now.saturating_add(period)),
        }
    }
}

/// A certificate and its private key, as PEM text.
///
/// The key is PKCS#8; write it to a file that only its owner may read.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    /// `-----BEGIN CERTIFICATE-----`
    pub certificate_pem: String,
    /// `-----BEGIN PRIVATE KEY-----`
    pub key_pem: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}

/// Why an authority could not be made or read, or would not issue.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// A name that may not stand in a certificate.
    #[error(transparent)]
    Name(#[from] InvalidIdentity),
    /// A name for a node that is neither an address nor a DNS name.
    #[error("{name:?} is neither an IP address nor a DNS name")]
    HostName {
        /// What was given.
        name: String,
    },
    /// The dates cannot be written, or end before they begin.
    #[error(
        "the validity ends before it begins, or lies outside the years 1970 to 9999; check this machine's clock, and that the CA has not expired"
    )]
    Validity,
    /// A file does not hold what it should.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The files are readable but are not an authority's.
    #[error(transparent)]
    Credential(#[from] CredentialError),
    /// The certificate may not sign others.
    #[error(
        "{file} is not a certificate authority's certificate; give the CA's, or make one with `trine pki init`"
    )]
    NotAnAuthority {
        /// The certificate file.
        file: String,
    },
    /// The key is of a kind that cannot sign here.
    #[error(
        "the key in {file} cannot be used: ECDSA P-256 or P-384, Ed25519 or RSA in PKCS#8 is needed; `openssl pkey -in FILE -out NEW` converts to PKCS#8"
    )]
    KeyKind {
        /// The key file.
        file: String,
    },
    /// Its name would not come out the same in the certificates it issues.
    #[error(
        "certificates that are issued here under the CA in {file} would not verify against it, most often because of how its name is written; issue them with the tool that made the CA, as `trine pki --help` describes"
    )]
    Unlike {
        /// The certificate file.
        file: String,
    },
    /// The cryptographic library failed.
    #[error("making the certificate failed")]
    Failed(#[source] rcgen::Error),
}

/// Whether rcgen can write this name into a certificate. It reads some names that make it panic:
/// those with an attribute type outside the arcs 0.0 to 2.39, or with `?` in a `PrintableString`.
pub fn is_writable_name(name: &X509Name<'_>) -> bool {
    name.iter_attributes().all(|attribute| {
        let arcs: Vec<u64> = attribute.attr_type().iter().into_iter().flatten().collect();
        let value = attribute.attr_value();
        matches!(arcs[..], [0..=2, _, ..])
            && !(value.tag() == Tag::PrintableString && value.data.contains(&b'?'))
    })
}

/// A certificate authority that can sign.
pub struct Authority {
    pub(crate) issuer: Issuer<'static, KeyPair>,
    pair: Issued,
    ca: Ca,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("ca", &self.ca).finish_non_exhaustive()
    }
}

impl Authority {
    /// Makes a new authority called `name` (1 to 64 characters; shown, never compared).
    pub fn create(name: &str, validity: Validity) -> Result<Self, AuthorityError> {
        if name.is_empty() || name.chars().count() > 64 || name.chars().any(char::is_control) {
            let rule = "an authority's name is 1 to 64 printable characters long";
            let value = name.chars().take(80).collect();
            return Err(InvalidIdentity { value, rule }.into());
        }
        let mut params = params(name, validity)?;
        // Signs certificates of users only, never of further authorities.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(AuthorityError::Failed)?;
        let certificate = params.self_signed(&key).map_err(AuthorityError::Failed)?;
        let pair = Issued { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() };
        let ca = Ca::from_der(certificate.der().clone());
        Ok(Self { issuer: Issuer::new(params, key), pair, ca })
    }

    /// Reads an authority that [`create`](Self::create) or someone else made. The file of an
    /// intermediate CA may also hold its issuers.
    pub fn from_pem(certificate: Pem<'_>, key: Pem<'_>) -> Result<Self, AuthorityError> {
        let (all, key_der) = (pem::certificates(certificate)?, pem::key(key)?);
        let fits = |der: &CertificateDer<'static>| {
            key_fits(std::slice::from_ref(der), &key_der, certificate.name, key.name)
        };
        let der = all.iter().find(|der| fits(der).is_ok()).unwrap_or(&all[0]).clone();
        fits(&der)?;
        let pair = signing_key(key)?;
        let not_an_authority =
            || AuthorityError::NotAnAuthority { file: certificate.name.to_owned() };
        let issuer = Issuer::from_ca_cert_der(&der, pair).map_err(|_| not_an_authority())?;
        if !crate::credentials::is_authority(&der) {
            return Err(not_an_authority());
        }
        let certificate_pem = pem::encode(&path(&der, all.iter()));
        let pair = Issued { certificate_pem, key_pem: input::to_pem(key.bytes) };
        let authority = Self { issuer, pair, ca: Ca::from_der(der) };
        if !authority.is_known_by_its_name() {
            return Err(AuthorityError::Unlike { file: certificate.name.to_owned() });
        }
        Ok(authority)
    }

    /// Whether who checks what it issues finds it as the issuer: names are compared byte by
    /// byte, and not every way to write one can be written again here.
    fn is_known_by_its_name(&self) -> bool {
        if !x509(self.ca.der()).is_some_and(|ca| is_writable_name(ca.subject())) {
            return false;
        }
        let Some((not_before, not_after)) = dates(self.ca.der()) else { return false };
        let issued = self.issue_application("probe", Validity { not_before, not_after });
        let chain =
            issued.map(|pair| pem::certificates(Pem::new("", pair.certificate_pem.as_bytes())));
        matches!(chain, Ok(Ok(chain)) if self.ca.signed(&chain))
    }

    /// The certificate that all others trust.
    pub fn ca(&self) -> &Ca {
        &self.ca
    }

    /// Like [`Validity::starting`], but it ends with this CA at the latest.
    pub fn validity(&self, now: UnixTime, period: Duration) -> Validity {
        let asked = Validity::starting(now, period);
        let not_after = self.ca.expires().map_or(asked.not_after, |own| own.min(asked.not_after));
        Validity { not_after, ..asked }
    }

    /// The authority's own certificate and key, to be kept.
    pub fn pem(&self) -> &Issued {
        &self.pair
    }

    /// A certificate for node `id` (at least 1), as server and as client.
    ///
    /// It is good for the names `trine`, `node-N` and `localhost`, for
    /// 127.0.0.1 and ::1, and for `hosts`: IP addresses or DNS names.
    pub fn issue_node(
        &self,
        id: u64,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<Issued, AuthorityError> {
        let hosts = [&["localhost", "127.0.0.1", "::1"], hosts].concat();
        self.issue_for(&Profile::new(&Identity::node(id)?, &hosts)?, validity)
    }

    /// A certificate for an application, as client only.
    pub fn issue_application(
        &self,
        name: &str,
        validity: Validity,
    ) -> Result<Issued, AuthorityError> {
        self.issue_client(Role::Application, name, validity)
    }

    /// A certificate for an operator, as client only.
    pub fn issue_operator(&self, name: &str, validity: Validity) -> Result<Issued, AuthorityError> {
        self.issue_client(Role::Operator, name, validity)
    }

    fn issue_client(
        &self,
        role: Role,
        name: &str,
        validity: Validity,
    ) -> Result<Issued, AuthorityError> {
        self.issue_for(&Profile::new(&Identity::new(role, name)?, &[])?, validity)
    }

    /// A certificate with this profile, and a new key.
    pub fn issue_for(
        &self,
        profile: &Profile,
        validity: Validity,
    ) -> Result<Issued, AuthorityError> {
        self.certify(profile, &KeyPair::generate().map_err(AuthorityError::Failed)?, validity)
    }

    /// A certificate with this profile for an existing key.
    pub fn issue_for_key(
        &self,
        profile: &Profile,
        key: Pem<'_>,
        validity: Validity,
    ) -> Result<Issued, AuthorityError> {
        self.certify(profile, &signing_key(key)?, validity)
    }

    fn certify(
        &self,
        profile: &Profile,
        key: &KeyPair,
        validity: Validity,
    ) -> Result<Issued, AuthorityError> {
        let mut params = dated(profile.params()?, validity)?;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(key, &self.issuer).map_err(AuthorityError::Failed)?;
        Ok(Issued { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
}

pub(crate) fn params(
    common_name: &str,
    validity: Validity,
) -> Result<CertificateParams, AuthorityError> {
    dated(named(common_name), validity)
}

pub(crate) fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Trine");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

pub(crate) fn dated(
    mut params: CertificateParams,
    validity: Validity,
) -> Result<CertificateParams, AuthorityError> {
    if validity.not_after < validity.not_before {
        return Err(AuthorityError::Validity);
    }
    params.not_before = date(validity.not_before)?;
    params.not_after = date(validity.not_after)?;
    Ok(params)
}

fn date(time: UnixTime) -> Result<OffsetDateTime, AuthorityError> {
    let seconds = i64::try_from(time.as_secs()).map_err(|_| AuthorityError::Validity)?;
    OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| AuthorityError::Validity)
}

pub(crate) fn signing_key(key: Pem<'_>) -> Result<KeyPair, AuthorityError> {
    KeyPair::try_from(&pem::key(key)?)
        .map_err(|_| AuthorityError::KeyKind { file: key.name.to_owned() })
}
