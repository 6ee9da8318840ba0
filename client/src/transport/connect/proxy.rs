//! Tunnels through an HTTP proxy with `CONNECT`. TLS runs inside the tunnel, end to end.

use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use http::header::{PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use tokio_util::io::InspectReader;
use tower::Service as _;
use trine_activation::proxy::Proxy as Setting;

use super::{Misconfigured, Proxy, Stream};
use crate::types::endpoints::Endpoint;
use crate::types::error::describe;
use crate::types::lock;

impl Proxy {
    /// Returns the proxy that `HTTPS_PROXY` and `NO_PROXY` select for a server on the internet.
    /// An `https://` proxy is ignored here; it is used only for the portal.
    pub(crate) fn of_environment(to: &Endpoint) -> io::Result<Option<Self>> {
        if !to.loopback().is_empty() {
            return Ok(None);
        }
        let found = Setting::of_environment(&to.to_string());
        let found = found.map_err(|why| io::Error::other(Misconfigured(why)))?;
        Ok(found.filter(|proxy| proxy.url.scheme() == "http").map(Self))
    }

    pub(super) fn address(&self) -> Endpoint {
        let (host, port) = self.0.address();
        Endpoint::new(&host, port)
    }

    /// Asks the proxy at the other end of `stream` for a tunnel. The proxy resolves the host name.
    pub(super) async fn tunnel<S: Stream>(&self, stream: S, to: &Endpoint) -> io::Result<S> {
        let target = format!("https://{to}").parse::<Uri>().ok();
        let target = target.filter(|_| to.host().is_ascii());
        let target =
            target.ok_or_else(|| io::Error::other("a proxy needs a host name in ASCII"))?;
        let mut headers = HeaderMap::new();
        headers.insert(USER_AGENT, HeaderValue::from_static("trine"));
        if let Some(value) = &self.0.authorization {
            let value = HeaderValue::from_str(value).map_err(io::Error::other)?;
            headers.insert(PROXY_AUTHORIZATION, value);
        }
        // `Tunnel`'s errors lack the status code, so keep a copy of the response. It is at most 8 KiB.
        let response = Arc::new(Mutex::new(Vec::<u8>::new()));
        let copy = Arc::clone(&response);
        let keep = move |bytes: &[u8]| lock(&copy).extend_from_slice(bytes);
        let mut stream = Some(TokioIo::new(InspectReader::new(stream, keep)));
        let dialed = tower::service_fn(move |_: Uri| {
            ready(stream.take().ok_or_else(|| io::Error::other("the connection is used up")))
        });
        let opening = Tunnel::new(Uri::default(), dialed).with_headers(headers).call(target);
        match opening.await {
            Ok(stream) => Ok(stream.into_inner().into_inner()),
            Err(error) => Err(match status(&lock(&response)) {
                None | Some(200) => self.failed(&io::Error::other(describe(&error))),
                Some(code) => self.refused(code, to),
            }),
        }
    }

    fn refused(&self, code: u16, target: &Endpoint) -> io::Error {
        let (proxy, variable) = (self.address(), self.0.password_variable());
        match code {
            // tinyproxy answers a wrong password with 401.
            401 | 407 => {
                let why = format!(
                    "the proxy {proxy} answered {code}: set {variable} to http://USER:PASSWORD@{proxy} \
                     with a valid password; only Basic authentication is supported"
                );
                match self.0.is_optional() {
                    true => io::Error::other(why),
                    false => io::Error::other(Misconfigured(why)),
                }
            }
            403 | 405 => io::Error::other(format!(
                "the proxy {proxy} answered {code}; ask its administrator to allow CONNECT to {target}"
            )),
            _ => io::Error::other(format!("the proxy {proxy} answered {code}")),
        }
    }

    pub(super) fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("the proxy {} ({}) failed: {error}", self.address(), self.0.variable),
        )
    }
}

