//! Job objects: a process with all its descendants. Only Windows has this module.

use std::collections::BTreeMap;
use std::io;
use std::mem::ManuallyDrop;
use std::os::windows::io::{AsRawHandle as _, HandleOrNull, OwnedHandle};
use std::ptr::{null, null_mut};
use std::time::Duration;

use windows_sys::Win32::Foundation::{HANDLE, HWND, LPARAM};
use windows_sys::Win32::System::Console::SetConsoleCtrlHandler;
use windows_sys::Win32::System::JobObjects as jobs;
use windows_sys::Win32::System::Threading::{
    CREATE_NEW_PROCESS_GROUP, CREATE_SUSPENDED, GetCurrentProcess, OpenProcess, PROCESS_SET_QUOTA,
    PROCESS_SUSPEND_RESUME, PROCESS_TERMINATE, TerminateProcess,
};
use windows_sys::Win32::UI::Input::KeyboardAndMouse::{GetLastInputInfo, LASTINPUTINFO};
use windows_sys::Win32::UI::WindowsAndMessaging::{
    EnumWindows, GetWindowThreadProcessId, IsWindowVisible, PostMessageW, WM_CLOSE,
};

use super::check;

// Not in the SDK's headers. The documented calls suspend one thread, and would miss new ones.
#[link(name = "ntdll")]
unsafe extern "system" {
    fn NtSuspendProcess(process: HANDLE) -> i32;
    fn NtResumeProcess(process: HANDLE) -> i32;
}

/// Its processes are killed when it is dropped or this process dies.
pub struct Job(OwnedHandle);

/// Suspended processes by id. Dropping it resumes them.
#[derive(Default)]
pub struct Suspended(BTreeMap<u32, OwnedHandle>);

impl Job {
    /// Creation flags for a child that is then passed to [`start`](Self::start).
    pub const SUSPENDED: u32 = CREATE_SUSPENDED;
    pub const SUSPENDED_GROUP: u32 = CREATE_SUSPENDED | CREATE_NEW_PROCESS_GROUP;

    pub fn new() -> io::Result<Self> {
        // SAFETY: Both arguments are optional, and nothing else owns the new handle.
        let job = Self(unsafe { own(jobs::CreateJobObjectW(null(), null())) }?);
        job.set_limits(jobs::JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)?;
        Ok(job)
    }

    /// A job that a launcher may start a process outside of. That process stays in the outer jobs.
    pub fn with_breakaway() -> io::Result<Self> {
        let job = Self::new()?;
        job.set_limits(
            jobs::JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE | jobs::JOB_OBJECT_LIMIT_BREAKAWAY_OK,
        )?;
        Ok(job)
    }

    /// Ends all descendants with this process, also one that is not yet in a job of its own.
    pub(super) fn enclose_this_process() -> io::Result<()> {
        let job = ManuallyDrop::new(Self::new()?);
        // SAFETY: The handle is open, and stays so until this process ends.
        check(unsafe { jobs::AssignProcessToJobObject(job.0.as_raw_handle(), GetCurrentProcess()) })
    }

    /// Adds a suspended child and resumes it, or else kills it.
    pub fn start(&self, child: u32) -> io::Result<()> {
        let child = open(child, PROCESS_SET_QUOTA | PROCESS_TERMINATE | PROCESS_SUSPEND_RESUME)?;
        let (job, process) = (self.0.as_raw_handle(), child.as_raw_handle());
        // SAFETY: Both handles are open.
        unsafe {
            check(jobs::AssignProcessToJobObject(job, process))
                .inspect(|()| _ = NtResumeProcess(process))
                .inspect_err(|_| _ = TerminateProcess(process, 1))
        }
    }

    /// The ids of the running processes, up to 4,095.
    pub fn processes(&self) -> Vec<u32> {
        // Two 32-bit counts, then the ids.
        let list = self.query(jobs::JobObjectBasicProcessIdList, [0_u64; 4_096]);
        list[1..].iter().take((list[0] >> 32) as usize).map(|id| *id as u32).collect()
    }

    /// Includes the processes that have ended.
    pub fn cpu_time(&self) -> Duration {
        let empty = jobs::JOBOBJECT_BASIC_ACCOUNTING_INFORMATION::default();
        let used = self.query(jobs::JobObjectBasicAccountingInformation, empty);
        Duration::from_micros((used.TotalUserTime + used.TotalKernelTime).cast_unsigned() / 10)
    }

