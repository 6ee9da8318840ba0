//! What a process shows of itself, as of now: its certificate and key, which
//! are replaced while it runs. Every handshake shows what is current.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::ring;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use crate::credentials::{Ca, CredentialError, Credentials};
use crate::summary::Summary;
use crate::tls::refused;
use crate::trust::Fingerprint;

/// A certificate and its key, in use. Clones share one, so that a new pair is
/// shown by every listener and dialer at once.
#[derive(Clone)]
pub struct Shown(Arc<RwLock<Arc<Pair>>>);

struct Pair {
    key: Arc<CertifiedKey>,
    fingerprint: Fingerprint,
    expires: UnixTime,
    /// Nearest first. Empty only for a public certificate.
    issuers: Vec<Ca>,
}

impl Shown {
    /// Shows this certificate.
    ///
    /// # Errors
    /// [`CredentialError`] if TLS cannot use it.
    pub fn new(credentials: &Credentials) -> Result<Self, CredentialError> {
        Ok(Self(Arc::new(RwLock::new(Arc::new(Pair::of(credentials)?)))))
    }

    /// Shows another certificate from the next handshake on. Whether others
    /// will believe it is [`Credentials::check_by`]'s to say, before.
    ///
    /// # Errors
    /// [`CredentialError`] if TLS cannot use it; then the old one is shown still.
    pub fn show(&self, credentials: &Credentials) -> Result<(), CredentialError> {
        let pair = Arc::new(Pair::of(credentials)?);
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = pair;
        Ok(())
    }

    pub(crate) fn without_issuers(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
        own: &Summary,
    ) -> Result<Self, CredentialError> {
        let signer = ring::sign::any_supported_type(key).map_err(refused)?;
        let pair = Pair {
            key: Arc::new(CertifiedKey::new(chain, signer)),
            fingerprint: own.fingerprint,
            expires: own.expires,
            issuers: Vec::new(),
        };
        Ok(Self(Arc::new(RwLock::new(Arc::new(pair)))))
    }

    /// Presents the certificate of `other` from the next handshake on. Returns whether it differs.
    pub fn replace_with(&self, other: &Self) -> bool {
        let new = other.pair();
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *current, new);
        old.key.cert != current.key.cert
    }

    pub(crate) fn certified_key(&self) -> Arc<CertifiedKey> {
        self.pair().key.clone()
    }

    /// The certificate that is shown.
    pub fn fingerprint(&self) -> Fingerprint {
        self.pair().fingerprint
    }

    /// Whether it is this one that is shown, with these intermediate ones and under this CA.
    pub fn is(&self, credentials: &Credentials) -> bool {
        let pair = self.pair();
        pair.key.cert == credentials.chain() && pair.issuers == credentials.issuers()
    }

    /// Its last second, or that of an intermediate one if sooner.
    pub fn expires(&self) -> UnixTime {
        self.pair().expires
    }

    /// SHA-256 of the CA certificate that it is under.
    pub fn ca(&self) -> [u8; 32] {
        self.pair().issuers[0].digest()
    }

    /// See [`Credentials::issuers`].
    pub fn issuers(&self) -> Vec<Ca> {
        self.pair().issuers.clone()
    }

    fn pair(&self) -> Arc<Pair> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Pair {
    fn of(credentials: &Credentials) -> Result<Self, CredentialError> {
        let signer = ring::sign::any_supported_type(credentials.key()).map_err(refused)?;
        Ok(Self {
            key: Arc::new(CertifiedKey::new(credentials.chain().to_vec(), signer)),
            fingerprint: credentials.fingerprint(),
            expires: credentials.expires_itself()?,
            issuers: credentials.issuers().to_vec(),
        })
    }
}

impl fmt::Debug for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shown({})", self.fingerprint())
    }
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.pair().key.clone())
    }
}

impl ResolvesClientCert for Shown {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.pair().key.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
