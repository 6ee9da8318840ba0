//! `trine device serve`: device licenses over HTTP.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use common::failure::Failure;
use license::product::ProductName;
use serde::Serialize;
use server::process::{self, LogStyle};
use trine_device::serve::{Access, Authority, Registration, Server, Servers, Upstream};
use web::Tls;

use super::source::Source;
use crate::commands::Call;
use crate::commands::console::{bind, read_pem};

/// License devices over HTTP, for lmp-device-register and mos license
///
/// Answers POST /api/v1/license (Mongoose OS) and, with --certs, POST /sign
/// (Foundries.io). Each new device costs one license. A known device or a bad request
/// costs nothing.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device serve sensor --plain-http --token-file line.tokens
  trine device serve gateway --listen 0.0.0.0:8450 --tls-cert line.pem --tls-key line.key \\
      --token-file line.tokens --certs factory-pki --station station")]
pub(super) struct Serve {
    /// The products to license; /sign licenses the first
    #[arg(required = true, value_name = "PRODUCT", value_parser = common::text::parse_product)]
    products: Vec<ProductName>,
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8450")]
    listen: SocketAddr,
    /// The server's HTTPS certificate chain (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of that certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Serve without TLS; anyone on the network can read the tokens
    #[arg(long, conflicts_with_all = ["tls_cert", "tls_key"])]
    plain_http: bool,
    /// The tokens that clients may send, one on each line
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Require no token; anyone who reaches the server can use up the quota
    #[arg(long, conflicts_with = "token_file")]
    no_auth: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    sign: SignArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Options for /sign")]
struct SignArgs {
    /// Directory with factory_ca.pem, local-ca.pem, local-ca.key and tls-crt
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,
    /// The device gateway's base URL [default: from tls-crt]
    #[arg(long, value_name = "URL", requires_all = ["certs", "ostree_server"])]
    gateway: Option<String>,
    /// The OSTree server's base URL [default: from tls-crt]
    #[arg(long, value_name = "URL", requires = "gateway")]
    ostree_server: Option<String>,
    /// Also create each device at this endpoint (partially detached)
    #[arg(long, value_name = "URL", requires_all = ["certs", "upstream_token_file"])]
    upstream: Option<String>,
    /// The upstream's API token
    #[arg(long, value_name = "FILE", requires = "upstream")]
    upstream_token_file: Option<PathBuf>,
    /// The CA of the upstream's certificate (PEM) [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "upstream")]
    upstream_ca: Option<PathBuf>,
    /// The upstream's group for new devices
    #[arg(long, value_name = "NAME", requires = "upstream")]
    device_group: Option<String>,
}

/// `trine device serve --json`
#[derive(Debug, Serialize)]
struct Started {
    url: String,
    /// Null without --certs.
    sign_url: Option<String>,
}

impl Serve {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let (tls, access) = (self.tls()?, self.access()?);
        let certs = self.sign.certs.as_ref();
        let registration = certs.map(|dir| self.sign.registration(call, dir)).transpose()?;
        let issuer = self.source.issuer(call).await?;
        let (listener, local) = bind(self.listen).await?;
        process::log_to_stderr(LogStyle { level: "info", json: call.console.json() })?;
        let ending = process::Ending::listen(false)?;

        let url = format!("{}://{local}", if tls.is_some() { "https" } else { "http" });
        let started = Started { sign_url: certs.map(|_| format!("{url}/sign")), url };
        call.console.result(&started, |page| {
            page.line("Licensing devices. Ctrl-C stops the server.\n");
            let url = &started.url;
            page.line(format_args!(
                "  mos license --license-server {url} --license-server-key TOKEN"
            ));
            if let Some(url) = &started.sign_url {
                page.line(format_args!("  DEVICE_API={url} lmp-device-register -T TOKEN --uuid UUID"));
                page.line("\nDerive the UUID from the hardware. Without it, every attempt counts as a new device.");
            }
        })?;
        let server = Arc::new(Server::new(issuer, self.products, access, registration));
        let router = server.clone().router();
        tokio::spawn(async move { server.check_products().await });
        tokio::select! {
            never = web::serve(listener, tls, router) => match never {},
            () = ending.wanted() => Ok(()),
        }
    }

    fn tls(&self) -> Result<Option<Tls>, Failure> {
        match self.tls_cert.as_ref().zip(self.tls_key.as_ref()) {
            Some((chain, key)) => {
                Tls::new(&read_pem("TLS certificate", chain)?, &read_pem("TLS key", key)?)
                    .and_then(|tls| tls.reload_from(chain, key))
                    .map(Some)
                    .map_err(Failure::usage)
            }
            None if self.plain_http => Ok(None),
            None => Err(Failure::usage("the server has no TLS certificate")
                .next("give --tls-cert and --tls-key, or --plain-http on an isolated network")),
        }
    }

    fn access(&self) -> Result<Access, Failure> {
        match &self.token_file {
            Some(path) => Access::read(path),
            None if self.no_auth => Ok(Access::unauthenticated()),
            None => Err(Failure::usage("the server has no tokens")
                .next("give --token-file, or --no-auth on an isolated network")),
        }
    }
}

impl SignArgs {
    fn registration(&self, call: &Call, dir: &Path) -> Result<Registration, Failure> {
        let authority = Authority::read(dir, call.world.wall)?;
        let servers = match self.gateway.as_ref().zip(self.ostree_server.as_ref()) {
            Some((gateway, ostree)) => Servers::new(gateway, ostree)?,
            None => Servers::read(dir)
                .map_err(|failure| failure.next("or give --gateway and --ostree-server"))?,
        };
        let upstream = self.upstream.as_ref().zip(self.upstream_token_file.as_ref());
        let upstream = upstream.map(|(url, token)| {
            Upstream::new(url, token, self.upstream_ca.as_deref(), self.device_group.clone())
        });
        Ok(Registration::new(authority, servers, upstream.transpose()?))
    }
}
