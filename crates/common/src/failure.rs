//! Why a command did not do what was asked: what happened, to what, what to do next.

use std::path::Path;
use std::{fmt, io};

use serde::Serialize;

use crate::code::Code;
use crate::detail::{self, Detail};
use crate::exit::Exit;

/// A command's bad end. Printed once to stderr.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    exit: Exit,
    reason: String,
    /// Without the tags of details.
    message: String,
    details: Box<[Detail]>,
    next: Option<String>,
}

impl Failure {
    fn new(exit: Exit, reason: &str, message: impl fmt::Display) -> Self {
        let tagged = message.to_string();
        Self {
            exit,
            reason: reason.to_owned(),
            message: detail::remove_tags(&tagged),
            details: Detail::all_in(&tagged).into(),
            next: None,
        }
    }

    /// The command line or a file it names is wrong.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, "USAGE", message)
    }

    /// The answer is no. `reason` is stable, in the style of the protocol's reasons.
    pub fn refused(reason: &str, message: impl fmt::Display) -> Self {
        Self::new(Exit::Refused, reason, message)
    }

    /// Nobody who could decide was reached.
    pub fn unreachable(reason: &str, message: impl fmt::Display) -> Self {
        Self::new(Exit::Unreachable, reason, message)
    }

    /// The identity is missing or has the wrong role.
    pub fn not_allowed(reason: &str, message: impl fmt::Display) -> Self {
        Self::new(Exit::NotAllowed, reason, message)
    }

    /// A node that must not run as it is, whoever starts it.
    pub fn must_not_run(reason: &str, message: impl fmt::Display) -> Self {
        Self::new(Exit::MustNotRun, reason, message)
    }

    /// What was checked does not hold.
    pub fn unsound(reason: &str, message: impl fmt::Display) -> Self {
        Self::new(Exit::Unsound, reason, message)
    }

    /// Anything else that broke.
    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(Exit::Failed, "FAILED", message)
    }

    /// A signal ended the command before its end.
    pub fn signalled(signal: i32, message: impl fmt::Display) -> Self {
        Self::new(Exit::of_signal(signal), "SIGNAL", message)
    }

    /// A file that could not be read: a wrong path is the caller's mistake.
    pub fn reading(what: &str, path: &Path, error: &io::Error) -> Self {
        let message = format!("cannot read the {what} {}: {error}", path.display());
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::IsADirectory | io::ErrorKind::FileTooLarge => {
                Self::usage(message)
            }
            _ => Self::failed(message),
        }
    }

    /// A file that could not be written.
    pub fn writing(what: &str, path: &Path, error: &io::Error) -> Self {
        Self::failed(format!("cannot write the {what} {}: {error}", path.display()))
    }

    /// A feature that this system lacks.
    pub fn needs_linux(what: &str) -> Self {
        Self::usage(format!("{what} runs only on Linux"))
            .next("docs/reference/platforms.md lists what runs here")
    }

    /// Adds what to do next.
    pub fn next(mut self, next: impl fmt::Display) -> Self {
        self.next = Some(next.to_string());
        self
    }

    /// Replaces the details with those that are tagged in `message`.
    pub fn with_details_of(self, message: &str) -> Self {
        Self { details: Detail::all_in(message).into(), ..self }
    }

    /// Replaces the exit code.
    pub fn with_exit(self, exit: Exit) -> Self {
        Self { exit, ..self }
    }

    /// Adds another way out, beside what is to be done next.
    pub fn or(mut self, way: &str) -> Self {
        self.next = Some(match self.next {
            Some(next) => format!("{next}; or {way}"),
            None => way.to_owned(),
        });
        self
    }

    /// The reader of stdout went away, as `head` does: nothing is wrong and
    /// there is nobody to tell.
    pub fn closed_pipe() -> Self {
        Self::new(Exit::Done, "CLOSED_PIPE", "stdout was closed")
    }

    /// The same, with what was under way.
    pub fn during(mut self, what: &str) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// This happened when `done` was done already, and was only to be looked at: what the
    /// server says of the look is not to be taken for what became of the deed.
    pub fn after(mut self, done: &str) -> Self {
        let reason = &self.reason;
        self.message = format!("{done}; the current status could not be read ({reason})");
        self.next("see `trine cluster status`")
    }

    /// How the process ends.
    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// What happened, without what to do next.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Whether it has this detail.
    pub fn has(&self, detail: Detail) -> bool {
        self.details.contains(&detail)
    }

    /// Whether it says what to do next.
    pub fn has_next(&self) -> bool {
        self.next.is_some()
    }

    /// The stable name of what happened.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// The stable name of the specific cause, or else the reason.
    pub fn code(&self) -> &str {
        Code::find(&self.reason, &self.message).map_or(&self.reason, |code| code.as_str())
    }

    /// One JSON line: `{"error":{"exit":…,"reason":…,"code":…,"message":…,"next":…}}`.
    pub fn to_json(&self) -> String {
        let error = ErrorObject {
            exit: self.exit.code(),
            reason: &self.reason,
            code: self.code(),
            message: &self.message,
            next: self.next.as_deref(),
        };
        serde_json::json!({ "error": error }).to_string()
    }
}

/// The object `--json` prints on stderr, under the key `error`.
#[derive(Serialize)]
struct ErrorObject<'a> {
    /// The exit code.
    exit: u8,
    /// Stable; the protocol's reason when a server said it, else `USAGE`,
    /// `FAILED`, `UNREACHABLE` and the like.
    reason: &'a str,
    /// Stable; the specific cause, or else the reason.
    code: &'a str,
    /// For people.
    message: &'a str,
    /// What to do about it, when that is not in the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match &self.next {
            Some(next) => write!(f, "\n  {next}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Failure {}

impl From<license::product::InvalidName> for Failure {
    fn from(error: license::product::InvalidName) -> Self {
        Self::usage(error)
    }
}
