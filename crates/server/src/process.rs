//! What both kinds of server need around them: flags, a runtime, logs on stderr,
//! and an end.

use std::io::{IsTerminal, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin::connection::catch;
use admin::context::environment;
use admin::terminal::{Page, Tone};
use clap::Args;
use common::failure::Failure;
use common::files;
use node::api::diagnostics::{self, RecentLog};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use trine_os::process::Signals;
use trine_os::{SIGHUP, SIGINT, SIGTERM, log, watchdog};

/// The flags of every server.
#[derive(Debug, Args)]
pub struct ServerArgs {
    /// Configuration file; the examples in deploy/ explain every key
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Validate the configuration and the files it refers to, then exit
    #[arg(long)]
    pub check: bool,
    /// Exit when stdin closes, for use by a parent process
    #[arg(long, hide = true)]
    pub while_stdin_open: bool,
}

/// `trine node --check --json`, and `trine balancer --check --json`
#[derive(Debug, Serialize)]
pub struct Checked {
    /// The configuration file.
    config: PathBuf,
    /// Always true: a wrong one is an error with exit code 2.
    valid: bool,
    /// Of a node: where the certificate of its container is to be and is not. The
    /// node starts without it, and is not let into a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_enrolled: Option<PathBuf>,
    /// Problems that do not stop a node from serving.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl Checked {
    pub fn of(config: &Path) -> Self {
        Self { config: config.to_owned(), valid: true, not_enrolled: None, warnings: Vec::new() }
    }

    /// The same of a node whose container's certificate belongs at `certificate`.
    pub fn of_node(config: &Path, certificate: &Path) -> Self {
        let not_enrolled = (!certificate.is_file()).then(|| certificate.to_owned());
        Self { not_enrolled, ..Self::of(config) }
    }

    pub fn show(&self, page: &mut Page) {
        page.line(format_args!("{} is valid", self.config.display()));
        for warning in &self.warnings {
            let line = page.tone(Tone::Warning, &format!("Warning: {warning}"));
            page.line(line);
        }
        if let Some(certificate) = &self.not_enrolled {
            let line = format!(
                "The node is not enrolled: there is no container certificate at {}. It can \
                 start, but cannot join a cluster without one: `trine node enroll --config {}`",
                certificate.display(),
                self.config.display()
            );
            let line = page.tone(Tone::Warning, &line);
            page.line(line);
        }
    }
}

/// The runtime of a server: as many threads as the machine has cores.
pub fn runtime() -> Result<Runtime, Failure> {
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start the runtime: {error}")))?;
    runtime.spawn(watchdog::run());
    Ok(runtime)
}

/// Listens at an address of the configuration; `key` names it in a failure.
pub(crate) fn listen(key: &str, address: SocketAddr) -> Result<TcpListener, Failure> {
    balancer::net::listen(address).map_err(|error| {
        Failure::failed(format!("cannot listen on {key} = {address}: {error}"))
            .next("stop what uses the port, or change the configuration")
    })
}

/// How a server logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogStyle<'a> {
    /// `error`, `warn`, `info`, `debug` or `trace`.
    pub level: &'a str,
    /// One JSON object per event instead of a line for people.
    pub json: bool,
}

/// Sends the process's logs to stderr from now on, through a queue that never blocks.
pub fn log_to_stderr(style: LogStyle<'_>) -> Result<(), Failure> {
    // Below trace, libraries are heard only when something is wrong: their
    // info is about themselves, not about seats.
    // openraft warns of every failed message; the node logs each outage once instead.
    let raft = if style.level == "debug" { "warn" } else { "error" };
    let directives = match style.level {
        "trace" => "trace".to_owned(),
        level => format!(
            "warn,openraft={raft},agent={level},balancer={level},node={level},server={level},trine_cli={level},trine_device={level},web={level}"
        ),
    };
    let filter = EnvFilter::try_new(&directives)
        .map_err(|error| Failure::usage(format!("log level {:?}: {error}", style.level)))?;
    let color = std::io::stderr().is_terminal() && environment("NO_COLOR").is_none();
    let writer = log::Queue::default.and(RecentLog::default);
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    let started = if style.json {
        logs.json().flatten_event(true).try_init()
    } else {
        logs.with_ansi(color).try_init()
    };
    let on_gap = |lines| tracing::warn!(lines, "standard error did not take some log lines");
    let started = started.and_then(|()| Ok(log::start(on_gap)?));
    started.map_err(|error| Failure::failed(format!("cannot start logging: {error}")))
}

/// Keeps a node's configuration for `trine cluster support-bundle`.
pub(crate) fn remember_config(file: &Path) {
    let text = files::read_text("configuration", file, 1 << 20);
    diagnostics::remember_config(text.unwrap_or_else(|failure| failure.to_string()));
}

/// Listens for the wish to end.
#[derive(Debug)]
pub struct Ending {
    signals: Signals,
    stdin_closed: Option<tokio::sync::oneshot::Receiver<()>>,
}

impl Ending {
    /// Catches SIGTERM and SIGINT; with `while_stdin_open` also waits for the
    /// end of stdin, by which a server notices that its parent died.
    pub fn listen(while_stdin_open: bool) -> Result<Self, Failure> {
        Ok(Self {
            signals: catch(&[SIGTERM, SIGINT])?,
            stdin_closed: while_stdin_open.then(stdin_closed),
        })
    }

    /// Waits for the first wish to end, after which the server drains. A second
    /// one ends the process at once.
    pub async fn wanted(mut self) {
        let first = self.next().await;
        tracing::info!(cause = first.0, "draining; a second signal exits immediately");
        tokio::spawn(async move {
            self.stdin_closed = None;
            let (cause, code) = self.next().await;
            tracing::warn!(cause, "exiting without draining");
            log::flush();
            std::process::exit(code);
        });
    }

    /// The cause, and the exit code of a process that it ends.
    async fn next(&mut self) -> (&'static str, i32) {
        let stdin_closed = async {
            match &mut self.stdin_closed {
                // An error means that the reader ended, which it does with stdin.
                Some(closed) => drop(closed.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            signal = self.signals.recv() => {
                (if signal == SIGINT { "SIGINT" } else { "SIGTERM" }, 128 + signal)
            }
            () = stdin_closed => ("stdin closed", 1),
        }
    }
}

/// Told of every SIGHUP, by which operators and service managers ask a server
/// to read again what it reads. It ends no server: without this it would.
pub fn reload_wishes() -> Result<Arc<Notify>, Failure> {
    let mut hangups = catch(&[SIGHUP])?;
    let wishes = Arc::new(Notify::new());
    let told = wishes.clone();
    tokio::spawn(async move {
        loop {
            hangups.recv().await;
            told.notify_one();
        }
    });
    Ok(wishes)
}

/// Resolves at the end of stdin. A thread of its own reads it: the runtime
/// could not shut down before a blocking read of its own returns.
fn stdin_closed() -> tokio::sync::oneshot::Receiver<()> {
    let (closed, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut ignored = [0; 256];
        while matches!(stdin.read(&mut ignored), Ok(read) if read > 0) {}
        // Nobody waits any more: the server is ending already.
        let _ = closed.send(());
    });
    receiver
}
