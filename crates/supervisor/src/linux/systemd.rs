//! Lets a program under `trine run` be the main process of a systemd unit.
//!
//! systemd knows only the wrapper: it names the wrapper in its variables, and takes notifications
//! only from it. So the program gets those variables with its own id, and a socket whose messages
//! the wrapper passes on.

use std::convert::Infallible;
use std::env;
use std::future::pending;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, RawFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::libc::ucred;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg, setsockopt, sockopt,
};
use nix::unistd::{Pid, close, geteuid, getpid, getppid};
use procfs::process::Process;
use tokio::time::sleep;

use super::tree;

const SOCKET: &str = "NOTIFY_SOCKET";
const PID_VARIABLES: [&str; 3] = ["LISTEN_PID", "WATCHDOG_PID", "SYSTEMD_EXEC_PID"];
/// A program that has waited for its seat has at least this long to become ready.
const EXTENSION_MIN: Duration = Duration::from_secs(300);
const EXTENSION: &str = "EXTEND_TIMEOUT_USEC=300000000\n";
const WATCHDOG: &str = "WATCHDOG=1\n";
const INTERVAL: Duration = Duration::from_millis(250);
/// systemd's own limits for one message.
const MESSAGE_BYTES_MAX: usize = 4_096;
const DESCRIPTORS_MAX: usize = 253;

/// The connection to systemd, if it expects notifications.
pub struct Unit(Option<Arc<Sockets>>);

struct Sockets {
    manager: UnixDatagram,
    program: UnixDatagram,
    /// The program's value of `NOTIFY_SOCKET`.
    address: String,
}

impl Unit {
    /// Without its sockets, the program notifies systemd itself.
    pub fn connect() -> Self {
        Self(env::var(SOCKET).ok().and_then(|address| Sockets::open(&address).ok()).map(Arc::new))
    }

    pub(super) fn variable(&self) -> Option<(String, String)> {
        self.0.as_ref().map(|it| (SOCKET.to_owned(), it.address.clone()))
    }

    /// Keeps systemd from ending a job that waits for a seat.
    pub async fn excuse(&self, is_starting: bool) -> Infallible {
        let Some(sockets) = &self.0 else { return pending().await };
        let message = [WATCHDOG, if is_starting { EXTENSION } else { "" }].concat();
        if !is_starting {
            sockets.send(message.as_bytes(), &[]);
        }
        loop {
            sleep(INTERVAL).await;
            sockets.send(message.as_bytes(), &[]);
        }
    }

    /// Gives the program the time that the wait for its seat has taken from the start timeout.
    pub fn has_waited(&self, span: Duration) {
        if let Some(sockets) = self.0.as_ref().filter(|_| span > EXTENSION_MIN) {
            sockets.send(format!("EXTEND_TIMEOUT_USEC={}\n", span.as_micros()).as_bytes(), &[]);
        }
    }

    /// Passes on the job's notifications from now on. Other users can send to the socket, so this
    /// does not share a thread with the renewals.
    pub fn relay(&self) {
        if let Some(sockets) = self.0.clone() {
            let _ = thread::Builder::new().spawn(move || while sockets.relay_one().is_ok() {});
        }
    }
}

impl Sockets {
    fn open(address: &str) -> io::Result<Self> {
        let manager = UnixDatagram::unbound()?;
        manager.connect_addr(&match address.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(address)?,
        })?;
        let since_boot = trine_os::since_boot().unwrap_or_default();
        let name = format!("trine/notify-{}-{}", getpid(), since_boot.as_nanos());
        let program = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        setsockopt(&program, sockopt::PassCred, &true)?;
        Ok(Self { manager, program, address: format!("@{name}") })
    }

    fn relay_one(&self) -> io::Result<()> {
        let (mut text, mut control) =
            ([0; MESSAGE_BYTES_MAX], nix::cmsg_space!(ucred, [RawFd; DESCRIPTORS_MAX]));
        let (mut parts, flags) = ([IoSliceMut::new(&mut text)], MsgFlags::MSG_CMSG_CLOEXEC);
        let received =
            recvmsg::<()>(self.program.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
        let (mut descriptors, mut is_from_job, length) = (Vec::new(), false, received.bytes);
        for message in received.cmsgs().into_iter().flatten() {
            match message {
                ControlMessageOwned::ScmRights(passed) => descriptors.extend(passed),
                // Every user can reach an abstract socket. A sender may have ended by now.
                ControlMessageOwned::ScmCredentials(sender) => {
                    is_from_job = sender.uid() == geteuid().as_raw()
                        || tree::descendants().contains(&Pid::from_raw(sender.pid()));
                }
                _ => {}
            }
        }
        if is_from_job {
            // The wrapper must stay the main process, or its seat would end before the job.
            let lines = text[..length].split_inclusive(|byte| *byte == b'\n');
            let kept = lines.filter(|line| !line.starts_with(b"MAINPID"));
            self.send(&kept.collect::<Vec<_>>().concat(), &descriptors);
        }
        descriptors.into_iter().for_each(|fd| _ = close(fd));
        Ok(())
    }

    /// Never waits, because renewals may share the thread.
    fn send(&self, text: &[u8], descriptors: &[RawFd]) {
        let rights = [ControlMessage::ScmRights(descriptors)];
        let (text, flags) = ([IoSlice::new(text)], MsgFlags::MSG_DONTWAIT);
        let _ = sendmsg::<()>(self.manager.as_raw_fd(), &text, &rights, flags, None);
    }
}

/// Makes the variables that name `wrapper` name this process, which is about to become the program.
pub(super) fn take_over(wrapper: u32, command: &mut Command) {
    for name in PID_VARIABLES.into_iter().filter(|it| env::var(it) == Ok(wrapper.to_string())) {
        command.env(name, getpid().to_string()).env_remove(format!("{name}FDID"));
    }
}

/// Whether this is the main process of a unit. systemd names that only from version 248 on.
pub(super) fn is_main_process() -> bool {
    let parent = || Process::new(getppid().as_raw())?.stat();
    match env::var("SYSTEMD_EXEC_PID") {
        Ok(pid) => pid == getpid().to_string(),
        Err(_) => {
            env::var("INVOCATION_ID").is_ok() && parent().is_ok_and(|it| it.comm == "systemd")
        }
    }
}
