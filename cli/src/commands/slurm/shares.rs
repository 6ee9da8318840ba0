//! Divides the free tokens of each pool among Slurm's licenses. Slurm counts each license alone, so
//! together they must not offer more than the pool has.

use std::collections::BTreeMap;

/// What one of Slurm's licenses can get.
#[derive(Debug, Default)]
pub(super) struct Supply {
    /// Its free seats if no other license took any.
    pub(super) free: u64,
    /// The token pools that pay for it, and their prices.
    pub(super) pools: Vec<(String, u64)>,
    /// The seats of started jobs that have not taken them yet.
    pub(super) owed: u64,
    /// The seats that jobs hold.
    pub(super) held: u64,
    /// As slurm.conf has it.
    pub(super) total: u64,
}

/// A pending job: positions in the list of supplies, and seats.
pub(super) type Job = Vec<(usize, u64)>;

#[derive(Clone)]
struct Shares<'a> {
    supplies: &'a [Supply],
    tokens: BTreeMap<&'a str, u64>,
    /// For each supply: the seats left on its own licenses, and the seats that it was given.
    seats: Vec<(u64, u64)>,
}

impl Shares<'_> {
    /// Gives a license up to `wanted` more seats, and returns whether that were all.
    fn give(&mut self, license: usize, wanted: u64) -> bool {
        let (supply, (own, given)) = (&self.supplies[license], &mut self.seats[license]);
        let allowed =
            wanted.min(supply.free.min(supply.total.saturating_sub(supply.held)) - *given);
        let mut left = allowed.saturating_sub(*own);
        *own -= allowed - left;
        for (pool, price) in &supply.pools {
            let Some(tokens) = self.tokens.get_mut(pool.as_str()) else { continue };
            let seats = left.min(*tokens / price);
            (*tokens, left) = (*tokens - seats * price, left - seats);
        }
        *given += allowed - left;
        allowed - left == wanted
    }

    fn with(&self, job: &Job) -> Option<Self> {
        let mut shares = self.clone();
        job.iter().all(|(license, seats)| shares.give(*license, *seats)).then_some(shares)
    }
}

/// The free seats that each license may offer. Started jobs come first, then the pending ones in their
/// order. What is left is divided equally, so that new jobs can start at once.
pub(super) fn divide(
    supplies: &[Supply],
    tokens: &BTreeMap<String, u64>,
    pending: &[Job],
) -> Vec<u64> {
    let paid = |(pool, price): &(String, u64)| tokens.get(pool).map_or(0, |it| it / price);
    let own = |it: &Supply| {
        it.free.saturating_sub(it.pools.iter().map(paid).fold(0, u64::saturating_add))
    };
    let mut shares = Shares {
        supplies,
        tokens: tokens.iter().map(|(pool, free)| (pool.as_str(), *free)).collect(),
        seats: supplies.iter().map(|it| (own(it), 0)).collect(),
    };
    // The same after all running jobs have ended.
    let mut at_best = shares.tokens.clone();
    for (license, supply) in supplies.iter().enumerate() {
        shares.give(license, supply.owed);
        for (pool, price) in &supply.pools {
            let freed = supply.held.saturating_mul(*price);
            at_best.entry(pool).and_modify(|it| *it = it.saturating_add(freed));
        }
    }
    for job in pending {
        if let Some(next) = shares.with(job) {
            shares = next;
            continue;
        }
        // Its tokens are saved up, so that cheaper jobs do not starve it, if jobs alone can free them.
        for (license, seats) in job {
            let (supply, own) = (&supplies[*license], shares.seats[*license].0);
            for (pool, price) in supply.pools.iter().filter(|_| *seats > own) {
                let is_in_reach =
                    at_best.get(pool.as_str()).is_some_and(|it| it / price >= seats - own);
                let is_short = |tokens: &&mut u64| is_in_reach && **tokens / price < seats - own;
                shares
                    .tokens
                    .get_mut(pool.as_str())
                    .filter(is_short)
                    .into_iter()
                    .for_each(|it| *it = 0);
            }
        }
    }
    let left = shares.tokens.clone();
    for (license, supply) in supplies.iter().enumerate() {
        let fair = |(pool, price): &(String, u64)| {
            let sharers =
                supplies.iter().filter(|it| it.pools.iter().any(|it| it.0 == *pool)).count();
            left.get(pool.as_str()).map_or(0, |it| it / sharers as u64 / price)
        };
        shares.give(
            license,
            supply.pools.iter().map(fair).fold(shares.seats[license].0, u64::saturating_add),
        );
    }
    (0..supplies.len()).for_each(|license| _ = shares.give(license, u64::MAX));
    shares.seats.into_iter().map(|(_, given)| given).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The offers of `cad` at 10 tokens and `solver` at 25, when jobs hold `held` seats of `cad`.
    fn offers(tokens: u64, held: u64, owed: u64, pending: &[Job]) -> Vec<u64> {
        let supply = |price| Supply {
            free: tokens / price,
            pools: vec![("tokens".to_owned(), price)],
            total: 100 / price,
            ..Supply::default()
        };
        let supplies = [Supply { held, owed, ..supply(10) }, supply(25)];
        divide(&supplies, &[("tokens".to_owned(), tokens)].into(), pending)
    }

    #[test]
    fn tokens_go_to_started_jobs_then_to_pending_ones_and_then_to_all() {
        assert_eq!(offers(100, 0, 0, &[]), [5, 2]);
        assert_eq!(offers(100, 0, 10, &[vec![(1, 4)]]), [10, 0]);
        assert_eq!(offers(100, 0, 0, &[vec![(1, 4)], vec![(0, 10)]]), [0, 4]);
        assert_eq!(offers(100, 0, 0, &[vec![(0, 2), (1, 3)]]), [2, 3]);
    }

    #[test]
    fn tokens_are_saved_for_a_job_only_if_other_jobs_can_free_the_rest() {
        let pending = [vec![(1, 3)], vec![(0, 1)]];
        assert_eq!(offers(40, 6, 0, &pending), [0, 0]);
        assert_eq!(offers(40, 0, 0, &pending), [4, 0]);
    }
}
