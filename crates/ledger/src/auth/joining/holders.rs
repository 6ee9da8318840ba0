//! Tracks which machines use each joined credential, which credentials were replaced, and which
//! machines were removed (level 5). Machines are identified by their [label](crate::machines).
//!
//! A joined subject ends with an *installation id*: a hash of the machine, the user and the
//! credential directory. A machine that has lost its credential file joins again with the same
//! installation id, so its new subject has the same prefix as the old one. The id is not verified,
//! so the old credential stays valid. That credential counts as *replaced*, and is not listed,
//! until it is used again.

use std::collections::BTreeSet;

use license::product::WallTime;
use serde::{Deserialize, Serialize};

use super::{JoinRefusal, LAST_USE_RESOLUTION_MILLIS, Machine};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::limits::MACHINES_MAX;
use crate::machines::counted::copy_of;
use crate::name::{Name, Subject};

/// The number of hex digits at the end of a subject: first for the installation id, then for the
/// token.
const ID_CHARS: (usize, usize) = (16, 8);
/// The most credentials of one installation. A further join removes the oldest replaced one.
const INSTALLATION_CREDENTIALS_MAX: usize = 8;
/// The most copies of one credential that are tracked. The least recently used one is evicted.
const COPIES_MAX: usize = 2_000;

/// A machine that has used a joined credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    /// Whether another machine used the credential first.
    is_copy: bool,
    used: WallTime,
}

/// A machine that may not join until an operator allows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedMachine {
    /// Its host name.
    pub name: Name,
    /// The credential that it had.
    pub subject: Subject,
    /// When it was removed.
    pub date: WallTime,
}

/// An installation that already has credentials and joins again.
pub(super) struct Installation {
    /// The credential to remove, to make room for the new one.
    pub(super) ended: Option<Subject>,
    /// The last use of any of its credentials.
    pub(super) used: WallTime,
}

