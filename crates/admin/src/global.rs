//! Command-line flags that select a cluster and an output format.

use std::path::PathBuf;

use clap::Args;

/// Flags that every verb takes.
#[derive(Debug, Clone, Args)]
pub struct Global {
    /// Servers to connect to: comma-separated HOST[:PORT] or PORT@HOST
    #[arg(long, global = true, value_name = "HOSTS", help_heading = "Global options")]
    pub host: Option<String>,
    /// Context or credentials file with servers and identity [env: TRINE_CONTEXT]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Global options")]
    pub context: Option<PathBuf>,
    /// Print results as JSON on stdout, and errors as JSON on stderr
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
}
