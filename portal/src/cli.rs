//! The command line.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use common::failure::Failure;
use common::files;
use ipnet::IpNet;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::domain::{Actor, KeyInput, Scope};
use crate::issuing::{Import, Passphrase};
use crate::portal::Portal;

const EXAMPLES: &str = "\
Examples:
  trine-portal import acme
  trine-portal serve
  trine-portal serve --database postgres://portal@db.example.com/portal?sslmode=verify-full
  trine-portal admin you@example.com
  trine-portal key shop --scope catalog:read,customers:write,tickets:write";

/// Sell Trine licenses: tickets, subscriptions, renewal and billing
#[derive(Parser)]
#[command(name = "trine-portal", version, after_help = EXAMPLES)]
pub(crate) struct Cli {
    /// Directory of the SQLite database
    #[arg(long, global = true, env = "TRINE_PORTAL_DIR", default_value = "portal-data")]
    dir: PathBuf,
    /// Use PostgreSQL instead: postgres://USER@HOST/DATABASE
    #[arg(long, global = true, value_name = "URL")]
    #[arg(env = "TRINE_PORTAL_DATABASE", hide_env_values = true)]
    database: Option<String>,
    /// Print results as JSON on stdout, and errors and logs as JSON on stderr
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Serve the pages and the API, and renew subscriptions
    Serve(Serve),
    /// Import a vendor directory's firm key and issued licenses; safe to repeat
    Import(Import),
    /// Create or recover an administrator, and print a link that sets the password
    Admin {
        /// The address that the administrator signs in with
        email: String,
    },
    /// Create an API key and print it
    Key {
        /// The key's name in the audit log
        name: String,
        /// What the key may do, comma-separated
        #[arg(long, required = true, value_delimiter = ',')]
        scope: Vec<Scope>,
        /// The user it acts as [default: the first administrator]
        #[arg(long, value_name = "EMAIL")]
        user: Option<String>,
    },
}

#[derive(Args)]
struct Serve {
    /// Address to listen on; any but loopback needs TLS
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8470")]
    listen: SocketAddr,
    /// The URL that browsers use, if it differs: https://HOST
    #[arg(long)]
    url: Option<String>,
    /// PEM certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM key of the certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Reverse proxies whose X-Forwarded-For names the client, comma-separated
    #[arg(long, value_name = "IP[/BITS]", value_delimiter = ',', value_parser = network)]
    trusted_proxy: Vec<IpNet>,
    #[command(flatten)]
    passphrase: Passphrase,
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.map_err(|_| "write an address or a network, such as 10.0.0.0/24")
}

impl Cli {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let operator = Actor::system("command line");
        match &self.command {
            Command::Serve(serve) => self.serve(serve).await,
            Command::Import(import) => {
                let imported = import.run(&self.open().await?, &operator).await?;
                self.print(&imported.to_string(), &json!(imported))
            }
            Command::Admin { email } => {
                let mut tx = self.open_existing().await?.write(&operator).await?;
                let invitation = tx.recover_admin(email).await?;
                tx.commit().await?;
                let text =
                    format!("Set the password at this path of the portal:\n{}", invitation.path);
                self.print(&text, &json!(invitation))
            }
            Command::Key { name, scope, user } => {
                let mut tx = self.open_existing().await?.write(&operator).await?;
                let user_id = match user {
                    Some(email) => tx.user_id(email).await?.ok_or_else(|| {
                        Failure::usage(format!("the portal has no user {email}"))
                            .next("add the user in the portal, or run `trine-portal admin EMAIL`")
                    })?,
                    None => tx.first_admin().await?.ok_or_else(|| {
                        Failure::usage("the portal has no administrator yet for the key to act as")
                            .next("run `trine-portal serve` once, or `trine-portal admin EMAIL`")
                    })?,
                };
                let input =
                    KeyInput { name: name.clone(), user_id: Some(user_id), scopes: scope.clone() };
                let key = tx.create_key(input).await?;
                tx.commit().await?;
                self.print(&key.secret, &json!(key))
            }
        }
    }

    async fn serve(&self, serve: &Serve) -> Result<(), Failure> {
        // SIGHUP reloads the certificate. It must not end a portal that has none.
        let _hangups = signal(SignalKind::hangup()).map_err(Failure::failed)?;
        let tls = serve.tls()?;
        let listener = TcpListener::bind(serve.listen).await.map_err(|error| {
            Failure::failed(format!("cannot listen on {}: {error}", serve.listen))
                .next("choose another address with --listen")
        })?;
        let bound = listener.local_addr().map_err(Failure::failed)?;
        let address = web::Address::new(bound, tls.is_some(), serve.url.as_deref())
            .map_err(|error| Failure::usage(error).next("see --tls-cert, --tls-key and --url"))?;
        let mut portal = self.open().await?;
        portal.proxies = serve.trusted_proxy.as_slice().into();
        portal.unlock(&serve.passphrase).await?;
        portal.run_due_work().await?;

        let mut text = format!("The portal is at {address}");
        let setup_link = portal.setup_invitation().await?.map(|(email, invitation)| {
            let link = format!("{address}{}", invitation.path);
            text.push_str(&format!("\nSet the password of {email} at {link}"));
            link
        });
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        self.print(&text, &json!({"url": address.to_string(), "setup_link": setup_link}))?;

        let router = crate::api::router(portal.clone());
        let router = router.merge(crate::pages::router(portal.clone(), address));
        tokio::select! {
            never = web::serve(listener, tls, router) => match never {},
            never = portal.keep_running_due_work() => match never {},
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        portal.db.close().await;
        Ok(())
    }

    async fn open(&self) -> Result<Portal, Failure> {
        Portal::open(&self.dir, self.database.as_deref()).await
    }

    /// In the wrong directory, a command would otherwise succeed on a new, empty database.
    async fn open_existing(&self) -> Result<Portal, Failure> {
        if self.database.is_none() && !self.dir.join(crate::db::FILE).exists() {
            return Err(Failure::usage(format!("found no portal in {}", self.dir.display()))
                .next("name it with --dir or --database, or run `trine-portal serve` first"));
        }
        self.open().await
    }

    fn print(&self, text: &str, json: &Value) -> Result<(), Failure> {
        let line = if self.json { &json.to_string() } else { text };
        writeln!(std::io::stdout(), "{line}").map_err(Failure::failed)
    }
}

impl Serve {
    fn tls(&self) -> Result<Option<web::Tls>, Failure> {
        let (Some(chain), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        let read = |what, path| files::read_raw(what, path, 1 << 20).map(|it| input::to_pem(&it));
        let pem = (read("TLS certificate", chain)?, read("TLS key", key)?);
        let tls = web::Tls::new(pem.0.as_bytes(), pem.1.as_bytes());
        tls.and_then(|tls| tls.reload_from(chain, key)).map(Some).map_err(Failure::usage)
    }
}
