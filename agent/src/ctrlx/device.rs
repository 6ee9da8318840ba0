//! The device certificate, which signs responses and by default also serves HTTPS.

use std::fmt::Display;
use std::path::Path;

use admin::context::Pair;
use axum::extract::State;
use base64::Engine as _;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use ring::digest::{SHA256, digest};
use rustls::SignatureScheme;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, Signer};
use tokio_rustls::TlsAcceptor;
use web::Tls;

use super::{Problem, Shared};
use crate::Config;

const FILE_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Device {
    certified: CertifiedKey,
    signer: Box<dyn Signer>,
    /// PEM, without the root.
    chain: String,
    pub(super) token_secret: Vec<u8>,
}

pub(super) async fn chain(State(manager): Shared) -> Vec<u8> {
    manager.device.chain.clone().into_bytes()
}

impl Device {
    pub(super) fn open(config: &Config) -> Result<Self, Failure> {
        let pair = config.device.clone().map_or_else(|| generated(config), Ok)?;
        let (certified, key) = read(&pair)?;
        let signer = certified.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
        let signer =
            signer.ok_or_else(|| wrong(&pair.key, "ctrlX signatures need an ECDSA P-256 key"))?;
        let intermediates = certified.cert.iter().skip(1).filter(|der| !is_self_issued(der));
        let chain =
            certified.cert.iter().take(1).chain(intermediates).map(|der| pem(der)).collect();
        let secret = digest(&SHA256, &[b"trine ctrlX token", key.secret_der()].concat());
        Ok(Self { certified, signer, chain, token_secret: secret.as_ref().to_vec() })
    }

    /// The ECDSA P-256/SHA-256 signature, as DER in hex.
    pub(super) fn sign(&self, body: &[u8]) -> Result<String, Problem> {
        self.signer.sign(body).map(hex::encode).map_err(Problem::internal)
    }

    /// TLS 1.2 and 1.3, with `own`, which is reloaded, or else with the device certificate.
    pub(crate) fn acceptor(&self, own: Option<&Pair>) -> Result<TlsAcceptor, Failure> {
        let Some(pair) = own else { return Ok(Tls::from(self.certified.clone()).acceptor()) };
        let tls = Tls::from(read(pair)?.0).reload_from(&pair.cert, &pair.key);
        Ok(tls.map_err(Failure::failed)?.acceptor())
    }
}

fn read(pair: &Pair) -> Result<(CertifiedKey, PrivateKeyDer<'static>), Failure> {
    let text =
        |what, path| files::read_raw(what, path, FILE_BYTES_MAX).map(|bytes| input::to_pem(&bytes));
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(text("certificate", &pair.cert)?.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| wrong(&pair.cert, "it holds no readable PEM certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(text("key", &pair.key)?.as_bytes());
    let key = key.map_err(|_| wrong(&pair.key, "it holds no unencrypted PEM key"))?;
    let certified =
        CertifiedKey::from_der(chain, key.clone_key(), &default_provider()).map_err(|error| {
            wrong(
                &pair.key,
                format!(
                    "it does not work with the first certificate of {}: {error}",
                    pair.cert.display()
                ),
            )
        })?;
    Ok((certified, key))
}

/// The pair in the state directory, created at the first start.
fn generated(config: &Config) -> Result<Pair, Failure> {
    let [root, cert, key] =
        ["device-root.pem", "device.pem", "device.key"].map(|name| config.state_dir.join(name));
    if !key.exists() {
        let mut names = ["localhost", "127.0.0.1", "::1"].map(String::from).to_vec();
        names.extend(whoami::hostname().ok().filter(|name| name.is_ascii()));
        let address = config.https.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
        names.extend(address.map(|ip| ip.to_string()));
        let texts = generate(names).map_err(Failure::failed)?;
        // The key is written last, so an interrupted start begins again.
        let targets = [(&root, Access::Shared), (&cert, Access::Shared), (&key, Access::Secret)];
        for ((path, access), text) in targets.into_iter().zip(texts) {
            files::write("device certificate", path, text.as_bytes(), access, Existing::Replace)?;
        }
    }
    Ok(Pair { cert, key })
}

/// A root, a chain of device and intermediate as on ctrlX, and the device key. The keys of
/// the authorities are discarded.
fn generate(names: Vec<String>) -> Result<[String; 3], rcgen::Error> {
    let params = |name: &str, names: Vec<String>| {
        let is_authority = names.is_empty();
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.use_authority_key_identifier_extension = true;
        if is_authority {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        } else {
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }
        Ok::<_, rcgen::Error>((params, KeyPair::generate()?))
    };
    let (root, root_key) = params("Trine agent root", Vec::new())?;
    let (issuer, issuer_key) = params("Trine agent intermediate", Vec::new())?;
    let (device, key) = params("Trine agent device", names)?;
    let root_pem = root.self_signed(&root_key)?.pem();
    let issuer_pem = issuer.signed_by(&issuer_key, &Issuer::new(root, root_key))?.pem();
    let device_pem = device.signed_by(&key, &Issuer::new(issuer, issuer_key))?.pem();
    Ok([root_pem, device_pem + &issuer_pem, key.serialize_pem()])
}

fn is_self_issued(der: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(der)
        .is_ok_and(|(_, parsed)| parsed.subject() == parsed.issuer())
}

fn pem(der: &[u8]) -> String {
    let line = |bytes| base64::engine::general_purpose::STANDARD.encode(bytes) + "\n";
    let lines: String = der.chunks(48).map(line).collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

fn wrong(path: &Path, why: impl Display) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()))
}
