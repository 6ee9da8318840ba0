//! Counts the proofs that this node signed and that may still be in use.
//!
//! The leader writes the ledger, so a hostile one can free a proved seat there: by running
//! cluster time fast, or by sending a snapshot. This count depends only on the node's own
//! clock and on release keys, which a leader cannot forge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger::command::LeaseId;
use license::product::{FirmCode, LicenseId, ProductCode, TmrId};
use license::succession::runs_as_much;
use license::terms::Terms;
use sha2::{Digest, Sha256};

/// A license, and the digest of its root.
pub(super) type RootedLicense = (LicenseId, [u8; 32]);
/// A release lock: the hash of a key that only the seat's holder has. It identifies the seat.
type Lock = [u8; 32];

/// Invariant: `proofs` and `by_end` hold the same entries, and `totals` sums their seats.
#[derive(Debug, Default)]
pub(super) struct SignedProofs {
    proofs: BTreeMap<(Lock, RootedLicense), Counted>,
    by_end: BTreeSet<(Duration, (Lock, RootedLicense))>,
    totals: BTreeMap<RootedLicense, u64>,
}

/// A lock's proofs on one license.
#[derive(Debug)]
struct Counted {
    /// Their latest end.
    end: Duration,
    /// The most seats that one took.
    seats: u64,
    /// An allowance that covers them all, if there is one.
    allowance: Option<Arc<Allowance>>,
}

/// What a proof lets its holder run.
#[derive(Debug)]
pub(super) struct Allowance {
    /// The lease's id in the ledger, and in its claims.
    pub(super) lease: (LeaseId, LeaseId),
    pub(super) root: [u8; 32],
    pub(super) terms: Arc<Terms>,
    pub(super) product: String,
    pub(super) seats: u32,
}

impl Allowance {
    fn covers(&self, other: &Self) -> bool {
        (self.root, &self.product) == (other.root, &other.product)
            && self.seats >= other.seats
            && (Arc::ptr_eq(&self.terms, &other.terms) || runs_as_much(&self.terms, &other.terms))
    }
}

/// The seats that one proof takes from one license.
pub(super) struct Charge {
    pub(super) license: RootedLicense,
    pub(super) seats: u64,
    /// The license's seats, with its overdraft.
    pub(super) limit: u64,
}

impl SignedProofs {
    /// Counts all charges until `end`. Counts none and returns `false` if one would add seats
    /// beyond its limit.
    ///
    /// A lease may have moved to other licenses. Its proof replaces the lock's earlier ones that it
    /// covers and outlasts, because a lock has one holder.
    pub(super) fn admit(
        &mut self,
        charges: &[Charge],
        (lock, end): (Lock, Duration),
        allowance: Allowance,
    ) -> bool {
        let fits = charges.iter().all(|charge| {
            let total = self.totals.get(&charge.license).copied().unwrap_or(0);
            let counted = self.proofs.get(&(lock, charge.license)).map_or(0, |it| it.seats);
            charge.seats <= counted || total - counted + charge.seats <= charge.limit
        });
        if !fits {
            return false;
        }
        let allowance = Arc::new(allowance);
        self.remove_of_lock(lock, |it| {
            it.end <= end && it.allowance.as_ref().is_some_and(|old| allowance.covers(old))
        });
        for charge in charges {
            let key = (lock, charge.license);
            let counted = match self.remove(key) {
                None => {
                    Counted { end, seats: charge.seats, allowance: Some(Arc::clone(&allowance)) }
                }
                Some(earlier) => Counted {
                    end: earlier.end.max(end),
                    seats: earlier.seats.max(charge.seats),
                    allowance: earlier.allowance.filter(|it| it.covers(&allowance)),
                },
            };
            self.by_end.insert((counted.end, key));
            *self.totals.entry(charge.license).or_default() += counted.seats;
            self.proofs.insert(key, counted);
        }
        true
    }

    /// Returns each counted lease with a license, and its seats there.
    pub(super) fn leases(&self) -> impl Iterator<Item = ((LeaseId, LeaseId), LicenseId, u64)> {
        self.proofs.iter().filter_map(|((_, (license, _)), it)| {
            Some((it.allowance.as_ref()?.lease, *license, it.seats))
        })
    }

    /// Frees the seat whose holder revealed this key.
    pub(super) fn release(&mut self, key: &[u8; 32]) {
        self.remove_of_lock(Sha256::digest(key).into(), |_| true);
    }

