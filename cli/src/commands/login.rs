//! `trine login` and `trine logout`: the credential for seats that a vendor hosts.

use std::io::{BufRead as _, Read as _};
use std::path::PathBuf;

use admin::connection;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde_json::{Value, json};
use trine_client::Reason;
use trine_client::sign_in::{Portal, SignIn, Store};

use super::Call;
use super::local::{failed, open_portal};

/// Sign in to a vendor's portal, to use the seats that it hosts
///
/// Shows a code to approve in a browser, and stores a credential that only you can read, in
/// TRINE_SIGN_IN_DIR or ~/.local/share/trine/sign-ins. Commands and applications use it after
/// any configured servers.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine login --portal https://portal.example.com
  trine login --portal https://portal.example.com --ticket 7K3QM-X9D2B-4HT8N-WC5RA-PF6ZE
  trine login --status")]
pub struct Login {
    /// The vendor's portal; HTTPS, except on loopback
    #[arg(long, value_name = "URL", env = "TRINE_PORTAL", required_unless_present = "status")]
    portal: Option<String>,
    /// PEM file with the portal's CA [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "TRINE_PORTAL_CA")]
    portal_ca: Option<PathBuf>,
    /// Use a ticket's code instead of a browser; - reads it from stdin
    #[arg(long, value_name = "CODE")]
    ticket: Option<String>,
    /// List the sign-ins, and check each at its portal; the exit code is 5 if none is valid
    #[arg(long, conflicts_with = "ticket")]
    status: bool,
}

/// Sign out of a vendor's portal, which frees this device's place
///
/// Programs that run lose their seats. Return borrowed seats first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine logout
  trine logout --portal https://portal.example.com")]
pub struct Logout {
    /// The portal, if you are signed in to several
    #[arg(long, value_name = "URL", env = "TRINE_PORTAL")]
    portal: Option<String>,
}

impl Login {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let (store, runtime) = (Store::from_env().map_err(failed)?, connection::runtime()?);
        let Some(url) = self.portal.filter(|_| !self.status) else {
            return runtime.block_on(status(call, &store));
        };
        let portal = open_portal(&url, self.portal_ca.as_deref())?;
        let sign_in = match self.ticket {
            Some(code) => {
                runtime.block_on(store.with_ticket(&portal, &typed(code)?)).map_err(failed)?
            }
            None => runtime.block_on(in_browser(call, &store, &portal))?,
        };
        call.console.result(&to_json(&sign_in), |page| {
            let SignIn { portal, device, .. } = &sign_in;
            page.line(format_args!("{device} is signed in to {portal} for {}.", owner(&sign_in)));
            page.line(format_args!("Products: {}", sign_in.products.join(", ")));
        })?;
        Ok(Exit::Done)
    }
}

async fn in_browser(call: &Call, store: &Store, portal: &Portal) -> Result<SignIn, Failure> {
    let pending = store.begin(portal).await.map_err(failed)?;
    let (url, code, seconds) = (&pending.url, &pending.user_code, pending.expires_in.as_secs());
    call.console.note(if call.console.json() {
        json!({"url": url, "user_code": code, "expires_in_seconds": seconds}).to_string()
    } else {
        format!(
            "Open {url} and enter the code {code}\nWaiting for your approval, for up to {} minutes.",
            seconds / 60
        )
    });
    pending.wait().await.map_err(failed)
}

async fn status(call: &Call, store: &Store) -> Result<Exit, Failure> {
    let mut checked = Vec::new();
    for stored in store.list() {
        checked.push(match store.check(&stored.portal).await {
            Ok(current) => (current, "signed-in", None),
            Err(error) => {
                let is_removed = error.reason() == Reason::NoIdentity;
                let status = if is_removed { "signed-out" } else { "unchecked" };
                let failure = Failure::refused(error.reason().as_str(), &error.failure().message);
                let mut problem = failure.message().to_owned();
                if let Some(command) = admin::hints::command(&failure) {
                    problem = format!("{problem}; {command}");
                }
                (stored, status, Some(problem))
            }
        });
    }
    let listed = checked.iter().map(|(sign_in, status, problem)| {
        let mut fields = to_json(sign_in);
        (fields["status"], fields["problem"]) = (json!(status), json!(problem));
        fields
    });
    call.console.result(&json!({"sign_ins": listed.collect::<Vec<_>>()}), |page| {
        if checked.is_empty() {
            return page.line("Not signed in. To sign in: trine login --portal URL");
        }
        let rows = checked.iter().map(|(it, status, _)| {
            let (owner, products) = (owner(it), it.products.join(", "));
            let products =
                if products.is_empty() { "none; ask your administrator".into() } else { products };
            vec![it.portal.clone(), (*status).to_owned(), owner, it.device.clone(), products]
        });
        page.table(&["portal", "status", "user", "device", "products"], rows);
        checked.iter().filter_map(|it| it.2.as_ref()).for_each(|problem| page.line(problem));
    })?;
    Ok(if checked.iter().all(|it| it.1 == "signed-out") { Exit::NotAllowed } else { Exit::Done })
}

impl Logout {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let store = Store::from_env().map_err(failed)?;
        let portals = || store.list().into_iter().map(|it| it.portal).collect::<Vec<_>>();
        let before = portals();
        if self.portal.is_none() && before.len() > 1 {
            let message = format!("you are signed in to {}", before.join(" and "));
            return Err(Failure::usage(message).next("choose one with --portal"));
        }
        if let Some(portal) = self.portal.as_ref().or(before.first()) {
            connection::runtime()?.block_on(store.sign_out(portal)).map_err(failed)?;
        }
        let after = portals();
        let ended = before.iter().find(|portal| !after.contains(portal));
        call.console.result(&json!({"signed_out": ended}), |page| match ended {
            Some(portal) => page.line(format_args!("Signed out of {portal}.")),
            None => page.line("There was no such sign-in; see `trine login --status`."),
        })?;
        Ok(Exit::Done)
    }
}

fn typed(code: String) -> Result<String, Failure> {
    if code != "-" {
        return Ok(code);
    }
    let mut line = Vec::new();
    let read = std::io::stdin().lock().take(1_024).read_until(b'\n', &mut line);
    read.map_err(|error| Failure::usage(format!("cannot read the code from stdin: {error}")))?;
    Ok(String::from_utf8_lossy(&line).into_owned())
}

fn owner(SignIn { user, customer, .. }: &SignIn) -> String {
    if user.is_empty() { customer.clone() } else { format!("{user} ({customer})") }
}

fn to_json(SignIn { portal, user, customer, device, products, .. }: &SignIn) -> Value {
    json!({
        "portal": portal, "user": user, "customer": customer, "device": device,
        "products": products,
    })
}
