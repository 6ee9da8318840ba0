//! Operator access to a node from within its own process, which needs no key.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use ledger::Ledger;
use pki::{Identity, Role};
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::net::identity::Peer;
use crate::net::listener::{Connection, Incoming};
use crate::server::inspect::Window;

const BUFFER_BYTES: usize = 256 << 10;

/// A handle to the node that it is passed to. Clones refer to the same node.
#[derive(Clone, Default)]
pub struct Local {
    clients: Arc<OnceLock<mpsc::Sender<Connection>>>,
    window: Arc<OnceLock<Window>>,
}

impl Local {
    /// Returns a listener with this handle's connections, and those of `other`.
    pub(super) fn listener(&self, other: Box<dyn Incoming>) -> Box<dyn Incoming> {
        let (sender, own) = mpsc::channel(1);
        drop(self.clients.set(sender));
        Box::new(Merged { own, other })
    }

    /// Returns a callback for [`World::onlooker`](crate::server::node::World::onlooker).
    pub(super) fn onlooker(&self) -> Box<dyn FnOnce(Window) + Send> {
        let first = self.window.clone();
        Box::new(move |window| drop(first.set(window)))
    }

    /// Opens a connection as the operator `name`.
    ///
    /// # Errors
    /// The node does not run.
    pub async fn connect(&self, name: &str) -> io::Result<DuplexStream> {
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let identity = Identity::new(Role::Operator, name).ok();
        let peer = Peer { address: Ipv4Addr::LOCALHOST.into(), identity, certificate: None };
        let clients = self.clients.get().ok_or(io::ErrorKind::ConnectionRefused)?;
        let sent = clients.send(Connection::new(theirs, peer)).await;
        sent.map(|()| ours).map_err(|_| io::ErrorKind::ConnectionRefused.into())
    }

    /// Returns whether the node considers itself the leader.
    pub fn leads(&self) -> bool {
        self.window.get().is_some_and(|window| window.standing().leads)
    }

    /// Reads the node's ledger, once the node is up.
    pub fn look<T>(&self, look: impl FnOnce(&Ledger) -> T) -> Option<T> {
        Some(self.window.get()?.view().look(look))
    }
}

struct Merged {
    own: mpsc::Receiver<Connection>,
    other: Box<dyn Incoming>,
}

impl Incoming for Merged {
    fn listen(&mut self) -> io::Result<()> {
        self.other.listen()
    }

    fn runtime(&self) -> Handle {
        self.other.runtime()
    }

    fn accept(&mut self) -> BoxFuture<'_, Connection> {
        Box::pin(async {
            tokio::select! {
                Some(connection) = self.own.recv() => connection,
                connection = self.other.accept() => connection,
            }
        })
    }
}
