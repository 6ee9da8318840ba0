//! The factory's own CA, which signs the devices' client certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use admin::certificates::PEM_BYTES_MAX;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use common::failure::Failure;
use license::device::DeviceId;
use p256::pkcs8::EncodePrivateKey;
use rcgen::{
    Certificate, CertificateParams, CertificateSigningRequestParams, CustomExtension,
    DistinguishedName, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber, SubjectPublicKeyInfo,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, PrivateKeyDer};
use x509_parser::prelude::{
    ASN1Time, FromDer, X509Certificate, X509CertificationRequest, X509Name,
};

const LIFETIME: Duration = Duration::from_hours(7_300 * 24);
/// The line's clock may be ahead of the gateway's.
const BACKDATE: Duration = Duration::from_hours(1);
const EXTENDED_KEY_USAGE: &[u64] = &[2, 5, 29, 37];
/// `SEQUENCE { clientAuth }` in DER. rcgen cannot mark its own extension as critical.
const CLIENT_AUTH: &[u8] = &[0x30, 10, 6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];

/// A local CA under a factory's root CA.
pub struct Authority {
    issuer: rcgen::Issuer<'static, KeyPair>,
    factory: String,
    clock: fn() -> SystemTime,
    pub(super) pem: String,
    pub(super) root_pem: String,
}

/// What a certificate takes from a valid CSR.
pub(super) struct Csr {
    pub(super) id: DeviceId,
    pub(super) subject: DistinguishedName,
    pub(super) key: SubjectPublicKeyInfo,
}

impl Authority {
    /// Reads `factory_ca.pem`, `local-ca.pem` and `local-ca.key` in `dir`.
    ///
    /// # Errors
    /// A file is unreadable, or the certificates signed with them would not verify.
    pub fn read(dir: &Path, clock: fn() -> SystemTime) -> Result<Self, Failure> {
        let roots = Certificates::read(dir.join("factory_ca.pem"))?;
        let local = Certificates::read(dir.join("local-ca.pem"))?;
        let key = read_key(&dir.join("local-ca.key"))?;
        let ca = local.parse()?.remove(0);
        let require = |holds: bool, fault| holds.then_some(()).ok_or_else(|| local.error(fault));

        let may_sign = ca.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()));
        require(ca.is_ca() && may_sign, "may not sign certificates")?;
        let current = ca.validity().is_valid_at(ASN1Time::new(clock().into()));
        require(current, "has expired or is not valid yet; check this machine's clock")?;
        let trusted = roots.parse()?.iter().any(|root| is_issuer(root, &ca));
        require(trusted, "is not signed by factory_ca.pem")?;
        let paired = *ca.public_key().subject_public_key.data == *key.public_key_raw();
        require(paired, "does not belong to local-ca.key")?;
        let factory = factory(ca.subject()).ok_or_else(|| local.error("has no OU"))?.to_owned();

        let unsupported = "has a subject with repeated or unsupported attributes";
        require(pki::is_writable_name(ca.subject()), unsupported)?;
        let issuer = rcgen::Issuer::from_ca_cert_der(&local.der[0], key)
            .map_err(|_| local.error(unsupported))?;
        let authority = Self { issuer, factory, clock, pem: local.pem(), root_pem: roots.pem() };
        // rcgen encodes the issuer's name again, and not always as it was.
        let (probe, _) = authority.sign(DistinguishedName::new(), authority.issuer.key())?;
        let probe = X509Certificate::from_der(probe.der());
        require(probe.is_ok_and(|(_, probe)| is_issuer(&ca, &probe)), unsupported)?;
        Ok(authority)
    }

    /// Checks a CSR's signature and subject.
    pub(super) fn check(&self, pem: &str) -> Result<Csr, String> {
        let unreadable = "it is not a certificate request in PEM";
        let der =
            CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).map_err(|_| unreadable)?;
        let (_, parsed) = X509CertificationRequest::from_der(&der).map_err(|_| unreadable)?;
        let info = parsed.certification_request_info;
        if !pki::is_writable_name(&info.subject) {
            return Err("its subject has an unsupported attribute".into());
        }
        let key = SubjectPublicKeyInfo::from_der(info.subject_pki.raw)
            .map_err(|_| "its key must be P-256, P-384, Ed25519 or RSA")?;
        let verified =
            CertificateSigningRequestParams::from_der(&der).map_err(|error| error.to_string())?;
        // rcgen keeps the last of repeated attributes, and the checks below see the first.
        let subject = verified.params.distinguished_name;
        if subject.iter().count() != info.subject.iter_attributes().count() {
            return Err("its subject repeats an attribute".into());
        }
        if factory(&info.subject) != Some(&self.factory) {
            return Err(format!("its OU must be the factory, {:?}", self.factory));
        }
        let name = info.subject.iter_common_name().find_map(|name| name.as_str().ok());
        let id = super::parse_id(name.ok_or("it has no CN")?)
            .map_err(|error| format!("its CN must be the device's UUID: {error}"))?;
        Ok(Csr { id, subject, key })
    }

    pub(super) fn sign(
        &self,
        subject: DistinguishedName,
        key: &impl PublicKeyData,
    ) -> Result<(Certificate, SerialNumber), Failure> {
        let mut serial = [0x40; 17];
        getrandom::fill(&mut serial[1..]).map_err(Failure::failed)?;
        let serial = SerialNumber::from_slice(&serial);
        let mut usage = CustomExtension::from_oid_content(EXTENDED_KEY_USAGE, CLIENT_AUTH.into());
        usage.set_criticality(true);

        let mut params = CertificateParams::default();
        params.distinguished_name = subject;
        params.serial_number = Some(serial.clone());
        params.not_before = ((self.clock)() - BACKDATE).into();
        params.not_after = params.not_before + LIFETIME;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.custom_extensions = vec![usage];
        params.use_authority_key_identifier_extension = true;
        Ok((params.signed_by(key, &self.issuer).map_err(Failure::failed)?, serial))
    }
}

