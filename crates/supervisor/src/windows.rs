//! Windows: a thread controls the job through a job object. The Linux side documents the items.

pub mod job;
pub mod signals;

use std::ffi::OsString;
use std::fs::File;
use std::io;

pub use self::job::internal_main;

pub const TERMINATION: &str = "WM_CLOSE and Ctrl-Break";

impl crate::Status {
    pub fn of(exit_code: i32) -> Self {
        Self::Code(exit_code)
    }
}

/// Windows keeps no ended processes.
pub fn reap() -> bool {
    false
}

/// Windows runs only programs that are in a file system.
pub fn into_memory(_program: impl io::Read) -> io::Result<(File, OsString)> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The supervisor's thread shows a message box instead.
pub mod desktop {
    pub struct Notice(());

    impl Notice {
        pub fn new(_program: String) -> Self {
            Self(())
        }

        pub fn paused(&mut self) {}

        pub fn license_ends(self) {}

        pub fn close(self, _continues: bool) {}
    }
}

/// The supervisor dies with the wrapper, so the seats expire.
pub mod orphan {
    pub struct Courier {
        pub arguments: Vec<std::ffi::OsString>,
        pub variable: (String, String),
    }

    pub async fn until_released() {}
}

pub mod systemd {
    use std::convert::Infallible;
    use std::future::pending;

    pub struct Unit;

    impl Unit {
        pub fn connect() -> Self {
            Self
        }

        pub fn has_waited(&self, _span: std::time::Duration) {}

        pub async fn excuse(&self, _is_starting: bool) -> Infallible {
            pending().await
        }

        pub fn relay(&self) {}
    }
}

pub mod observer {
    pub use super::job::Observer;
}

/// Any use of the session's keyboard or mouse counts as input for the job.
pub mod input {
    pub struct Input(pub(super) Option<i64>);

    impl Input {
        pub fn has_arrived(&self) -> bool {
            terminal_read_at() != self.0
        }
    }

    pub fn terminal_read_at() -> Option<i64> {
        trine_os::job::last_input().map(i64::from)
    }
}
