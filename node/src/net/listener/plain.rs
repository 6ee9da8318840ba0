//! The health listener's door: a count, no TLS, no identity.

use std::io;

use tokio::net::TcpStream;

use super::{Connection, Incoming, Slots};
use crate::net::identity::Peer;
use crate::net::listener::tcp::LateListener;

/// A bound socket whose callers are nobody in particular.
#[derive(Debug)]
pub struct PlainIncoming {
    listener: LateListener,
    slots: Slots,
}

impl PlainIncoming {
    /// Lets in whoever connects to `listener`, while there is room.
    pub fn new(listener: LateListener, slots: Slots) -> Self {
        Self { listener, slots }
    }
}

impl Incoming for PlainIncoming {
    type Stream = TcpStream;

    fn listen(&mut self) -> io::Result<()> {
        self.listener.listen().map(drop)
    }

    async fn accept(&mut self) -> Connection<TcpStream> {
        loop {
            let (stream, from) = self.listener.accept().await;
            let address = from.ip().to_canonical();
            let Some(mut slot) = self.slots.take() else { continue };
            if slot.count_address(address) {
                return Connection::counted(
                    stream,
                    Peer { address, identity: None, certificate: None },
                    slot,
                );
            }
            self.slots.refused("address_limit");
        }
    }
}
