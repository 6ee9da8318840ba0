//! The site's HTTP client.

pub mod sign_in;

use std::error::Error;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::code::{self, Code};
use common::failure::Failure;
use reqwest::header::LOCATION;
use reqwest::{Certificate, Method, RequestBuilder, Response, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use url::{Host, Position, Url};

use crate::proxy::Proxy;
use crate::{Activate, Activated, CheckIn, Contact, Deactivate, Offers, Preview, Roots, Uploaded};

const ROUTES: &str = "/site/v1/";
const REDIRECTS_MAX: usize = 5;
const URL_BYTES_MAX: usize = 2_048;
const REPLY_BYTES_MAX: usize = 12 << 20;
/// Twice what a cluster can hold, because removed licenses are offered too.
const OFFERS_MAX: usize = 200_000;
const PAGES_MAX: usize = 1_000;
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
const TRY_LATER: &str = "try again later; installed licenses are not affected";
const UPGRADE: &str = "who must upgrade the portal if it is older than 0.1.5";

/// A vendor's portal. Every call is safe to repeat.
#[derive(Debug)]
pub struct Portal {
    /// The address that was given.
    url: String,
    ca: Option<String>,
    proxy: Option<Proxy>,
    /// Where calls go first. A permanent redirect replaces it.
    target: Mutex<Target>,
}

/// One address of a portal, and the connections to it.
#[derive(Debug, Clone)]
struct Target {
    url: Url,
    http: reqwest::Client,
    proxy: Option<Proxy>,
}

impl Portal {
    /// `ca` holds PEM certificates that replace the system's. Plain HTTP is accepted only
    /// on loopback. `proxy` replaces `HTTPS_PROXY`.
    pub fn new(address: &str, ca: Option<&str>, proxy: Option<Proxy>) -> Result<Self, Failure> {
        let url = parse(address).map_err(invalid_address)?;
        let target = Target::new(url, ca, proxy.as_ref())?;
        Ok(Self {
            url: normal(&target.url),
            ca: ca.map(str::to_owned),
            proxy,
            target: target.into(),
        })
    }

    /// The new address, if a call has followed a permanent redirect and succeeded there.
    pub fn moved_to(&self) -> Option<String> {
        Some(normal(&self.target().url)).filter(|url| *url != self.url)
    }

    /// Its present address, and the CA that was given.
    pub fn settings(&self) -> (String, Option<&str>) {
        (normal(&self.target().url), self.ca.as_deref())
    }

    /// The normal form of a portal's address.
    pub fn address(address: &str) -> Result<String, Failure> {
        Ok(normal(&parse(address).map_err(invalid_address)?))
    }

    /// The vendor's root files, including those that it has replaced. Never empty; newest last.
    pub async fn vendor_roots(&self) -> Result<Vec<Vec<u8>>, Failure> {
        let Roots { roots } = self.call(self.request(Method::GET, "roots")).await?;
        if roots.is_empty() {
            // A portal without a key says so on this route.
            return Ok(vec![self.send(self.request(Method::GET, "vendor.root")).await?]);
        }
        Ok(roots.into_iter().map(|file| file.0).collect())
    }

    /// Redeems a ticket for all its products, under the root with this fingerprint. The license
    /// is one package or a bundle.
    pub async fn activate(&self, body: &Activate, root: &str) -> Result<Activated, Failure> {
        self.call(self.post(&format!("activate?bundle=true&root={root}")).json(body)).await
    }

    /// What [`activate`](Self::activate) would issue.
    pub async fn preview(&self, body: &Activate, root: &str) -> Result<Preview, Failure> {
        self.call(self.post(&format!("preview?root={root}")).json(body)).await
    }

    /// Posts a machine's request to `activate` or `trial`, with these further fields.
    pub async fn activate_machine(
        &self,
        route: &str,
        fields: &[(&str, &str)],
        it: &CheckIn,
    ) -> Result<Activated, Failure> {
        let mut body = serde_json::json!(it);
        fields.iter().for_each(|(name, value)| body[name] = (*value).into());
        self.call(self.post(route).json(&body)).await
    }

    /// Gives up a cluster's ticket. The offers are revocations under this root.
    pub async fn deactivate(&self, body: &Deactivate, root: &str) -> Result<Offers, Failure> {
        self.call(self.post(&format!("deactivate?root={root}")).json(body)).await
    }

    /// Reports a machine's node-locked licenses, and fetches their current revisions.
    pub async fn check_in(&self, check_in: &CheckIn) -> Result<Activated, Failure> {
        self.call(self.post("check-in").json(check_in)).await
    }

    /// Fetches all of the cluster's current licenses, signed under the root with this fingerprint
    /// if the portal can.
    pub async fn sync(&self, contact: &Contact, root: &str) -> Result<Offers, Failure> {
        let (mut all, mut after) = (Offers::default(), String::new());
        for _ in 0..PAGES_MAX {
            let route = format!("sync?root={root}&after={after}");
            let page: Offers = self.call(self.post(&route).json(contact)).await?;
            all.added.extend(page.added.into_iter().take(page.licenses.len()));
            all.replaced.extend(page.replaced.into_iter().take(page.licenses.len()));
            all.refill_below.extend(page.refill_below.into_iter().take(page.licenses.len()));
            all.licenses.extend(page.licenses);
            if let Some(boundaries) = page.boundaries_ms {
                all.boundaries_ms.get_or_insert_default().extend(boundaries);
            }
            let listed = all.licenses.len().max(all.boundaries_ms.as_ref().map_or(0, Vec::len));
            match page.next {
                Some(next) if listed <= OFFERS_MAX => after = next,
                Some(_) => break,
                None => return Ok(all),
            }
        }
        Err(self.invalid_reply("its list of licenses does not end"))
    }

    /// Asks for an automatic refill. True if the next sync brings one.
    pub async fn refill(&self, stock: &crate::LowStock) -> Result<bool, Failure> {
        self.call(self.post("refill").json(stock)).await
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
        self.request(Method::POST, route)
    }

    fn request(&self, method: Method, route: &str) -> RequestBuilder {
        self.target().http.request(method, format!("{}{ROUTES}{route}", self.url))
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
    ) -> Result<T, Failure> {
        let reply = self.send(request).await?;
        serde_json::from_slice(&reply).map_err(|_| self.invalid_reply("unexpected content"))
    }

    /// Boxed, or each crate that awaits it would compile its own copy.
    fn send(
        &self,
        request: RequestBuilder,
    ) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, Failure>> + Send + '_>> {
        Box::pin(self.follow_redirects(request))
    }

    /// Keeps the method and body, which reqwest would drop for 301 and 302.
    async fn follow_redirects(&self, request: RequestBuilder) -> Result<Vec<u8>, Failure> {
        let request = request.build().map_err(|error| self.invalid_reply(cause(&error)))?;
        let path = request.url().path();
        let route = &path[path.rfind(ROUTES).unwrap_or(0)..];
        let (mut target, mut is_permanent, mut moved) = (self.target().clone(), true, None);
        for _ in 0..=REDIRECTS_MAX {
            let mut attempt = request.try_clone().expect("its body is in memory");
            let url = attempt.url_mut();
            url.clone_from(&target.url);
            url.set_path(&format!("{}{route}", target.url.path().trim_end_matches('/')));
            url.set_query(request.url().query());
            let again = attempt.try_clone().expect("its body is in memory");
            let mut response = target.http.execute(attempt).await;
            if target.proxy.as_ref().is_some_and(Proxy::is_optional)
                && response.as_ref().is_err_and(reqwest::Error::is_connect)
            {
                let direct = Target::through(target.url.clone(), self.ca.as_deref(), None)?;
                response = direct.http.execute(again).await.or(response);
            }
            let response = response.map_err(|error| target.not_reached(&error))?;
            let status = response.status().as_u16();
            if !matches!(status, 301 | 302 | 307 | 308) {
                let body = self.read(&target, response).await?;
                if let Some(moved) = moved {
                    *self.target() = moved;
                }
                return Ok(body);
            }
            let location = response.headers().get(LOCATION).and_then(|it| it.to_str().ok());
            let url = redirected(response.url(), location.unwrap_or_default(), route);
            let url = url.map_err(|why| {
                self.invalid_reply(format_args!("HTTP {status}, and the new address {why}"))
            })?;
            target = Target::new(url, self.ca.as_deref(), self.proxy.as_ref())?;
            is_permanent &= matches!(status, 301 | 308);
            if is_permanent {
                moved = Some(target.clone());
            }
        }
        Err(self.invalid_reply(format_args!("it redirects more than {REDIRECTS_MAX} times")))
    }

    /// The body of a successful reply.
    async fn read(&self, target: &Target, mut response: Response) -> Result<Vec<u8>, Failure> {
        #[derive(Deserialize)]
        struct Problem {
            message: String,
            /// A gateway in front of the portal sends none.
            code: Option<String>,
        }
        let (status, mut body) = (response.status(), Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(|it| target.not_reached(&it))? {
            body.extend_from_slice(&chunk);
            if body.len() > REPLY_BYTES_MAX {
                return Err(self.invalid_reply("the reply is larger than 12 MiB"));
            }
        }
        if status.is_success() {
            return Ok(body);
        }
        let message = serde_json::from_slice::<Problem>(&body).ok().map(|problem| {
            let message = code::untag(&printable(&problem.message));
            let code = problem.code.as_deref().and_then(Code::parse);
            code.map(|code| code.tag(&message)).unwrap_or(message)
        });
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            let why = message.unwrap_or_else(|| format!("HTTP {status}"));
            return Err(target.unavailable(why).next(TRY_LATER));
        }
        if let Some(why) = message {
            return Err(Failure::refused("PORTAL_REFUSED", why).during("the portal refused"));
        }
        let failure = self.invalid_reply(format_args!("HTTP {status}"));
        // A portal answers an unknown route with its login page, or with its check of forms.
        Err(match status.as_u16() {
            401 | 404 => failure.next(format!("check the address with the vendor, {UPGRADE}")),
            403 | 407 | 413 => failure.next(format!(
                "a firewall or proxy may have blocked the request; check the address, then tell the vendor, {UPGRADE}"
            )),
            _ => failure,
        })
    }

    fn target(&self) -> MutexGuard<'_, Target> {
        self.target.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    fn new(url: Url, ca: Option<&str>, proxy: Option<&Proxy>) -> Result<Self, Failure> {
        let proxy = match proxy {
            None if !is_loopback(&url) => {
                Proxy::of_environment(url.host_str().unwrap_or_default()).map_err(Failure::usage)?
            }
            given => given.cloned(),
        };
        Self::through(url, ca, proxy)
    }

    fn through(url: Url, ca: Option<&str>, proxy: Option<Proxy>) -> Result<Self, Failure> {
        // reqwest uses the process's default provider. An error means that there is one.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut http = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("trine/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_WITHIN)
            .timeout(ANSWER_WITHIN);
        if let Some(Proxy { url, authorization, variable }) = proxy.clone() {
            let proxy = reqwest::Proxy::https(url);
            let proxy = proxy.map_err(|_| Failure::usage(format!("{variable} is invalid")))?;
            let authorization = authorization.and_then(|value| value.parse().ok());
            http =
                http.proxy(authorization.into_iter().fold(proxy, reqwest::Proxy::custom_http_auth));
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
            Failure::failed(format!(
                "cannot verify the portal's certificate: {}; install the package ca-certificates",
                Code::PortalUntrusted.tag(cause(&error))
            ))
        })?;
        Ok(Self { url, http, proxy })
    }

    /// Tells a proxy's failure from the portal's. The type of the former is private to hyper.
    fn not_reached(&self, error: &reqwest::Error) -> Failure {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        let tunnel = causes.find(|cause| cause.to_string().starts_with("tunnel error"));
        let (why, proxy) = (cause(error), self.proxy.as_ref());
        let variable = proxy.map_or("HTTPS_PROXY", |proxy| proxy.variable);
        let proxy_failed = |why: &str| self.unavailable(Code::ProxyFailed.tag(why));
        match tunnel {
            Some(_) if why.contains("authorization required") => {
                let variable = proxy.map_or(variable, Proxy::password_variable);
                proxy_failed("the proxy asks for a valid user name and password (HTTP 407)").next(format!(
                    "set {variable}=http://USER:PASSWORD@HOST:PORT; only Basic authentication works"
                ))
            }
            Some(_) => proxy_failed(&format!("cannot connect through the proxy: {why}")).next(format!(
                "check {variable}, and that the proxy allows the portal's host and port"
            )),
            None if why.contains("certificate") => self.unavailable(format!(
                "{}; if the portal uses a private CA, that must be trusted",
                Code::PortalUntrusted.tag(why)
            )),
            None if why.contains("InvalidContentType") => self.unavailable(why).next(
                "the server does not use TLS; for a portal on loopback, start its address with http://",
            ),
            None => self.unavailable(why).next(TRY_LATER),
        }
    }

    fn unavailable(&self, why: String) -> Failure {
        let message = format!("the portal {} is unavailable: {why}", normal(&self.url));
        Failure::unreachable("PORTAL_UNAVAILABLE", message)
    }
}

