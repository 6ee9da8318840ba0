//! The command line of Trine: one file for each subcommand under [`commands`].

#![forbid(unsafe_code)]
#![expect(
    missing_docs,
    reason = "clap turns doc comments into help; fields whose help is plain have none"
)]

pub mod args;
pub mod commands;
mod help;
pub mod sealed;

use std::process::ExitCode;

use admin::terminal::Console;
use admin::world::World;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser};

use crate::args::{Cli, RunOnly};

/// Parses the command line, does what it asks, says how it went.
pub fn main(world: World) -> ExitCode {
    if let Some(exit) = supervisor::internal_main() {
        return exit;
    }
    let cli = match parse() {
        Ok(cli) => cli,
        Err(error) => return admin::call::not_understood(&error),
    };
    let console = Console::of_process(cli.global.json);
    admin::call::finish(commands::run(cli, console, world), console)
}

fn parse() -> Result<Cli, clap::Error> {
    let words = args::of_process();
    match RunOnly::try_parse_from(&words) {
        Ok(run) => return Ok(run.into_cli()),
        Err(version) if version.kind() == ErrorKind::DisplayVersion => return Err(version),
        // Help and errors need all commands.
        Err(_) => {}
    }
    let mut command = help::grouped(Cli::command(), words.last().is_some_and(|it| it == "help"));
    let mut matches = command.try_get_matches_from_mut(words)?;
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}
