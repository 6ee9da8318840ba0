//! `trine cluster install`

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use plan::{Bundle, Installer};

use super::Call;

/// Install this host's bundle from `trine cluster plan` and start its services
///
/// Run it as root. It refuses a damaged bundle, another host's bundle and a host of
/// another cluster. Running it again keeps local edits, and restarts the services only
/// if their configuration changed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster install node-1.bundle
  ssh n1 sudo trine cluster install - < cluster/node-1.bundle")]
pub(super) struct Install {
    /// The bundle, or - for standard input
    bundle: PathBuf,
    /// Install below DIR, to run from there as the current user; starts nothing
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Only create the user and the files
    #[arg(long)]
    no_start: bool,
    /// Replace edited or foreign files, and keep copies as FILE.old-N
    #[arg(long)]
    force: bool,
    /// With a bundle from a restore: move the stopped node's old data aside
    #[arg(long)]
    replace_data: bool,
}

impl Install {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if !trine_os::IS_LINUX {
            return Err(Failure::needs_linux("a cluster's node or balancer"));
        }
        let bundle = if self.bundle.as_os_str() != "-" {
            let unreadable = |error| Failure::reading("bundle", &self.bundle, &error);
            Bundle::read(File::open(&self.bundle).map_err(unreadable)?)?
        } else if io::stdin().is_terminal() {
            return Err(Failure::usage("standard input is a terminal, not a bundle")
                .next("name the bundle's file, or use ssh without -t"));
        } else {
            Bundle::read(io::stdin())?
        };
        let program = std::env::current_exe().map_err(Failure::failed)?;
        let installer = Installer {
            program,
            root: self.root,
            force: self.force,
            start: !self.no_start,
            replace_data: self.replace_data,
        };
        let done = installer.install(&bundle)?;
        call.console.result(&done, |page| {
            let state = if done.written.is_empty() { "up to date" } else { "installed" };
            page.line(format_args!("{} is {state}", done.server));
            let mut facts = vec![("interface", done.interface.clone())];
            for (label, paths) in [("wrote", &done.written), ("kept edits in", &done.kept)] {
                facts.extend(paths.iter().map(|path| (label, path.display().to_string())));
            }
            facts.extend(done.fingerprint.clone().map(|text| ("container fingerprint", text)));
            facts.extend(done.services.iter().map(|unit| ("running", unit.to_string())));
            page.facts(&facts);
            if done.services.is_empty() {
                page.line("No service was started.");
            }
        })?;
        Ok(Exit::Done)
    }
}
