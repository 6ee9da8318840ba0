//! `trine-run --probe`: a liveness check that tolerates a job without a seat.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::process::Command;

use clap::Parser;
use common::exit::Exit;
use common::failure::Failure;
use reqwest::Url;
use reqwest::redirect::Policy;
use trine_os::marker::{self, Marker};

/// Check that the program of this container is alive
///
/// Succeeds at once while the program is paused, or waits for its first seat. Otherwise it makes
/// the check, with no time limit of its own.
#[derive(Debug, Parser)]
#[command(
    name = "trine-run",
    override_usage = "trine-run --probe URL\n       trine-run --probe -- CMD..."
)]
pub struct Probe {
    #[arg(long, hide = true)]
    probe: bool,
    /// http:// or https:// needs a status below 400; tcp://HOST:PORT needs a connection
    #[arg(value_parser = parse_url, required_unless_present = "command")]
    url: Option<Url>,
    /// A command that must succeed
    #[arg(last = true, value_name = "CMD", conflicts_with = "url")]
    command: Vec<OsString>,
}

/// Makes probes in this container succeed until it is dropped.
pub(crate) fn excuse() -> Option<Marker> {
    Marker::new(marker_name())
}

/// Each container has its own mount namespace, even if its pod shares the process ids.
fn marker_name() -> String {
    format!("no-seat-{}", marker::namespace("mnt").unwrap_or_default())
}

impl Probe {
    /// Makes the check.
    pub fn run(self) -> Result<Exit, Failure> {
        admin::connection::runtime()?.block_on(async {
            let watched = marker::watch(&marker_name()).await.map_err(|error| error.kind());
            if matches!(watched, Ok(_) | Err(ErrorKind::WouldBlock)) {
                return Ok(Exit::Done);
            }
            let checked = match self.url {
                Some(url) => request(&url).await.map_err(|why| format!("{url}: {why}")),
                None => execute(&self.command),
            };
            checked.map(|()| Exit::Done).map_err(Failure::failed)
        })
    }
}

/// Like the kubelet, this uses no proxy and accepts any certificate.
async fn request(url: &Url) -> Result<(), Box<dyn std::error::Error>> {
    if url.scheme() == "tcp" {
        tokio::net::TcpStream::connect(&*url.socket_addrs(|| None)?).await?;
        return Ok(());
    }
    // An error means that there is a default provider.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().redirect(Policy::none());
    let client = client.tls_danger_accept_invalid_certs(true).build()?;
    match client.get(url.clone()).send().await.map(|response| response.status()) {
        Ok(status) if status.as_u16() < 400 => Ok(()),
        Ok(status) => Err(status.to_string().into()),
        Err(error) => {
            let first: &dyn std::error::Error = &error;
            let cause = std::iter::successors(Some(first), |it| it.source()).last();
            Err(cause.unwrap_or(first).to_string().into())
        }
    }
}

fn execute(command: &[OsString]) -> Result<(), String> {
    let name = command[0].display();
    match Command::new(&command[0]).args(&command[1..]).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{name} failed with {status}")),
        Err(error) => Err(format!("cannot start {name}: {error}")),
    }
}

fn parse_url(text: &str) -> Result<Url, &'static str> {
    let is_usable = |url: &Url| match url.scheme() {
        "tcp" => url.port().is_some(),
        scheme => ["http", "https"].contains(&scheme),
    };
    let url = Url::parse(text).ok().filter(is_usable);
    url.ok_or("write it as http://localhost:8080/healthz or tcp://localhost:8080")
}
