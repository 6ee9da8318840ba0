//! Tunnels through an HTTP proxy with `CONNECT`. TLS runs inside, from client to node.

use std::{fmt, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Misconfigured, Stream};
use crate::endpoints::Endpoint;

const URL_BYTES_MAX: usize = 2_048;
const RESPONSE_BYTES_MAX: usize = 16 * 1_024;

/// A proxy and the credentials for it.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy {
    pub(super) address: Endpoint,
    /// The value of `Proxy-Authorization`.
    authorization: Option<String>,
    /// The variable that sets it, for messages.
    variable: &'static str,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxy").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Proxy {
    /// Parses `[http://][USER:PASSWORD@]HOST:PORT[/]`. An error never repeats the URL.
    pub(crate) fn parse(url: &str) -> Result<Self, &'static str> {
        const SYNTAX: &str =
            "write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, in at most 2048 bytes";
        let url = url.trim_start_matches(input::BOM).trim();
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err("only http:// proxies are supported; the connection inside is encrypted");
        }
        let (user, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let address = address.strip_suffix('/').unwrap_or(address);
        // Programs disagree on the default port of a proxy, so there is none.
        let has_port =
            address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let address = Endpoint::parse(address).ok();
        let address =
            address.filter(|it| has_port && it.socket().is_none() && url.len() <= URL_BYTES_MAX);
        let authorization = (!user.is_empty()).then(|| {
            let mut credentials: Vec<u8> = percent_decode_str(user).collect();
            credentials.extend((!user.contains(':')).then_some(b':'));
            format!("Basic {}", STANDARD.encode(credentials))
        });
        Ok(Self { address: address.ok_or(SYNTAX)?, authorization, variable: "TRINE_PROXY" })
    }

    /// The HTTP proxy that `HTTPS_PROXY` and `NO_PROXY` give a server on the internet.
    pub(crate) fn of_environment(to: &Endpoint) -> Option<Self> {
        let server = format!("https://{to}").parse().ok().filter(|_| to.loopback().is_empty())?;
        let found = Matcher::from_env().intercept(&server)?;
        let url = Some(found.uri()).filter(|url| url.scheme_str() == Some("http"))?;
        let host = url.host()?.trim_matches(['[', ']']);
        Some(Self {
            address: Endpoint::new(host, url.port_u16().unwrap_or(80)),
            authorization: found.basic_auth().and_then(|it| Some(it.to_str().ok()?.to_owned())),
            variable: "HTTPS_PROXY",
        })
    }

    pub(crate) fn url_and_authorization(&self) -> (String, Option<&str>) {
        (format!("http://{}", self.address), self.authorization.as_deref())
    }

    /// Asks the proxy at the other end of `stream` for a tunnel. It resolves the name itself.
    pub(super) async fn tunnel(&self, stream: &mut impl Stream, to: &Endpoint) -> io::Result<()> {
        let (proxy, variable, target) = (&self.address, self.variable, to.to_string());
        if !target.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other("a proxy needs a host name in ASCII"));
        }
        let header = self.authorization.as_ref().map(|it| format!("Proxy-Authorization: {it}\r\n"));
        let request = format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: trine\r\n{}\r\n",
            header.unwrap_or_default()
        );
        stream.write_all(request.as_bytes()).await.map_err(|error| self.failed(&error))?;
        match status(stream).await.map_err(|error| self.failed(&error))? {
            200..300 => Ok(()),
            // tinyproxy answers a wrong password with 401.
            code @ (401 | 407) => Err(io::Error::other(Misconfigured(format!(
                "the proxy {proxy} answered {code}: set {variable} to http://USER:PASSWORD@{proxy} \
                 with a valid password; only Basic authentication is supported"
            )))),
            code @ (403 | 405) => Err(io::Error::other(format!(
                "the proxy {proxy} answered {code}; ask its administrator to allow CONNECT to {target}"
            ))),
            code => Err(io::Error::other(format!("the proxy {proxy} answered {code}"))),
        }
    }

    pub(super) fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("the proxy {} ({}) failed: {error}", self.address, self.variable),
        )
    }
}

/// Reads the final response's header, and no byte of the tunnel.
async fn status(stream: &mut impl Stream) -> io::Result<u16> {
    let (mut line, mut code) = (Vec::new(), None);
    for _ in 0..RESPONSE_BYTES_MAX {
        line.push(stream.read_u8().await?);
        if !line.ends_with(b"\n") {
            continue;
        }
        let text = String::from_utf8_lossy(&line);
        code = match (code, text.trim().is_empty()) {
            (Some(100..200), true) => None,
            (Some(code), true) => return Ok(code),
            (Some(code), false) => Some(code),
            (None, _) => {
                let code = text.strip_prefix("HTTP/1.").and_then(|it| it.split_whitespace().nth(1));
                let Some(code) = code.and_then(|code| code.parse().ok()) else { break };
                Some(code)
            }
        };
        line.clear();
    }
    Err(io::Error::other("its answer is not an HTTP header of at most 16 KiB"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_needs_a_port_and_may_hold_any_password() {
        for url in ["http://p:8", "HTTP://p:8/", " p:8\r\n"] {
            let proxy = Proxy::parse(url).unwrap();
            assert_eq!((proxy.address, proxy.authorization), (Endpoint::new("p", 8), None));
        }
        for url in ["http://a%40b:c%3A%40%2F@[::1]:8", "http://a@b:c:@/@[::1]:8"] {
            let proxy = Proxy::parse(url).unwrap();
            assert_eq!(proxy.address, Endpoint::new("::1", 8));
            assert!(proxy.authorization.unwrap().contains(&STANDARD.encode("a@b:c:@/")), "{url}");
        }
        let long = format!("{}@p:8", "u".repeat(URL_BYTES_MAX));
        for url in ["", "p", "[::1]", "p:0", "p:8/x", "https://p:8", "socks5://p:8", "/a:8", &long]
        {
            assert!(Proxy::parse(url).is_err(), "{url}");
        }
    }

    /// The request that was sent, and what is left for TLS to read.
    async fn exchange(response: &str) -> io::Result<(String, String)> {
        let (mut client, mut server) = tokio::io::duplex(1 << 20);
        server.write_all(response.as_bytes()).await?;
        server.shutdown().await?;
        Proxy::parse("p:8").unwrap().tunnel(&mut client, &Endpoint::new("::1", 7)).await?;
        client.shutdown().await?;
        let (mut sent, mut left) = Default::default();
        server.read_to_string(&mut sent).await?;
        client.read_to_string(&mut left).await?;
        Ok((sent, left))
    }

    #[tokio::test]
    async fn any_success_opens_the_tunnel_and_nothing_else_does() {
        for response in [
            "HTTP/1.0 200 Connection established\r\nProxy-agent: x\r\n\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204\r\n\r\n",
            "HTTP/1.1 200 OK\nContent-Length: 3\n\n",
        ] {
            let (sent, left) = exchange(&format!("{response}TLS")).await.unwrap();
            assert!(sent.starts_with("CONNECT [::1]:7 HTTP/1.1\r\nHost: [::1]:7\r\n"), "{sent}");
            assert_eq!(left, "TLS");
        }
        let endless = format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(RESPONSE_BYTES_MAX));
        for response in ["", "SSH-2.0\r\n", "HTTP/1.1 200 OK\r\n", "HTTP/1.1 302\r\n\r\n", &endless]
        {
            let error = exchange(response).await.unwrap_err().to_string();
            assert!(error.starts_with("the proxy p:8"), "{error}");
        }
    }
}