/// The servers for which the next attempt uses an optional proxy. Attempts alternate between a
/// direct connection and the proxy, and stay with the one that works.
#[derive(Default)]
pub(super) struct Routes(Mutex<BTreeSet<String>>);

impl Routes {
    /// Returns the proxy for this attempt, or `None` for a direct connection. The attempt counts as
    /// failed until [`Self::connected`] is called, because one that times out is simply dropped.
    pub(super) fn choose(&self, to: &Endpoint, proxy: Option<Proxy>) -> Option<Proxy> {
        proxy.filter(|proxy| !proxy.0.is_optional() || self.alternate(to))
    }

    pub(super) fn connected(&self, to: &Endpoint, used_proxy: bool) {
        let mut proxied = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if used_proxy {
            proxied.insert(to.to_string())
        } else {
            proxied.remove(&to.to_string())
        };
    }

    fn alternate(&self, to: &Endpoint) -> bool {
        let mut proxied = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        !proxied.insert(to.to_string()) && proxied.remove(&to.to_string())
    }
}

/// Returns the status code with which an HTTP response begins.
fn status(response: &[u8]) -> Option<u16> {
    let text = String::from_utf8_lossy(response);
    text.strip_prefix("HTTP/1.")?.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Returns what the proxy receives: the request, and then `TLS` through the tunnel.
    async fn exchange(response: &str) -> io::Result<String> {
        let (client, mut server) = tokio::io::duplex(1 << 20);
        server.write_all(response.as_bytes()).await?;
        server.shutdown().await?;
        let (proxy, to) = (Proxy::parse("a:b@p:8").unwrap(), Endpoint::new("::1", 7));
        proxy.tunnel(client, &to).await?.write_all(b"TLS").await?;
        let mut sent = String::new();
        server.read_to_string(&mut sent).await?;
        Ok(sent)
    }

    #[test]
    fn attempts_alternate_between_direct_and_proxy_until_one_connects() {
        let (routes, [a, b]) = (Routes::default(), ["a", "b"].map(|it| Endpoint::new(it, 7)));
        assert_eq!(
            [&a, &b, &a, &b, &a].map(|to| routes.alternate(to)),
            [false, false, true, true, false]
        );
        routes.connected(&a, false);
        routes.connected(&b, true);
        assert_eq!([&a, &b].map(|to| routes.alternate(to)), [false, true]);
        assert!(
            routes.choose(&b, Proxy::parse("p:8").ok()).is_some(),
            "a proxy that is set explicitly must always be used"
        );
    }

    #[tokio::test]
    async fn only_a_complete_200_response_opens_the_tunnel() {
        for response in [
            "HTTP/1.0 200 Connection established\r\nProxy-agent: x\r\n\r\n",
            "HTTP/1.1 200 OK\nContent-Length: 3\n\n",
        ] {
            let sent = exchange(response).await.unwrap();
            assert!(sent.starts_with("CONNECT [::1]:7 HTTP/1.1\r\nHost: [::1]:7\r\n"), "{sent}");
            assert!(sent.contains("proxy-authorization: Basic YTpi\r\n"), "{sent}");
            assert!(sent.ends_with("\r\n\r\nTLS"), "{sent}");
        }
        let endless = format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(16 * 1_024));
        for response in ["", "SSH-2.0\r\n", "HTTP/1.1 200 OK\r\n", "HTTP/1.1 302\r\n\r\n", &endless]
        {
            let error = exchange(response).await.unwrap_err().to_string();
            assert!(error.starts_with("the proxy p:8"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_refusal_says_what_the_proxy_wants() {
        for (code, advice) in
            [(401, "valid password"), (407, "valid password"), (403, "allow CONNECT")]
        {
            let error = exchange(&format!("HTTP/1.1 {code} No\r\n\r\n")).await.unwrap_err();
            assert!(error.to_string().contains(advice), "{error}");
        }
    }
}
