//! Fixtures for the tests of `trine run`.

use std::ffi::OsString;
use std::net::Ipv4Addr;

use devcluster::Server;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::Process;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::shared;
use crate::caller::{Caller, Running, eventually};
use crate::cluster::word;
use crate::terminal::Terminal;

/// Shell scripts that write their process id to the file named by their argument.
const SCRIPTS: [(&str, &str); 2] = [
    ("solver", "echo $$ >$1; exec sleep 100"),
    // Records SIGTERM and keeps running.
    (
        "stubborn",
        "trap \": >$1.term\" TERM; echo $$ >$1; for i in 1 2 3; do sleep 100 & wait; done",
    ),
];

/// A product with one seat on the shared cluster, and a directory with [`SCRIPTS`].
pub(super) struct Fixture {
    product: &'static str,
    pub(super) caller: Caller,
    dir: TempDir,
}

impl Fixture {
    pub(super) fn new(product: &'static str) -> Self {
        shared().license(product, 1);
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in SCRIPTS {
            std::fs::write(dir.path().join(name), text).expect("a script");
        }
        let context = shared().servers().layout().context();
        let caller = Caller::new(dir.path()).with("TRINE_CONTEXT", context);
        Self { product, caller, dir }.through(&[])
    }

    /// Runs `trine` through these words, whichever signals the test runner ignores.
    pub(super) fn through(mut self, words: &[&str]) -> Self {
        let words = ["env", "--default-signal"].iter().chain(words);
        self.caller = self.caller.through(words.map(OsString::from));
        self
    }

    pub(super) fn start(&self, flags: &[&str], script: &str) -> Running {
        self.caller.start(&[&["run", self.product], flags, &["--", "sh", "-c", script]].concat())
    }

    /// Runs a script on a terminal, with `trine` as the session leader.
    pub(super) fn on_terminal(&self, flags: &[&str], script: &str) -> Terminal {
        let words = [&["run", self.product], flags, &["--", "sh", "-c", script]].concat();
        Terminal::open(&self.caller.command(&words)).expect("script(1) is installed")
    }

    /// An interactive bash on a terminal. `$1` is `trine`.
    pub(super) fn shell(&self) -> Terminal {
        let bash = ["env", "--default-signal", "bash", "--norc", "+o", "history", "-is"];
        let command = self.caller.through(bash.map(OsString::from)).command(&[]);
        Terminal::open(&command).expect("script(1) is installed")
    }

    /// Waits for the process that writes its id to `file`.
    pub(super) fn process(&self, file: &str) -> Watched {
        let path = self.dir.path().join(file);
        let pid = eventually(file, || std::fs::read_to_string(&path).ok()?.trim().parse().ok());
        std::fs::remove_file(path).expect("the file exists");
        Watched::new(pid)
    }

    pub(super) fn has(&self, file: &str) -> bool {
        self.dir.path().join(file).exists()
    }

    /// The number of the seat, if it is held.
    pub(super) fn seat(&self) -> Option<String> {
        shared().held(self.product).first().map(|seat| word(seat, "seat"))
    }

    pub(super) fn until_free(&self) {
        eventually("the seat is free", || self.seat().is_none().then_some(()));
    }

    pub(super) fn revoke(&self) {
        self.caller.json(&["seats", "revoke", &self.seat().expect("a seat")]);
    }

    /// Acquires the seat for another holder as soon as it is free.
    pub(super) fn occupy(&self) -> serde_json::Value {
        shared().caller().json(&["acquire", self.product, "--wait", "30s", "--ttl", "10m"])
    }
}

/// A process that a test started indirectly. Dropping it kills it.
pub(super) struct Watched(Process);

impl Watched {
    fn new(pid: i32) -> Self {
        Self(Process::new(pid).expect("the process exists"))
    }

    /// The supervisor and the wrapper of this program.
    pub(super) fn ancestors(&self) -> (Self, Self) {
        let parent = |child: &Self| Self::new(child.0.stat().expect("the process exists").ppid);
        let supervisor = parent(self);
        assert_eq!(supervisor.0.stat().expect("the process exists").comm, "seat-supervisor");
        // `pkill -9 -f trine` must not match it.
        let line = supervisor.0.cmdline().expect("the process exists").concat();
        assert!(line.starts_with("seat-supervisor") && !line.contains("trine"), "{line}");
        let wrapper = parent(&supervisor);
        (supervisor, wrapper)
    }

    pub(super) fn threads(&self) -> i64 {
        self.0.stat().expect("the process exists").num_threads
    }

    pub(super) fn is_gone(&self) -> bool {
        self.0.stat().ok().is_none_or(|stat| matches!(stat.state, 'Z' | 'X'))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0.stat().is_ok_and(|stat| stat.state == 'T')
    }

    pub(super) fn is_running(&self) -> bool {
        !self.is_stopped() && !self.is_gone()
    }

    pub(super) fn until(&self, state: fn(&Self) -> bool) {
        eventually("the process changes state", || state(self).then_some(()));
    }

    pub(super) fn signal(&self, signal: Signal) {
        if !self.is_gone() {
            let _ = kill(Pid::from_raw(self.0.pid), signal);
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
    }
}

/// A TCP relay to the shared cluster, to cut off one client.
pub(super) struct Relay {
    pub(super) host: String,
    up: watch::Sender<bool>,
}

impl Relay {
    pub(super) fn new() -> Self {
        let target = (Ipv4Addr::LOCALHOST, shared().servers().ports().client(Server::Balancer(1)));
        let listener = shared().block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let host = listener.local_addr().expect("an address").to_string();
        let (up, is_up) = watch::channel(true);
        shared().spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut is_up = is_up.clone();
                tokio::spawn(async move {
                    let copy = async {
                        let mut server = TcpStream::connect(target).await?;
                        tokio::io::copy_bidirectional(&mut client, &mut server).await
                    };
                    tokio::select! {
                        biased;
                        _ = is_up.wait_for(|up| !up) => {}
                        _ = copy => {}
                    }
                });
            }
        });
        Self { host, up }
    }

    pub(super) fn set_up(&self, up: bool) {
        self.up.send_replace(up);
    }
}
