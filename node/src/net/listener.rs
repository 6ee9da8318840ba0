//! Where connections come from: each is a stream and who is at its other end.
//!
//! [`TlsIncoming`] is the door of production: it counts connections, reads the
//! PROXY header of the balancers and runs the TLS handshake, all within a
//! deadline. [`PlainIncoming`] is the health listener's. The simulator brings
//! its own.

mod announced;
mod handshakes;
mod plain;
mod slots;
mod tcp;
mod threads;
mod tls;

use std::future::Future;
use std::io;

pub use announced::Announced;
pub use plain::PlainIncoming;
pub use proxy_protocol as proxy;
pub use slots::Slots;
pub(crate) use slots::{Slot, station};
pub use tcp::LateListener;
pub(crate) use threads::ClientThreads;
pub use tls::{Door, TlsIncoming};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;

use crate::net::identity::{FromProxy, Peer};

/// A source of connections.
pub trait Incoming: Send {
    /// What carries the bytes.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// From now on whoever comes is taken in, and is refused before.
    ///
    /// # Errors
    /// Somebody else is there now.
    fn listen(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Where its connections are served.
    #[doc(hidden)]
    fn runtime(&self) -> Handle {
        Handle::current()
    }

    /// The next connection. Must be cancel-safe: the caller drops it to look at
    /// something else, and nothing may be lost by that.
    fn accept(&mut self) -> impl Future<Output = Connection<Self::Stream>> + Send;
}

/// One connection that was let in.
#[derive(Debug)]
pub struct Connection<S> {
    /// Its bytes.
    pub stream: S,
    /// Its other end.
    pub peer: Peer,
    pub(crate) from_proxy: Option<FromProxy>,
    /// Its place under the limits, given back when it is dropped.
    slot: Option<Slot>,
}

impl<S> Connection<S> {
    /// A connection that no limit counts, as the simulator hands them in.
    pub fn new(stream: S, peer: Peer) -> Self {
        Self { stream, peer, from_proxy: None, slot: None }
    }

    fn counted(stream: S, peer: Peer, slot: Slot) -> Self {
        Self { stream, peer, from_proxy: None, slot: Some(slot) }
    }

    /// The same connection over a wrapper of its stream.
    pub(crate) fn map<T>(self, wrap: impl FnOnce(S) -> T) -> Connection<T> {
        Connection {
            stream: wrap(self.stream),
            peer: self.peer,
            from_proxy: self.from_proxy,
            slot: self.slot,
        }
    }

    /// The parts: stream, other end, and what to keep until the stream ends.
    pub(crate) fn into_parts(self) -> (S, Peer, Option<Slot>) {
        (self.stream, self.peer, self.slot)
    }
}
