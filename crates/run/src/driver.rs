//! Feeds events to the state machine in `pause`, and gives the supervisor the resulting orders.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use admin::terminal::Console;
use supervisor::job::Control;
use supervisor::signals::{Delivery, Signal};
use trine_client::Verdict;
use trine_client::clock::{BootClock, Clock, Moment};

use crate::pause::{Event, Machine, Rules, State};

pub(crate) struct Driver<'a> {
    pub(crate) control: &'a Control,
    machine: RefCell<Machine>,
    console: Console,
    signal_count: Cell<u64>,
    /// The user was told that the paused job runs for a signal.
    is_handling_signal: Cell<bool>,
}

impl<'a> Driver<'a> {
    pub(crate) fn new(control: &'a Control, rules: Rules, console: Console) -> Self {
        Self {
            control,
            machine: Machine::new(rules, control.deadline()).into(),
            console,
            signal_count: Cell::new(0),
            is_handling_signal: Cell::new(false),
        }
    }

    /// The clock is read after the event was made, so it shows a sleep that has ended a seat.
    pub(crate) fn step(&self, event: Event) -> State {
        let mut machine = self.machine.borrow_mut();
        machine.step(event, BootClock.now());
        match machine.state() {
            State::Running(_) => self.is_handling_signal.set(false),
            State::Paused(_) => {}
            State::Ending => self.control.terminate(machine.run_until()),
        }
        self.control.run_until(machine.run_until());
        machine.state()
    }

    pub(crate) fn state(&self) -> State {
        self.machine.borrow().state()
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.state(), State::Paused(_))
    }

    /// Lets time pass in a pause. Returns `false` at its limit.
    pub(crate) fn wait(&self, (verdict, counts_from): (Verdict, Moment)) -> bool {
        self.step(Event::Waiting { verdict, counts_from });
        if self.time_left().is_zero() && self.is_handling_signal.take() {
            self.console.note("trine: the job is paused again");
        }
        self.is_paused()
    }

    /// A paused job runs for an urgent signal. It handles the others when it continues.
    pub(crate) fn forward(&self, received: Delivery, is_urgent: bool) {
        self.control.forward(received);
        self.signal_count.update(|count| count + 1);
        if !is_urgent {
            return;
        }
        self.step(Event::Signal { is_termination: received.signal == Signal::SIGTERM });
        let seconds = self.time_left().as_secs_f64().ceil();
        if self.is_paused() && seconds == 0.0 {
            self.console.note(format_args!(
                "trine: the job gets the signal once it has a seat; to end it without saving, kill process {} by force",
                std::process::id()
            ));
        } else if self.is_paused() && !self.is_handling_signal.replace(true) {
            self.console
                .note(format_args!("trine: the paused job has {seconds}s to handle the signal"));
        }
    }

    /// How many signals were forwarded.
    pub(crate) fn signal_count(&self) -> u64 {
        self.signal_count.get()
    }

    /// Terminates what the program has left running. `limit` replaces the usual time to save.
    pub(crate) fn clean_up(&self, limit: Option<Duration>) {
        self.control.clean_up(limit);
        self.step(Event::Signal { is_termination: true });
    }

    fn time_left(&self) -> Duration {
        self.control.deadline().since(BootClock.now())
    }
}
