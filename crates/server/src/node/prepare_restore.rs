//! `trine node prepare-restore`

use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use common::files;
use node::base::config::Config;
use node::base::entropy::Entropy;
use node::server::host::restore::{Preparation, RestoreFile};
use serde_json::json;

use super::{Call, SystemEntropy, failure_of};

const BYTES_MAX: u64 = 1 << 16;

/// Put this node's container from a backup into an empty data directory
///
/// Run it as the service user, while the node is stopped. Running it again with the same
/// file changes nothing. `trine cluster install` does this for a planned cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine node prepare-restore node-1.restore --config /etc/trine/node.toml")]
pub(super) struct PrepareRestore {
    /// This node's file from `trine cluster backup --verify --unpack`, or - for standard input
    file: PathBuf,
    /// The node's configuration
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Move the node's data into the subdirectory before-restore-N
    #[arg(long)]
    replace_data: bool,
    /// Only check whether it would succeed
    #[arg(long)]
    check: bool,
}

impl PrepareRestore {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let config = Config::load(&self.config).map_err(Failure::usage)?;
        let name = self.file.display();
        let file: serde_json::Result<RestoreFile> = match self.file.as_os_str() == "-" {
            true => serde_json::from_reader(std::io::stdin().take(BYTES_MAX)),
            false => serde_json::from_slice(&files::read_raw("file", &self.file, BYTES_MAX)?),
        };
        let file = file.map_err(|_| {
            Failure::usage(format!("{name} is not a restore file"))
                .next("write one with `trine cluster backup --verify FILE --unpack DIR`")
        })?;
        if file.node != config.id.0 {
            let message = format!("{name} is for node-{}, and this is {}", file.node, config.id);
            return Err(Failure::refused("WRONG_HOST", message));
        }
        let state = file.examine(&config).map_err(failure_of)?;
        if state == Preparation::HoldsData && !self.replace_data {
            let message = format!("{} holds a node's data", config.data.display());
            return Err(Failure::refused("HOLDS_DATA", message)
                .next("if the cluster is lost for good, add --replace-data to move it aside"));
        }
        let changed = state != Preparation::Done && !self.check;
        let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy);
        let prepared = changed.then(|| file.prepare(&config, &entropy));
        let old_data = prepared.transpose().map_err(failure_of)?.flatten();
        let result = json!({ "node": file.node, "changed": changed, "old_data": old_data });
        call.console.result(&result, |page| {
            page.line(match state {
                Preparation::Done => "The node was prepared before; nothing was changed",
                _ if self.check => "The node can be prepared",
                _ => "The node is prepared. Start it, enroll it and run `trine cluster restore`.",
            });
            if let Some(old) = &old_data {
                page.line(format_args!("Its old data is in {}", old.display()));
            }
        })?;
        Ok(Exit::Done)
    }
}
