//! The service status of each license, and the activation of pending updates.
//!
//! Below level 3, every log entry reevaluates every license. From level 3, the index and the
//! history hold the status that a license would have if every node were up and had signed the term.
//! Queries add the nodes' actual state, so neither an entry nor a failover reads all licenses.

use std::collections::BTreeSet;

use license::product::{LicenseId, NodeId, WallTime};

use crate::command::ShareState;
use crate::event::Event;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::licenses::share::SHARES_NEEDED;
use crate::state::{Revision, State};
use crate::usage::Fact;
use crate::view::Service;

/// The service status of a license, and the states of its three shares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LicenseStatus {
    pub(crate) service: Service,
    pub(crate) shares: Vec<(NodeId, ShareState)>,
}

impl Ledger {
    /// Returns the borrowed seats of a license, and the date on which the last of them ends.
    pub fn borrowed_of(&self, license: LicenseId) -> Option<(u64, WallTime)> {
        let pool = self.index.pools.get(&self.terms(license)?.pool())?;
        let (mut seats, mut deadline) = (0, None);
        for (lease, _) in pool.fixed_deadlines.keys().filter_map(|(_, id)| self.state.lease(*id)) {
            for (_, count) in lease.parts().filter(|it| it.0 == license && lease.is_borrowed()) {
                (seats, deadline) = (seats + u64::from(count), Some(lease.deadline));
            }
        }
        Some((
            seats,
            crate::time::wall::add_millis(self.wall()?, deadline?.millis_since(self.clock())),
        ))
    }

    /// Returns the service status of a license. A removed license counts as expired.
    pub(crate) fn service(&self, id: LicenseId) -> Service {
        let Some(indexed) = self.index.status.get(&id) else { return Service::Expired };
        let signed_term = || self.state.licenses.get(&id)?.current.signed_term;
        self.state.actual_service(indexed, signed_term)
    }

    /// Returns the state of each member's share of a license.
    pub(crate) fn shares(&self, id: LicenseId) -> impl Iterator<Item = (NodeId, ShareState)> {
        let shares = self.index.status.get(&id).into_iter().flat_map(|it| &it.shares);
        shares.map(|&(node, share)| match share {
            ShareState::Live
                if self.level() >= Level::THREE && !self.state.has_recent_heartbeat(node) =>
            {
                (node, ShareState::Silent)
            }
            _ => (node, share),
        })
    }

    /// Updates the licenses' status after the clock has advanced or a new term has begun.
    pub(crate) fn refresh_for_time(&mut self, entry: &mut Entry) {
        if self.level() < Level::THREE || self.index.watch.is_outdated(&self.state) {
            self.refresh_service(None, entry);
        }
    }

    /// Updates the status of every license.
    pub(crate) fn refresh_all(&mut self, entry: &mut Entry) {
        let all: Vec<_> = self.state.licenses.iter().map(|(id, _)| *id).collect();
        self.refresh_service(all, entry);
    }

    /// Updates the licenses' status after a change to these licenses, the nodes' state or a date.
    pub(crate) fn refresh_service(
        &mut self,
        changed: impl IntoIterator<Item = LicenseId>,
        entry: &mut Entry,
    ) {
        let mut ids: BTreeSet<LicenseId> = changed.into_iter().collect();
        let nodes_changed = self.index.watch.note_nodes(&self.state);
        if self.level() < Level::THREE {
            ids.extend(self.state.licenses.iter().map(|(id, _)| *id));
        } else {
            ids.extend(self.index.watch.due(&self.state));
            if nodes_changed {
                ids.extend(self.index.watch.ready_updates());
                self.index
                    .queued
                    .iter()
                    .for_each(|product| entry.rechecks.mark_all_waiters(product));
            }
        }
        let (mut in_force, mut changed) = (Vec::new(), Vec::new());
        for id in ids {
            let is_limited_again = self.end_emergency(id, entry);
            if self.promote(id, entry) || is_limited_again {
                in_force.push(id);
            }
            let Some(installed) = self.state.licenses.get(&id) else { continue };
            let status = self.state.status(&installed.current);
            let before = self.index.status.get(&id).map(|known| known.service);
            let differs = |it| (before == Some(it)) != (status.service == it);
            if before.is_none() || differs(Service::NotYetActive) || differs(Service::Expired) {
                changed.push(id);
            }
            self.record_status(id, status, entry);
            self.index.watch.update(&self.state, id);
        }
        self.index.watch.schedule(&self.state);
        self.mark_surplus(&in_force);
        self.follow_names(&[changed, in_force].concat(), entry);
    }

