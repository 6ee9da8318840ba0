//! Clients with a loopback address each, so that a node's limit per address does not apply.

use std::net::Ipv4Addr;
use std::sync::Arc;

use admin::context::{Credential, Target};
use common::failure::Failure;
use common::files;
use pki::{Credentials, Pem, Shown, Trust};
use server::open_files::{self, Budget};
use trine_client::connect::Tls;
use trine_client::{Endpoint, Options};

/// The balancers use addresses below this one.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

pub(super) struct Workstations {
    hosts: Vec<Endpoint>,
    /// Makes a connector; all share one TLS configuration.
    tls: Box<dyn Fn() -> Tls>,
    /// One for each workstation, or none.
    tokens: Vec<String>,
}

impl Workstations {
    /// For a cluster on loopback that admits `target`'s certificate.
    pub(super) fn new(target: &Target) -> Result<Self, Failure> {
        Self::with_tokens(target, Vec::new())
    }

    /// With any `tokens`, each workstation shows its own instead of the certificate.
    pub(super) fn with_tokens(target: &Target, tokens: Vec<String>) -> Result<Self, Failure> {
        let Credential::Certificate(pair) = &target.credential else {
            return Err(Failure::failed("the benchmark's cluster has no client certificate"));
        };
        let read = |path| files::read("credential", path, 1 << 20);
        let (ca, cert, key) = (read(&target.ca)?, read(&pair.cert)?, read(&pair.key)?);
        let configure = || {
            let (ca, cert) = (Pem::new("ca", &ca), Pem::new("cert", &cert));
            let own = Credentials::parse(ca, cert, Pem::new("key", &key))?;
            let shown = Shown::new(&own)?;
            pki::client_config(&Trust::new(own.cas())?, tokens.is_empty().then_some(&shown))
        };
        let config = configure().map_err(Failure::failed)?;
        let tls = Box::new(move || Tls::new(config.clone()));
        Ok(Self { hosts: target.hosts.clone(), tls, tokens })
    }

    pub(super) fn options(&self, number: u32) -> Options {
        let source = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number);
        let options =
            Options::new(self.hosts.clone(), Arc::new((self.tls)().source(source.into())));
        match self.tokens.get(number as usize) {
            Some(token) => options.token(token).expect("the benchmark's tokens are valid"),
            None => options,
        }
    }
}

/// Fails unless this process, and a node that it starts, can hold so many connections.
pub(super) fn require_open_files(connections: u32) -> Result<(), Failure> {
    let (limit, needed) = (open_files::raise_limit(), Budget::NODE.files_for(connections.into()));
    if Budget::NODE.connections_under(limit) < connections.into() {
        return Err(Failure::usage(format!(
            "{connections} connections need {needed} open files, and the limit is {limit}"
        ))
        .next("use fewer clients or connections, or raise the hard limit (ulimit -Hn)"));
    }
    Ok(())
}
