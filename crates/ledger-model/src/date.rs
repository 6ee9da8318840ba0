//! What date it is at least: what vendors wrote, and what no clock contradicts.

use std::collections::BTreeMap;

use super::Node;

/// How long a silent node's clock has its say, in milliseconds of cluster time.
const HAS_ITS_SAY: u64 = 600_000;
/// How far behind a clock must be to be wrong, in milliseconds.
const A_DAY: i64 = 86_400_000;

/// Dates are milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub(super) struct Date {
    /// A date, and the cluster time at which it was.
    known: Option<(i64, u64)>,
    /// What each node's clock showed, and when it said so.
    clocks: BTreeMap<Node, (i64, u64)>,
    /// Since when the members are these.
    members_since: u64,
}

impl Date {
    /// The date now: it goes on with cluster time.
    pub(super) fn at(&self, now: u64) -> Option<i64> {
        self.known.map(|(date, then)| date + (now - then) as i64)
    }

    /// It is this late at least.
    pub(super) fn raise(&mut self, date: i64, now: u64) {
        if self.at(now).is_none_or(|known| known < date) {
            self.known = Some((date, now));
        }
    }

    /// A node says what its clock shows, and then all three are compared.
    pub(super) fn hear(&mut self, node: Node, wall: i64, now: u64, members: [Node; 3]) {
        self.clocks.insert(node, (wall, now));
        let have_spoken = members.iter().all(|member| self.clocks.contains_key(member));
        if !have_spoken && now <= self.members_since + HAS_ITS_SAY {
            return;
        }
        let counts = self.clocks.values().filter(|(_, then)| now - then <= HAS_ITS_SAY);
        let mut shown: Vec<i64> = counts.map(|(wall, then)| wall + (now - then) as i64).collect();
        let known = self.at(now);
        shown.retain(|date| known.is_none_or(|known| date + A_DAY >= known));
        if let (2.., Some(earliest)) = (shown.len(), shown.iter().min()) {
            self.raise(*earliest, now);
        }
    }

    /// Another node has the place of this one.
    pub(super) fn replace(&mut self, node: Node, now: u64) {
        self.clocks.remove(&node);
        self.members_since = now;
    }
}