impl Ledger {
    fn holders_of_credential<'a>(
        &'a self,
        subject: &'a Subject,
    ) -> impl Iterator<Item = (&'a Name, &'a Holder)> {
        let rows = self.state.tagged.machine_holders.after((subject.clone(), Name::lowest()));
        rows.take_while(move |((known, _), _)| known == subject).map(|((_, label), it)| (label, it))
    }

    /// Returns whether the machine `label` uses a credential that another machine had first. A
    /// machine that is not recorded yet counts as a copy only if it `is_identified` by a host
    /// fingerprint.
    pub(crate) fn is_copy(&self, subject: &Subject, label: &Name, is_identified: bool) -> bool {
        match self.state.tagged.machine_holders.get(&(subject.clone(), label.clone())) {
            Some(holder) => holder.is_copy,
            None => is_identified && self.holders_of_credential(subject).next().is_some(),
        }
    }

    /// Records that the machine `label` uses a joined credential.
    pub(crate) fn note_holder(&mut self, subject: &Subject, label: &Name) {
        let Some(used) = self.machine(subject).and(self.wall()) else { return };
        let (key, is_copy) = ((subject.clone(), label.clone()), self.is_copy(subject, label, true));
        if self.state.tagged.machine_holders.get(&key).is_none() {
            let copies: Vec<_> =
                self.holders_of_credential(subject).filter(|it| it.1.is_copy).collect();
            let oldest =
                copies.iter().min_by_key(|it| it.1.used).filter(|_| copies.len() >= COPIES_MAX);
            if let Some(oldest) = oldest.map(|it| (subject.clone(), it.0.clone())) {
                self.state.tagged.machine_holders.remove(&oldest);
            }
        }
        let holders = &mut self.state.tagged.machine_holders;
        let is_due = |known: &Holder| known.used.0.abs_diff(used.0) >= LAST_USE_RESOLUTION_MILLIS;
        if holders.get(&key).map_or(holders.len() < MACHINES_MAX, is_due) {
            holders.insert(key, Holder { is_copy, used });
        }
    }

    /// Returns all credentials with the same installation id as `subject`, including its own.
    fn credentials_of_installation(&self, subject: &Subject) -> Vec<(&Subject, &Machine)> {
        let text = subject.as_str();
        let id = text.rsplit('/').next().unwrap_or_default();
        let has_installation_id = id.len() == ID_CHARS.0 + ID_CHARS.1
            && self.level() >= Level::FIVE
            && self.state.tagged.machines.len() > 0;
        let prefix =
            has_installation_id.then(|| Subject::parse(&text[..text.len() - ID_CHARS.1]).ok());
        let Some(prefix) = prefix.flatten() else { return Vec::new() };
        let later = self.state.tagged.machines.after(prefix.clone());
        later.take_while(|(it, _)| it.as_str().starts_with(prefix.as_str())).collect()
    }

    /// Returns the installation's oldest credential. Its subject is the station name for all of
    /// the installation's credentials.
    pub(crate) fn first_of_installation(&self, subject: &Subject) -> Option<&Subject> {
        Some(
            self.credentials_of_installation(subject)
                .into_iter()
                .min_by_key(|(_, it)| it.joined)?
                .0,
        )
    }

    /// Returns when a later credential of the same installation joined, unless this credential has
    /// been used since.
    fn replaced(&self, subject: &Subject) -> Option<WallTime> {
        let used = self.machine(subject)?.used;
        let joins = self.credentials_of_installation(subject).into_iter().map(|(_, it)| it.joined);
        joins.max().filter(|joined| *joined > used)
    }

    /// Returns whether a credential was replaced, and has no leases or queued requests.
    fn is_unused(&self, subject: &Subject) -> bool {
        self.replaced(subject).is_some() && !self.has_requests(subject)
    }

    /// Records a use of a replaced credential, so that it no longer counts as replaced.
    pub(crate) fn note_not_replaced(&mut self, subject: &Subject) {
        if let Some(date) = self.replaced(subject) {
            self.state.tagged.machines.update(subject, |machine| machine.used = date);
        }
    }

    /// Returns the installation that `subject` joins again. Returns `None` if the installation has
    /// no credential yet, or is at its limit and has none that can be removed.
    pub(super) fn installation_of(&self, subject: &Subject) -> Option<Installation> {
        let credentials = self.credentials_of_installation(subject);
        let used = credentials.iter().map(|(_, it)| it.used).max()?;
        if credentials.len() < INSTALLATION_CREDENTIALS_MAX {
            return Some(Installation { ended: None, used });
        }
        let unused = credentials.into_iter().filter(|(it, _)| self.is_unused(it));
        Some(Installation { ended: Some(unused.min_by_key(|(_, it)| it.joined)?.0.clone()), used })
    }

    pub(crate) fn check_not_removed(&self, label: &Name) -> Result<(), JoinRefusal> {
        let removed = self.state.tagged.removed_machines.get(label);
        removed.map_or(Ok(()), |it| Err(JoinRefusal::Removed(it.name.clone())))
    }

    /// Bars the machine that is listed as `listed` from joining, and returns the credentials to
    /// remove with it. Returns none for a machine that only has a copy.
    pub(super) fn bar_machine(&mut self, listed: &Subject) -> BTreeSet<Subject> {
        let (subject, is_copy) = match listed.as_str().rsplit_once('#') {
            Some((subject, _)) => {
                (Subject::parse(subject).unwrap_or_else(|_| listed.clone()), true)
            }
            None => (listed.clone(), false),
        };
        let (Some(machine), true) = (self.machine(&subject), self.level() >= Level::FIVE) else {
            return [listed.clone()].into();
        };
        let holder =
            self.holders_of_credential(&subject).find(|(label, holder)| match holder.is_copy {
                true => copy_of(&subject, label) == listed.into(),
                false => !is_copy,
            });
        let label = match holder {
            Some((label, _)) => label.clone(),
            None if is_copy => return BTreeSet::new(),
            None => self.label(&None, &self.normalized_machine(&machine.name), None),
        };
        let (name, date) =
            (self.machine_name(None, &label).clone(), self.wall().unwrap_or(machine.used));
        let installation =
            self.credentials_of_installation(&subject).into_iter().map(|it| it.0.clone());
        let ended = installation.chain([subject.clone()]).filter(|_| !is_copy).collect();
        let tagged = &mut self.state.tagged;
        tagged.machine_holders.remove(&(subject.clone(), label.clone()));
        if tagged.removed_machines.len() < MACHINES_MAX {
            tagged.removed_machines.insert(label, RemovedMachine { name, subject, date });
        }
        ended
    }

    pub(super) fn end_credential(&mut self, subject: &Subject) {
        let labels: Vec<_> =
            self.holders_of_credential(subject).map(|(label, _)| label.clone()).collect();
        let tagged = &mut self.state.tagged;
        for label in labels {
            tagged.machine_holders.remove(&(subject.clone(), label));
        }
        if let Some(machine) = tagged.machines.remove(subject) {
            tagged.machine_tokens.remove(&machine.token);
        }
    }

    /// Returns whether a subject has a lease, including a borrowed one, or a queued request.
    pub fn has_requests(&self, subject: &Subject) -> bool {
        self.index.subjects.contains_key(subject)
    }

    /// Returns the machines that use a credential, each under the name by which it can be removed.
    /// Empty if the credential was replaced and has no leases or queued requests.
    pub fn machines_with(&self, subject: &Subject) -> Vec<(Name, Machine)> {
        let Some(machine) = self.machine(subject).filter(|_| !self.is_unused(subject)) else {
            return Vec::new();
        };
        let (mut first, mut copies) = (machine.clone(), Vec::new());
        for (label, holder) in self.holders_of_credential(subject) {
            let name = self.machine_name(None, label).clone();
            if holder.is_copy {
                let copy = Machine { name, used: holder.used, ..machine.clone() };
                copies.push((copy_of(subject, label), copy));
            } else if name != self.normalized_machine(&first.name) {
                first.name = name;
            }
        }
        [(subject.into(), first)].into_iter().chain(copies).collect()
    }

    /// Returns the machines that may not join, by label.
    pub fn removed_machines(&self) -> impl Iterator<Item = (&Name, &RemovedMachine)> {
        self.state.tagged.removed_machines.iter()
    }
}
