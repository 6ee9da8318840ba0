//! The transitions of a job. Its lease is granted at second 0, and is not renewed unless a step
//! says so. Between the steps, the job is checked ten times a second.

use super::*;

/// The options, then steps of the form `SECOND EVENT => RESULT`.
const TRANSITIONS: &[(&str, &[&str])] = &[
    // An outage.
    ("", &["1 - => runs until 54", "20 renewal => runs until 74", "74 - => Outage"]),
    ("", &["54 - => Outage", "100 seat => runs until 154"]),
    ("", &["300000 - => Outage"]),
    ("pause-limit=7200", &["7253 - => Outage", "7254 - => killed at 7264"]),
    ("", &["54 lapse => Outage", "259253 - => Outage", "259254 - => killed at 259264"]),
    ("suspend", &["54 lapse => Suspend", "300000 - => Suspend"]),
    ("wait=10", &["7253 - => Outage"]),
    ("pause-limit=0", &["58 - => Outage", "59 - => killed at 69"]),
    ("", &["100 refusal => killed at 110"]),
    ("tolerance=100", &["153 - => runs until 154", "154 - => Outage"]),
    // Neither a grant freeze nor sleep counts toward the limit.
    ("pause-limit=50", &["64 freeze => Outage", "900 thaw => Outage", "940 - => killed at 950"]),
    ("pause-limit=50", &["64 - => Outage", "9000 wake => Outage", "9040 - => killed at 9050"]),
    // The right to a seat ends.
    ("", &["20 revoked => killed at 30"]),
    ("", &["20 denied => runs until 54", "49 - => killed at 58.2"]),
    ("tolerance=100", &["100 revoked => killed at 110"]),
    // The grace period fits into the lease.
    ("terminate", &["48.1 - => runs until 54", "48.2 - => killed at 58.2"]),
    ("terminate grace=0", &["53.9 - => runs until 54", "54 - => killed at 54"]),
    ("terminate grace=999", &["43.1 - => runs until 54", "43.2 - => killed at 58.2"]),
    ("suspend", &["20 revoked => Suspend", "90000 - => Suspend"]),
    ("suspend wait=30", &["83 - => Suspend", "84 - => killed at 94"]),
    // Sleep and Ctrl-Z.
    ("wait=10", &["100 wake => Sleep", "90000 - => Sleep", "90001 seat => runs until 90055"]),
    ("terminate", &["30 wake => runs until 54", "54 - => Sleep"]),
    (
        "terminate",
        &["30 wake => runs until 54", "31 renewal => runs until 85", "80 - => killed at 89.2"],
    ),
    ("suspend wait=30", &["100 wake => Suspend", "130 - => killed at 140"]),
    ("", &["100 wake => Sleep", "101 refusal => killed at 111"]),
    ("", &["100 wake => Sleep", "200 TERM => Sleep, runs until 210", "210 - => Sleep"]),
    // Idleness.
    ("terminate wait=10", &["20 idle => runs until 54", "54 - => Idle", "90000 - => Idle"]),
    ("", &["20 still-idle => Idle", "30 TERM => Idle, runs until 40"]),
    // Signals share one grace period, and ending the job gives one more.
    (
        "",
        &["60 INT => Outage, runs until 70", "65 INT => Outage, runs until 70", "80 INT => Outage"],
    ),
    ("", &["60 INT => Outage, runs until 70", "65 TERM => Outage, runs until 75"]),
    ("", &["60 INT => Outage, runs until 70", "80 refusal => killed at 90"]),
    ("", &["60 TERM => Outage, runs until 70", "80 TERM => Outage", "90 refusal => killed at 100"]),
    (
        "",
        &[
            "60 INT => Outage, runs until 70",
            "80 TERM => Outage, runs until 90",
            "95 refusal => killed at 95",
        ],
    ),
    (
        "",
        &[
            "60 INT => Outage, runs until 70",
            "80 seat => runs until 134",
            "140 INT => Outage, runs until 150",
        ],
    ),
    ("suspend grace=9999", &["60 INT => Suspend, runs until 660"]),
    // A signal just before the pause.
    ("", &["50 TERM => runs until 54", "54 - => Outage, runs until 64"]),
    ("", &["40 TERM => runs until 54", "54 - => Outage"]),
    ("", &["50 INT => runs until 54", "54 - => Outage"]),
    ("", &["100 wake+INT => Sleep, runs until 110"]),
    ("", &["100 wake+TERM => Sleep, runs until 110"]),
    // Nothing delays the end.
    ("", &["20 revoked => killed at 30", "25 TERM => killed at 30", "26 seat => killed at 30"]),
];

