//! The flags, output and clocks that every subcommand receives, and how its process ends.

use std::process::ExitCode;

use clap::error::ErrorKind;
use common::exit::Exit;
use common::failure::Failure;

use crate::global::Global;
use crate::terminal::Console;
use crate::world::World;

/// What every verb is given.
#[derive(Debug, Clone)]
pub struct Call {
    /// The flags that every verb takes.
    pub global: Global,
    /// Where to print.
    pub console: Console,
    /// The clocks.
    pub world: World,
}

impl Call {
    /// For a server's own work: progress lines would break the format of its log.
    pub fn without_progress(&self) -> Self {
        Self { console: Console::of_process(true), ..self.clone() }
    }
}

/// Prints a command's failure, and returns its exit code.
pub fn finish(result: Result<Exit, Failure>, console: Console) -> ExitCode {
    // A server must exit even if nobody reads its log, so that it is restarted.
    let is_read = trine_os::log::flush();
    match result {
        Ok(exit) => exit.into(),
        Err(failure) => {
            if failure.exit() != Exit::Done && is_read {
                console.failure(&failure);
            }
            failure.exit().into()
        }
    }
}

/// Help and versions are results; anything else clap says is a usage error.
pub fn not_understood(error: &clap::Error) -> ExitCode {
    // The flags were not parsed, so ask the words themselves.
    let json = std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json");
    if json
        && error.use_stderr()
        && error.kind() != ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    {
        let text = error.render().to_string();
        let message = text.trim().trim_start_matches("error: ");
        Console::of_process(true).failure(&Failure::usage(message));
    } else {
        // A reader that went away is no reason to complain.
        let _ = error.print();
    }
    if error.use_stderr() { Exit::Usage.into() } else { Exit::Done.into() }
}
