//! What came of the scenarios that were asked for. One that fails ends the
//! drill, and takes nothing from what was found before.

use common::failure::Failure;
use serde::Serialize;

use super::Drill;
use super::limits::Limits;
use super::load::Load;
use super::report::{Judged, Repeat, Seats};
use super::scenario::Scenario;

/// Filled while the drill goes on, so that it outlives whatever ends it.
#[derive(Debug, Default)]
pub(super) struct Played {
    pub(super) scenarios: Vec<Judged>,
    pub(super) not_played: Vec<NotPlayed>,
}

/// A scenario that this installation has not the means for.
#[derive(Debug, Serialize)]
pub(super) struct NotPlayed {
    pub(super) scenario: &'static str,
    /// What is missing, and how to get it.
    pub(super) why: String,
}

impl Played {
    pub(super) fn lacks(&self, scenario: Scenario) -> bool {
        self.not_played.iter().any(|not| not.scenario == scenario.name())
    }
}

impl Drill {
    /// Plays all repeats of `scenario` with `once`, which is told how many there
    /// were before, and judges them.
    pub(super) async fn play_repeats(
        &self,
        scenario: Scenario,
        load: &Load,
        limits: &Limits,
        played: &mut Played,
        once: impl AsyncFnMut(usize, &mut Seats) -> Result<Repeat, Failure>,
    ) -> Result<(), Failure> {
        let (lost_before, doubled_before) = (load.lost(), load.record.doubled());
        let (repeats, mut seats, ended) = until_failed(self.repeat.into(), once).await;
        seats.lost += load.lost() - lost_before;
        seats.doubled += load.record.doubled() - doubled_before;
        played.scenarios.push(Judged::judge(scenario, repeats, seats, limits));
        ended.map_err(|why| why.during(scenario.name()))
    }
}

/// The repeats that were finished, what became of seats, and why there are no more.
async fn until_failed(
    times: usize,
    mut once: impl AsyncFnMut(usize, &mut Seats) -> Result<Repeat, Failure>,
) -> (Vec<Repeat>, Seats, Result<(), Failure>) {
    let (mut repeats, mut seats) = (Vec::new(), Seats::default());
    while repeats.len() < times {
        match once(repeats.len(), &mut seats).await {
            Ok(repeat) => repeats.push(repeat),
            Err(why) => {
                let finished = repeats.len();
                seats
                    .wrong
                    .push(format!("failed after {finished} of {times} repeats: {}", why.message()));
                return (repeats, seats, Err(why));
            }
        }
    }
    (repeats, seats, Ok(()))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_repeat_that_fails_takes_nothing_from_those_before() {
        let once = async |before, _: &mut Seats| match before {
            0 | 1 => Ok(Repeat { span_ms: 7, ..Repeat::default() }),
            _ => Err(Failure::failed("no node leads")),
        };
        let (repeats, seats, ended) = until_failed(5, once).now_or_never().expect("nothing waits");
        assert_eq!(repeats.len(), 2);
        assert!(ended.is_err());
        let judged = Judged::judge(Scenario::OneWay, repeats, seats, &Limits::default());
        assert_eq!(judged.broken, ["failed after 2 of 5 repeats: no node leads"]);
    }
}
