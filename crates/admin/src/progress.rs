//! Progress through many items: a bar on a terminal, else a line for each thousand or more.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::call::Call;
use crate::terminal::Console;

/// Clears itself when it is dropped.
pub struct Progress(Console, ProgressBar);

impl Progress {
    /// Shows nothing yet.
    pub fn new(call: &Call) -> Self {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} {eta}");
        let bar = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
        Self(call.console, bar.with_style(style.expect("the template is valid")))
    }

    /// Shows how far a step has come.
    pub fn set(&self, step: &'static str, done: u64, total: u64) {
        let (Self(console, bar), interval) = (self, (total / 100).max(1_000));
        if bar.is_hidden() && done / interval > bar.position() / interval {
            console.progress(format_args!("{step}: {done} of {total}"));
        }
        bar.set_length(total);
        bar.set_message(step);
        bar.set_position(done);
    }
}
