//! Progress through many items: a bar on a terminal, else a line for each thousand or more.

use admin::terminal::Console;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::commands::Call;

pub(super) struct Progress(Console, ProgressBar);

impl Progress {
    pub(super) fn new(call: &Call) -> Self {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} {eta}");
        let bar = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
        Self(call.console, bar.with_style(style.expect("the template is valid")))
    }

    pub(super) fn set(&self, step: &'static str, done: u64, total: u64) {
        let (Self(console, bar), interval) = (self, (total / 100).max(1_000));
        if bar.is_hidden() && done / interval > bar.position() / interval {
            console.progress(format_args!("{step}: {done} of {total}"));
        }
        bar.set_length(total);
        bar.set_message(step);
        bar.set_position(done);
    }
}