    /// Suspends the processes that are not yet in `suspended`. Returns whether all were in it.
    pub fn suspend(&self, suspended: &mut Suspended) -> bool {
        let mut running = self.processes();
        running.retain(|id| !suspended.0.contains_key(id));
        for &id in &running {
            let Ok(process) = open(id, PROCESS_SUSPEND_RESUME) else { continue };
            // SAFETY: The handle is open.
            if unsafe { NtSuspendProcess(process.as_raw_handle()) } >= 0 {
                suspended.0.insert(id, process);
            }
        }
        running.is_empty()
    }

    /// Closes its windows as a user would, and sends Ctrl-Break to the group of `leader`.
    pub fn ask_to_end(&self, leader: Option<u32>) {
        for (window, _) in self.windows() {
            // SAFETY: A window that is gone makes the call fail.
            unsafe { PostMessageW(window, WM_CLOSE, 0, 0) };
        }
        let processes = self.processes();
        if let Some(leader) = leader.filter(|it| processes.contains(it)) {
            super::console::send_break(leader, &processes);
        }
    }

    /// Its visible top-level windows, with the ids of their processes.
    pub(super) fn windows(&self) -> Vec<(HWND, u32)> {
        unsafe extern "system" fn add(window: HWND, found: LPARAM) -> i32 {
            let mut owner = 0;
            // SAFETY: `found` is the pointer below. A window that is gone makes the calls fail.
            unsafe {
                if IsWindowVisible(window) != 0 {
                    GetWindowThreadProcessId(window, &raw mut owner);
                    (*(found as *mut Vec<(HWND, u32)>)).push((window, owner));
                }
            }
            1
        }
        let (mut found, processes) = (Vec::<(HWND, u32)>::new(), self.processes());
        // SAFETY: The list outlives the enumeration.
        unsafe { EnumWindows(Some(add), &raw mut found as LPARAM) };
        found.retain(|(_, owner)| processes.contains(owner));
        found
    }

    pub fn kill(&self) {
        // SAFETY: The handle is open.
        unsafe { jobs::TerminateJobObject(self.0.as_raw_handle(), 128 + 9) };
    }

    /// Lets its processes outlive it.
    pub fn detach(&self) {
        let _ = self.set_limits(jobs::JOB_OBJECT_LIMIT_BREAKAWAY_OK);
    }

    fn set_limits(&self, flags: u32) -> io::Result<()> {
        let mut limits = jobs::JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = flags;
        let (job, class) = (self.0.as_raw_handle(), jobs::JobObjectExtendedLimitInformation);
        let (input, size) = ((&raw const limits).cast(), size_of_val(&limits) as u32);
        // SAFETY: The handle is open, and the input is of this class.
        check(unsafe { jobs::SetInformationJobObject(job, class, input, size) })
    }

    /// `T` consists of integers.
    fn query<T: Copy>(&self, class: i32, mut result: T) -> T {
        let (job, output) = (self.0.as_raw_handle(), (&raw mut result).cast());
        let size = size_of::<T>() as u32;
        // SAFETY: The handle is open, and the size is that of the output.
        unsafe { jobs::QueryInformationJobObject(job, class, output, size, null_mut()) };
        result
    }
}

impl Drop for Suspended {
    fn drop(&mut self) {
        for process in self.0.values() {
            // SAFETY: The handle is open.
            unsafe { NtResumeProcess(process.as_raw_handle()) };
        }
    }
}

/// Makes this process ignore console events, and its children receive Ctrl-C, which a new process
/// group does not.
pub fn leave_console_events_to_children() {
    extern "system" fn ignore(_event: u32) -> i32 {
        1
    }
    // SAFETY: The handler does nothing.
    unsafe {
        SetConsoleCtrlHandler(Some(ignore), 1);
        SetConsoleCtrlHandler(None, 0);
    }
}

/// A number that changes whenever the user of this session types or moves the mouse.
pub fn last_input() -> Option<u32> {
    let mut input = LASTINPUTINFO { cbSize: size_of::<LASTINPUTINFO>() as u32, dwTime: 0 };
    // SAFETY: The output states its size.
    check(unsafe { GetLastInputInfo(&raw mut input) }).ok().map(|()| input.dwTime)
}

fn open(process: u32, access: u32) -> io::Result<OwnedHandle> {
    // SAFETY: Nothing else owns the new handle.
    unsafe { own(OpenProcess(access, 0, process)) }
}

/// # Safety
/// The handle is null, or open and without an owner.
unsafe fn own(handle: HANDLE) -> io::Result<OwnedHandle> {
    // SAFETY: As required of the caller.
    let handle = unsafe { HandleOrNull::from_raw_handle(handle) };
    handle.try_into().map_err(|_| io::Error::last_os_error())
}
