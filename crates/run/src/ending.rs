//! Warns a job's user before its license ends, in time to save.

use std::time::{Duration, SystemTime};

use common::dates::show_duration;
use trine_client::Seat;

/// The user is told once when less than each of these is left.
const STEPS: [Duration; 3] =
    [Duration::from_hours(24), Duration::from_hours(1), Duration::from_mins(10)];

/// The end and the number of steps that were last announced.
#[derive(Default)]
pub(crate) struct Warnings(Option<(SystemTime, usize)>);

impl Warnings {
    /// Returns a warning, if one is due.
    pub(crate) fn due(&mut self, seats: &[Seat], now: SystemTime) -> Option<String> {
        let dated = seats.iter().map(Seat::details).filter(|it| !it.emergency);
        let (end, details) = dated.filter_map(|it| Some((it.end?, it))).min_by_key(|it| it.0)?;
        let left = self.step(end, now)?;
        let then = if details.trial { "is then ended" } else { "then pauses until it is renewed" };
        let (name, left) = (details.display_name, show_duration(left));
        Some(format!("the license of {name} ends in {left}, and the job {then}; save your work"))
    }

    /// Returns the time that is left, in whole minutes, if it has passed another step.
    fn step(&mut self, end: SystemTime, now: SystemTime) -> Option<Duration> {
        let left = end.duration_since(now).ok()?;
        let steps = STEPS.iter().filter(|step| left <= **step).count();
        let is_new = self.0.is_none_or(|(told, passed)| told != end || passed < steps);
        (is_new && steps > 0).then(|| {
            self.0 = Some((end, steps));
            Duration::from_mins(left.as_secs().div_ceil(60).max(1))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn each_step_is_announced_once_and_again_after_a_renewal() {
        let (mut warnings, at) = (Warnings::default(), |it| UNIX_EPOCH + Duration::from_mins(it));
        let mut minutes_left = |end, minutes: std::ops::Range<u64>| -> Vec<_> {
            minutes
                .filter_map(|now| Some(warnings.step(at(end), at(now))?.as_secs() / 60))
                .collect()
        };
        assert_eq!(minutes_left(3_000, 0..3_010), [1_440, 60, 10]);
        assert_eq!(minutes_left(3_040, 3_010..3_050), [30, 10]);
    }
}
