//! `trine join`: gives this machine its own credential for a site's server.

use std::io::Read as _;
use std::path::Path;

use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde_json::json;
use trine_client::join::{Joined, Store};

use super::Call;
use super::local::failed;

/// Join a license server with a code from its administrator
///
/// Saves a credential in ~/.config/trine/servers, where commands and applications find it. It
/// renews itself and follows a change of the server's CA. Joining again with a code of the same
/// name keeps the credential. To leave, delete the file.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine join licenses.example.com:22450/5f0c...9a1e
  sudo trine join --all-users - < join-code.txt")]
pub struct Join {
    /// The code from `trine machine invite`; - reads it from stdin
    code: String,
    /// Save the credential in /etc/trine/servers, where every user of this machine can read it
    #[arg(long)]
    all_users: bool,
}

impl Join {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let code = match &*self.code {
            "-" => {
                let mut bytes = Vec::new();
                let read = std::io::stdin().take(1 << 16).read_to_end(&mut bytes);
                read.map_err(|error| Failure::reading("join code", Path::new("-"), &error))?;
                String::from_utf8_lossy(&input::to_utf8(&bytes)).into_owned()
            }
            _ => self.code,
        };
        let store = if self.all_users { Store::for_all_users() } else { Store::for_user() };
        let joined = admin::connection::runtime()?.block_on(store.map_err(failed)?.join(&code));
        let Joined { hosts, subject, file, is_new, is_postponed, .. } = joined.map_err(failed)?;
        let file = file.display().to_string();
        let result = json!({"hosts": hosts, "subject": subject, "file": file, "changed": is_new, "postponed": is_postponed});
        call.console.result(&result, |page| {
            let when = if is_new { "has" } else { "had already" };
            let whom = if self.all_users { "all its users" } else { "you" };
            page.line(format_args!("This machine {when} joined {hosts} for {whom}."));
            page.facts(&[("credential", subject), ("file", file)]);
            if is_postponed {
                page.line(
                    "The code has another name. Join again when this machine holds no seats.",
                );
            }
        })?;
        Ok(Exit::Done)
    }
}
