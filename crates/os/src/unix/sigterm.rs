//! Lets a library finish before SIGTERM ends a program that does not handle it.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use nix::libc::{self, SIG_DFL, SIGTERM, c_int};

/// The longest delay, in steps of a millisecond.
const STEPS_MAX: u32 = 1_000;

/// Null, or leaked. A forked child replaces its parent's.
static STATE: AtomicPtr<State> = AtomicPtr::new(std::ptr::null_mut());

#[derive(Debug)]
struct State {
    pid: u32,
    sockets: (UnixStream, UnixStream),
    delays: AtomicUsize,
}

/// While it exists, SIGTERM ends the process up to a second later.
#[derive(Debug)]
pub struct Delay(&'static State);

#[expect(unsafe_code, reason = "no library offers a signal handler that may wait")]
impl Delay {
    /// Also returns a socket that becomes readable at the signal. A program that handles or
    /// ignores SIGTERM, now or later, is not affected.
    pub fn new() -> Option<(Self, UnixStream)> {
        // The kernel discards the signal for a container's first process, unless it has a handler.
        let pid = Some(std::process::id()).filter(|pid| *pid != 1)?;
        if own_state().is_none() {
            let state = State { pid, sockets: UnixStream::pair().ok()?, delays: 0.into() };
            STATE.store(Box::into_raw(Box::new(state)), SeqCst);
        }
        let state = own_state()?;
        let socket = state.sockets.0.try_clone().ok()?;
        socket.set_nonblocking(true).ok()?;
        if disposition() == Some(SIG_DFL) {
            // SAFETY: the handler makes only async-signal-safe calls.
            unsafe { libc::signal(SIGTERM, handler()) };
        }
        state.delays.fetch_add(1, SeqCst);
        Some((Self(state), socket))
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.0.delays.fetch_sub(1, SeqCst);
    }
}

#[expect(unsafe_code, reason = "a signal handler cannot take a lock")]
fn own_state() -> Option<&'static State> {
    // SAFETY: it is null, or is never freed.
    unsafe { STATE.load(SeqCst).as_ref() }.filter(|it| it.pid == std::process::id())
}

#[expect(unsafe_code, reason = "no library reads a disposition without setting it")]
fn disposition() -> Option<libc::sighandler_t> {
    // SAFETY: `action` is plain data, and the call changes nothing.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        (libc::sigaction(SIGTERM, std::ptr::null(), &mut action) == 0)
            .then_some(action.sa_sigaction)
    }
}

fn handler() -> libc::sighandler_t {
    handle as extern "C" fn(c_int) as libc::sighandler_t
}

#[expect(unsafe_code, reason = "the safe functions are not async-signal-safe")]
extern "C" fn handle(signal: c_int) {
    // A later handler may call the one that it has replaced.
    if disposition() != Some(handler()) {
        return;
    }
    if let Some(state) = own_state().filter(|it| (&it.sockets.1).write(&[0]).is_ok()) {
        for _ in (0..STEPS_MAX).take_while(|_| state.delays.load(SeqCst) > 0) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    // SAFETY: neither has preconditions. The signal arrives when this handler returns.
    unsafe {
        libc::signal(signal, SIG_DFL);
        libc::raise(signal);
    }
}
