//! `trine` on a terminal: questions, and what a person types.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

use super::caller::PATIENCE;

/// A command on a terminal of its own, which script(1) makes.
pub(crate) struct Terminal {
    child: Child,
    output: Receiver<String>,
    /// All that it has shown.
    pub(crate) seen: String,
}

impl Terminal {
    /// None where there is no script(1).
    pub(crate) fn open(typed: &Command) -> Option<Self> {
        let words = [typed.get_program()].into_iter().chain(typed.get_args());
        let line: Vec<String> = words
            .map(|word| format!("'{}'", word.to_string_lossy().replace('\'', r"'\''")))
            .collect();
        // Tests that run in the background have Ctrl-C ignored, and hand that on.
        let line = format!("exec env --default-signal=INT {}", line.join(" "));
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        command.env_clear().current_dir(typed.get_current_dir().expect("a directory"));
        command.envs(typed.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
        let mut screen = child.stdout.take().expect("it is piped");
        let (sender, output) = channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(read @ 1..) = screen.read(&mut buffer) {
                let _ = sender.send(String::from_utf8_lossy(&buffer[..read]).into_owned());
            }
        });
        Some(Self { child, output, seen: String::new() })
    }

    /// Waits for more output. False once the terminal has closed.
    fn read(&mut self) -> bool {
        let text = self.output.recv_timeout(PATIENCE);
        assert_ne!(text, Err(RecvTimeoutError::Timeout), "no output after: {}", self.seen);
        text.map(|text| self.seen.push_str(&text)).is_ok()
    }

    /// Reads until it shows this; gives all it has shown.
    pub(crate) fn until(&mut self, words: &str) -> String {
        while !self.seen.contains(words) {
            assert!(self.read(), "it ended without {words:?}: {}", self.seen);
        }
        self.seen.clone()
    }

    pub(crate) fn types(&mut self, keys: &str) {
        let keyboard = self.child.stdin.as_mut().expect("it is piped");
        keyboard
            .write_all(keys.as_bytes())
            .and_then(|()| keyboard.flush())
            .expect("keys are taken");
    }

    /// Its exit code.
    pub(crate) fn ends(&mut self) -> i32 {
        while self.read() {}
        self.child.wait().expect("it ends").code().expect("by itself")
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // It may have ended, which is as good.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
