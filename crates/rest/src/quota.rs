//! Limits how many calls or connections each caller or account has at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A count for each name, with one limit for all names.
#[derive(Debug)]
pub struct Quota {
    /// Invariant: holds only names with a count above zero.
    used: Mutex<BTreeMap<Arc<str>, usize>>,
    limit: usize,
}

/// A guard that holds one unit of a [`Quota`] until it is dropped.
#[derive(Debug)]
pub struct Claim {
    name: Arc<str>,
    quota: Arc<Quota>,
}

impl Quota {
    /// Allows each name `limit` units, and at least one.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: Mutex::default(), limit: limit.max(1) })
    }

    /// Takes one unit for `name`. Returns `None` if `name` has reached the limit.
    pub fn claim(self: &Arc<Self>, name: &str) -> Option<Claim> {
        let name = Arc::<str>::from(name);
        let mut used = self.used();
        let count = used.entry(name.clone()).or_default();
        if *count >= self.limit {
            return None;
        }
        *count += 1;
        Some(Claim { name, quota: self.clone() })
    }

    /// Locks the counts. Poisoning is ignored, because nothing panics under this lock.
    fn used(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, usize>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut used = self.quota.used();
        if let Some(count) = used.get_mut(&self.name) {
            *count -= 1;
            if *count == 0 {
                used.remove(&self.name);
            }
        }
    }
}
