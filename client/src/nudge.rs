//! A connection that has gone silent is spoken to.
//!
//! An answer can be lost without a word: the virtual IP moves to the other balancer
//! while the old one has it in its hands. Whose address it is now knows nothing of
//! the connection and refuses it, but only what is sent on it. So who waits for an
//! answer longer than usual asks for the time, which costs a node next to nothing.
//!
//! A node tells the time from memory, even with a slow disk or no quorum. One that does
//! not is frozen or gone, and a call that is safe to repeat need not wait for its deadline.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use wire::v1::ClockRequest;
use wire::v1::licensing_client::LicensingClient;

use crate::connection::origin;
use crate::connection::{Connection, DELAY_ASKED_EVERY, Load};
use crate::patience::Limit;

/// No answer is missed sooner.
pub(crate) const SILENCE_MIN: Duration = Duration::from_millis(100);

/// An answer is missed when it takes so many times as long as others did: where
/// nodes are far away or busy, this must not add to what they are asked.
const UNUSUAL: u32 = 4;

/// The least time a node gets to tell the time. An election takes about as long.
pub(crate) const PROBE_MIN: Duration = Duration::from_millis(600);

/// The most that a call allows for this process's lag.
const OWN_DELAY_MAX: Duration = Duration::from_secs(8);

/// How long answers take of late, in microseconds: each counts for an eighth.
#[derive(Debug, Default)]
pub(crate) struct Pace(AtomicU64);

impl Pace {
    /// One more answer came, after so long.
    pub(crate) fn learn(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX) / 8;
        let before = self.0.load(Ordering::Relaxed);
        self.0.store((before - before / 8).saturating_add(took), Ordering::Relaxed);
    }

    /// After so long without an answer something may be wrong.
    pub(crate) fn silence(&self) -> Duration {
        (Duration::from_micros(self.0.load(Ordering::Relaxed)) * UNUSUAL).max(SILENCE_MIN)
    }
}

/// Probes `connection` after `silence`, of which `waited` has passed, and then ever less often.
/// Of all calls that wait on one connection, one does it at a time.
///
/// Resolves only with a `limit`, when the server has left a probe unanswered for that long.
pub(crate) async fn while_silent(
    connection: &Connection,
    silence: Duration,
    limit: Option<Duration>,
    mut waited: Duration,
) {
    let mut failed = connection.turn_to_nudge().await;
    let limit = limit.map(|limit| limit.max(silence));
    let mut pause = silence;
    loop {
        let answers = connection.answers();
        if limit.is_some() && *failed == Some(answers) {
            return;
        }
        let due = Instant::now() + pause.saturating_sub(std::mem::take(&mut waited));
        sleep_until(due).await;
        let lag = own_delay(due);
        if !lag.is_zero() {
            sleep(lag.min(OWN_DELAY_MAX / 4)).await;
        }
        pause *= 2;
        if connection.answers() == answers {
            let mut licensing = LicensingClient::with_origin(connection.aside(), origin());
            // If the connection is gone, the calls on it end too, and this with them.
            // Under a long limit, shorter probes come first: only a new one finds a moved address.
            let within = limit.map_or(pause, |limit| limit.min(pause.max(2 * PROBE_MIN)));
            let probed = timeout(within, licensing.clock(ClockRequest {})).await;
            if probed.is_err() && limit == Some(within) {
                *failed = Some(answers);
            }
        }
    }
}

/// Resolves when a call is overdue. Shortly before, it asks the server whether
/// slow disks explain the delay, and then waits as much longer as the server says. It also
/// allows for this process's own lag.
pub(crate) async fn until_overdue(
    connection: &Connection,
    load: &Load,
    began: Instant,
    limit: Limit,
) {
    let Limit { usual, most } = limit;
    if most <= usual {
        return sleep_until(began + usual).await;
    }
    let (mut wake, mut lag) = (began + usual - DELAY_ASKED_EVERY.min(usual / 2), Duration::ZERO);
    loop {
        sleep_until(wake).await;
        load.note_lag(wake);
        // Time must remain for another server.
        lag = lag.max(own_delay(wake)).min((most - usual) / 2);
        let end = || began + most.min(usual.saturating_add(load.delay() + lag));
        if Instant::now() < end()
            && began + most.min(usual.saturating_add(lag)) <= Instant::now() + DELAY_ASKED_EVERY
            && load.take_turn_to_ask()
            && let Ok(Some(delay)) = timeout_at(end(), Box::pin(ask_delay(connection))).await
        {
            load.note_delay(delay);
        }
        if Instant::now() >= end() {
            return;
        }
        wake = end().min(Instant::now() + DELAY_ASKED_EVERY);
    }
}

/// How much this process itself may delay a call, judged by a timer that was `due`. A request
/// and its reply each pass through several tasks.
fn own_delay(due: Instant) -> Duration {
    let lag = due.elapsed();
    if lag < SILENCE_MIN / 2 { Duration::ZERO } else { (8 * lag).min(OWN_DELAY_MAX) }
}

async fn ask_delay(connection: &Connection) -> Option<Duration> {
    let mut licensing = LicensingClient::with_origin(connection.aside(), origin());
    let reply = licensing.clock(ClockRequest {}).await.ok()?;
    let told = reply.metadata().get(wire::DELAY_HEADER).and_then(|it| it.to_str().ok());
    Some(Duration::from_millis(told.and_then(|it| it.parse().ok()).unwrap_or(0)))
}

/// Counts a slow reply to one probe as an answer. A quick one shows only that the node hangs
/// in the calls that it has left unanswered.
pub(crate) async fn until_heard(connection: Connection) {
    let (began, mut licensing) =
        (Instant::now(), LicensingClient::with_origin(connection.aside(), origin()));
    if licensing.clock(ClockRequest {}).await.is_ok() && began.elapsed() >= PROBE_MIN {
        connection.brought_an_answer();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn an_answer_is_missed_when_it_takes_much_longer_than_others() {
        let pace = Pace::default();
        assert_eq!(pace.silence(), ms(100));
        (0..100).for_each(|_| pace.learn(ms(5)));
        assert_eq!(pace.silence(), ms(100));
        (0..100).for_each(|_| pace.learn(ms(300)));
        assert!((ms(1_100)..ms(1_201)).contains(&pace.silence()), "{:?}", pace.silence());
        pace.learn(Duration::MAX);
        assert!(pace.silence() > ms(1_201), "no overflow");
    }
}
