//! Stable pseudonyms for the names in reports and exports.

use std::path::PathBuf;

use clap::Args;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use ledger::name::Subject;
use ring::{hmac, rand};

use crate::commands::Call;

#[derive(Debug, Args)]
pub(super) struct KeyArg {
    /// Replace users, machines, holders and credentials with pseudonyms. The same key gives the
    /// same ones; a missing file is created
    #[arg(long, value_name = "KEY-FILE", env = "TRINE_PSEUDONYMS")]
    pseudonyms: Option<PathBuf>,
}

/// Without the key, a pseudonym cannot be found by trying a list of names.
pub(super) struct Pseudonyms(hmac::Key);

impl KeyArg {
    pub(super) fn open(&self, call: &Call) -> Result<Option<Pseudonyms>, Failure> {
        let Some(path) = &self.pseudonyms else { return Ok(None) };
        if !path.exists() {
            let key: [u8; 32] =
                rand::generate(&rand::SystemRandom::new()).map_err(Failure::failed)?.expose();
            let text = hex::encode(key) + "\n";
            files::write(
                "pseudonym key",
                path,
                text.as_bytes(),
                Access::Secret,
                Existing::forced(false),
            )?;
            call.console.progress(format_args!(
                "Wrote a new key to {}. Keep it secret, and use it again for the same pseudonyms.",
                path.display()
            ));
        }
        let text = files::read_text("pseudonym key", path, 1_024)?;
        let key: [u8; 32] = hex::FromHex::from_hex(text.trim()).map_err(|_| {
            Failure::usage(format!(
                "{} is not a pseudonym key of 64 hexadecimal digits",
                path.display()
            ))
            .next("name a new file to have one created")
        })?;
        Ok(Some(Pseudonyms(hmac::Key::new(hmac::HMAC_SHA256, &key))))
    }
}

impl Pseudonyms {
    pub(super) fn of(&self, name: &str) -> Subject {
        let digits = hex::encode(&hmac::sign(&self.0, name.as_bytes()).as_ref()[..8]);
        Subject::parse(&format!("p-{digits}")).expect("it is short and plain")
    }

    pub(super) fn replace<'a>(&self, names: impl IntoIterator<Item = &'a mut String>) {
        for name in
            names.into_iter().filter(|it| !["", "(none)", "(others)"].contains(&it.as_str()))
        {
            *name = self.of(name).to_string();
        }
    }

    pub(super) fn hide(&self, entry: &mut admin::usage::listing::Entry) {
        let (row, details) = (&mut entry.row, &mut entry.details);
        self.replace(
            [
                &mut row.subject,
                &mut row.holder,
                &mut row.by,
                &mut details.user,
                &mut details.machine,
            ]
            .into_iter()
            .flatten(),
        );
        details.rule = None;
        if let Some(change) = row.reason.as_mut().filter(|_| row.what == "change") {
            change.truncate(change.find(' ').unwrap_or(change.len()));
        }
    }
}
