//! The listener of the health port. It limits connections, but has no TLS or authentication.
//!
//! Cloud balancers send a PROXY header with their checks. It is ignored, so anyone may send it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Connection, Incoming, Slots, proxy};
use crate::net::identity::Peer;
use crate::net::listener::tcp::LateListener;

/// A plain TCP listener whose connections have no identity.
#[derive(Debug)]
pub struct PlainIncoming {
    listener: LateListener,
    slots: Slots,
    header_timeout: Duration,
    /// Connections that wait for their first bytes.
    pending: JoinSet<Option<Connection>>,
}

impl PlainIncoming {
    /// Accepts connections from `listener` within the limits of `slots`.
    pub fn new(listener: LateListener, slots: Slots) -> Self {
        Self { listener, slots, header_timeout: Duration::from_secs(5), pending: JoinSet::new() }
    }

    /// Sets the timeout for the first bytes, or for a whole PROXY header.
    pub(crate) fn header_timeout(self, header_timeout: Duration) -> Self {
        Self { header_timeout, ..self }
    }

    fn admit(&mut self, mut stream: TcpStream, from: SocketAddr) {
        let address = from.ip().to_canonical();
        let Some(mut slot) = self.slots.take() else { return };
        if !slot.count_address(address) {
            return self.slots.refused("address_limit");
        }
        let ready = timeout(self.header_timeout, async move {
            if proxy::header_follows(&stream).await && !proxy::skip_header(&mut stream).await {
                slot.refused("proxy_header");
                return None;
            }
            let peer = Peer { address, identity: None, certificate: None };
            Some(Connection::counted(stream, peer, slot))
        });
        self.pending.spawn(async { ready.await.ok().flatten() });
    }
}

impl Incoming for PlainIncoming {
    fn listen(&mut self) -> io::Result<()> {
        self.listener.listen().map(drop)
    }

    fn accept(&mut self) -> BoxFuture<'_, Connection> {
        Box::pin(async {
            loop {
                tokio::select! {
                    Some(ready) = self.pending.join_next() => {
                        if let Ok(Some(connection)) = ready {
                            return connection;
                        }
                    }
                    (stream, from) = self.listener.accept() => self.admit(stream, from),
                }
            }
        })
    }
}
