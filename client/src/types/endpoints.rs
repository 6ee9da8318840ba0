//! Server addresses, and the choice of which one to try next. This module does no IO.
//!
//! [`Endpoints`] follows a leader hint until that address fails. Otherwise it keeps using the
//! address that answered last. After a failure, it moves to an address that is not in backoff.
//! If all are in backoff, it picks the one that failed longest ago.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use super::clock::Moment;

/// A server address: a host and port, or an agent's Unix socket. The address plays no part in
/// certificate verification, which always expects [`pki::SERVER_NAME`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    host: String,
    port: u16,
}

/// The error for an address that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a server address: write host, host:port, [ipv6]:port or port@host, or a single unix:PATH"
)]
pub struct InvalidEndpoint {
    /// The input, truncated to 80 characters.
    pub text: String,
}

impl Endpoint {
    /// Creates an endpoint. `host` is a name, or an IP address without brackets.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Parses `host`, `host:port`, `[ipv6]`, `[ipv6]:port`, `port@host` or `@host`; a
    /// bare host means port [`wire::CLIENT_PORT`]. `unix:PATH` or an absolute path names the
    /// socket of a local agent.
    ///
    /// # Errors
    /// The text has none of these forms.
    pub fn parse(text: &str) -> Result<Self, InvalidEndpoint> {
        let invalid = || InvalidEndpoint { text: text.chars().take(80).collect() };
        if let Some(path) = socket_path(text) {
            return Ok(Self::new(format!("unix:{path}"), 0));
        }
        let (port_before, address) = text.split_once('@').unwrap_or(("", text));
        let (host, port_after) = match address.strip_prefix('[') {
            Some(rest) => {
                let (host, rest) = rest.split_once(']').ok_or_else(invalid)?;
                host.parse::<Ipv6Addr>().map_err(|_| invalid())?;
                let port = match rest {
                    "" => None,
                    rest => Some(rest.strip_prefix(':').ok_or_else(invalid)?),
                };
                (host, port)
            }
            None => match address.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (address, None),
            },
        };
        let port = match (port_before, port_after) {
            ("", None) => wire::CLIENT_PORT,
            ("", Some(port)) | (port, None) => {
                port.parse().ok().filter(|port| *port != 0).ok_or_else(invalid)?
            }
            _ => return Err(invalid()),
        };
        let is_forbidden = |c: char| c.is_whitespace() || matches!(c, '/' | '@' | '[' | ']');
        if host.is_empty() || host.len() > 253 || host.contains(is_forbidden) {
            return Err(invalid());
        }
        Ok(Self::new(host, port))
    }

    /// Parses a list such as `a:22450,b:22450`. Addresses of the form `port@host` may
    /// also be separated by `:` or `;`. Empty items, as in `a,b,`, are ignored.
    ///
    /// # Errors
    /// An address is invalid, or the list is empty.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, InvalidEndpoint> {
        if socket_path(text.trim()).is_some() {
            return Ok(vec![Self::parse(text.trim())?]);
        }
        let invalid = || InvalidEndpoint { text: text.chars().take(80).collect() };
        let addresses = text.split(',').flat_map(|item| {
            let parts = item.split([':', ';']).filter(|part| !part.trim().is_empty());
            let parts: Vec<&str> = parts.collect();
            if parts.iter().all(|part| part.contains('@')) { parts } else { vec![item] }
        });
        let parse = |one: &str| match socket_path(one) {
            Some(_) => Err(invalid()),
            None => Self::parse(one),
        };
        let list: Vec<Self> = addresses.map(str::trim).map(parse).collect::<Result<_, _>>()?;
        if list.is_empty() { Err(invalid()) } else { Ok(list) }
    }

    /// Returns the path, if this is a Unix socket.
    pub fn socket(&self) -> Option<&Path> {
        self.host.strip_prefix("unix:").map(Path::new)
    }

    /// Returns the IP addresses of `localhost` or of a loopback literal, and none for other hosts.
    /// DNS is never consulted, because it could return an address on another machine.
    pub fn loopback(&self) -> Vec<IpAddr> {
        if self.host.eq_ignore_ascii_case("localhost") {
            return vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        }
        self.host.parse().into_iter().filter(IpAddr::is_loopback).collect()
    }

    /// Returns whether both are spellings of the same address. DNS is not consulted.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let [own_host, other_host] = [self, other].map(|it| it.host.trim_end_matches('.'));
        self.port == other.port
            && (own_host.eq_ignore_ascii_case(other_host)
                || self.loopback().iter().any(|ip| other.loopback().contains(ip)))
    }

    /// Returns the host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the TCP port, or 0 for a Unix socket.
    pub fn port(&self) -> u16 {
        self.port
    }
}

