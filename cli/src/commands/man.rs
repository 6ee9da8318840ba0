//! `trine man`: a manual page for each subcommand.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Args, Command, CommandFactory};
use common::exit::Exit;
use common::failure::Failure;

use super::Call;
use crate::args::Cli;

/// Write the manual pages into a directory
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  trine man ~/.local/share/man/man1")]
pub struct Man {
    /// The directory; it is created if necessary
    dir: PathBuf,
}

impl Man {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let mut command = Cli::command().disable_help_subcommand(true);
        command.build();
        let dir = self.dir.display().to_string();
        let written = fs::create_dir_all(&self.dir).and_then(|()| write(&command, &self.dir));
        let pages = written.map_err(|error| Failure::writing("manual pages", &self.dir, &error))?;
        call.console.result(&serde_json::json!({ "dir": dir, "pages": pages }), |page| {
            page.line(format_args!("Wrote {pages} manual pages to {dir}."));
        })?;
        Ok(Exit::Done)
    }
}

/// Writes the pages of `command` and its subcommands, and returns their number.
fn write(command: &Command, dir: &Path) -> io::Result<usize> {
    let source = concat!("Trine ", env!("CARGO_PKG_VERSION"));
    let man = clap_mangen::Man::new(command.clone()).source(source);
    let mut page = Vec::new();
    man.render(&mut page)?;
    // Examples need their line breaks.
    let page = String::from_utf8_lossy(&page)
        .replace(".SH EXTRA\nExamples:\n", ".SH EXAMPLES\n.nf\n")
        .replace(".SH EXTRA\n", ".SH NOTES\n.nf\n");
    fs::write(dir.join(man.get_filename()), page)?;
    let mut visible = command.get_subcommands().filter(|it| !it.is_hide_set());
    visible.try_fold(1, |pages, subcommand| Ok(pages + write(subcommand, dir)?))
}
