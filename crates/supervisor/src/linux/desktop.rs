//! Tells the user of a desktop why a window does not respond.

use std::env::var_os;
use std::process::{Command, Stdio};
use std::time::Duration;

use trine_client::clock::{BootClock, Clock, Moment};

/// A shorter pause, as after sleep, gets no notice.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
const PAUSED: &str = "It continues by itself when it has a license seat again. \
    If you end it now, unsaved work may be lost.";
const WAYLAND: &str = " Keep the mouse pointer off its window, or the desktop may close it.";
const SERVICE: &str = "org.freedesktop.Notifications";

/// The notifications of one pause.
pub struct Notice {
    program: String,
    due: Moment,
    is_shown: bool,
}

impl Notice {
    pub fn new(program: String) -> Self {
        Self { program, due: BootClock.now() + NOTICE_AFTER, is_shown: false }
    }

    /// Call this repeatedly during the pause.
    pub fn paused(&mut self) {
        if BootClock.now() >= self.due && !std::mem::replace(&mut self.is_shown, true) {
            let hint = if is_set("WAYLAND_DISPLAY") { WAYLAND } else { "" };
            notify(&format!("{} is paused", self.program), &format!("{PAUSED}{hint}"));
        }
    }

    pub fn license_ends(self) {
        let body = "Save your work, or have the license renewed.";
        notify(&format!("The license of {} is about to end", self.program), body);
    }

    pub fn close(self, continues: bool) {
        if self.is_shown && continues {
            notify(&format!("{} continues", self.program), "It has a license seat again.");
        } else if self.is_shown {
            notify(&format!("{} is being ended", self.program), "It has no license seat.");
        }
    }
}

/// A desktop may read markup in the body, so the user's text belongs in the summary.
fn notify(summary: &str, body: &str) {
    if !is_set("DISPLAY") && !is_set("WAYLAND_DISPLAY") {
        return;
    }
    let method = [SERVICE, "/org/freedesktop/Notifications", SERVICE, "Notify", "susssasa{sv}i"];
    // The application, no notification to replace, no icon; no actions or hints, the usual timeout.
    let arguments = ["Trine", "0", "", summary, body, "0", "0", "-1"];
    let _ = start("notify-send", &["--app-name=Trine", "--", summary, body])
        || start("busctl", &[&["--user", "--", "call"], &method[..], &arguments].concat());
}

/// The wrapper reaps all its children.
fn start(program: &str, arguments: &[&str]) -> bool {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().is_ok()
}

fn is_set(variable: &str) -> bool {
    var_os(variable).is_some_and(|value| !value.is_empty())
}
