//! Delivers the releases of a job that has ended while its servers were down, or whose wrapper was
//! killed.
//!
//! A lease that was extended for a maintenance window would otherwise block its seat for hours.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use trine_client::ReleaseNote;

/// Only the user can read a process's environment.
const NOTES: &str = "TRINE_RELEASE_NOTES";

/// The arguments of this command line, with `--deliver-releases`.
pub(crate) fn arguments() -> Vec<OsString> {
    let options = std::env::args_os().skip(1).take_while(|word| word != "--");
    options.chain(["--deliver-releases", "--", "true"].map(Into::into)).collect()
}

/// The variable that tells a courier to release these leases too.
pub(crate) fn variable(notes: &[ReleaseNote]) -> (String, String) {
    (NOTES.to_owned(), serde_json::to_string(notes).expect("notes are plain data"))
}

pub(crate) fn notes() -> Vec<ReleaseNote> {
    let notes = admin::context::environment(NOTES);
    notes.and_then(|it| serde_json::from_str(it.to_str()?).ok()).unwrap_or_default()
}

/// Starts a courier in the background.
pub(crate) fn start() -> std::io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    trine_os::process::detach(&mut command).spawn().map(drop)
}
