//! This process and its children: console events, the console and resource use.

use std::fs::File;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};
use windows_sys::Win32::Foundation::FILETIME;
use windows_sys::Win32::System::ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS};
use windows_sys::Win32::System::Threading::{
    DETACHED_PROCESS, GetCurrentProcess, GetProcessHandleCount, GetProcessTimes,
};

use super::check;
use super::job::Job;
use crate::{SIGINT, SIGTERM, Usage};

pub const HOST_COMMANDS: [(&str, &[&str]); 3] = [
    ("version.txt", &["cmd", "/c", "ver"]),
    ("addresses.txt", &["ipconfig"]),
    ("service.txt", &["sc", "query", super::service::NAME]),
];

/// Provides what a program has on Linux: ANSI colors and a stack of 8 MiB.
pub fn run_main(main: impl FnOnce() -> ExitCode + Send + 'static) -> ExitCode {
    anstyle_query::windows::enable_ansi_colors();
    let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(main);
    thread.expect("a new process can start a thread").join().unwrap_or(ExitCode::from(101))
}

/// Ctrl-C stands for SIGINT. Ctrl-Break and closing the console stand for SIGTERM.
#[derive(Debug)]
pub struct Signals(Option<(CtrlC, CtrlBreak, CtrlClose)>);

impl Signals {
    pub fn catch(numbers: &[i32]) -> io::Result<Self> {
        let ends = numbers.contains(&SIGINT) || numbers.contains(&SIGTERM);
        ends.then(|| Ok((ctrl_c()?, ctrl_break()?, ctrl_close()?))).transpose().map(Self)
    }

    pub async fn recv(&mut self) -> i32 {
        let Some((interrupt, stop, close)) = &mut self.0 else {
            return std::future::pending().await;
        };
        tokio::select! {
            _ = interrupt.recv() => SIGINT,
            _ = stop.recv() => SIGTERM,
            _ = close.recv() => SIGTERM,
        }
    }
}

pub fn detach(command: &mut std::process::Command) -> &mut std::process::Command {
    std::os::windows::process::CommandExt::creation_flags(command, DETACHED_PROCESS)
}

/// A detached process has no console, and no signal mask.
pub fn drop_inheritance() {}

pub struct Group {
    pub child: Child,
    job: Job,
}

impl Group {
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let job = Job::new()?;
        let child = command.creation_flags(Job::SUSPENDED_GROUP).spawn()?;
        job.start(child.id().unwrap_or_default())?;
        Ok(Self { child, job })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if self.child.id().is_none() {
            self.job.detach();
        }
    }
}

/// A backslash is an ordinary character, so that paths need no escapes.
pub fn split_words(line: &str) -> Option<Vec<String>> {
    let words = shlex::split(&line.replace('\\', "\0"))?;
    Some(words.iter().map(|word| word.replace('\0', "\\")).collect())
}

pub fn has_terminal() -> bool {
    File::options().read(true).write(true).open("CONIN$").is_ok()
}

/// The limit is 2^24 handles.
pub fn raise_file_limit() -> u64 {
    1 << 24
}

pub fn usage() -> Option<Usage> {
    let [_, _, kernel, user] = times()?;
    let (mut memory, mut handles) = (PROCESS_MEMORY_COUNTERS::default(), 0);
    let size = size_of_val(&memory) as u32;
    // SAFETY: The outputs have the types and the size that the calls expect.
    unsafe {
        check(K32GetProcessMemoryInfo(GetCurrentProcess(), &raw mut memory, size)).ok()?;
        check(GetProcessHandleCount(GetCurrentProcess(), &raw mut handles)).ok()?;
    }
    let (memory_bytes, files_open) = (memory.WorkingSetSize as u64, handles as usize);
    Some(Usage { cpu: kernel + user, memory_bytes, files_open, files_max: None })
}

pub fn started() -> Option<Duration> {
    const FROM_1601_TO_1970: Duration = Duration::from_secs(11_644_473_600);
    times()?[0].checked_sub(FROM_1601_TO_1970)
}

/// Creation, exit, kernel time and user time.
fn times() -> Option<[Duration; 4]> {
    let mut times = [FILETIME::default(); 4];
    let [created, ended, kernel, user] = &mut times;
    // SAFETY: The outputs have the type that the call expects.
    check(unsafe { GetProcessTimes(GetCurrentProcess(), created, ended, kernel, user) }).ok()?;
    let ticks = times.map(|it| u64::from(it.dwHighDateTime) << 32 | u64::from(it.dwLowDateTime));
    Some(ticks.map(|it| Duration::from_micros(it / 10)))
}
