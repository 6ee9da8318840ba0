//! Shares the processors among licenses, so that the calls of one leave room for others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use license::product::{ClusterId, LicenseId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Error, Result};

const WAIT_MAX: Duration = Duration::from_secs(20);
/// Running and waiting calls of one license. Each holds its input in memory.
const CALLS_PER_LICENSE: usize = 128;

type License = (ClusterId, LicenseId);

pub(super) struct Scheduler {
    /// How many calls of one license run at once: half of all.
    share: usize,
    all: Arc<Semaphore>,
    licenses: Mutex<BTreeMap<License, Weak<Semaphore>>>,
}

impl Default for Scheduler {
    fn default() -> Self {
        let share = std::thread::available_parallelism().map_or(1, |it| it.get().div_ceil(2));
        Self { share, all: Semaphore::new(2 * share).into(), licenses: Mutex::default() }
    }
}

impl Scheduler {
    /// Waits until a call may run. It may while the result is held.
    pub(super) async fn turn(&self, license: License) -> Result<[OwnedSemaphorePermit; 2]> {
        let busy = || Error::Busy("Too many remote functions are running.");
        let own = self.semaphore(license).ok_or_else(busy)?;
        let turn = async {
            Some([own.acquire_owned().await.ok()?, self.all.clone().acquire_owned().await.ok()?])
        };
        tokio::time::timeout(WAIT_MAX, turn).await.ok().flatten().ok_or_else(busy)
    }

    fn semaphore(&self, license: License) -> Option<Arc<Semaphore>> {
        let mut licenses = self.licenses.lock().unwrap_or_else(PoisonError::into_inner);
        licenses.retain(|_, it| it.strong_count() > 0);
        let known = licenses.get(&license).and_then(Weak::upgrade);
        let own = known.unwrap_or_else(|| Semaphore::new(self.share).into());
        licenses.insert(license, Arc::downgrade(&own));
        (Arc::strong_count(&own) <= CALLS_PER_LICENSE).then_some(own)
    }
}
