//! Asking a server's health listener: one small HTTP GET.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use reqwest::{Client, header, redirect};

/// Longest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// What a health listener said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// What follows the headers.
    pub body: String,
}

/// Asks a port of this machine for `path`, such as `/readyz`; `None` when
/// nobody answers within a second.
pub async fn get(port: u16, path: &str) -> Option<Answer> {
    get_at((Ipv4Addr::LOCALHOST, port).into(), path).await
}

/// The same at a host by name or address.
pub async fn get_from(host: &str, port: u16, path: &str) -> Option<Answer> {
    let within = Duration::from_secs(1);
    let found = tokio::time::timeout(within, tokio::net::lookup_host((host, port))).await;
    get_at(found.ok()?.ok()?.next()?, path).await
}

/// The same at any address.
pub async fn get_at(address: SocketAddr, path: &str) -> Option<Answer> {
    tokio::time::timeout(Duration::from_secs(1), ask(address, path)).await.ok()?
}

/// A figure on a page of `/metrics`, by its whole name, with its labels if it has any.
pub fn metric(page: &str, name: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

async fn ask(address: SocketAddr, path: &str) -> Option<Answer> {
    // reqwest uses the process's default provider. An error means that there is one.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = Client::builder().no_proxy().redirect(redirect::Policy::none()).tls_certs_only([]);
    // A URL cannot hold the scope of a link-local address.
    let client = client.resolve("localhost", address).build().ok()?;
    let request =
        client.get(format!("http://localhost{path}")).header(header::HOST, address.to_string());
    let (mut reply, mut body) = (request.send().await.ok()?, Vec::new());
    while body.len() < ANSWER_BYTES_MAX
        && let Some(chunk) = reply.chunk().await.ok()?
    {
        body.extend_from_slice(&chunk);
    }
    body.truncate(ANSWER_BYTES_MAX);
    Some(Answer { status: reply.status().as_u16(), body: String::from_utf8_lossy(&body).into() })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn answer_to(reply: &str) -> Option<Answer> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
            stream.write_all(reply.as_bytes()).await.unwrap();
        };
        tokio::join!(get(listener.local_addr().unwrap().port(), "/readyz"), serve).0
    }

    #[tokio::test]
    async fn an_answer_is_its_status_and_its_body_and_is_never_followed() {
        let answer = answer_to("HTTP/1.1 307 Moved\r\nlocation: /\r\n\r\nno quorum").await;
        assert_eq!(answer, Some(Answer { status: 307, body: "no quorum".to_owned() }));
        assert_eq!(answer_to("SSH-2.0-OpenSSH\r\n").await, None);
    }

    #[test]
    fn a_metric_is_read_by_its_whole_name() {
        let page = "# TYPE x counter\nx_sum 12.5\nx{of=\"a\"} 4\nx 3\n";
        let figures = ["x", "x_sum", "x{of=\"a\"}", "y"].map(|name| metric(page, name));
        assert_eq!(figures, [Some(3.0), Some(12.5), Some(4.0), None]);
    }
}
