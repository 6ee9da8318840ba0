//! The feature level, which decides what the nodes may write to the log, regardless of what their
//! builds support (S22).
//!
//! The ledger stores the cluster's level. A build supports all levels up to its own highest. New
//! behavior stays off until every node supports it and an operator raises the level, so different
//! builds in one cluster apply the log identically.
//!
//! To add or change a rule, append a variant to [`Command`] and give it the next level in
//! [`Command::level`]. Then raise [`HIGHEST`] and describe the change in [`CHANGES`]. Below its
//! level, the rule must have no visible effect: no new command, refusal, event or behavior, and no
//! change to the state, snapshot or hash.

use std::cmp::Ordering;

pub use license::build::Level;
use license::product::NodeId;

use crate::command::{Batch, Command, RaiseLevel, Refusal};
use crate::ledger::{Entry, Ledger};
use crate::policy::PolicyRefusal;
use crate::usage::Fact;

/// The highest level that this build supports.
pub const HIGHEST: Level = Level::SEVEN;

/// The changes of each level, as shown to an operator before raising it.
pub const CHANGES: &[(Level, &str)] = &[
    (Level::LOWEST, "all that Trine 0.1 does"),
    (
        Level::TWO,
        "grant proofs, protected content, firms bound to their vendor root, license removal, seat counts, license models, device quotas, and site policy",
    ),
    (
        Level::THREE,
        "100,000 licenses, 256 vendors, 64 products in a request, cheaper proofs, one user under all of a site's spellings, reservations that add up, corrected queue and linger rules, extending a borrow, idle timeouts, alternatives, projects, accounts, and more kinds of policy rules",
    ),
    (
        Level::FOUR,
        "licenses chosen by the features that a request needs, bought licenses before trials, free seats for the leases of an ended license, automatic syncing with a portal, usage reports by license, maintenance windows, a minimum TTL, join codes, callers without a credential, required projects, revoking certificates by name, a corrected idle rule, token pools, and undoing a short jump of the date",
    ),
    (
        Level::FIVE,
        "a grant freeze that fits the site's leases and can be ended, seats for running programs during that freeze, maintenance windows that notice a restart, idle time that counts as linger time, machines that are recognized by their hardware, removed machines that stay removed, returning a borrow under a new credential, and policies, queues and reports by product when tokens pay",
    ),
    (
        Level::SIX,
        "a grant freeze of its own length for each product, policy rules that name a license, unborrowable seats across a token pool, signed report files by license, scarce licenses used last, refusals that count only suitable seats, REST borrows that only their own credential returns, user names without outer spaces, named users whose idle machines give way, units only from a program's pinned vendor and with a proof, and seats for running and paused programs before new ones after a restore",
    ),
    (
        Level::SEVEN,
        "a grant freeze that waits for the applications to reach the restored cluster, precedence for earlier programs for a day after a restore, one log entry for an operator's change and its record, one order of licenses for grants, moves, borrows, reservations and units, running programs that keep their features, named users that pass to a successor license, and overdrafts and shortages by license",
    ),
];

/// Returns the changes of the levels above `from` and up to `to` that this build supports.
pub fn changes(from: Level, to: Level) -> impl Iterator<Item = (Level, &'static str)> {
    CHANGES.iter().copied().filter(move |(level, _)| from < *level && *level <= to)
}

impl Command {
    /// Returns the lowest feature level at which the command may be written.
    pub fn level(&self) -> Level {
        // No wildcard arm, so that a new command does not compile without a level.
        match self {
            Self::AcquireWith(body) if body.level() >= Level::SIX => body.level(),
            // Stored logs can hold an account's options of levels 4 and 5 from level 3, so this
            // cannot change. Nodes drop those options below their levels.
            _ if self.names_account() => Level::THREE,
            Self::Genesis(_)
            | Self::Acquire(_)
            | Self::Renew(_)
            | Self::Release(_)
            | Self::Cancel(_)
            | Self::Revoke(_)
            | Self::Install(_)
            | Self::Attest(_)
            | Self::SignTerm(_)
            | Self::WithdrawShare(_)
            | Self::Heartbeat(_)
            | Self::IssueToken(_)
            | Self::RevokeToken(_)
            | Self::Restore(_)
            | Self::BeginReplacement(_)
            | Self::FinishReplacement(_)
            | Self::AbandonReplacement(_)
            | Self::OrderRepair(_)
            | Self::RepairShare(_)
            | Self::ResetClock(_)
            | Self::RevokeCertificate(_)
            | Self::SetRetention(_)
            | Self::Trust(_)
            | Self::Distrust(_)
            | Self::RaiseLevel(_) => Level::LOWEST,
            Self::PolicyPart(_) | Self::ApplyPolicy(_) => Level::TWO,
            Self::AcquireWith(body) => body.level(),
            Self::ExtendBorrow(_)
            | Self::SignNodeTerm(_)
            | Self::RenewIdle(_)
            | Self::Account(_) => Level::THREE,
            Self::Access(change) => change.level(),
            Self::RecordPortal(_)
            | Self::SetMaintenance(_)
            | Self::RenewLonger(_)
            | Self::ConsumeFor(..) => Level::FOUR,
            Self::Unlock(_)
            | Self::RotateRoot(_)
            | Self::RemoveLicense(_)
            | Self::Consume(_)
            | Self::StartEmergency(_)
            | Self::AddNamedUser(_)
            | Self::RemoveNamedUser(_)
            | Self::Device(_)
            | Self::RecordAction(_) => Level::TWO,
            Self::RecordChange(_) | Self::NoteRequest(_) => Level::SEVEN,
        }
    }

