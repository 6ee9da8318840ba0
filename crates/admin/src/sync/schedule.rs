//! Decides when the next sync is due.

use std::time::Duration;

use common::backoff::exponential;
use common::failure::Failure;
use tokio::time::{Instant, sleep, timeout};

use super::refills::{StockWatch, Stocks, stocks};
use super::{RETRY_AFTER, site_licenses};
use crate::connection::Connection;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// At a site with many licenses, looking takes at most one part in so many of the time.
const REST_FACTOR: u32 = 100;
/// The shortest pause before a sync for a license's end or for a refusal.
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// What the server showed at one look.
#[derive(Debug, Default)]
struct Look {
    /// The cluster date.
    date_ms: Option<i64>,
    /// How far away the nearest end of a license is, whether ahead or past.
    end_distance: Option<Duration>,
    /// How many refusals an update could have prevented.
    refusals: u64,
    stocks: Stocks,
}

/// Ends the pause between two syncs early: around a license's end, after a refusal, and when a
/// stock runs low.
#[derive(Debug, Default)]
pub struct Schedule {
    /// The cluster date before the last sync.
    date_ms: Option<i64>,
    /// The refusals before the last sync.
    refusals: Option<u64>,
    /// How many syncs in a row were due to refusals.
    refused_syncs: u32,
    stocks: StockWatch,
}

impl Schedule {
    /// Waits until the next sync is due, and for `pause_max` at most.
    pub async fn wait(&mut self, connection: Option<Connection>, pause_max: Duration) {
        let pause_max = pause_max.max(Duration::from_secs(1));
        let Some(connection) = connection else { return sleep(pause_max).await };
        let (began, mut took, mut date_ms) = (Instant::now(), Duration::ZERO, None);
        let watch = async {
            loop {
                let asked = Instant::now();
                // The next sync reports a cluster that does not answer.
                if let Ok(look) = look(&connection).await {
                    date_ms = look.date_ms;
                    if self.is_due(look, began.elapsed(), pause_max) {
                        break;
                    }
                }
                // One slow look, as during a failover, does not delay the next.
                let usual = std::mem::replace(&mut took, asked.elapsed()).min(took);
                sleep((usual * REST_FACTOR).clamp(LOOK_INTERVAL, RETRY_AFTER)).await;
            }
        };
        let _ = timeout(pause_max, watch).await;
        self.date_ms = date_ms;
    }

    fn is_due(&mut self, look: Look, waited: Duration, pause_max: Duration) -> bool {
        // The date also counts the time for which the machines were suspended.
        self.date_ms = self.date_ms.or(look.date_ms);
        let passed_ms = look.date_ms.zip(self.date_ms).map_or(0, |(now, then)| now - then);
        let is_late =
            u64::try_from(passed_ms).is_ok_and(|it| Duration::from_millis(it) >= pause_max);
        // The pauses shrink toward a license's end, and grow after it.
        let is_near_end = look.end_distance.is_some_and(|it| waited >= PAUSE_MIN.max(it / 2));
        let refusal_pause = exponential(PAUSE_MIN, RETRY_AFTER, self.refused_syncs);
        let was_refused =
            look.refusals != *self.refusals.get_or_insert(look.refusals) && waited >= refusal_pause;
        if was_refused {
            let was_quiet = waited > 2 * RETRY_AFTER;
            self.refused_syncs = if was_quiet { 0 } else { self.refused_syncs.saturating_add(1) };
        }
        let is_due = self.stocks.has_fallen(look.stocks) || is_late || is_near_end || was_refused;
        if is_due {
            self.refusals = Some(look.refusals);
        }
        is_due
    }
}

async fn look(connection: &Connection) -> Result<Look, Failure> {
    let listed = connection.operator().list_firms().await;
    let listed = listed.map_err(|error| connection.unread(&error))?;
    let from_portals = listed.firms.iter().filter(|it| it.portal.is_some());
    let prefixes: Vec<_> = from_portals.map(|it| format!("{}:", it.firm)).collect();
    let licenses = site_licenses(connection).await?;
    let distances = licenses
        .iter()
        .filter(|it| prefixes.iter().any(|prefix| it.license.starts_with(prefix)))
        .filter_map(|it| Some(Duration::from_millis(it.end_ms?.abs_diff(it.date_ms?))));
    Ok(Look {
        date_ms: listed.date_ms,
        end_distance: distances.min(),
        refusals: listed.refusals,
        stocks: stocks(connection).await?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600;

    /// The seconds at which syncs start, if the server shows `look` at each second.
    fn syncs(seconds: u64, look: impl Fn(u64) -> Look) -> Vec<u64> {
        let (mut schedule, mut syncs) = (Schedule::default(), vec![0]);
        for now in 1..=seconds {
            let (look, waited) = (look(now), now - syncs[syncs.len() - 1]);
            let date_ms = look.date_ms;
            let hour = Duration::from_secs(HOUR);
            if schedule.is_due(look, Duration::from_secs(waited), hour) || waited >= HOUR {
                schedule.date_ms = date_ms;
                syncs.push(now);
            }
        }
        syncs
    }

    #[test]
    fn a_quiet_site_syncs_every_hour() {
        assert_eq!(syncs(2 * HOUR, |_| Look::default()), [0, HOUR, 2 * HOUR]);
    }

    #[test]
    fn a_renewal_near_the_end_is_fetched_in_time_with_few_syncs() {
        let end = 10 * HOUR + 17;
        let distance = |now: u64| Some(Duration::from_secs(end.abs_diff(now)));
        let syncs = syncs(20 * HOUR, |now| Look { end_distance: distance(now), ..Look::default() });
        let next_after = |renewed| *syncs.iter().find(|it| **it > renewed).unwrap();
        assert!((0..end - 5).all(|renewed| next_after(renewed) <= end));
        assert!((0..HOUR).all(|late| next_after(end + late) <= end + 2 * late + 5));
        assert!(syncs.len() < 50, "{syncs:?}");
    }

    #[test]
    fn a_refusal_starts_a_sync_at_once() {
        let refusals = |now| u64::from(now >= 100) + u64::from(now >= 160);
        assert_eq!(
            syncs(999, |now| Look { refusals: refusals(now), ..Look::default() }),
            [0, 100, 160]
        );
    }

    #[test]
    fn steady_refusals_start_a_sync_every_five_minutes_until_they_stop() {
        let refusals = |now: u64| now.min(900) + now.saturating_sub(2_000);
        let syncs = syncs(2_020, |now| Look { refusals: refusals(now), ..Look::default() });
        assert_eq!(syncs, [0, 5, 15, 35, 75, 155, 315, 615, 915, 2_001, 2_006, 2_016]);
    }

    #[test]
    fn a_slow_retry_loop_is_limited_too() {
        for period in [12, 45, 200] {
            let syncs = syncs(HOUR, |now| Look { refusals: now / period, ..Look::default() });
            assert!(syncs.len() < 20, "every {period} s: {syncs:?}");
        }
    }

    #[test]
    fn a_date_that_jumps_ahead_starts_a_sync_and_one_that_returns_does_not() {
        let date_ms = |now: u64| Some(if (50..90).contains(&now) { 86_400_000 } else { 0 });
        assert_eq!(syncs(999, |now| Look { date_ms: date_ms(now), ..Look::default() }), [0, 50]);
    }
}
