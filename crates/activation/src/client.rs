//! The site's HTTP client.

pub mod sign_in;

use std::error::Error;
use std::time::Duration;

use common::failure::Failure;
use reqwest::{Certificate, Proxy, RequestBuilder, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use url::{Host, Url};

use crate::{Activate, Activated, CheckIn, Contact, Deactivate, OfferPage, Offers, Uploaded};

const REPLY_BYTES_MAX: usize = 12 << 20;
/// Twice what a cluster can hold, because removed licenses are offered too.
const OFFERS_MAX: usize = 200_000;
const PAGES_MAX: usize = 1_000;
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// A vendor's portal. Every call is safe to repeat.
#[derive(Debug)]
pub struct Portal {
    url: String,
    http: reqwest::Client,
    proxy_variable: &'static str,
}

impl Portal {
    /// `ca` holds PEM certificates that replace the system's. Plain HTTP is accepted only
    /// on loopback.
    pub fn new(address: &str, ca: Option<&str>) -> Result<Self, Failure> {
        Self::through(address, ca, None)
    }

    /// Like [`new`](Self::new). A proxy's URL and `Proxy-Authorization` replace `HTTPS_PROXY`.
    #[doc(hidden)]
    pub fn through(
        address: &str,
        ca: Option<&str>,
        proxy: Option<(String, Option<&str>)>,
    ) -> Result<Self, Failure> {
        let url = parse(address).map_err(invalid_address)?;
        let proxy_variable = if proxy.is_some() { "TRINE_PROXY" } else { "HTTPS_PROXY" };
        // reqwest uses the process's default provider. An error means that there is one.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut http = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("trine/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_WITHIN)
            .timeout(ANSWER_WITHIN);
        if is_loopback(&url) {
            http = http.no_proxy();
        }
        if let Some((url, authorization)) = proxy {
            let proxy = Proxy::https(url).map_err(|_| Failure::usage("TRINE_PROXY is invalid"))?;
            let authorization = authorization.and_then(|value| value.parse().ok());
            http = http.proxy(authorization.into_iter().fold(proxy, Proxy::custom_http_auth));
        }
        if let Some(pem) = ca {
            let roots = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
            if roots.is_empty() {
                return Err(Failure::usage("the portal's CA file has no PEM certificate"));
            }
            http = http.tls_certs_only(roots);
        } else if url.scheme() == "http" {
            // Otherwise reqwest would insist on the system's CAs.
            http = http.tls_certs_only([]);
        }
        let http = http.build().map_err(|error| {
            Failure::failed(format!("cannot verify the portal's certificate: {}", cause(&error)))
                .next(
                    "install the package ca-certificates, or give the portal's CA with --portal-ca",
                )
        })?;
        Ok(Self { url: Self::address(address)?, http, proxy_variable })
    }

    /// The normal form of a portal's address.
    #[doc(hidden)]
    pub fn address(address: &str) -> Result<String, Failure> {
        Ok(parse(address).map_err(invalid_address)?.as_str().trim_end_matches('/').to_owned())
    }

    /// The vendor's root file.
    pub async fn vendor_root(&self) -> Result<Vec<u8>, Failure> {
        self.send(self.http.get(format!("{}/site/v1/vendor.root", self.url))).await
    }

    /// Redeems a ticket.
    pub async fn activate(&self, activate: &Activate) -> Result<Activated, Failure> {
        self.call(self.post("activate").json(activate)).await
    }

    /// Redeems a ticket for all its products. The license is one package or a bundle.
    #[doc(hidden)]
    pub async fn activate_all(&self, activate: &Activate) -> Result<Activated, Failure> {
        self.call(self.post("activate?bundle=true").json(activate)).await
    }

    /// Gives up a cluster's ticket. The offers are revocations.
    #[doc(hidden)]
    pub async fn deactivate(&self, deactivate: &Deactivate) -> Result<Offers, Failure> {
        self.call(self.post("deactivate").json(deactivate)).await
    }

    /// Reports a machine's node-locked licenses, and fetches their current revisions.
    #[doc(hidden)]
    pub async fn check_in(&self, check_in: &CheckIn) -> Result<Activated, Failure> {
        self.call(self.post("check-in").json(check_in)).await
    }

    /// Fetches the cluster's current licenses.
    pub async fn sync(&self, contact: &Contact) -> Result<Offers, Failure> {
        let (mut licenses, mut after) = (Vec::new(), String::new());
        // A portal of release 0.1.1 ignores `after` and sends all.
        for _ in 0..PAGES_MAX {
            let route = format!("sync?after={after}");
            let page: OfferPage = self.call(self.post(&route).json(contact)).await?;
            licenses.extend(page.licenses);
            match page.next {
                Some(next) if licenses.len() <= OFFERS_MAX => after = next,
                Some(_) => break,
                None => return Ok(Offers { licenses }),
            }
        }
        Err(self.invalid_reply("its list of licenses does not end"))
    }

    /// Sends receipts or reports.
    pub async fn upload(&self, file: Vec<u8>) -> Result<Uploaded, Failure> {
        self.call(self.post("upload").body(file)).await
    }

    /// The failure for a reply that breaks the protocol.
    pub fn invalid_reply(&self, what: impl std::fmt::Display) -> Failure {
        Failure::failed(format!("{} did not answer as a Trine portal: {what}", self.url))
            .next("check the address with the vendor")
    }

    pub(crate) fn post(&self, route: &str) -> RequestBuilder {
        self.http.post(format!("{}/site/v1/{route}", self.url))
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
    ) -> Result<T, Failure> {
        let reply = self.send(request).await?;
        serde_json::from_slice(&reply).map_err(|_| self.invalid_reply("unexpected content"))
    }

    async fn send(&self, request: RequestBuilder) -> Result<Vec<u8>, Failure> {
        let lost = |error: reqwest::Error| self.not_reached(&error);
        let mut response = request.send().await.map_err(lost)?;
        let (status, mut body) = (response.status(), Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(lost)? {
            body.extend_from_slice(&chunk);
            if body.len() > REPLY_BYTES_MAX {
                return Err(self.invalid_reply("the reply is larger than 12 MiB"));
            }
        }
        if status.is_success() { Ok(body) } else { Err(self.refusal(status, &body)) }
    }

    fn refusal(&self, status: StatusCode, body: &[u8]) -> Failure {
        #[derive(Deserialize)]
        struct Problem {
            message: String,
        }
        let problem = serde_json::from_slice::<Problem>(body).ok();
        let message = problem.map(|problem| printable(&problem.message));
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return self.unavailable(&message.unwrap_or_else(|| format!("HTTP {status}")));
        }
        match message {
            Some(why) => Failure::refused("PORTAL_REFUSED", why).during("the portal refused"),
            None if matches!(status.as_u16(), 403 | 407 | 413) => self
                .invalid_reply(format_args!("HTTP {status}"))
                .next("a firewall or proxy may have blocked the request; check the address, then tell the vendor"),
            None => self.invalid_reply(format_args!("HTTP {status}")),
        }
    }

    /// Tells a proxy's failure from the portal's. The type of the former is private to hyper.
    fn not_reached(&self, error: &reqwest::Error) -> Failure {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        let tunnel = causes.find(|cause| cause.to_string().starts_with("tunnel error"));
        let variable = self.proxy_variable;
        match tunnel.map(cause) {
            None => self.unavailable(&cause(error)),
            Some(why) if why.contains("authorization required") => self
                .unavailable("the proxy asks for a valid user name and password (HTTP 407)")
                .next(format!(
                    "set {variable}=http://USER:PASSWORD@HOST:PORT; only Basic authentication works"
                )),
            Some(why) => {
                self.unavailable(&format!("cannot connect through the proxy: {why}")).next(format!(
                    "check {variable}, and that the proxy allows the portal's host and port"
                ))
            }
        }
    }

    fn unavailable(&self, why: &str) -> Failure {
        let message = format!("the portal {} is unavailable: {why}", self.url);
        Failure::unreachable("PORTAL_UNAVAILABLE", message).next(if why.contains("certificate") {
            "if the portal uses a private CA, give its certificate with --portal-ca"
        } else if why.contains("InvalidContentType") {
            "the server does not use TLS; for a portal on loopback, start its address with http://"
        } else {
            "try again later; installed licenses are not affected"
        })
    }
}

/// Shortens text from a portal, and removes what could control a terminal.
pub fn printable(text: &str) -> String {
    let text: String = text.chars().filter(|letter| !letter.is_control()).take(1_000).collect();
    common::text::visible(&text)
}

fn invalid_address(why: &str) -> Failure {
    Failure::usage(format!("the portal's address {why}"))
        .next("write it as https://portal.example.com")
}

fn parse(address: &str) -> Result<Url, &'static str> {
    let scheme = if address.contains("://") { "" } else { "https://" };
    let url = Url::parse(&format!("{scheme}{}", address.trim())).map_err(|_| "is not a URL")?;
    if url.scheme() != "https" && !(url.scheme() == "http" && is_loopback(&url)) {
        return Err("must use HTTPS, except on loopback");
    }
    if url.authority().contains('@') || url.query().or(url.fragment()).is_some() {
        return Err("must have no user name, query or fragment");
    }
    Ok(url)
}

fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    }
}

/// The innermost error, which names the cause.
fn cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_accepted_only_on_loopback() {
        for address in ["http://localhost:1", "http://[::1]", "https://a.example/portal/"] {
            assert!(parse(address).is_ok(), "{address}");
        }
        assert_eq!(parse(" a.example:8443").unwrap().as_str(), "https://a.example:8443/");
        for address in [
            "",
            "http://localhost.example",
            "ftp://localhost",
            "https://u:p@a.example",
            "a.example?b",
        ] {
            assert!(parse(address).is_err(), "{address}");
        }
    }
}
