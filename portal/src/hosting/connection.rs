//! The portal's connections to its clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pki::{CredentialError, Credentials, Pem, Shown, Trust};
use tokio::sync::Mutex;
use tokio::time::Instant;
use trine_client::connect::Tls;
use trine_client::{CallError, Client, Endpoint, Operator, Options};

use super::Cluster;
use crate::error::{Error, Result};
use crate::portal::Portal;

/// Outlasts an election.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Connections {
    /// By cluster.
    open: Mutex<BTreeMap<i64, Arc<Connection>>>,
    /// Before this time, a report does not fetch usage again.
    pub(super) usage_pause: Mutex<Option<Instant>>,
}

pub(super) struct Connection {
    client: Client,
    /// The address, certificate and CA that it was made from.
    settings: [String; 3],
    pub credentials: Credentials,
    pub endpoints: Vec<Endpoint>,
}

impl Connection {
    pub(super) fn operator(&self) -> Operator {
        self.client.operator()
    }
}

impl Portal {
    pub(super) async fn connect(&self, cluster: &Cluster) -> Result<Arc<Connection>> {
        let Cluster { certificate, ca, .. } = cluster;
        let address = cluster.operator_address.as_ref().unwrap_or(&cluster.address);
        let settings = [address, certificate, ca].map(String::clone);
        let mut open = self.connections.open.lock().await;
        if let Some(connection) = open.get(&cluster.id).filter(|it| it.settings == settings) {
            return Ok(connection.clone());
        }
        let key = self.signer.decrypt(&cluster.encrypted_key).ok_or(Error::Conflict(
            "The portal's passphrase does not open the operator key. Upload the credentials again."
                .into(),
        ))?;
        let credentials = parse_credentials(ca, certificate, &key).map_err(Error::internal)?;
        let trust = Trust::new(credentials.cas()).map_err(Error::internal)?;
        let shown = Shown::new(&credentials).map_err(Error::internal)?;
        let tls = Tls::new(pki::client_config(&trust, Some(&shown)).map_err(Error::internal)?);
        let endpoints = Endpoint::parse_list(address).map_err(Error::internal)?;
        let options = Options::new(endpoints.clone(), Arc::new(tls)).patience(RETRY_DEADLINE);
        let client = Client::connect(options).await.map_err(Error::internal)?;
        let connection = Arc::new(Connection { client, settings, credentials, endpoints });
        open.insert(cluster.id, connection.clone());
        Ok(connection)
    }

    /// Fails at once for a cluster whose last check has failed.
    pub(crate) async fn operator(&self, cluster: &Cluster) -> Result<Operator> {
        let why = match (&cluster.error, &cluster.refreshed_at) {
            (Some(error), _) => error,
            (None, None) => "The portal has not checked it yet.",
            (None, Some(_)) => return Ok(self.connect(cluster).await?.operator()),
        };
        Err(Error::Conflict(format!("Cluster {}: {why}", cluster.name)))
    }
}

pub(super) fn parse_credentials(
    ca: &str,
    certificate: &str,
    key: &str,
) -> Result<Credentials, CredentialError> {
    Credentials::parse(
        Pem::new("the CA", ca.as_bytes()),
        Pem::new("the certificate", certificate.as_bytes()),
        Pem::new("the key", key.as_bytes()),
    )
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::Conflict(error.to_string())
    }
}

/// For the vendor's staff, who may see the cause of an internal error.
pub(super) fn describe(error: Error) -> String {
    match error {
        Error::Internal(cause) => cause,
        other => other.to_string(),
    }
}
