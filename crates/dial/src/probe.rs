//! Tests a client port by its service: the listener must accept a connection and answer on it.
//!
//! A probe needs no TLS handshake, so the limits for clients do not delay it. Any reaction of the
//! listener passes. A node at its connection limit closes the connection.

use std::io;
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

/// Its first byte begins neither TLS nor a PROXY header.
pub const REQUEST: &[u8] = b"\0trine-probe\r\n\r\n";

/// From the start of one probe of a port to the start of the next.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// A port that has not answered after this time has failed the probe.
pub const TIMEOUT: Duration = Duration::from_millis(1_500);

/// A probe opens further connections while it has no answer, so a lost packet does not fail it.
const ATTEMPTS: u32 = 4;

/// Probes the port to which `connect` leads.
///
/// # Errors
/// Why the last attempt failed, or that none was answered in time.
pub async fn send<S, F>(connect: impl Fn() -> F) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = io::Result<S>>,
{
    let connect = &connect;
    let attempt = |number| async move {
        if number > 0 {
            sleep(super::NEXT_AFTER * number).await;
        }
        let mut stream = connect().await?;
        let reaction = async {
            stream.write_all(REQUEST).await?;
            stream.read(&mut [0]).await
        };
        drop(reaction.await);
        Ok(())
    };
    let attempts = select_ok((0..ATTEMPTS).map(|number| Box::pin(attempt(number))));
    match timeout(TIMEOUT, attempts).await {
        Ok(first) => first.map(drop),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")),
    }
}

/// Whether the first bytes of a connection begin a probe.
pub fn begins(bytes: &[u8]) -> bool {
    bytes.first() == REQUEST.first()
}

/// Answers a probe. A prober that has gone is no error.
pub async fn answer(stream: &mut (impl AsyncWrite + Unpin)) {
    drop(stream.write_all(b"\n").await);
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use tokio::io::duplex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_port_fails_if_it_refuses_drops_or_stays_silent() {
        let refused = send(async || Err::<tokio::io::Empty, _>(io::ErrorKind::NotFound.into()));
        assert_eq!(refused.await.unwrap_err().kind(), io::ErrorKind::NotFound);
        let dropped = send(std::future::pending::<io::Result<tokio::io::Empty>>);
        assert_eq!(dropped.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let accepted = RefCell::new(Vec::new());
        let silent = send(async || {
            let (near, far) = duplex(64);
            accepted.borrow_mut().push(far);
            Ok(near)
        });
        assert_eq!(silent.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_connection_does_not_fail_a_port_that_closes_the_next() {
        let attempts = Cell::new(0);
        let probed = send(async || {
            if attempts.replace(attempts.get() + 1) == 0 {
                std::future::pending::<()>().await;
            }
            Ok(duplex(64).0)
        });
        probed.await.unwrap();
        assert_eq!(attempts.get(), 2);
    }
}
