//! The site's URL, and the hosts, origins and cookies that follow from it.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use cookie::{Cookie, SameSite};
use url::{Host, Url};

use crate::ConfigError;

/// Where browsers reach the site. It is HTTPS unless it is on loopback.
#[derive(Debug, Clone)]
pub struct Address(Url);

impl Address {
    /// The address of a listener, or `public` if browsers use another one.
    ///
    /// # Errors
    /// Sessions would cross a network unencrypted, or `public` is not a bare origin.
    pub fn new(listen: SocketAddr, tls: bool, public: Option<&str>) -> Result<Self, ConfigError> {
        if !tls && !listen.ip().is_loopback() {
            return Err(ConfigError(format!("{listen} is not a loopback address and needs TLS")));
        }
        if public.is_none() && listen.ip().is_unspecified() {
            return Err(ConfigError(format!("{listen} needs the URL that browsers will use")));
        }
        let own = format!("{}://{listen}", if tls { "https" } else { "http" });
        let text = public.unwrap_or(&own);
        let url = Url::parse(text).ok().filter(|url| {
            let bare = url.as_str() == format!("{}/", url.origin().ascii_serialization());
            bare && is_private(url) && (!tls || url.scheme() == "https")
        });
        url.map(Self)
            .ok_or_else(|| ConfigError(format!("the URL {text:?} must be https://HOST[:PORT]")))
    }

    pub(crate) fn is_https(&self) -> bool {
        self.0.scheme() == "https"
    }

    pub(crate) fn is_loopback(&self) -> bool {
        is_loopback(&self.0)
    }

    /// The origin of a request, if its Host header names this site. This defeats DNS
    /// rebinding. On loopback any port is accepted, because an SSH tunnel may change it.
    pub(crate) fn origin_for(&self, host: &str) -> Option<String> {
        let url = Url::parse(&format!("{}://{host}", self.0.scheme())).ok()?;
        let known = url.origin() == self.0.origin() || (self.is_loopback() && is_loopback(&url));
        known.then(|| url.origin().ascii_serialization())
    }

    /// A Set-Cookie value. A lifetime of zero removes the cookie.
    pub(crate) fn set_cookie(&self, purpose: &str, value: &str, lifetime: Duration) -> String {
        Cookie::build((self.cookie_name(purpose), value))
            .path("/")
            .http_only(true)
            .secure(self.is_https())
            // Strict would withhold the cookie on the way back from an identity provider.
            .same_site(SameSite::Lax)
            .max_age(lifetime.try_into().unwrap_or_default())
            .to_string()
    }

    pub(crate) fn cookie(&self, purpose: &str, headers: &HeaderMap) -> Option<String> {
        let name = self.cookie_name(purpose);
        let lines = headers.get_all(header::COOKIE).iter();
        lines
            .flat_map(|line| Cookie::split_parse(String::from_utf8_lossy(line.as_bytes())))
            .flatten()
            .find(|cookie| cookie.name() == name)
            .map(|cookie| cookie.value().to_owned())
    }

    /// Browsers share cookies among a host's ports, so the name includes the port.
    fn cookie_name(&self, purpose: &str) -> String {
        let prefix = if self.is_https() { "__Host-" } else { "" };
        format!("{prefix}trine-{purpose}-{}", self.0.port_or_known_default().unwrap_or_default())
    }
}

/// Without a trailing slash.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.origin().ascii_serialization())
    }
}

/// Whether traffic to `url` is encrypted or stays on this machine.
pub fn is_private(url: &Url) -> bool {
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url))
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    url.host().is_some_and(|host| match host {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(listen: &str, tls: bool, public: Option<&str>) -> Option<Address> {
        Address::new(listen.parse().unwrap(), tls, public).ok()
    }

    #[test]
    fn plaintext_stays_on_loopback() {
        assert!(address("[::1]:80", false, None).is_some());
        assert!(address("127.0.0.1:80", false, Some("https://a.example")).is_some());
        assert!(address("127.0.0.1:80", false, Some("http://a.example")).is_none());
        assert!(address("0.0.0.0:80", false, Some("https://a.example")).is_none());
    }

    #[test]
    fn a_public_site_has_exactly_one_origin() {
        assert!(address("0.0.0.0:443", true, None).is_none());
        assert!(address("0.0.0.0:443", true, Some("https://a.example/path")).is_none());
        let site = address("0.0.0.0:443", true, Some("https://a.example")).unwrap();
        assert_eq!(site.origin_for("A.example:443").unwrap(), "https://a.example");
        for host in ["a.example:444", "b.example", "localhost", ""] {
            assert_eq!(site.origin_for(host), None);
        }
    }
}