fn factory<'a>(name: &'a X509Name<'_>) -> Option<&'a str> {
    name.iter_organizational_unit().next()?.as_str().ok()
}

fn is_issuer(ca: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    ca.subject().as_raw() == certificate.issuer().as_raw()
        && certificate.verify_signature(Some(ca.public_key())).is_ok()
}

fn read_key(path: &Path) -> Result<KeyPair, Failure> {
    let pem = input::to_pem(&common::files::read_raw("CA key", path, PEM_BYTES_MAX)?);
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok().and_then(|key| match key {
        // `openssl ecparam` writes this form, which rcgen does not read.
        PrivateKeyDer::Sec1(der) => {
            let key = p256::SecretKey::from_sec1_der(der.secret_sec1_der()).ok()?;
            KeyPair::try_from(key.to_pkcs8_der().ok()?.as_bytes()).ok()
        }
        key => KeyPair::try_from(&key).ok(),
    });
    key.ok_or_else(|| {
        Failure::usage(format!("{} is not an unencrypted P-256 or PKCS#8 key", path.display()))
            .next("convert it with `openssl pkey -in FILE -out NEW`")
    })
}

/// A PEM file with at least one certificate.
pub(super) struct Certificates {
    path: PathBuf,
    der: Vec<CertificateDer<'static>>,
}

impl Certificates {
    pub(super) fn read(path: PathBuf) -> Result<Self, Failure> {
        let pem = input::to_pem(&common::files::read_raw("certificate", &path, PEM_BYTES_MAX)?);
        let der: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let file = Self { path, der: der.unwrap_or_default() };
        if file.der.is_empty() {
            return Err(file.error("is not a certificate in PEM"));
        }
        Ok(file)
    }

    pub(super) fn parse(&self) -> Result<Vec<X509Certificate<'_>>, Failure> {
        let parsed = self.der.iter().map(|der| X509Certificate::from_der(der).map(|(_, it)| it));
        parsed.collect::<Result<_, _>>().map_err(|_| self.error("has a damaged certificate"))
    }

    /// Only the certificates, so that a key in the same file never reaches a device.
    pub(super) fn pem(&self) -> String {
        let block = |der: &CertificateDer<'_>| {
            let lines: String =
                der.chunks(48).map(|it| BASE64_STANDARD.encode(it) + "\n").collect();
            format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
        };
        self.der.iter().map(block).collect()
    }

    pub(super) fn error(&self, fault: &str) -> Failure {
        Failure::usage(format!("{} {fault}", self.path.display()))
    }
}