fn socket_path(text: &str) -> Option<&str> {
    match text.strip_prefix("unix://").or_else(|| text.strip_prefix("unix:")) {
        // `unix:22450` is a host and a port.
        Some(path) => (!path.split(',').next()?.trim().bytes().all(|byte| byte.is_ascii_digit()))
            .then_some(path),
        None => text.starts_with('/').then_some(text),
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        Self::parse(text)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.socket().is_some() {
            f.write_str(&self.host)
        } else if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// An address's backoff after its first failure. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// A client's server addresses, with the failure history of each.
#[derive(Debug, Clone)]
pub struct Endpoints {
    known: Vec<EndpointState>,
    /// The index of the address that answered last.
    preferred: usize,
    /// The latest leader hint. It is cleared when that address fails.
    leader: Option<Endpoint>,
}

#[derive(Debug, Clone)]
struct EndpointState {
    endpoint: Endpoint,
    /// The number of backoffs since the last success.
    failures: u32,
    failed_at: Option<Moment>,
    backoff_until: Option<Moment>,
}

impl EndpointState {
    fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, failures: 0, failed_at: None, backoff_until: None }
    }

    fn is_in_backoff(&self, now: Moment) -> bool {
        self.backoff_until.is_some_and(|until| until > now)
    }
}

impl Endpoints {
    /// Creates the list from `configured`, which is in order of preference. Duplicates are ignored.
    pub fn new(configured: Vec<Endpoint>) -> Self {
        let mut known: Vec<EndpointState> = Vec::with_capacity(configured.len());
        for endpoint in configured {
            if known.iter().all(|one| one.endpoint != endpoint) {
                known.push(EndpointState::new(endpoint));
            }
        }
        Self { known, preferred: 0, leader: None }
    }

    /// Returns the address to try at `now`. It returns `avoid` only if there is no other address,
    /// and `None` only if none was configured.
    pub fn pick(&self, now: Moment, avoid: Option<&Endpoint>) -> Option<Endpoint> {
        if let Some(leader) = &self.leader
            && Some(leader) != avoid
        {
            return Some(leader.clone());
        }
        let count = self.known.len();
        let rotation = |index: usize| (index + count - self.preferred) % count;
        self.known
            .iter()
            .enumerate()
            .min_by_key(|(index, one)| {
                // If all are in backoff, they take turns, so that the first to recover is found.
                let last_tried = one.failed_at.filter(|_| one.is_in_backoff(now));
                // Prefer one without failures: after its backoff, a dead host is slow to dial.
                (
                    Some(&one.endpoint) == avoid,
                    last_tried,
                    one.failed_at.is_some(),
                    rotation(*index),
                )
            })
            .map(|(_, one)| one.endpoint.clone())
    }

    /// Records a successful call, which makes `endpoint` preferred and ends its backoff.
    pub fn answered(&mut self, endpoint: &Endpoint) {
        if let Some(index) = self.known.iter().position(|one| one.endpoint == *endpoint) {
            self.preferred = index;
            self.known[index] = EndpointState::new(endpoint.clone());
        }
    }

    /// Records a failure at `now`, which puts `endpoint` in backoff.
    pub fn failed(&mut self, endpoint: &Endpoint, now: Moment) {
        if self.leader.as_ref() == Some(endpoint) {
            self.leader = None;
        }
        if let Some(one) = self.known.iter_mut().find(|one| one.endpoint == *endpoint) {
            // Failures during a backoff do not extend it, so concurrent calls count as one failure.
            let backoff_is_over = !one.is_in_backoff(now);
            one.failed_at = Some(now);
            if !backoff_is_over {
                return;
            }
            let backoff = common::backoff::exponential(BACKOFF_MIN, BACKOFF_MAX, one.failures);
            one.failures = one.failures.saturating_add(1);
            one.backoff_until = Some(now + backoff);
        }
    }

    /// Records a leader hint. [`pick`](Self::pick) prefers that address until it fails.
    pub fn hint(&mut self, leader: Endpoint) {
        self.leader = Some(leader);
    }

