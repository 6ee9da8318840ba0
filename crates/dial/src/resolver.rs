//! The addresses that hosts had when their names were last looked up.
//!
//! A name server that is slow or away must not keep anybody from a host that has not moved.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a host whose addresses are known waits for the name server. One that is well
/// answers sooner, even if it must ask another.
const ANSWERS_WITHIN: Duration = Duration::from_millis(200);

/// What the name server says, once; shared by all who wait for it.
type Answer = Shared<BoxFuture<'static, Result<Arc<[IpAddr]>, Arc<io::Error>>>>;

/// Looks names up, and remembers the last addresses of each.
pub struct Resolver {
    hosts: Mutex<BTreeMap<String, Host>>,
    ask: Box<dyn Fn(String) -> Answer + Send + Sync>,
}

struct Host {
    last: Option<Arc<[IpAddr]>>,
    asked: Answer,
}

impl Default for Resolver {
    /// As the system looks them up.
    fn default() -> Self {
        Self::asking(|host| {
            let found = (host, 0).to_socket_addrs()?;
            Ok(found.map(|address| address.ip()).collect())
        })
    }
}

impl Resolver {
    /// `ask` may take its time.
    fn asking(ask: impl Fn(&str) -> io::Result<Arc<[IpAddr]>> + Send + Sync + 'static) -> Self {
        let ask = Arc::new(ask);
        let ask = move |host: String| {
            let ask = Arc::clone(&ask);
            // It goes on when nobody waits any more, for the next who asks, and needs no
            // runtime that is driven.
            let answer = tokio::task::spawn_blocking(move || ask(&host));
            let answer = answer.map(|answer| answer.map_err(io::Error::other).flatten());
            answer.map(|answer| answer.map_err(Arc::new)).boxed().shared()
        };
        Self { hosts: Mutex::default(), ask: Box::new(ask) }
    }

    /// The addresses of `host`: those it has now, or had before if that cannot be found out
    /// soon.
    ///
    /// # Errors
    /// The name was never known.
    pub async fn addresses(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let (last, asked) = self.look_up(host);
        let found = match last {
            None => asked.await.map_err(|why| io::Error::new(why.kind(), why.to_string()))?,
            Some(last) => {
                timeout(ANSWERS_WITHIN, asked).await.ok().and_then(Result::ok).unwrap_or(last)
            }
        };
        Ok(found.iter().map(|address| SocketAddr::new(*address, port)).collect())
    }

    /// Connects to `host` by TCP. Deadlines are the caller's.
    ///
    /// # Errors
    /// The name was never known, or none of its addresses takes a connection.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let addresses = self.addresses(host, port).await?;
        crate::first(addresses, |to| crate::connect_from(None, to)).await
    }

    /// The last addresses of `host`, and what is being found out.
    fn look_up(&self, host: &str) -> (Option<Arc<[IpAddr]>>, Answer) {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(known) = hosts.get_mut(host) else {
            let asked = (self.ask)(host.to_owned());
            hosts.insert(host.to_owned(), Host { last: None, asked: asked.clone() });
            return (None, asked);
        };
        if let Some(answer) = known.asked.peek() {
            known.last = answer.as_ref().ok().cloned().or(known.last.take());
            known.asked = (self.ask)(host.to_owned());
        }
        (known.last.clone(), known.asked.clone())
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    const FIRST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const SECOND: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    /// Finds [`FIRST`] at once, then fails, and then finds [`SECOND`] when it is let.
    #[tokio::test]
    async fn a_host_is_found_while_the_name_server_is_slow_or_away() {
        let (answer, let_answer) = mpsc::channel::<()>();
        let (asked, let_answer) = (AtomicUsize::new(0), Mutex::new(let_answer));
        let resolver = Resolver::asking(move |_| match asked.fetch_add(1, Ordering::Relaxed) {
            0 => Ok([FIRST].into()),
            1 => Err(io::Error::other("no name server")),
            _ => {
                let _is_let = let_answer.lock().expect("one asks at a time").recv();
                Ok([SECOND].into())
            }
        });
        let found = async || resolver.addresses("db", 7).await.expect("an address")[0].ip();
        assert_eq!(found().await, FIRST);
        assert_eq!(found().await, FIRST, "it is away");
        assert_eq!(found().await, FIRST, "it is slow");
        // What it says in the end is what counts.
        drop(answer);
        assert_eq!(found().await, SECOND);
    }

    #[tokio::test]
    async fn an_address_needs_no_name_server() {
        let resolver = Resolver::asking(|_| Err(io::Error::other("no name server")));
        let found = resolver.addresses("192.0.2.1", 7).await.expect("it is one");
        assert_eq!(found, [SocketAddr::new(FIRST, 7)]);
        assert!(resolver.addresses("db", 7).await.is_err(), "it was never known");
    }
}