#[test]
fn every_transition_has_its_result() {
    for (options, steps) in TRANSITIONS {
        let mut job = Job::new(options);
        for step in *steps {
            let (input, expected) = step.split_once(" => ").expect("a result");
            let (second, events) = input.split_once(' ').expect("an event");
            job.advance(Moment(seconds(second)), events.starts_with("wake"));
            events.split('+').for_each(|event| job.apply(event));
            job.check();
            assert_eq!(job.result(), expected, "at {input:?} of {options:?} {steps:?}");
        }
    }
}

struct Job {
    machine: Machine,
    now: Moment,
    renewed: Moment,
    tolerance: Duration,
    obstacle: Obstacle,
    verdict: Verdict,
    counts_from: Moment,
}

impl Job {
    fn new(options: &str) -> Self {
        let value =
            |name: &str| options.split(' ').find_map(|it| it.strip_prefix(name)).map(seconds);
        let on_loss = match options.split(' ').next() {
            Some("terminate") => OnLoss::Terminate,
            Some("suspend") => OnLoss::Suspend,
            _ => OnLoss::Pause,
        };
        let rules = Rules {
            on_loss,
            grace: value("grace=").unwrap_or(seconds("10")),
            ttl: seconds("60"),
            pause_limit: value("pause-limit="),
            wait: value("wait="),
        };
        let start = Moment(Duration::ZERO);
        Self {
            machine: Machine::new(rules, Moment(seconds("54"))),
            now: start,
            renewed: start,
            tolerance: value("tolerance=").unwrap_or_default(),
            obstacle: Obstacle::Temporary,
            verdict: Verdict::Pause,
            counts_from: start,
        }
    }

    fn advance(&mut self, to: Moment, sleeps: bool) {
        while !sleeps && self.now < to {
            self.now = self.now + Duration::from_millis(100);
            self.check();
        }
        self.now = to;
    }

    fn apply(&mut self, event: &str) {
        match event {
            "-" | "wake" => {}
            "renewal" => self.renewed = self.now,
            "revoked" => self.obstacle = Obstacle::Revoked,
            "denied" => self.obstacle = Obstacle::Permanent,
            "lapse" => self.verdict = Verdict::Lapse,
            "idle" => self.obstacle = Obstacle::Idle,
            "freeze" => self.counts_from = Moment::NEVER,
            "thaw" => self.counts_from = self.now,
            "seat" => {
                self.renewed = self.now;
                self.machine.step(Event::Regained, self.now);
            }
            "still-idle" => self.machine.step(Event::StillIdle, self.now),
            "refusal" => self.machine.step(Event::Refused, self.now),
            "INT" => self.machine.step(Event::Signal { is_termination: false }, self.now),
            "TERM" => self.machine.step(Event::Signal { is_termination: true }, self.now),
            _ => panic!("unknown event {event}"),
        }
    }

    fn check(&mut self) {
        let hold = Hold::counted(self.renewed, 0, 60_000);
        // A refusal ends the tolerance.
        let is_tolerated = self.obstacle == Obstacle::Temporary;
        let tolerance = if is_tolerated { self.tolerance } else { Duration::ZERO };
        let usable_until = hold.until() + tolerance;
        let event = match self.machine.state() {
            State::Paused(_) => {
                Event::Waiting { verdict: self.verdict, counts_from: self.counts_from }
            }
            State::Running(_) | State::Ending => Event::Seat(View {
                hold,
                first_hold: hold,
                tolerance,
                usable_until,
                is_usable: self.now < usable_until,
                is_borrowed: false,
                obstacle: self.obstacle,
            }),
        };
        self.machine.step(event, self.now);
    }

    fn result(&self) -> String {
        let until = self.machine.run_until();
        let second = until.0.as_millis() as f64 / 1_000.0;
        match self.machine.state() {
            State::Running(_) => format!("runs until {second}"),
            State::Paused(it) if self.now < until => format!("{:?}, runs until {second}", it.cause),
            State::Paused(it) => format!("{:?}", it.cause),
            State::Ending => format!("killed at {second}"),
        }
    }
}

fn seconds(text: &str) -> Duration {
    Duration::from_millis((text.parse::<f64>().expect("seconds") * 1_000.0).round() as u64)
}
