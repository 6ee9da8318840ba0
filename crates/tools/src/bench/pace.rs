//! When a client's next operation is due.

use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

/// One client's schedule.
#[derive(Debug, Clone)]
pub(super) enum Pace {
    /// The next is due when the last has ended.
    Closed,
    /// One is due every so often, whatever became of the last.
    Open {
        /// The next.
        next: Instant,
        /// From one to the next.
        gap: Duration,
    },
}

impl Pace {
    /// The schedule of client `number` of `clients`, who share `rate` operations a
    /// second evenly from `start` on. Without a rate the loop is closed.
    pub(super) fn of(rate: Option<u32>, start: Instant, number: u32, clients: u32) -> Self {
        let Some(rate) = rate else { return Self::Closed };
        let apart = Duration::from_secs(1) / rate;
        Self::Open { next: start + apart * number, gap: apart * clients }
    }

    /// Waits until the next operation is due, and gives when that was. One that
    /// is late is due at once, and its latency counts from the time given here.
    ///
    /// `None` when it is over.
    pub(super) async fn due(
        &mut self,
        now: fn() -> Instant,
        over: &CancellationToken,
    ) -> Option<Instant> {
        if over.is_cancelled() {
            return None;
        }
        let Self::Open { next, gap } = self else { return Some(now()) };
        let due = *next;
        over.run_until_cancelled(tokio::time::sleep_until(due.into())).await?;
        *next += *gap;
        Some(due)
    }

    /// When those were due that were not begun by `end`.
    pub(super) fn behind(&self, end: Instant) -> impl Iterator<Item = Instant> {
        let (first, gap) = match *self {
            Self::Open { next, gap } => (Some(next), gap),
            Self::Closed => (None, Duration::ZERO),
        };
        std::iter::successors(first, move |due| Some(*due + gap)).take_while(move |due| *due <= end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn any_instant() -> Instant {
        Instant::now()
    }

    #[tokio::test]
    async fn who_is_late_counts_from_when_it_was_due() {
        let start = any_instant();
        let over = CancellationToken::new();
        let mut second_of_two = Pace::of(Some(1_000), start, 1, 2);
        for expected in [1, 3, 5] {
            let due = second_of_two.due(any_instant, &over).await.expect("it is not over");
            assert_eq!(due - start, Duration::from_millis(expected));
        }
        let at = |ms| second_of_two.behind(start + Duration::from_millis(ms)).count();
        assert_eq!((at(6), at(7), at(8), at(11)), (0, 1, 1, 3));
        over.cancel();
        assert_eq!(second_of_two.due(any_instant, &over).await, None);
    }

    #[tokio::test]
    async fn without_a_rate_nobody_is_late() {
        let start = any_instant();
        let mut pace = Pace::of(None, start, 0, 1);
        assert!(pace.due(any_instant, &CancellationToken::new()).await >= Some(start));
        assert_eq!(pace.behind(start + Duration::from_secs(9)).count(), 0);
    }
}
