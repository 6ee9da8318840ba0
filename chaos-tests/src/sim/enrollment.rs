//! Enrollment of simulated nodes, with one fixed cluster CA for all simulations.
//!
//! To enroll a node, the CA certifies its container, the node's secret identity file.
//!
//! The CA's key is a public test key. Ed25519 signatures are deterministic, so equal seeds
//! produce equal certificates.

use std::time::Duration;

use enrollment::Enrolled;
use license::container::Container;
use pki::{Authority, ContainerSubject, Pem, UnixTime, Validity};

use super::EPOCH;

const KEY: &str = "\
-----BEGIN PRIVATE KEY-----\n\
MC4CAQAwBQYDK2VwBCIEIGZvciBzaW11bGF0ZWQgd29ybGRzIG9ubHk6IG5vIENB\n\
-----END PRIVATE KEY-----\n\
";

const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----\n\
MIIBlDCCAUagAwIBAgIUIgAeEXqYL/+oOCPem5G4OUy7YmgwBQYDK2VwMDUxDjAM\n\
BgNVBAoMBVRyaW5lMSMwIQYDVQQDDBp0aGUgQ0Egb2Ygc2ltdWxhdGVkIHdvcmxk\n\
czAgFw0yNjExMjExMjAyMzlaGA8yMTI2MTAyODEyMDIzOVowNTEOMAwGA1UECgwF\n\
VHJpbmUxIzAhBgNVBAMMGnRoZSBDQSBvZiBzaW11bGF0ZWQgd29ybGRzMCowBQYD\n\
K2VwAyEAcAU7ahvGrDcemuo+yGUiseCQEMrdSeZPlos8qLF78vOjZjBkMB0GA1Ud\n\
DgQWBBRa7x/FIMnPql4bIYB/Mu7gq13acDAfBgNVHSMEGDAWgBRa7x/FIMnPql4b\n\
IYB/Mu7gq13acDASBgNVHRMBAf8ECDAGAQH/AgEAMA4GA1UdDwEB/wQEAwIBBjAF\n\
BgMrZXADQQAA+wFHZlobyMacDFHTpRGq6iOPkQ8oT7qrymUS4iJpZ1YV7qrxZltR\n\
XkGXP8mtQrKBwXaWq615Sqizro0HnmgI\n\
-----END CERTIFICATE-----\n\
";

/// The validity of a container's certificate, which is longer than any run.
const VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Returns the cluster CA.
pub(crate) fn authority() -> Authority {
    let pem = |name, text: &'static str| Pem::new(name, text.as_bytes());
    Authority::from_pem(pem("the CA", CERTIFICATE), pem("its key", KEY))
        .expect("the key matches the certificate")
}

/// Returns the enrollment certificate chain for the container of `node`.
pub(crate) fn certify(container: &Container, node: u64) -> Vec<Vec<u8>> {
    let identity = container.identity();
    let (serial, key) = (identity.serial().to_string(), identity.key().to_spki_der());
    let subject = ContainerSubject { node, serial: &serial, key: &key };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(EPOCH));
    let chain = authority().certify_container(&subject, Validity::starting(now, VALIDITY));
    let chain = chain.expect("a P-256 key is certified");
    pki::container_chain(Pem::new("the chain", chain.as_bytes())).expect("a chain in PEM")
}

/// An enrollment certificate chain that is never renewed.
pub(crate) struct Chain(pub(crate) Vec<Vec<u8>>);

impl Enrolled for Chain {
    fn chain(&self) -> Result<Vec<Vec<u8>>, String> {
        Ok(self.0.clone())
    }
}
