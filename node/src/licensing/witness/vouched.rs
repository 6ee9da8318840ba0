//! Counts the proofs that this node signed and that may still be in use.
//!
//! The leader writes the ledger, so a hostile one can free a proved seat there: by running
//! cluster time fast, or by sending a snapshot. This count depends only on the node's own
//! clock and on release keys, which a leader cannot forge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use license::product::LicenseId;
use sha2::{Digest, Sha256};

/// A license, and the digest of the firm key that signed it.
pub(super) type Account = (LicenseId, [u8; 32]);
/// A release lock, which identifies a seat.
type Lock = [u8; 32];

#[derive(Debug, Default)]
pub(super) struct Vouched(BTreeMap<Account, Seats>);

/// Invariant: both collections hold the same pairs.
#[derive(Debug, Default)]
struct Seats {
    ends: BTreeMap<Lock, Duration>,
    by_end: BTreeSet<(Duration, Lock)>,
}

impl Vouched {
    /// Counts a seat until `end`. False if it is new and `limit` seats are counted.
    pub(super) fn admit(
        &mut self,
        account: Account,
        limit: usize,
        lock: Lock,
        end: Duration,
    ) -> bool {
        let seats = self.0.entry(account).or_default();
        let end = match seats.remove(lock) {
            Some(earlier) => earlier.max(end),
            None if seats.ends.len() < limit => end,
            None => return false,
        };
        seats.ends.insert(lock, end);
        seats.by_end.insert((end, lock));
        true
    }

    /// Frees the seat whose holder revealed this key.
    pub(super) fn release(&mut self, key: &[u8; 32]) {
        let lock = Sha256::digest(key).into();
        for seats in self.0.values_mut() {
            seats.remove(lock);
        }
    }

    /// Frees the seats whose proofs have ended.
    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, seats| {
            while let Some(&(_, lock)) = seats.by_end.first().filter(|(end, _)| *end <= now) {
                seats.remove(lock);
            }
            !seats.ends.is_empty()
        });
    }
}

impl Seats {
    fn remove(&mut self, lock: Lock) -> Option<Duration> {
        let end = self.ends.remove(&lock)?;
        self.by_end.remove(&(end, lock));
        Some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks for the only seat of a license signed by `firm`, until second `end`.
    fn admit(vouched: &mut Vouched, firm: u8, key: u8, end: u64) -> bool {
        let account = (LicenseId::parse("1:1:1").unwrap(), [firm; 32]);
        vouched.admit(account, 1, Sha256::digest([key; 32]).into(), Duration::from_secs(end))
    }

    #[test]
    fn a_seat_counts_until_its_longest_proof_ends() {
        let vouched = &mut Vouched::default();
        assert!([30, 40, 5].into_iter().all(|end| admit(vouched, 0, 1, end)));
        vouched.expire(Duration::from_secs(39));
        assert!(!admit(vouched, 0, 2, 70));
        vouched.expire(Duration::from_secs(40));
        assert!(admit(vouched, 0, 2, 70));
    }

    #[test]
    fn only_its_key_frees_a_seat_early() {
        let vouched = &mut Vouched::default();
        assert!(admit(vouched, 0, 1, 30));
        vouched.release(&[2; 32]);
        assert!(admit(vouched, 9, 1, 30), "a self-issued license is counted apart");
        assert!(!admit(vouched, 0, 2, 30));
        vouched.release(&[1; 32]);
        assert!(admit(vouched, 0, 2, 30));
    }
}
