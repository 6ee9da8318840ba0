//! Connections that reach a node from within its own process.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, PoisonError, RwLock};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::net::identity::Peer;
use crate::net::listener::{Connection, Incoming, Stream};
use crate::peer::pool::{Dial, Dialing};

/// Connections that a node has yet to accept.
const BACKLOG: usize = 64;
/// Bytes in flight in each direction between two nodes.
const BUFFER_BYTES: usize = 256 << 10;

/// The sender of connections to one listener of one node.
pub(super) type Queue = mpsc::Sender<Connection>;

/// The listener behind a [`Queue`].
pub(super) struct Queued(mpsc::Receiver<Connection>, Handle);

/// Creates a queue and its listener, whose connections are served on `runtime`.
pub(super) fn queue(runtime: Handle) -> (Queue, Queued) {
    let (sender, receiver) = mpsc::channel(BACKLOG);
    (sender, Queued(receiver, runtime))
}

impl Incoming for Queued {
    fn runtime(&self) -> Handle {
        self.1.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, Connection> {
        Box::pin(async {
            match self.0.recv().await {
                Some(connection) => connection,
                None => std::future::pending().await,
            }
        })
    }
}

/// The peer listeners of the nodes in this process.
#[derive(Clone, Default)]
pub(super) struct Router(Arc<RwLock<BTreeMap<u64, Queue>>>);

impl Router {
    pub(super) fn add(&self, node: u64, listener: Queue) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(node, listener);
    }

    /// Returns the dialer for node `own`. It uses `remote` for nodes on other hosts.
    pub(super) fn dial_from(&self, own: u64, remote: Arc<dyn Dial>) -> Arc<dyn Dial> {
        Arc::new(Dialer { own, router: self.clone(), remote })
    }
}

struct Dialer {
    own: u64,
    router: Router,
    remote: Arc<dyn Dial>,
}

impl Dial for Dialer {
    fn dial(&self, id: u64, address: &str) -> Dialing {
        let listener =
            self.router.0.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned();
        let Some(listener) = listener else { return self.remote.dial(id, address) };
        let identity = pki::Identity::node(self.own).ok();
        Box::pin(async move {
            let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
            let peer = Peer { address: Ipv4Addr::LOCALHOST.into(), identity, certificate: None };
            let sent = listener.send(Connection::new(theirs, peer)).await;
            sent.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(ours) as Box<dyn Stream>)
        })
    }
}
