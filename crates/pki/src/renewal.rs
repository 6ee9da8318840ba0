//! Renewal: the CA certifies the same key and names again, with a later end.
//!
//! A renewal carries the URI `urn:trine:renewal:FINGERPRINT:SECONDS`, with the fingerprint and
//! the lifetime of the original. [`Fingerprint::of`] returns that fingerprint, so revoking any
//! of these certificates revokes all of them.

use std::time::Duration;

use rcgen::{SanType, SerialNumber, SubjectPublicKeyInfo};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::authority::{Authority, AuthorityError, Validity, dated};
use crate::chain::{verify_client, x509};
use crate::credentials::{Ca, CredentialError, Credentials, is_authority, within_dates};
use crate::pem::{self, Pem};
use crate::profile::Profile;
use crate::summary::Summary;
use crate::trust::Fingerprint;

const URI_PREFIX: &str = "urn:trine:renewal:";

/// The fingerprint and the lifetime in seconds of the certificate that this one renews.
pub(crate) fn original(certificate: &X509Certificate<'_>) -> Option<(Fingerprint, u64)> {
    let names = certificate.subject_alternative_name().ok()??;
    let (digest, seconds) = names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => uri.strip_prefix(URI_PREFIX)?.split_once(':'),
        _ => None,
    })?;
    Some((Fingerprint(hex::FromHex::from_hex(digest).ok()?), seconds.parse().ok()?))
}

impl Summary {
    /// Reads a certificate with its intermediates, and verifies it as a TLS client's at `now`.
    pub fn verified(chain: Pem<'_>, cas: &[Ca], now: UnixTime) -> Result<Self, CredentialError> {
        let mut all = pem::certificates(chain)?;
        all.sort_by_cached_key(is_authority);
        within_dates(&all[0], chain.name, now)?;
        verify_client(cas, &all[0], &all[1..], now).map_err(|error| CredentialError::Refused {
            file: chain.name.to_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self::read(chain)?)
    }

    /// The certificate alone, as PEM.
    pub fn to_pem(&self) -> String {
        pem::encode(std::slice::from_ref(&self.der))
    }

    /// Whether [`Authority::renew`] made it.
    pub fn is_renewal(&self) -> bool {
        x509(&self.der).as_ref().and_then(original).is_some()
    }

    /// How long it was first issued for.
    pub fn lifetime(&self) -> Duration {
        let own = self.expires.as_secs().saturating_sub(self.from.as_secs());
        Duration::from_secs(x509(&self.der).as_ref().and_then(original).map_or(own, |it| it.1))
    }

    /// Whether it is valid at `now` and has less than a third of its lifetime left.
    pub fn is_due(&self, now: UnixTime) -> bool {
        let left = self.expires.as_secs().checked_sub(now.as_secs());
        self.from <= now && left.is_some_and(|left| left < self.lifetime().as_secs() / 3)
    }

    /// The PEM text of `file` with `new` in place of this certificate.
    pub fn replaced_in(&self, file: &[u8], new: &Self) -> String {
        let replace = |part: &str| {
            let (before, block) = part.split_at(part.find("-----BEGIN CERTIFICATE-----")?);
            let is_old = CertificateDer::from_pem_slice(block.as_bytes()).ok()? == self.der;
            is_old.then(|| format!("{before}{}", new.to_pem()))
        };
        let text = input::to_pem(file);
        let parts = text.split_inclusive("-----END CERTIFICATE-----\n");
        parts.map(|part| replace(part).unwrap_or_else(|| part.to_owned())).collect()
    }
}

impl Authority {
    /// Certifies the key and names of `old` for its lifetime from `now`, at most until this CA
    /// expires. `None` if it has no identity, is not this CA's, is not valid now or would not
    /// end later.
    pub fn renew(&self, old: &Summary, now: UnixTime) -> Result<Option<Summary>, AuthorityError> {
        let lifetime = old.lifetime().as_secs();
        let not_after = self.validity(now, old.lifetime()).not_after;
        let is_valid = verify_client(std::slice::from_ref(self.ca()), &old.der, &[], now).is_ok();
        let (Ok(identity), Some(parsed), true) =
            (&old.identity, x509(&old.der), is_valid && not_after > old.expires)
        else {
            return Ok(None);
        };
        let hosts: Vec<&str> = old.hosts.iter().map(String::as_str).collect();
        // The start is kept, so that a clock that is ahead here locks nobody out.
        let validity = Validity { not_before: old.from, not_after };
        let mut params = dated(Profile::new(identity, &hosts)?.params()?, validity)?;
        let uri = format!("{URI_PREFIX}{}:{lifetime}", old.fingerprint);
        // The default serial number depends only on the key.
        let serial = Sha256::digest(format!("{uri}:{}", not_after.as_secs()));
        params.serial_number = Some(SerialNumber::from_slice(&serial[..16]));
        params.use_authority_key_identifier_extension = true;
        let mut sign = || {
            params.subject_alt_names.push(SanType::URI(uri.as_str().try_into()?));
            let key = SubjectPublicKeyInfo::from_der(parsed.public_key().raw)?;
            params.signed_by(&key, &self.issuer)
        };
        Ok(Summary::of(sign().map_err(AuthorityError::Failed)?.der()).ok())
    }
}

impl Credentials {
    /// These credentials with `renewal` as their certificate. `None` unless it renews this very
    /// certificate: the same key, identity, names and CA, and a later end.
    pub fn renewed(&self, renewal: &Summary) -> Option<Self> {
        let own = Summary::of(self.chain.own()).ok()?;
        let key = |of: &Summary| Some(x509(&of.der)?.public_key().raw.to_vec());
        let mut renewed = self.clone();
        renewed.chain.presented[0] = renewal.der.clone();
        let fits = renewal.fingerprint == own.fingerprint
            && (&renewal.identity, &renewal.hosts) == (&own.identity, &own.hosts)
            && renewal.from <= own.from
            && renewal.expires > own.expires
            && key(renewal) == key(&own)
            && self.ca().signed(renewed.chain());
        fits.then_some(renewed)
    }

    /// [`chain`](Self::chain) as PEM.
    pub fn chain_pem(&self) -> String {
        pem::encode(self.chain())
    }
}
