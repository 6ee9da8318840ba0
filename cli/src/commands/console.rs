//! `trine console`: the web console.

mod oidc;

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use admin::certificates::PEM_BYTES_MAX;
use admin::context::{Purpose, Target};
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;
use server::process::{self, LogStyle};
use tokio::net::TcpListener;
use trine_client::Endpoint;
use trine_console::Config;
use trine_console::links::{self, KeyFile};
use web::{Address, Tls};

use super::Call;

/// The console's usual port is this far above the cluster's client port.
const PORT_OFFSET: u16 = 4;

/// Serve the web console for seats, licenses, policy and reports
///
/// Runs anywhere an operator certificate is, and keeps working without a quorum. By
/// default it listens on loopback and prints a one-time login link. For a team, add TLS
/// and an OpenID Connect provider.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine console
  trine console link                     print a new login link
  trine console --balancer 10.0.0.5:22453,10.0.0.6:22453 --pki pki
  trine console --listen 0.0.0.0:8443 --url https://licenses.acme.example:8443 \\
      --tls-cert web.pem --tls-key web.key --oidc-issuer https://id.acme.example \\
      --oidc-client-id trine --oidc-secret-file oidc.secret --oidc-operator license-admins")]
pub struct Console {
    /// Address to listen on; TLS is required unless it is loopback [default: 127.0.0.1:22454, or
    /// a free port]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The URL that browsers use, if it differs from the listening address
    #[arg(long, requires = "listen")]
    url: Option<String>,
    /// The console's HTTPS certificate chain (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of that certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The balancers' health listeners, to show their state and the virtual IP
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    balancer: Vec<Endpoint>,
    /// The CA's directory, to list and revoke certificates; no key in it is read
    #[arg(long, value_name = "DIR")]
    pki: Option<PathBuf>,
    #[command(flatten)]
    thresholds: notify::Thresholds,
    #[command(flatten)]
    oidc: oidc::OidcArgs,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a new login link for each console that you run on this machine
    ///
    /// A link signs in as an operator. It works once, within an hour.
    #[command(after_help = "Examples:\n  trine console link")]
    Link,
}

/// `trine console --json`, and `console` in `trine up --json`
#[derive(Debug, Serialize)]
pub(super) struct Started {
    url: String,
    /// Null with single sign-on, so that no credential ends up in a service's log.
    login_link: Option<String>,
}

impl Started {
    /// What to open in a browser.
    pub(super) fn entry(&self) -> &str {
        self.login_link.as_ref().unwrap_or(&self.url)
    }
}

impl Console {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        match self.action {
            Some(Action::Link) => print_links(call)?,
            None => process::runtime()?.block_on(self.serve(call))?,
        }
        Ok(Exit::Done)
    }

    async fn serve(self, call: &Call) -> Result<(), Failure> {
        let tls = match self.tls_cert.as_ref().zip(self.tls_key.as_ref()) {
            Some((chain, key)) => {
                let tls =
                    Tls::new(&read_pem("TLS certificate", chain)?, &read_pem("TLS key", key)?);
                Some(tls.and_then(|tls| tls.reload_from(chain, key)).map_err(Failure::usage)?)
            }
            None => None,
        };
        let (listener, local) = match self.listen {
            // Checked first, so that a refused address is never bound.
            Some(listen) => self.address(listen).map(|_| bind(listen))?.await?,
            None => bind_loopback(wire::CLIENT_PORT).await?,
        };
        let mut target = Target::resolve(&call.global, Purpose::Operator)?;
        if call.global.host.is_some() {
            target.nodes.clear();
        }
        let mut config = Config::new(target, self.address(local)?);
        config.oidc = self.oidc.provider(&config.address)?;
        (config.balancers, config.pki) = (self.balancer, self.pki);
        config.thresholds = self.thresholds;
        process::log_to_stderr(LogStyle { level: "info", json: call.console.json() })?;
        let ending = process::Ending::listen(false)?;
        let (started, serving) = start(call, config, listener, tls).await?;
        call.console.result(&started, |page| {
            page.line(format_args!(
                "The console is running. Sign in at\n\n  {}\n",
                started.entry()
            ));
            page.line("`trine console link` prints a new one-time link. Ctrl-C stops the console.");
        })?;
        tokio::select! {
            never = serving => match never {},
            () = ending.wanted() => Ok(()),
        }
    }

    fn address(&self, listen: SocketAddr) -> Result<Address, Failure> {
        Address::new(listen, self.tls_cert.is_some(), self.url.as_deref()).map_err(|error| {
            Failure::usage(error).next(
                "to serve other machines, set --tls-cert, --tls-key and --url https://HOST[:PORT]",
            )
        })
    }
}

pub(super) async fn start(
    call: &Call,
    config: Config,
    listener: TcpListener,
    tls: Option<Tls>,
) -> Result<(Started, impl Future<Output = Infallible> + use<>), Failure> {
    let (url, print_link) = (config.address.to_string(), config.oidc.is_none());
    let (router, key) = trine_console::build(config, call).await?;
    let key_file = KeyFile::create(&key).inspect_err(|error| {
        call.console.progress(format_args!("warning: `trine console link` will not work: {error}"));
    });
    let login_link = print_link.then(|| key.link((call.world.wall)()));
    Ok((Started { url, login_link }, async move {
        let _key_file = key_file;
        web::serve(listener, tls, web::with_health(router)).await
    }))
}

fn print_links(call: &Call) -> Result<(), Failure> {
    let mut links: Vec<_> =
        links::running()?.iter().map(|it| it.link((call.world.wall)())).collect();
    if links.is_empty() {
        return Err(Failure::unreachable("NO_CONSOLE", "you run no console on this machine")
            .next("start one with `trine console`, or run this as the user who started it"));
    }
    links.sort();
    call.console.result(&serde_json::json!({ "login_links": links }), |page| {
        links.iter().for_each(|link| page.line(link));
    })
}

pub(super) async fn bind_loopback(client_port: u16) -> Result<(TcpListener, SocketAddr), Failure> {
    match bind((Ipv4Addr::LOCALHOST, client_port + PORT_OFFSET).into()).await {
        Ok(bound) => Ok(bound),
        Err(_) => bind((Ipv4Addr::LOCALHOST, 0).into()).await,
    }
}

pub(super) async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    let bound = TcpListener::bind(address).await;
    bound.and_then(|listener| listener.local_addr().map(|local| (listener, local))).map_err(
        |error| {
            Failure::failed(format!("cannot listen on {address}: {error}"))
                .next("choose another address with --listen")
        },
    )
}

pub(super) fn read_pem(what: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(input::to_pem(&common::files::read_raw(what, path, PEM_BYTES_MAX)?).into_bytes())
}
