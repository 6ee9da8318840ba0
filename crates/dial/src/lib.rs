//! Connects to a name that may have several addresses, some of them silent, and notices when
//! the far end of a connection has gone without a word.
//!
//! A host with a broken IPv6 path, or one of several that has lost its power, answers
//! nothing: whoever waits for it alone uses up all the time there is.
#![forbid(unsafe_code)]

pub mod probe;
mod resolver;

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

pub use resolver::Resolver;

/// When the next address is tried beside one that has not answered (RFC 8305, 5: the
/// connection attempt delay).
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// How long the far end may leave bytes unacknowledged, or probes unanswered.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// No delay for small messages; a far end that is gone, or takes nothing in any more, is
/// noticed within half a minute, whether the connection is quiet or in the midst of sending.
///
/// # Errors
/// The connection has ended already.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let probes = Duration::from_secs(5);
    let keepalive = TcpKeepalive::new().with_time(SILENCE_MAX / 2).with_interval(probes);
    // Wine and older Windows versions reject a probe count. Windows then sends ten probes.
    #[cfg(not(windows))]
    let keepalive = keepalive.with_retries(3);
    socket.set_tcp_keepalive(&keepalive)?;
    // Keepalive waits while data is in flight, and retransmission alone gives
    // up only after a quarter of an hour.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    Ok(())
}

/// Opens a [tuned](tune) connection from `source`, or from an address of the system's choice.
///
/// # Errors
/// `source` is not an address of this machine, or connecting failed.
pub async fn connect_from(source: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        // A port chosen by `bind` is reserved for all destinations, also through TIME_WAIT.
        // One chosen by `connect` is not, so a reconnect storm does not use them up.
        // Connecting works without the option.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::socket::setsockopt(
            &socket,
            nix::sys::socket::sockopt::IpBindAddressNoPort,
            &true,
        );
        socket.bind(SocketAddr::new(source, 0)).map_err(|error| {
            let why = format!("connections to {to} cannot come from {source}: {error}");
            io::Error::new(error.kind(), why)
        })?;
    }
    let stream = socket.connect(to).await?;
    tune(&stream)?;
    Ok(stream)
}

/// Where a listener, which may be on all addresses, is reached from its own host.
pub fn from_own_host(mut listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        listener.set_ip(match listener.ip() {
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    listener
}

/// Dials these addresses in their order, each when the last has failed or has not answered
/// for a quarter of a second, and returns the first connection.
///
/// # Errors
/// What the last that failed said; or that there is no address.
pub async fn first<S, F>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    dial: impl Fn(SocketAddr) -> F,
) -> io::Result<S>
where
    F: Future<Output = io::Result<S>>,
{
    let mut dialing = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in addresses {
        dialing.push(dial(address));
        match timeout(NEXT_AFTER, dialing.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(ended) = dialing.next().await {
        match ended {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::time::Instant;

    use super::*;

    fn hosts<const N: usize>() -> [SocketAddr; N] {
        std::array::from_fn(|place| (Ipv4Addr::new(192, 0, 2, place as u8), 1).into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_does_not_keep_the_next_from_its_turn() {
        let [silent, good] = hosts();
        let dial = |address| async move {
            if address == silent { std::future::pending().await } else { Ok(address) }
        };
        let began = Instant::now();
        assert_eq!(first([silent, good], dial).await.expect("one answers"), good);
        assert_eq!(began.elapsed(), NEXT_AFTER);
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_is_slow_is_not_given_up_for_the_next() {
        let [slow, silent] = hosts();
        let dial = |address| async move {
            if address == silent {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(2 * NEXT_AFTER).await;
            Ok(address)
        };
        assert_eq!(first([slow, silent], dial).await.expect("one answers"), slow);
    }

    #[tokio::test(start_paused = true)]
    async fn who_refuses_is_followed_by_the_next_at_once() {
        let [refuses, good] = hosts();
        let dial = |address| async move {
            if address == refuses { Err(io::ErrorKind::ConnectionRefused.into()) } else { Ok(()) }
        };
        let began = Instant::now();
        first([refuses, good], dial).await.expect("one answers");
        assert_eq!(began.elapsed(), Duration::ZERO);
        let refused = first([refuses], dial).await.expect_err("nobody else");
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let nobody = first([], dial).await.expect_err("nobody at all");
        assert_eq!(nobody.kind(), io::ErrorKind::NotFound);
    }
}
