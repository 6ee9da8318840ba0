//! Exponential backoff. The caller adds any jitter, from its own source of randomness.

use std::time::Duration;

/// Returns `first`, doubled once for each of `failures`, but at most `max`.
pub fn exponential(first: Duration, max: Duration, failures: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(failures)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_limit() {
        let (first, max) = (Duration::from_millis(25), Duration::from_millis(500));
        let delays = [0, 1, 4, 5, u32::MAX].map(|n| exponential(first, max, n).as_millis());
        assert_eq!(delays, [25, 50, 400, 500, 500]);
    }
}
