//! `trine cluster backup-key`: the key that backups are sealed to.

use std::path::PathBuf;

use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use serde::Serialize;

use super::Call;
use crate::sealed::{self, KeyPair};

/// Generate a backup encryption key
///
/// Writes the secret key to FILE and prints the recipient (public key). Taking a backup
/// needs only the recipient. Store the secret key apart from the nodes and the backups:
/// anyone with the key and a backup can see who holds which seat. The key also works
/// with the standard `age` tool.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster backup-key -o backup.key > backup.pub
  trine cluster backup today.backup --recipient backup.pub")]
pub(super) struct BackupKey {
    /// File for the secret key; created readable by its owner only
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Overwrite an existing key. Backups encrypted to that key become unreadable
    #[arg(long)]
    force: bool,
}

/// `trine cluster backup-key --json`
#[derive(Debug, Serialize)]
struct Made {
    /// Where the secret key is.
    key: PathBuf,
    /// age1…
    recipient: String,
}

impl BackupKey {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let KeyPair { secret, recipient } = sealed::new_key();
        let text = zeroize::Zeroizing::new(format!(
            "# Opens Trine backups that are sealed to\n# {recipient}\n{}\n",
            secret.as_str()
        ));
        let existing = Existing::forced(self.force);
        files::write("key", &self.output, text.as_bytes(), Access::Secret, existing)?;
        let made = Made { key: self.output, recipient };
        // On stderr, so that stdout can go straight into a file.
        call.console.progress(format_args!(
            "The secret key is in {}. Store it apart from the nodes and the backups.",
            made.key.display()
        ));
        call.console.result(&made, |page| page.line(&made.recipient))?;
        Ok(Exit::Done)
    }
}