    /// Returns the number of distinct configured addresses.
    pub fn count(&self) -> usize {
        self.known.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: Moment = Moment(Duration::from_secs(100));

    fn abc() -> (Endpoints, [Endpoint; 3]) {
        let [a, b, c] = ["a", "b", "c"].map(|host| Endpoint::new(host, 1));
        (Endpoints::new(vec![a.clone(), b.clone(), c.clone()]), [a, b, c])
    }

    #[test]
    fn addresses_are_read_in_every_form() {
        for (text, host, port) in [
            ("trine.example", "trine.example", wire::CLIENT_PORT),
            ("10.0.0.1:77", "10.0.0.1", 77),
            ("[::1]", "::1", wire::CLIENT_PORT),
            ("[fe80::2]:77", "fe80::2", 77),
        ] {
            assert_eq!(Endpoint::parse(text), Ok(Endpoint::new(host, port)), "{text}");
        }
        assert_eq!(Endpoint::parse("[::1]:77").map(|e| e.to_string()), Ok("[::1]:77".into()));
        for text in
            ["", "::1", "a:", "a:0", "a:70000", "[::1", "[::1]77", "[a]:1", "a b", "http://a"]
        {
            assert!(Endpoint::parse(text).is_err(), "{text:?}");
        }
        assert_eq!(Endpoint::parse_list("a:1, b").map(|list| list.len()), Ok(2));
    }

    #[test]
    fn empty_items_of_a_list_are_ignored() {
        for text in ["a:1,b:2,", ",a:1,b:2", "a:1,, b:2, ", "1@a:2@b:", ";1@a;;2@b"] {
            let list = Endpoint::parse_list(text);
            assert_eq!(list, Ok(vec![Endpoint::new("a", 1), Endpoint::new("b", 2)]), "{text}");
        }
        for text in ["", ",", " , ", ":", "a:,b"] {
            assert!(Endpoint::parse_list(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_unix_socket_must_be_the_only_address_in_a_list() {
        for text in ["/run/a,b.sock", "unix:/run/a,b.sock", "unix:///run/a,b.sock"] {
            let list = Endpoint::parse_list(text).unwrap();
            assert_eq!(list[0].socket(), Some(Path::new("/run/a,b.sock")));
            assert_eq!(Endpoint::parse_list(&list[0].to_string()).unwrap(), list);
        }
        assert_eq!(Endpoint::parse_list("unix:7,b").unwrap()[0], Endpoint::new("unix", 7));
        assert!(Endpoint::parse_list("a,unix:/run/a.sock").is_err());
        assert!(Endpoint::parse_list("unix:").is_err());
    }

    #[test]
    fn the_port_may_come_first() {
        for (text, same) in
            [("27000@a, @b,7@[::1]", "a:27000,b,[::1]:7"), ("1@a:2@b;3@c", "a:1,b:2,c:3")]
        {
            assert_eq!(Endpoint::parse_list(text).unwrap(), Endpoint::parse_list(same).unwrap());
        }
        for text in ["@", "1@", "0@a", "user@a", "1@a:2", "1@2@a"] {
            assert!(Endpoint::parse_list(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_first_address_is_tried_first_and_one_that_answers_stays_preferred() {
        let (mut endpoints, [a, b, _]) = abc();
        assert_eq!(endpoints.pick(START, None), Some(a.clone()));
        endpoints.failed(&a, START);
        assert_eq!(endpoints.pick(START, None), Some(b.clone()));
        endpoints.answered(&b);
        assert_eq!(endpoints.pick(START + BACKOFF_MAX, None), Some(b));
    }

    #[test]
    fn a_leader_hint_is_followed_until_it_fails() {
        let (mut endpoints, [a, ..]) = abc();
        let leader = Endpoint::new("leader", 1);
        endpoints.hint(leader.clone());
        assert_eq!(endpoints.pick(START, None), Some(leader.clone()));
        endpoints.failed(&leader, START);
        assert_eq!(endpoints.pick(START, None), Some(a));
    }

    #[test]
    fn when_all_addresses_are_in_backoff_the_one_that_failed_longest_ago_is_picked() {
        let (mut endpoints, [a, b, c]) = abc();
        for (endpoint, offset_ms) in [(&b, 0), (&c, 1), (&a, 2)] {
            endpoints.failed(endpoint, START + Duration::from_millis(offset_ms));
        }
        assert_eq!(endpoints.pick(START + Duration::from_millis(3), None), Some(b));
    }

    /// The server hangs on this call but answers others, so this call must try another server.
    #[test]
    fn the_address_to_avoid_is_avoided_although_it_answers() {
        let (mut endpoints, [a, b, _]) = abc();
        endpoints.answered(&a);
        assert_eq!(endpoints.pick(START, Some(&a)), Some(b));
    }

    #[test]
    fn a_lone_address_is_tried_again_although_it_is_to_be_avoided() {
        let a = Endpoint::new("a", 1);
        let endpoints = Endpoints::new(vec![a.clone()]);
        assert_eq!(endpoints.pick(START, Some(&a)), Some(a));
    }

    proptest! {
        /// After any sequence of failures, an address that has recovered is eventually picked.
        #[test]
        fn every_address_is_tried_sooner_or_later(alive in 0usize..3, failures in 0usize..20) {
            let (mut endpoints, all) = abc();
            let mut now = START;
            let mut found = false;
            for round in 0..failures + 10 {
                let picked = endpoints.pick(now, None).expect("three are configured");
                if round >= failures && picked == all[alive] {
                    found = true;
                    break;
                }
                endpoints.failed(&picked, now);
                now = now + Duration::from_millis(100);
            }
            prop_assert!(found);
        }
    }
}