    fn remove_of_lock(&mut self, lock: Lock, selects: impl Fn(&Counted) -> bool) {
        let lowest = LicenseId { firm: FirmCode(0), product: ProductCode(0), tmr: TmrId(0) };
        let own = self.proofs.range((lock, (lowest, [0; 32]))..).take_while(|it| it.0.0 == lock);
        for key in Vec::from_iter(own.filter(|it| selects(it.1)).map(|it| *it.0)) {
            self.remove(key);
        }
    }

    /// Frees the seats whose proofs have ended.
    pub(super) fn expire(&mut self, now: Duration) {
        while let Some(&(_, key)) = self.by_end.first().filter(|(end, _)| *end <= now) {
            self.remove(key);
        }
    }

    fn remove(&mut self, key: (Lock, RootedLicense)) -> Option<Counted> {
        let counted = self.proofs.remove(&key)?;
        self.by_end.remove(&(counted.end, key));
        *self.totals.entry(key.1).or_default() -= counted.seats;
        Some(counted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowance(map: u32) -> Allowance {
        let mut terms = crate::licensing::coordinator::tests::terms();
        terms.feature.map = map;
        let (lease, terms) = ((LeaseId(1), LeaseId(1)), Arc::new(terms));
        Allowance { lease, root: [0; 32], terms, product: "cad".into(), seats: 2 }
    }

    /// Asks for the only seat of a license under the root `[firm; 32]`, until second `end`.
    fn admit(proofs: &mut SignedProofs, firm: u8, key: u8, end: u64) -> bool {
        let license = (LicenseId::parse("1:1:1").unwrap(), [firm; 32]);
        proofs.admit(
            &[Charge { license, seats: 1, limit: 1 }],
            (Sha256::digest([key; 32]).into(), Duration::from_secs(end)),
            Allowance { root: [firm; 32], ..allowance(1) },
        )
    }

    #[test]
    fn a_proof_over_two_licenses_is_counted_on_both_or_neither() {
        let mut proofs = SignedProofs::default();
        let mut admit = |lock, seats: [u64; 2]| {
            let charges = [("1:1:1", seats[0]), ("1:1:2", seats[1])].map(|(id, seats)| Charge {
                license: (LicenseId::parse(id).unwrap(), [0; 32]),
                seats,
                limit: 5,
            });
            let seats = (seats[0] + seats[1]) as u32;
            proofs.admit(&charges, ([lock; 32], Duration::MAX), Allowance { seats, ..allowance(1) })
        };
        assert!(admit(1, [2, 4]));
        assert!(admit(1, [1, 1]), "a smaller proof frees nothing");
        assert!(!admit(2, [3, 2]));
        assert!(admit(3, [3, 1]));
    }

    #[test]
    fn a_seat_counts_until_its_longest_proof_ends() {
        let proofs = &mut SignedProofs::default();
        assert!([30, 40, 5].into_iter().all(|end| admit(proofs, 0, 1, end)));
        proofs.expire(Duration::from_secs(39));
        assert!(!admit(proofs, 0, 2, 70));
        proofs.expire(Duration::from_secs(40));
        assert!(admit(proofs, 0, 2, 70));
    }

    #[test]
    fn a_moved_lease_frees_its_first_license_only_if_the_new_proof_covers_it() {
        let is_freed = |moved, end| {
            let mut proofs = SignedProofs::default();
            let mut admit = |id, lock, end, allowance| {
                let license = (LicenseId::parse(id).unwrap(), [0; 32]);
                let charges = [Charge { license, seats: 1, limit: 1 }];
                proofs.admit(&charges, ([lock; 32], Duration::from_secs(end)), allowance)
            };
            assert!(admit("1:1:1", 1, 30, allowance(1)) && admit("1:1:2", 1, end, moved));
            admit("1:1:1", 2, 30, allowance(1))
        };
        assert!(is_freed(allowance(3), 40));
        assert!(!is_freed(allowance(1), 20));
        assert!(!is_freed(allowance(2), 40));
        assert!(!is_freed(Allowance { root: [1; 32], ..allowance(1) }, 40));
        assert!(!is_freed(Allowance { product: "cam".into(), ..allowance(1) }, 40));
        assert!(!is_freed(Allowance { seats: 1, ..allowance(1) }, 40));
    }

    #[test]
    fn only_the_matching_release_key_frees_a_seat_early() {
        let proofs = &mut SignedProofs::default();
        assert!(admit(proofs, 0, 1, 30));
        proofs.release(&[2; 32]);
        assert!(admit(proofs, 9, 1, 30), "a license under another root is counted separately");
        assert!(!admit(proofs, 0, 2, 30));
        proofs.release(&[1; 32]);
        assert!(admit(proofs, 0, 2, 30));
    }
}
