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
    /// The same before a jump that can still be undone, and when the jump was.
    before_jump: Option<((i64, u64), u64)>,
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

    /// It is this late at least, also if a jump is undone.
    pub(super) fn raise(&mut self, date: i64, now: u64) {
        if let Some((before, _)) = &mut self.before_jump {
            *before = (date.max(before.0 + (now - before.1) as i64), now);
        }
        self.follow(date, now);
    }

    fn follow(&mut self, date: i64, now: u64) {
        if self.at(now).is_none_or(|known| known < date) {
            self.known = Some((date, now));
        }
    }

    /// A node says what its clock shows, and then all three are compared. If that undoes a jump,
    /// returns how long it has lasted.
    pub(super) fn hear(
        &mut self,
        node: Node,
        wall: i64,
        now: u64,
        members: [Node; 3],
        level: u16,
    ) -> Option<i64> {
        self.clocks.insert(node, (wall, now));
        let have_spoken = members.iter().all(|member| self.clocks.contains_key(member));
        if !have_spoken && now <= self.members_since + HAS_ITS_SAY {
            return None;
        }
        let counts = self.clocks.values().filter(|(_, then)| now - then <= HAS_ITS_SAY);
        let mut shown: Vec<i64> = counts.map(|(wall, then)| wall + (now - then) as i64).collect();
        self.before_jump.take_if(|(_, since)| (now - *since) as i64 >= A_DAY);
        let agree_with = |(date, then): (i64, u64)| {
            shown.iter().filter(|it| **it + A_DAY >= date + (now - then) as i64).count()
        };
        let have_returned = self.known.is_some_and(|known| agree_with(known) == 0);
        let undone = self.before_jump.take_if(|it| have_returned && agree_with(it.0) >= 2);
        self.known = undone.map(|it| it.0).or(self.known);
        let known = self.at(now);
        shown.retain(|date| known.is_none_or(|known| date + A_DAY >= known));
        if let (2.., Some(earliest)) = (shown.len(), shown.iter().min()) {
            if level >= 4 && known.is_some_and(|known| known + A_DAY < *earliest) {
                self.before_jump = self.before_jump.or(self.known.zip(Some(now)));
            }
            self.follow(*earliest, now);
        }
        undone.map(|(_, since)| (now - since) as i64)
    }

    /// Another node has the place of this one.
    pub(super) fn replace(&mut self, node: Node, now: u64) {
        self.clocks.remove(&node);
        self.restart(now);
    }

    /// The members have changed, or were restored.
    pub(super) fn restart(&mut self, now: u64) {
        self.members_since = now;
    }
}
