//! Listeners, which yield each connection as a stream and the identity of its peer.
//!
//! [`TlsIncoming`] serves the client and peer ports. It enforces connection limits, and reads a
//! balancer's PROXY header and runs the TLS handshake within a deadline. [`PlainIncoming`] serves
//! the health port. The simulator has its own implementation of [`Incoming`].

mod announced;
mod handshakes;
mod plain;
mod slots;
mod tcp;
mod threads;
mod tls;

use std::io;

pub use announced::Announced;
use futures_util::future::BoxFuture;
use ledger::command::Route;
pub use plain::PlainIncoming;
pub use proxy_protocol as proxy;
pub use slots::Slots;
pub(crate) use slots::{Slot, address_key, waiting_max};
pub use tcp::LateListener;
pub(crate) use threads::ClientThreads;
pub use tls::{Door, TlsIncoming};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;

use crate::net::identity::{FromProxy, Peer};

/// The byte stream of a connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// A source of connections.
pub trait Incoming: Send {
    /// Starts listening. Until then, connections are refused.
    ///
    /// # Errors
    /// Another process already listens on the address.
    fn listen(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the runtime on which the connections are served.
    fn runtime(&self) -> Handle {
        Handle::current()
    }

    /// Returns the next connection. Must be cancel-safe, because callers use it in `select!`.
    fn accept(&mut self) -> BoxFuture<'_, Connection>;
}

/// An accepted connection.
pub struct Connection {
    /// The byte stream, after any PROXY header and TLS handshake.
    pub stream: Box<dyn Stream>,
    /// The address and identity of the remote end.
    pub peer: Peer,
    pub(crate) from_proxy: Option<FromProxy>,
    pub(crate) route: Route,
    /// Counts the connection against the limits until it is dropped.
    slot: Option<Slot>,
}

impl Connection {
    /// Creates a connection that counts against no limit, such as a simulated or in-process one.
    pub fn new(stream: impl Stream, peer: Peer) -> Self {
        Self { stream: Box::new(stream), peer, from_proxy: None, route: Route::Usual, slot: None }
    }

    fn counted(stream: impl Stream, peer: Peer, slot: Slot) -> Self {
        Self {
            stream: Box::new(stream),
            peer,
            from_proxy: None,
            route: Route::Usual,
            slot: Some(slot),
        }
    }

    /// Returns the stream, the peer and the slot. Keep the slot until the stream ends.
    pub(crate) fn into_parts(self) -> (Box<dyn Stream>, Peer, Option<Slot>) {
        (self.stream, self.peer, self.slot)
    }
}