/// The portal's address after a redirect of `route`. Tickets and tokens are sent only to the same
/// route, and so not to a home page or a firewall's login page.
fn redirected(from: &Url, location: &str, route: &str) -> Result<Url, &'static str> {
    let to = from.join(location).ok().filter(|_| (1..=URL_BYTES_MAX).contains(&location.len()));
    let to = to.ok_or("is missing or invalid")?;
    let base = to[..Position::AfterPath].strip_suffix(route).ok_or("does not keep the route")?;
    if to.scheme() != "https" && !is_loopback(from) {
        return Err("must use HTTPS");
    }
    parse(base)
}

fn normal(url: &Url) -> String {
    url.as_str().trim_end_matches('/').to_owned()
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
    fn a_redirect_keeps_the_route_and_https() {
        let follow = |from: &str, location: &str| {
            let from = Url::parse(&format!("{from}/site/v1/sync?after=")).unwrap();
            redirected(&from, location, "/site/v1/sync").map(|url| normal(&url))
        };
        for (from, location, to) in [
            ("https://a.example", "https://b.example/site/v1/sync?after=", "https://b.example"),
            ("https://a.example/p", "/q/site/v1/sync", "https://a.example/q"),
            ("http://localhost:1", "http://[::1]:2/site/v1/sync", "http://[::1]:2"),
        ] {
            assert_eq!(follow(from, location).as_deref(), Ok(to));
        }
        for (from, location) in [
            ("https://a.example", ""),
            ("https://a.example", "https://b.example/"),
            ("https://a.example", "https://b.example/login?next=/site/v1/sync"),
            ("https://a.example", "https://u:p@b.example/site/v1/sync"),
            ("https://a.example", "http://b.example/site/v1/sync"),
            ("https://a.example", "http://localhost/site/v1/sync"),
            ("http://localhost", "http://b.example/site/v1/sync"),
        ] {
            assert!(follow(from, location).is_err(), "{location}");
        }
    }

    #[tokio::test]
    async fn a_portal_without_a_route_must_be_upgraded() {
        use std::io::{BufRead as _, BufReader, Write as _};

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
            stream.write_all(b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n").unwrap();
        });
        let failure = Portal::new(&address, None, None).unwrap().vendor_roots().await.unwrap_err();
        assert!(failure.to_string().contains(UPGRADE), "{failure}");
        server.join().unwrap();
    }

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
