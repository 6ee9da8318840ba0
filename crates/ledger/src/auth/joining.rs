//! Join codes, and the machines that have joined with them (level 4).
//!
//! A machine's credential is a bearer token that the machine generates. Each use extends its
//! validity in the ledger, so the credential file never changes and may be read-only.
//!
//! A *join code* is a secret that an operator hands out, so that machines can register their own
//! credentials.

pub(crate) mod holders;

use std::collections::BTreeSet;
use std::net::IpAddr;

use license::local::MachineClaim;
use license::product::WallTime;
use serde::{Deserialize, Serialize};

use crate::bound::check_table;
use crate::command::{Consume, LaterCommand, Refusal, Revoke, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::licenses::units::Order;
use crate::limits::{JOIN_CODES_MAX, MACHINE_UNUSED_MILLIS, MACHINES_MAX, REVOKED_NAMES_MAX};
use crate::name::{Name, Subject};
use crate::policy::Subnet;
use crate::seats::checkout::Demand;
use crate::time::wall::add_millis;

/// The resolution with which a machine's last use is stored: one hour.
const LAST_USE_RESOLUTION_MILLIS: u64 = 3_600_000;

/// An idempotent change to access control. Logs also store other commands in this enum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Adds a join code, by the SHA-256 of its secret.
    AddCode([u8; 32], JoinCode),
    /// Removes all join codes with this name. Machines that joined with them keep their access.
    EndCodes(Name),
    /// Adds a machine's credential, authorized by a join code.
    Join {
        /// SHA-256 of the code's secret.
        code: [u8; 32],
        /// The new credential's subject.
        subject: Subject,
        /// The machine.
        machine: Machine,
    },
    /// Revokes the credentials of machines, with their leases and queued requests.
    RemoveMachines {
        /// Their subjects.
        subjects: Vec<Subject>,
        /// The operator.
        by: Subject,
    },
    /// Revokes the certificates of a subject that were issued before this date.
    RevokeName(Subject, WallTime),
    /// Ends the grant freeze of a restore (level 5).
    EndFreeze,
    /// A [`Join`](Self::Join) with a host fingerprint, which identifies the machine (level 5).
    JoinMachine {
        /// SHA-256 of the code's secret.
        code: [u8; 32],
        /// The new credential's subject.
        subject: Subject,
        /// The machine.
        machine: Machine,
        /// The machine's host fingerprint.
        claim: Option<MachineClaim>,
    },
    /// Lets the removed machines with these labels join again (level 5).
    AllowMachines(Vec<Name>),
    /// Consumes units, with an optional project and the machine's host fingerprint (level 5).
    Consume(Consume, Option<Name>, MachineClaim),
    /// A command of level 6. Use [`Command::later`](crate::command::Command::later).
    Later(LaterCommand),
}

impl AccessChange {
    pub(crate) fn level(&self) -> Level {
        match self {
            Self::AddCode(..)
            | Self::EndCodes(_)
            | Self::Join { .. }
            | Self::RemoveMachines { .. }
            | Self::RevokeName(..) => Level::FOUR,
            Self::EndFreeze
            | Self::JoinMachine { .. }
            | Self::AllowMachines(_)
            | Self::Consume(..) => Level::FIVE,
            Self::Later(command) => command.level(),
        }
    }
}

/// The limits and the use count of a join code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCode {
    /// The group name in the subjects of its machines. Several codes may share it.
    pub name: Name,
    /// When the code expires.
    pub expires: WallTime,
    /// How many machines may join.
    pub uses: u32,
    /// How many machines have joined.
    pub used: u32,
    /// The subnets from which machines may join. Empty allows any address.
    pub subnets: Vec<Subnet>,
}

/// A joined machine. Its host name and user name are self-reported and not verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// SHA-256 of its token. Never shown: it also authenticates the server to the machine.
    pub token: [u8; 32],
    /// Its host name.
    pub name: Name,
    /// The user who joined, or `None` if the credential is for all users of the machine.
    pub user: Option<Name>,
    /// The IP address that it joined from.
    pub address: IpAddr,
    /// When it joined.
    pub joined: WallTime,
    /// When it last requested or renewed a seat, or consumed units, to within an hour.
    pub used: WallTime,
}

impl Machine {
    /// Returns when the credential expires unless it is used again: 400 days after its last use.
    pub fn expires(&self) -> WallTime {
        add_millis(self.used, MACHINE_UNUSED_MILLIS)
    }
}

/// Why a machine cannot join. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum JoinRefusal {
    #[error(
        "the join code was withdrawn, or this server never had it; ask the license administrator for a new one"
    )]
    Unknown,
    #[error("the join code has ended; ask the license administrator for a new one")]
    Ended,
    #[error("the join code has no uses left; ask the license administrator for a new one")]
    UsedUp,
    #[error("the join code is not valid from {0}; connect to the network that it was made for")]
    OtherSubnet(IpAddr),
    #[error(
        "this machine was removed; ask the license administrator to run `trine machine allow` for {0}"
    )]
    Removed(Name),
}