    /// Returns whether a command from below level 3 would store an account's subject or pool.
    fn names_account(&self) -> bool {
        let (subject, names_pool) = match self {
            Self::Acquire(body) => (&body.subject, body.product.account().is_some()),
            Self::AcquireWith(body) => (&body.acquire.subject, body.names_pool()),
            Self::Consume(body) => (&body.subject, body.product.account().is_some()),
            Self::Cancel(body) => (&body.subject, false),
            Self::Unlock(body) => (&body.subject, false),
            Self::IssueToken(body) => (&body.subject, false),
            _ => return false,
        };
        names_pool || subject.account().is_some()
    }
}

impl Refusal {
    /// Returns the lowest feature level at which the ledger may return this refusal. Refusals are
    /// stored and sent between nodes, so every build at that level must be able to decode it.
    pub fn level(&self) -> Level {
        match self {
            Self::NoSeatFree { .. }
            | Self::UnknownProduct { .. }
            | Self::SharesMissing { .. }
            | Self::TermUnsigned { .. }
            | Self::NotYetActive { .. }
            | Self::LicenseExpired { .. }
            | Self::VersionTooHigh { .. }
            | Self::StationHolds { .. }
            | Self::TooManySeats { .. }
            | Self::QueueFull { .. }
            | Self::WaitedInVain { .. }
            | Self::Withdrawn
            | Self::TooLate { .. }
            | Self::TooFarAhead { .. }
            | Self::IdReused
            | Self::NoSuchLease
            | Self::LeaseEnded { .. }
            | Self::SeatRevoked { .. }
            | Self::LicenseGone { .. }
            | Self::NoSuchSeat { .. }
            | Self::Genesis(_)
            | Self::Package(_)
            | Self::ProofInvalid { .. }
            | Self::UnknownLicense { .. }
            | Self::OtherSerial { .. }
            | Self::UnknownNode { .. }
            | Self::LedgerFull { .. }
            | Self::StaleStamp
            | Self::TokenInUse { .. }
            | Self::TermSignatureInvalid { .. }
            | Self::SignerNotInService { .. }
            | Self::HeartbeatStale { .. }
            | Self::Restored { .. }
            | Self::Restore(_)
            | Self::Replacement(_)
            | Self::Repair(_)
            | Self::ClockReset(_)
            | Self::LevelTooLow { .. }
            | Self::LevelNeverFalls { .. }
            | Self::BuildUnknown { .. }
            | Self::BuildTooOld { .. }
            | Self::Trust(_) => Level::LOWEST,
            Self::Rule(rule) => rule.level(),
            Self::Policy(rule) if matches!(**rule, PolicyRefusal::Unborrowable(..)) => Level::THREE,
            Self::Policy(rule) if matches!(**rule, PolicyRefusal::Project(..)) => Level::FOUR,
            Self::Policy(rule) if matches!(**rule, PolicyRefusal::License(..)) => Level::SIX,
            Self::Policy(_) => Level::TWO,
            Self::ReleaseLocked | Self::OptionsInvalid | Self::Firm(_) | Self::TableFull { .. } => {
                Level::TWO
            }
        }
    }
}

impl Fact {
    /// Returns the lowest feature level at which the fact may be written to the history.
    pub(crate) fn level(&self) -> Level {
        match self {
            Self::Denied(denied) => denied.denial.reason.level(),
            Self::GaveUp { reason, .. } => reason.level(),
            Self::Formed { .. }
            | Self::Licensed(_)
            | Self::ServiceChanged { .. }
            | Self::Granted { .. }
            | Self::RenewedLate { .. }
            | Self::Moved { .. }
            | Self::RevokeOrdered { .. }
            | Self::Ended { .. }
            | Self::RetentionSet { .. }
            | Self::PartBegun { .. } => Level::LOWEST,
        }
    }
}

