//! The program of a job: its command, its environment and its end.

use std::ffi::{OsStr, OsString};
use std::io;

use admin::terms::license_end;
use common::failure::Failure;
use serde::{Deserialize, Serialize};
use trine_client::Seat;
use trine_client::clock::Moment;

/// What to execute. It inherits every descriptor that is not close-on-exec.
pub struct Program<'a> {
    /// Looked up in `PATH` unless it contains a slash.
    pub executable: &'a OsStr,
    /// The arguments, starting with `argv[0]`.
    pub argv: &'a [OsString],
}

/// What the supervisor tells the wrapper.
#[derive(Serialize, Deserialize)]
pub enum Report {
    /// The program's process exists and receives the terminal's signals.
    Starting,
    /// The program could not be executed.
    CannotStart { errno: i32 },
    /// The program has ended.
    Exited { wait_status: i32, has_descendants: bool },
    /// The job outlasted its grace period and was sent SIGKILL.
    GraceOver,
    /// Nothing is left to supervise.
    Done,
}

/// How the program ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Code(i32),
    Signal(i32),
}

impl Status {
    /// Windows reports a death by Ctrl-C as `STATUS_CONTROL_C_EXIT`.
    pub fn is_by_signal(self) -> bool {
        matches!(self, Self::Signal(_)) || self == Self::Code(0xC000_013A_u32.cast_signed())
    }
}

/// Until when the job may run without a renewal.
pub(crate) fn first_deadline(seats: &[Seat]) -> Moment {
    seats.iter().map(|seat| seat.hold().until()).fold(Moment::NEVER, Moment::min)
}

pub(crate) fn environment(seats: &[Seat]) -> impl Iterator<Item = (String, String)> {
    (1..).zip(seats).flat_map(|(number, seat)| variables(number, seat))
}

/// What the program learns about the seat of its `number`th product.
fn variables(number: u32, seat: &Seat) -> impl Iterator<Item = (String, String)> {
    let (grant, details) = (seat.grant(), seat.details());
    let suffix = if number == 1 { String::new() } else { format!("_{number}") };
    let flag = |is_set: bool| u8::from(is_set).to_string();
    [
        ("TRINE_PRODUCT", grant.product.clone()),
        ("TRINE_LICENSE", grant.license.clone()),
        ("TRINE_TOKEN", grant.token.to_string()),
        ("TRINE_FEATURE_MAP", grant.feature_map.to_string()),
        ("TRINE_FEATURE_TEXT", grant.feature_text.clone()),
        ("TRINE_COUNT", details.count.to_string()),
        ("TRINE_LICENSE_END", license_end(&details).unwrap_or_default()),
        ("TRINE_LICENSEE", details.licensee.clone()),
        ("TRINE_FIELDS", trine_client::field_lines(&details.fields)),
        ("TRINE_TRIAL", flag(details.trial)),
        ("TRINE_OVERDRAFT", flag(details.overdraft)),
        ("TRINE_EMERGENCY", flag(details.emergency)),
    ]
    .into_iter()
    .map(move |(name, value)| (format!("{name}{suffix}"), value))
}

pub fn cannot_start(program: &OsStr, errno: i32) -> Failure {
    let error = io::Error::from_raw_os_error(errno);
    let failure = Failure::usage(format!("cannot start {}: {error}", program.display()));
    match error.kind() {
        io::ErrorKind::NotFound => {
            failure.next("check its path; the program and its arguments follow --")
        }
        io::ErrorKind::PermissionDenied => failure.next("check that it is an executable file"),
        _ => failure,
    }
}