impl From<JoinRefusal> for Refusal {
    fn from(refusal: JoinRefusal) -> Self {
        RuleRefusal::Join(refusal).into()
    }
}

impl Ledger {
    pub(crate) fn change_access(
        &mut self,
        change: &AccessChange,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        match change {
            AccessChange::AddCode(digest, code) => self.add_code(*digest, code)?,
            AccessChange::Later(command) => self.run_later(command, entry)?,
            AccessChange::EndFreeze => self.end_freeze(entry),
            AccessChange::EndCodes(name) => self.remove_codes(|code| code.name == *name),
            AccessChange::Join { code, subject, machine } => {
                self.join(code, subject, machine, None)?
            }
            AccessChange::JoinMachine { code, subject, machine, claim } => {
                self.join(code, subject, machine, claim.as_ref())?
            }
            AccessChange::AllowMachines(labels) => {
                labels.iter().for_each(|label| _ = self.state.tagged.removed_machines.remove(label))
            }
            AccessChange::Consume(body, project, claim) => {
                let order = Order { project: project.as_ref(), claim: Some(claim), ..body.into() };
                self.consume(order, entry)?
            }
            AccessChange::RemoveMachines { subjects, by } => {
                self.remove_machines(subjects, by, entry)
            }
            AccessChange::RevokeName(subject, before) => {
                let names = &mut self.state.tagged.revoked_names;
                let entries = names.len() + u64::from(names.get(subject).is_none());
                check_table("revoked names", entries, REVOKED_NAMES_MAX)?;
                names.insert(
                    subject.clone(),
                    *names.get(subject).map_or(before, |known| known.max(before)),
                );
            }
        }
        Ok(())
    }

    /// Adds a join code. Expired and used-up codes are removed only when the table is full, so that
    /// their users get a precise refusal until then.
    fn add_code(&mut self, digest: [u8; 32], code: &JoinCode) -> Result<(), Refusal> {
        if self.state.tagged.join_codes.get(&digest).is_some() {
            return Ok(());
        }
        if self.state.tagged.join_codes.len() >= JOIN_CODES_MAX {
            let date = self.state.permanent_date();
            self.remove_codes(|code| code.used >= code.uses || Some(code.expires) <= date);
        }
        check_table("join codes", self.state.tagged.join_codes.len() + 1, JOIN_CODES_MAX)?;
        self.state.tagged.join_codes.insert(digest, code.clone());
        Ok(())
    }

    fn remove_codes(&mut self, should_remove: impl Fn(&JoinCode) -> bool) {
        self.state.tagged.join_codes.retain(|code| !should_remove(code));
    }

    /// Returns the code with this digest, if a machine at `address` may use it now.
    pub(crate) fn check_code(
        &self,
        digest: &[u8; 32],
        address: IpAddr,
    ) -> Result<&JoinCode, JoinRefusal> {
        self.usable_code(digest, address, true)
    }

    fn usable_code(
        &self,
        digest: &[u8; 32],
        address: IpAddr,
        needs_free_use: bool,
    ) -> Result<&JoinCode, JoinRefusal> {
        let code = self.join_code(digest).ok_or(JoinRefusal::Unknown)?;
        if Some(code.expires) <= self.wall() {
            Err(JoinRefusal::Ended)
        } else if needs_free_use && code.used >= code.uses {
            Err(JoinRefusal::UsedUp)
        } else if code.subnets.is_empty() || code.subnets.iter().any(|it| it.contains(address)) {
            Ok(code)
        } else {
            Err(JoinRefusal::OtherSubnet(address))
        }
    }

    /// Returns the code with this digest, even if it has expired or is used up.
    pub fn join_code(&self, digest: &[u8; 32]) -> Option<&JoinCode> {
        self.state.tagged.join_codes.get(digest)
    }

    /// Checks that a machine with this join code may get `subject`, or keep it.
    pub fn check_join(
        &self,
        code: &[u8; 32],
        subject: &Subject,
        machine: &Machine,
        claim: Option<&MachineClaim>,
    ) -> Result<(), JoinRefusal> {
        let is_new = self.machine(subject).is_none();
        self.usable_code(code, machine.address, is_new && self.installation_of(subject).is_none())?;
        let label = self.label(&None, &self.normalized_machine(&machine.name), claim);
        match is_new || self.is_copy(subject, &label, true) {
            true => self.check_not_removed(&label),
            false => Ok(()),
        }
    }

