//! An operator's client of a node in this process.

use std::sync::Arc;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::{Credential, Target};
use common::failure::Failure;
use node::server::host::Local;
use trine_client::connect::{Connecting, Connector, Stream};
use trine_client::{Client, Endpoint, Options};

/// Connects as the operator `name`, and waits `answer_within` for each answer.
pub async fn connect(
    node: &Local,
    name: &'static str,
    answer_within: Duration,
) -> Result<Connection, Failure> {
    let hosts = vec![Endpoint::new("in-process.invalid", wire::CLIENT_PORT)];
    let options = Options::new(hosts.clone(), Arc::new(InProcess { node: node.clone(), name }));
    // Looking up the login name could ask a directory server.
    let client = Client::connect(options.user(name).answer_within(answer_within)).await;
    // The client is complete, so nothing reads these paths.
    let (ca, credential) = (Default::default(), Credential::TokenFile(Default::default()));
    let target = Target { hosts, nodes: Vec::new(), ca, credential, development: None };
    Ok(Connection { target, client: client.map_err(Failure::failed)? })
}

struct InProcess {
    node: Local,
    name: &'static str,
}

impl Connector for InProcess {
    fn connect<'a>(&'a self, _: &'a Endpoint) -> Connecting<'a> {
        Box::pin(async { Ok(Box::new(self.node.connect(self.name).await?) as Box<dyn Stream>) })
    }
}
