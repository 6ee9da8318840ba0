//! The command line.

mod backup;
mod sales;

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Parser, Subcommand};
use common::failure::Failure;
use common::files;
use ipnet::IpNet;
use send::mail::{Mailbox, Smtp};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use trine_activation::File;

use crate::domain::{Actor, KeyInput, Mailer, Scope};
use crate::functions::{Functions, MODULE_BYTES_MAX, ModuleInput};
use crate::issuing::{Import, Passphrase};
use crate::portal::Portal;

const EXAMPLES: &str = "\
Examples:
  trine-portal import acme
  trine-portal serve
  trine-portal serve --database postgres://portal@db.example.com/portal?sslmode=verify-full
  trine-portal admin you@example.com
  trine-portal key shop --scope catalog:read,customers:write,tickets:write
  trine-portal backup portal.backup
  trine-portal restore portal.backup --database postgres://portal@db.example.com/portal";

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
    Serve(Box<Serve>),
    /// Import a vendor directory's firm key and issued licenses; safe to repeat
    Import(Import),
    /// Import customers and their keys from another licensing system; safe to repeat
    ImportSales(sales::Import),
    /// Write all tickets in the format of import-sales
    ExportSales(sales::Export),
    /// Create or recover an administrator, and print a password link that also removes the second factor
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
    /// Upload or replace the WebAssembly module with a product's remote functions
    Module {
        /// The name that applications request
        product: String,
        /// A .wasm or .wat file of at most 8 MiB
        file: PathBuf,
    },
    /// Copy the database to a file; the portal may keep running
    Backup(backup::Backup),
    /// Fill an empty database from a backup, also to move between SQLite and PostgreSQL
    Restore(backup::Restore),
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
    /// How much work one remote function call may do, roughly in WebAssembly instructions
    #[arg(long, value_name = "N", env = "TRINE_PORTAL_FUNCTION_FUEL")]
    #[arg(default_value_t = 1_000_000_000, value_parser = clap::value_parser!(u64).range(1..=20_000_000_000))]
    function_fuel: u64,
    /// Mail server: smtp://USER:PASSWORD@HOST (STARTTLS), smtps://... or smtp://HOST?tls=none
    #[arg(long, value_name = "URL", requires = "mail_from", help_heading = "Mail")]
    #[arg(env = "TRINE_PORTAL_SMTP", hide_env_values = true)]
    smtp: Option<String>,
    /// The sender, such as "Acme <licenses@acme.example>"
    #[arg(long, value_name = "ADDRESS", requires = "smtp", help_heading = "Mail")]
    #[arg(env = "TRINE_PORTAL_MAIL_FROM")]
    mail_from: Option<Mailbox>,
    #[command(flatten)]
    sso: SingleSignOn,
}

#[derive(Args)]
#[command(next_help_heading = "Single sign-on for staff")]
struct SingleSignOn {
    #[command(flatten)]
    provider: web::OidcFlags,
    /// A value of that claim that makes an administrator; repeatable
    #[arg(long, value_name = "VALUE", requires = "oidc_issuer")]
    oidc_admin: Vec<String>,
    /// A value of that claim that makes a member of staff; repeatable
    #[arg(long, value_name = "VALUE", requires = "oidc_issuer")]
    oidc_staff: Vec<String>,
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
            Command::ImportSales(import) => {
                let (text, json) = import.run(&self.open_existing().await?, &operator).await?;
                self.print(&text, &json)
            }
            Command::ExportSales(export) => {
                let (text, json) = export.run(&self.open_existing().await?, &operator).await?;
                self.print(&text, &json)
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
            Command::Module { product, file } => {
                let content = common::files::read_raw("module", file, MODULE_BYTES_MAX as u64)?;
                let input = ModuleInput { product: product.clone(), content: File(content) };
                let mut tx = self.open_existing().await?.write(&operator).await?;
                let module = tx.save_module(input).await?;
                tx.commit().await?;
                let text = format!("Functions of {product}: {}", module.functions.join(", "));
                self.print(&text, &json!(module))
            }
            Command::Backup(backup) => {
                self.require_existing()?;
                let (text, json) = backup.run(&self.dir, self.database.as_deref()).await?;
                self.print(&text, &json)
            }
            Command::Restore(restore) => {
                if restore.in_place {
                    self.require_existing()?;
                }
                let (text, json) = restore.run(&self.dir, self.database.as_deref()).await?;
                self.print(&text, &json)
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
        let SingleSignOn { provider, oidc_admin, oidc_staff } = &serve.sso;
        let oidc =
            provider.provider(&address, oidc_admin, oidc_staff, "--oidc-admin or --oidc-staff")?;
        let mailer = serve.mailer(&address)?;
        let mut portal = self.open().await?;
        portal.mailer = mailer;
        portal.functions = Functions::new(serve.function_fuel).into();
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
        let router = router.merge(crate::pages::router(portal.clone(), address, oidc));
        tokio::select! {
            never = web::serve(listener, tls, router) => match never {},
            never = portal.keep_running_due_work() => match never {},
            never = portal.keep_giving_notices() => match never {},
            never = portal.keep_sending() => match never {},
            never = portal.keep_hosting() => match never {},
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        portal.db.close().await;
        Ok(())
    }

    async fn open(&self) -> Result<Portal, Failure> {
        Portal::open(&self.dir, self.database.as_deref()).await
    }

    async fn open_existing(&self) -> Result<Portal, Failure> {
        self.require_existing()?;
        self.open().await
    }

    /// In the wrong directory, a command would otherwise succeed on a new, empty database.
    fn require_existing(&self) -> Result<(), Failure> {
        if self.database.is_none() && !self.dir.join(crate::db::FILE).exists() {
            return Err(Failure::usage(format!("found no portal in {}", self.dir.display()))
                .next("name it with --dir or --database, or run `trine-portal serve` first"));
        }
        Ok(())
    }

    fn print(&self, text: &str, json: &Value) -> Result<(), Failure> {
        let line = if self.json { &json.to_string() } else { text };
        writeln!(std::io::stdout(), "{line}").map_err(Failure::failed)
    }
}

impl Serve {
    fn mailer(&self, address: &web::Address) -> Result<Option<Arc<Mailer>>, Failure> {
        let (Some(url), Some(from)) = (&self.smtp, &self.mail_from) else { return Ok(None) };
        let smtp = Smtp::new(url, from.clone()).map_err(|why| {
            Failure::usage(why).next("correct --smtp; percent-encode / ? # and % in the password")
        })?;
        Ok(Some(Arc::new(Mailer { smtp, portal_url: address.to_string() })))
    }

    fn tls(&self) -> Result<Option<web::Tls>, Failure> {
        let (Some(chain), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        let read = |what, path| files::read_raw(what, path, 1 << 20).map(|it| input::to_pem(&it));
        let pem = (read("TLS certificate", chain)?, read("TLS key", key)?);
        let tls = web::Tls::new(pem.0.as_bytes(), pem.1.as_bytes());
        tls.and_then(|tls| tls.reload_from(chain, key)).map(Some).map_err(Failure::usage)
    }
}