    fn join(
        &mut self,
        code: &[u8; 32],
        subject: &Subject,
        machine: &Machine,
        claim: Option<&MachineClaim>,
    ) -> Result<(), Refusal> {
        let owner = self.state.tagged.machine_tokens.get(&machine.token);
        if owner == Some(subject) {
            return Ok(());
        }
        match self.level() >= Level::FIVE {
            true => self.check_join(code, subject, machine, claim)?,
            false => _ = self.check_code(code, machine.address)?,
        }
        if owner.is_some()
            || self.machine(subject).is_some()
            || self.state.bearers.get(&machine.token).is_some()
        {
            return Err(Refusal::TokenInUse { subject: subject.clone() });
        }
        check_table("joined machines", self.state.tagged.machines.len() + 1, MACHINES_MAX)?;
        let mut joined = machine.clone();
        match self.installation_of(subject) {
            Some(installation) => {
                installation.ended.iter().for_each(|ended| self.end_credential(ended));
                joined.joined = joined.joined.max(add_millis(installation.used, 1));
                joined.used = joined.joined;
            }
            None => _ = self.state.tagged.join_codes.update(code, |code| code.used += 1),
        }
        self.state.tagged.machine_tokens.insert(machine.token, subject.clone());
        self.state.tagged.machines.insert(subject.clone(), joined);
        if let Some(claim) = claim.filter(|claim| !claim.is_container) {
            let name = self.normalized_machine(&machine.name);
            let label = self.label(&None, &name, Some(claim));
            self.note_holder(subject, &label);
            self.remember_machine((None, label), name, claim, None);
        }
        Ok(())
    }

    /// Removes machines, revokes their leases and withdraws their queued requests. Each item of
    /// `listed` is a subject, or the station name of a machine that has a copy of a credential.
    fn remove_machines(&mut self, listed: &[Subject], by: &Subject, entry: &mut Entry) {
        let (mut holders, mut copies) = (BTreeSet::new(), BTreeSet::new());
        let ended: Vec<_> = listed.iter().map(|it| (it, self.bar_machine(it))).collect();
        for (listed, subjects) in ended {
            copies.extend(subjects.is_empty().then(|| Name::from(listed)));
            for subject in subjects {
                if self.machine(&subject).is_some() {
                    self.end_credential(&subject);
                    holders.extend(self.has_requests(&subject).then_some(subject));
                }
            }
        }
        if holders.is_empty() && copies.is_empty() {
            return;
        }
        let is_theirs =
            |it: Demand<'_>| holders.contains(it.subject) || copies.contains(&it.station());
        let requests = self.index.deadlines.iter().map(|(_, id)| *id);
        let requests: Vec<_> =
            requests.filter(|id| self.state.demand(*id).is_some_and(is_theirs)).collect();
        for id in requests {
            if let Some((lease, _)) = self.state.lease(id) {
                // Fails only for a lease that is no longer in use.
                let _ = self.revoke(&Revoke { seat: lease.grant.token, by: by.clone() }, entry);
            } else if self.waiting(id).is_some() {
                self.end_wait(id, Refusal::Withdrawn, entry);
            }
        }
    }

    /// Records a use of a joined machine's credential, which extends its validity.
    pub(crate) fn note_caller(&mut self, subject: &Subject) {
        if let Some((machine, date)) = self.machine(subject).zip(self.wall())
            && machine.used.0.abs_diff(date.0) >= LAST_USE_RESOLUTION_MILLIS
        {
            self.state.tagged.machines.update(subject, |machine| machine.used = date);
        }
    }

    /// Returns the subject of the joined machine with this token digest, unless its credential has
    /// expired.
    pub(crate) fn find_machine(&self, token: &[u8; 32]) -> Option<Subject> {
        let subject = self.state.tagged.machine_tokens.get(token)?;
        (Some(self.machine(subject)?.expires()) > self.wall()).then(|| subject.clone())
    }

    /// Returns the joined machine with this subject.
    pub fn machine(&self, subject: &Subject) -> Option<&Machine> {
        self.state.tagged.machines.get(subject)
    }

    /// Returns the joined machines whose subjects sort after `after`.
    pub fn machines(&self, after: Subject) -> impl Iterator<Item = (&Subject, &Machine)> {
        self.state.tagged.machines.after(after)
    }

    /// Returns all join codes, including expired and used-up ones.
    pub fn join_codes(&self) -> impl Iterator<Item = &JoinCode> {
        self.state.tagged.join_codes.iter().map(|(_, code)| code)
    }

    /// Returns a value that changes whenever [`revoked_names`](Self::revoked_names) does.
    pub fn revoked_names_mark(&self) -> crate::view::RevokedMark {
        crate::view::RevokedMark(self.state.tagged.revoked_names.sum())
    }

    /// Returns each revoked subject with a date. Its certificates issued before then are revoked.
    pub fn revoked_names(&self) -> impl Iterator<Item = (&Subject, &WallTime)> {
        self.state.tagged.revoked_names.iter()
    }
}