    fn record_status(&mut self, id: LicenseId, status: LicenseStatus, entry: &mut Entry) {
        let known = self.index.status.get(&id);
        if known == Some(&status) {
            return;
        }
        let before = known.map_or(&[][..], |known| &known.shares);
        for (node, state) in status.shares.iter().filter(|share| !before.contains(share)) {
            entry.events.push(Event::ShareChanged { license: id, node: *node, state: *state });
        }
        let service = status.service;
        let is_new = known.map(|known| known.service) != Some(service);
        if is_new {
            entry.events.push(Event::ServiceChanged { license: id, service });
            entry.note(Fact::ServiceChanged { license: id, service });
        }
        // From level 3, a changed share can change the actual status but not the indexed one.
        if is_new || self.level() >= Level::THREE {
            self.mark_license_queues(id, entry);
        }
        self.index.status.insert(id, status);
    }

    /// Activates a pending update if it can serve or is a revocation. Returns whether it did.
    fn promote(&mut self, id: LicenseId, entry: &mut Entry) -> bool {
        let Some(next) = self.state.licenses.get(&id).and_then(|it| it.next.as_ref()) else {
            return false;
        };
        let service = self.state.actual_service(&self.state.status(next), || next.signed_term);
        if service != Service::Serving && !next.license.terms().is_revocation() {
            return false;
        }
        self.mark_license_queues(id, entry);
        self.state.licenses.update(&id, |installed| {
            if let Some(next) = installed.next.take() {
                installed.current = next;
            }
        });
        // The old revision is gone, so undoing a date jump must not go back before the
        // new one starts.
        self.record_license_start(id);
        self.activate_revision(id, false, entry);
        true
    }
}

impl State {
    /// Computes a revision's status at the ledger's clock, as the index holds it.
    pub(crate) fn status(&self, revision: &Revision) -> LicenseStatus {
        let assumes_nodes_up = self.scalars.level >= Level::THREE;
        let share = |node| match self.share(revision, node) {
            ShareState::Silent if assumes_nodes_up => (node, ShareState::Live),
            share => (node, share),
        };
        let shares: Vec<_> = self.nodes().map(share).collect();
        let live = shares.iter().filter(|(_, state)| *state == ShareState::Live).count();
        let terms = revision.license.terms();
        let wall = self.firm_date(terms.license.firm);
        let is_over = wall.is_some_and(|now| self.end_of(terms).is_some_and(|end| now >= end));
        let service = if is_over {
            Service::Expired
        } else if terms.activation.is_some_and(|from| wall.is_none_or(|now| now < from)) {
            Service::NotYetActive
        } else {
            service_by_shares(
                live,
                assumes_nodes_up || revision.signed_term == Some(self.scalars.term),
            )
        };
        LicenseStatus { service, shares }
    }

    /// Combines an indexed status with the nodes' heartbeats and term signatures.
    fn actual_service(
        &self,
        indexed: &LicenseStatus,
        signed_term: impl FnOnce() -> Option<u64>,
    ) -> Service {
        if self.scalars.level < Level::THREE || indexed.service != Service::Serving {
            return indexed.service;
        }
        let holders = indexed.shares.iter().filter(|(_, share)| *share == ShareState::Live);
        let holders = holders.map(|(node, _)| *node);
        let signers = holders.clone().filter(|node| self.has_signed_term(*node)).count();
        // The threshold signature still counts for the term in which the level was raised.
        let is_signed = signers >= SHARES_NEEDED || signed_term() == Some(self.scalars.term);
        service_by_shares(
            holders.filter(|node| self.has_recent_heartbeat(*node)).count(),
            is_signed,
        )
    }

    /// Returns the ids of the members.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.scalars.charter.iter().flat_map(|charter| &charter.members).map(|member| member.node)
    }

    pub(crate) fn has_signed_term(&self, node: NodeId) -> bool {
        self.tagged.signed_terms.get(&node) == Some(&self.scalars.term)
    }
}

fn service_by_shares(live: usize, is_signed: bool) -> Service {
    if live < SHARES_NEEDED {
        Service::SharesMissing
    } else if is_signed {
        Service::Serving
    } else {
        Service::TermUnsigned
    }
}
