//! Limits failed attempts by client address or by account.

use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::http::HeaderMap;
use ipnet::IpNet;
use tokio::time::Instant;

use crate::error::{Error, Result};

const BURST: u64 = 10;
const INTERVAL_SECONDS: u64 = 30;
const BUCKETS: usize = 1 << 16;

/// Leaky buckets that only failures fill. Keys are hashed into a fixed table, so a flood of
/// keys neither uses memory nor evicts a full bucket.
pub(crate) struct Limiter {
    started: Instant,
    hasher: RandomState,
    /// When each bucket is empty again, in seconds since `started`.
    buckets: Vec<AtomicU64>,
}

impl Default for Limiter {
    fn default() -> Self {
        let buckets = (0..BUCKETS).map(|_| AtomicU64::new(0)).collect();
        Self { started: Instant::now(), hasher: RandomState::new(), buckets }
    }
}

impl Limiter {
    pub(crate) fn check(&self, key: impl Hash) -> Result<()> {
        let allowed = self.started.elapsed().as_secs() + (BURST - 1) * INTERVAL_SECONDS;
        match self.bucket(key).load(Relaxed).saturating_sub(allowed) {
            0 => Ok(()),
            seconds => Err(Error::RateLimited { seconds }),
        }
    }

    pub(crate) fn fail(&self, key: impl Hash) {
        let bucket = self.bucket(key);
        bucket.fetch_max(self.started.elapsed().as_secs(), Relaxed);
        bucket.fetch_add(INTERVAL_SECONDS, Relaxed);
    }

    fn bucket(&self, key: impl Hash) -> &AtomicU64 {
        &self.buckets[self.hasher.hash_one(key) as usize % BUCKETS]
    }
}

/// The address that a request came from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client(pub IpAddr);

impl Client {
    /// The nearest hop that is not a trusted proxy. That hop could forge all earlier ones.
    pub(crate) fn behind(proxies: &[IpNet], peer: IpAddr, headers: &HeaderMap) -> Self {
        let lines = headers.get_all("x-forwarded-for").iter();
        let hops = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).rev();
        let mut hops = hops.map_while(|hop| address(str::from_utf8(hop).ok()?.trim()));
        let mut client = peer.to_canonical();
        while proxies.iter().any(|proxy| proxy.contains(&client))
            && let Some(hop) = hops.next()
        {
            client = IpAddr::to_canonical(&hop);
        }
        Self(client)
    }

    /// An IPv6 host can use any address of its /64.
    pub(crate) fn network(self) -> IpAddr {
        match self.0 {
            IpAddr::V4(_) => self.0,
            IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        }
    }
}

/// Some proxies, such as Azure Application Gateway, add the client's port.
fn address(hop: &str) -> Option<IpAddr> {
    let parse = |host: &str| host.trim_matches(['[', ']']).parse().ok();
    parse(hop).or_else(|| {
        let (host, port) = hop.rsplit_once(':')?;
        port.parse::<u16>().ok().and(parse(host))
    })
}

impl Hash for Client {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.network().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_network_gets_a_burst_and_then_one_attempt_per_interval() {
        let mut limiter = Limiter::default();
        let attempts = |limiter: &Limiter| {
            let clients = (0..99).map(|host| Client([0xfd00, 0, 0, 0, 0, 0, 0, host].into()));
            clients.filter(|it| limiter.check(it).is_ok()).inspect(|it| limiter.fail(it)).count()
        };
        assert_eq!(attempts(&limiter), 10);
        limiter.started -= Duration::from_secs(INTERVAL_SECONDS);
        assert_eq!(attempts(&limiter), 1);
    }

    #[test]
    fn a_forwarded_address_may_have_a_port() {
        for (hop, client) in [
            ("192.0.2.1:50123", "192.0.2.1"),
            ("192.0.2.1:1, 10.0.0.2:443", "192.0.2.1"),
            ("[2001:db8::1]:50123", "2001:db8::1"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("2001:db8::1:50123", "2001:db8::1"),
            ("2001:db8::1", "2001:db8::1"),
            ("192.0.2.1:http", "10.0.0.1"),
            ("192.0.2.1, unknown", "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            headers.append("x-forwarded-for", hop.parse().unwrap());
            let proxies = ["10.0.0.0/24".parse().unwrap()];
            let found = Client::behind(&proxies, [10, 0, 0, 1].into(), &headers);
            assert_eq!(found.0.to_string(), client, "{hop}");
        }
    }

    #[test]
    fn only_a_trusted_proxy_names_the_client() {
        let mut headers = HeaderMap::new();
        headers.append("x-forwarded-for", "192.0.2.1, 192.0.2.2".parse().unwrap());
        headers.append("x-forwarded-for", "10.0.0.2".parse().unwrap());
        let proxies = ["10.0.0.0/24".parse().unwrap()];
        let client = |peer: &str| Client::behind(&proxies, peer.parse().unwrap(), &headers).0;
        assert_eq!(client("::ffff:10.0.0.1").to_string(), "192.0.2.2");
        assert_eq!(client("192.0.2.9").to_string(), "192.0.2.9");
    }
}