impl Batch {
    /// Returns the lowest feature level at which the whole batch may be written. Any build that
    /// supports this level can decode it.
    pub fn level(&self) -> Level {
        self.commands.iter().map(Command::level).max().unwrap_or_default()
    }
}

impl Ledger {
    /// Returns the cluster's feature level.
    pub fn level(&self) -> Level {
        self.state.scalars.level
    }

    /// Returns whether this build supports the cluster's level. If not, the node must stop, because
    /// it could apply later entries differently without noticing.
    pub fn is_within_reach(&self) -> bool {
        self.level() <= HIGHEST
    }

    /// Refuses a command above the cluster's level. Every build gives the same refusal.
    pub fn permits(&self, command: &Command) -> Result<(), Refusal> {
        let (needs, level) = (command.level(), self.level());
        if needs <= level {
            return Ok(());
        }
        Err(Refusal::LevelTooLow { needs, level })
    }

    /// Raises the level if every member's last heartbeat shows that its build supports it.
    ///
    /// The decision depends only on the log. A build that does not support the new level also
    /// applies the command, and then stops.
    pub(crate) fn raise_level(
        &mut self,
        raise: &RaiseLevel,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let (level, asked) = (self.level(), raise.level);
        match asked.cmp(&level) {
            Ordering::Less => return Err(Refusal::LevelNeverFalls { level, asked }),
            // Raising to the current level is a retry.
            Ordering::Equal => return Ok(()),
            Ordering::Greater => {}
        }
        // The build of a node that is joining is not known yet.
        self.require_no_replacement()?;
        let members = self.require_formed()?.members.iter();
        if let Some(refusal) = members.map(|m| m.node).find_map(|n| self.cannot_follow(n, asked)) {
            return Err(refusal);
        }
        self.state.scalars.level = asked;
        if level < Level::TWO {
            self.bind_installed();
        }
        if level < Level::THREE && asked >= Level::THREE {
            self.refresh_all(entry);
            self.reevaluate_policy(entry);
        }
        if level < Level::FOUR && asked >= Level::FOUR {
            self.index.sort_licenses(&self.state);
            self.index.policy = self.state.compile_policy();
            self.evaluate_policy_for_all();
            self.mark_all_queues(entry);
        }
        if level >= Level::FOUR {
            // The compiled policy and its counters record the level.
            self.index.policy = self.state.compile_policy();
            self.index.recount(&self.state);
        }
        if level < Level::FIVE && asked >= Level::FIVE {
            let listed = self.index.prices.by_product.keys().cloned().collect();
            self.index.note_listed(&self.state, listed);
            self.state.licenses.iter().for_each(|(id, _)| self.note_prices(*id, entry));
            let queued = self.index.queued.iter();
            let awaited = queued.filter(|it| self.index.prices.by_product.contains_key(*it));
            awaited.for_each(|product| entry.rechecks.mark_all_waiters(product));
        }
        self.change_rules_of_choice(level, entry);
        if level < Level::SIX && asked >= Level::SIX {
            self.begin_product_durations();
            self.reevaluate_policy(entry);
        }
        if level < Level::SEVEN {
            self.state.licenses.iter().for_each(|(id, _)| self.note_own_overdraft(*id, entry));
        }
        self.record_level_change(
            &raise.by,
            "raise-level",
            format!("level {level}, target {asked}"),
            entry,
        );
        Ok(())
    }

    /// Returns why this node prevents raising the level to `asked`, or `None` if it does not.
    pub fn cannot_follow(&self, node: NodeId, asked: Level) -> Option<Refusal> {
        let recent =
            self.state.last_heartbeat.get(&node).filter(|_| self.state.has_recent_heartbeat(node));
        let Some(build) = recent.map(|last_heartbeat| last_heartbeat.build) else {
            return Some(Refusal::BuildUnknown { node });
        };
        (build.highest < asked).then_some(Refusal::BuildTooOld { node, build, asked })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_supported_level_has_a_description() {
        let numbers: Vec<u16> = CHANGES.iter().map(|(level, _)| level.number()).collect();
        assert_eq!(numbers, (1..=HIGHEST.number()).collect::<Vec<_>>());
        assert!(CHANGES.iter().all(|(_, what)| !what.is_empty()));
    }

    #[test]
    fn no_changes_are_listed_between_a_level_and_itself() {
        assert_eq!(changes(HIGHEST, HIGHEST).count(), 0);
    }
}
