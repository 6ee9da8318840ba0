//! The support bundle: status, configuration and logs in one archive, without secrets.
//!
//! Only files and commands on a fixed list are read, and all of their text passes [`redact`].

mod host;
mod redact;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use common::failure::Failure;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::{join, join_all};
use tokio::process::Command;
use trine_client::Endpoint;

use crate::connection::Connection;
use crate::context::{Purpose, Target};
use crate::doctor::gather::gather;
use crate::doctor::observations::Observations;
use crate::global::Global;

/// Of a longer file or output, only the end is kept.
const BYTES_MAX: usize = 8 << 20;

/// How long one command may run.
const COMMAND_MAX: Duration = Duration::from_secs(60);

/// The `trine` commands whose output is collected. Those after the first two need a quorum.
const COMMANDS: [[&str; 2]; 6] = [
    ["cluster", "status"],
    ["cluster", "doctor"],
    ["license", "list"],
    ["trust", "list"],
    ["token", "list"],
    ["policy", "show"],
];

/// What has been collected.
#[derive(Debug, Default)]
pub struct Bundle {
    /// Redacted text by its path in the archive.
    files: BTreeMap<String, String>,
    /// What could not be collected, and why.
    pub missing: BTreeMap<String, String>,
}

impl Bundle {
    /// Collects from the cluster and from this host, including the directories `dirs`.
    pub async fn collect(global: &Global, mut dirs: Vec<PathBuf>, since: Duration) -> Self {
        let mut bundle = Self::default();
        let connection = Connection::find(global, Purpose::Operator).await;
        match &connection {
            Ok(connection) => bundle.add_cluster(global, connection).await,
            Err(failure) => bundle.add("cluster", Err(failure.to_string())),
        }
        dirs.extend(connection.ok().and_then(|connection| connection.target.development));
        host::add_files(&mut bundle, &dirs);
        host::add_commands(&mut bundle, since).await;
        bundle
    }

    async fn add_cluster(&mut self, global: &Global, connection: &Connection) {
        let Target { hosts, nodes, .. } = &connection.target;
        let seeds = if nodes.is_empty() { hosts } else { nodes };
        let (local, leader) = COMMANDS.split_at(2);
        let run_all = |commands: &[[&'static str; 2]]| {
            join_all(commands.iter().map(|&words| trine(global, words)).collect::<Vec<_>>())
        };
        let (seen, mut outputs) = join(gather(connection, seeds, &[]), run_all(local)).await;
        if seen.cluster.is_ok() {
            outputs.extend(run_all(leader).await);
        }
        outputs.resize(COMMANDS.len(), Err("no leader answers".to_owned()));
        for ([noun, verb], output) in COMMANDS.into_iter().zip(outputs) {
            self.add(&format!("cluster/{noun}-{verb}.json"), output);
        }
        self.add("cluster/nodes.txt", Ok(format!("{:#?}\n", seen.nodes)));
        for node in &seen.nodes {
            let name = format!("cluster/{}", Observations::name_of(node));
            let reply = match (&node.answer, Endpoint::parse(&node.address)) {
                (Err(problem), _) => Err(problem.message.clone()),
                (_, Err(error)) => Err(error.to_string()),
                (_, Ok(at)) => {
                    connection.operator().at(at).log().await.map_err(|error| error.to_string())
                }
            };
            match reply {
                Ok(reply) => {
                    self.add(&format!("{name}/node.log"), Ok(reply.log));
                    let config = redact::without_comments(&reply.config);
                    self.add(&format!("{name}/node.toml"), Ok(config));
                }
                Err(why) => self.add(&name, Err(format!("{why}; run this command on its host"))),
            }
        }
    }

    /// The only way into the bundle.
    fn add(&mut self, name: &str, text: Result<String, String>) {
        let name = name.replace(':', "_");
        match text {
            Ok(text) if text.is_empty() => {}
            Ok(text) => {
                let mut text =
                    if name.ends_with(".json") { redact::json(&text) } else { redact::text(&text) };
                text.drain(..text.ceil_char_boundary(text.len().saturating_sub(BYTES_MAX)));
                self.files.insert(name, text);
            }
            Err(why) => drop(self.missing.insert(name, redact::text(&why))),
        }
    }

    /// The paths in the archive.
    pub fn names(&self) -> BTreeSet<&str> {
        self.files.keys().map(String::as_str).collect()
    }

    /// A gzipped tar archive with the files and `manifest.json` in the directory `top`.
    pub fn archive(&self, top: &str, unix_time: u64) -> Result<Vec<u8>, Failure> {
        let manifest = serde_json::json!({
            "version": env!("CARGO_PKG_VERSION"),
            "files": self.names(),
            "missing": self.missing,
        });
        let manifest = ("manifest.json".to_owned(), format!("{manifest:#}\n"));
        let pack = || -> io::Result<_> {
            let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
            for (name, text) in self.files.iter().chain([(&manifest.0, &manifest.1)]) {
                let mut header = tar::Header::new_gnu();
                header.set_size(text.len() as u64);
                header.set_mode(0o600);
                header.set_mtime(unix_time);
                archive.append_data(&mut header, format!("{top}/{name}"), text.as_bytes())?;
            }
            archive.into_inner()?.finish()
        };
        pack().map_err(|error| Failure::failed(format!("cannot build the archive: {error}")))
    }
}

/// The JSON output of this program's command `words`.
async fn trine(global: &Global, words: [&str; 2]) -> Result<String, String> {
    let mut command = Command::new(std::env::current_exe().map_err(|error| error.to_string())?);
    command.args(words).arg("--json");
    if let Some(host) = &global.host {
        command.arg("--host").arg(host);
    }
    if let Some(context) = &global.context {
        command.arg("--context").arg(context);
    }
    output(command).await
}

/// A command's standard output, whatever its exit code. Without any, its error message.
async fn output(mut command: Command) -> Result<String, String> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    let done = tokio::time::timeout(COMMAND_MAX, command.output()).await;
    let done = done.map_err(|_| "timed out".to_owned())?.map_err(|error| error.to_string())?;
    if !done.stdout.is_empty() || done.stderr.is_empty() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    let json: serde_json::Value = serde_json::from_slice(&done.stderr).unwrap_or_default();
    let plain = String::from_utf8_lossy(&done.stderr);
    Err(json["error"]["message"].as_str().unwrap_or(plain.trim()).to_owned())
}
