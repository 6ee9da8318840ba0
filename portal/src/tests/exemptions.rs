//! Where a history with a restore may differ from one without. Each use covers one comparison.

use std::collections::BTreeMap;
use std::sync::Mutex;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exemption {
    /// A machine whose tickets were all sold after the backup is told that the portal knows none.
    LostMachine,
    /// A license has only its ticket's last state, so the steps that led there are billed as one.
    /// The reports must name the restore.
    LostSteps,
    /// A machine reports only its total, and a restored server has lost its latest use. This
    /// covers only what was used since the backup, and never a count that is too high.
    LostUse,
    /// A hosted license that was installed and removed since the backup no longer names its
    /// ticket. The reports must name at least the units that are missing.
    RemovedLicense,
}

/// How often each has applied.
pub(super) static APPLIED: Mutex<BTreeMap<Exemption, u64>> = Mutex::new(BTreeMap::new());

impl Exemption {
    pub(super) fn covers(self, applies: bool) -> bool {
        *APPLIED.lock().unwrap().entry(self).or_default() += u64::from(applies);
        applies
    }
}
