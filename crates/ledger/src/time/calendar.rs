//! Whose dates run on which wall floor.
//!
//! Every firm's licenses have a floor of their own, so that the reset of one
//! vendor revives no license of another; bearer tokens and whatever else is
//! the cluster's own run on the common one. All of them follow the nodes'
//! clocks alike and differ only by issue times and resets.

use std::collections::BTreeMap;

use license::product::{FirmCode, LicenseId, NodeId, WallTime};
use license::reset::{ClockReset, ResetRefusal, ResetTerms};
use serde::{Deserialize, Serialize};

use crate::cluster::membership::Charter;
use crate::command::{Refusal, ResetClock};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{JUMP_LASTS_MILLIS, WALL_WORD_MILLIS};
use crate::state::{State, Vitals};
use crate::time::ClusterTime;
use crate::time::wall::{WallFloor, is_disproved, moved_on, uncontradicted};

/// The wall floors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Calendar {
    /// `None` before a license or the nodes' clocks set it.
    common: Option<WallFloor>,
    /// Of every firm that has, or had, a license here.
    firms: BTreeMap<FirmCode, FirmDate>,
}

/// The date that one firm's licenses run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct FirmDate {
    floor: WallFloor,
    /// Serial of the last reset that counted; 0 before the first.
    last_reset: u64,
}

impl Calendar {
    /// The common date.
    pub(crate) fn common(&self, clock: ClusterTime) -> Option<WallTime> {
        self.common.map(|floor| floor.at(clock))
    }

    /// The date that a firm's licenses run on; the common one before it has any.
    pub(crate) fn of_firm(&self, firm: FirmCode, clock: ClusterTime) -> Option<WallTime> {
        let own = self.firms.get(&firm).map(|date| date.floor.at(clock));
        own.or_else(|| self.common(clock))
    }

    /// Every firm's date and the serial of its last reset.
    pub(crate) fn firms(
        &self,
        clock: ClusterTime,
    ) -> impl Iterator<Item = (FirmCode, WallTime, u64)> + '_ {
        self.firms.iter().map(move |(firm, date)| (*firm, date.floor.at(clock), date.last_reset))
    }

    /// What the nodes' clocks say moves every floor that they may move.
    pub(crate) fn heard(&mut self, clocks: &[WallTime], clock: ClusterTime) {
        if let Some(date) = uncontradicted(clocks, self.common(clock)) {
            self.common = Some(WallFloor::raised(self.common, date, clock));
        }
        for FirmDate { floor, .. } in self.firms.values_mut() {
            if let Some(date) = uncontradicted(clocks, Some(floor.at(clock))) {
                *floor = WallFloor::raised(Some(*floor), date, clock);
            }
        }
    }

    /// A license is not installed before it was issued. The vendor's clock is
    /// one clock, so it moves the date of the vendor's own licenses; the common
    /// one only begins with it.
    pub(crate) fn issued(&mut self, firm: FirmCode, issued: WallTime, clock: ClusterTime) {
        let known = self.firms.get(&firm);
        let last_reset = known.map_or(0, |date| date.last_reset);
        let floor = known.map(|date| date.floor).or(self.common);
        let floor = WallFloor::raised(floor, issued, clock);
        self.firms.insert(firm, FirmDate { floor, last_reset });
        self.common.get_or_insert_with(|| WallFloor::new(issued, clock));
    }

    /// Turns one firm's date back. The common one follows once no firm's is
    /// as late: with one vendor, at once.
    fn reset(&mut self, firm: FirmCode, reset: &ResetTerms, clock: ClusterTime) {
        let floor = WallFloor::new(reset.to, clock);
        self.firms.insert(firm, FirmDate { floor, last_reset: reset.serial });
        let latest = self.firms.values().map(|date| date.floor).max_by_key(|floor| floor.at(clock));
        self.common = match (self.common, latest) {
            (Some(common), Some(latest)) if latest.at(clock) < common.at(clock) => Some(latest),
            (common, _) => common,
        };
    }
}

impl Ledger {
    /// Applies the nodes' clocks. A jump of more than a day counts at once, but from level 4 it is
    /// undone if the clocks return before it has lasted.
    pub(crate) fn raise_walls(&mut self, entry: &mut Entry) {
        if self.state.awaits_a_clock() {
            return;
        }
        let words = self.state.wall_words();
        let clocks: Vec<WallTime> = words.into_iter().map(|(_, wall)| wall).collect();
        let clock = self.clock();
        let before_jump = &mut self.state.tagged.before_jump;
        before_jump.retain(|(_, since)| clock.millis_since(*since) < JUMP_LASTS_MILLIS);
        let (calendar, mut earlier) = (&mut self.state.scalars.calendar, None);
        let agreed = |calendar: &Calendar| uncontradicted(&clocks, calendar.common(clock));
        let is_undone = clocks.iter().all(|it| is_disproved(*it, calendar.common(clock)))
            && before_jump.get(&()).is_some_and(|(before, _)| agreed(before).is_some());
        let mut lasted = 0;
        if is_undone && let Some((before, since)) = before_jump.remove(&()) {
            (*calendar, lasted) = (before, clock.millis_since(since));
        }
        if calendar.common(clock).is_some_and(|date| is_disproved(date, agreed(calendar))) {
            // A further jump does not prolong the time in which the first can be undone.
            earlier = before_jump.get(&()).is_none().then(|| calendar.clone());
        }
        calendar.heard(&clocks, clock);
        if let Some(earlier) = earlier.filter(|_| self.state.scalars.level >= Level::FOUR) {
            before_jump.insert((), (earlier, clock));
        }
        if is_undone {
            let firms: Vec<_> = self.state.scalars.calendar.firms(clock).collect();
            // A period that began during the jump counts from the jump's start.
            for (firm, date, _) in firms {
                self.state.reset_periods(firm, date.plus_millis(-(lasted as i64)));
            }
            self.refresh_all(entry);
        }
    }

    /// A vendor turns the date of its licenses back.
    pub(crate) fn reset_clock(
        &mut self,
        body: &ResetClock,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let charter = self.chartered()?;
        let file = ClockReset::decode(&body.reset).map_err(Refusal::ClockReset)?;
        let believed = self.believed_reset(charter, &file);
        let (firm, reset) = believed.map_err(Refusal::ClockReset)?;
        self.admit_reset(firm, *file.claimed_certificate().issuer())?;
        let clock = self.clock();
        self.state.scalars.calendar.reset(firm, &reset, clock);
        self.state.tagged.before_jump.update(&(), |(before, _)| before.reset(firm, &reset, clock));
        self.state.reset_periods(firm, reset.to);
        self.refresh_all(entry);
        Ok(())
    }

    fn believed_reset(
        &self,
        charter: &Charter,
        file: &ClockReset,
    ) -> Result<(FirmCode, ResetTerms), ResetRefusal> {
        let (firm, reset) = file.verify(&charter.vendor_roots, &charter.cluster)?;
        let ResetTerms { serial, from, to, .. } = reset;
        let known = self.state.scalars.calendar.firms.get(&firm);
        let FirmDate { floor, last_reset: last } =
            *known.ok_or(ResetRefusal::NoLicense { firm })?;
        if serial <= last {
            return Err(ResetRefusal::Used { firm, serial, last });
        }
        let here = floor.at(self.clock());
        if here < from {
            return Err(ResetRefusal::NotAhead { here, from });
        }
        if let Some((license, issued)) = self.last_issued(firm).filter(|(_, issued)| to < *issued) {
            return Err(ResetRefusal::BeforeIssue { to, license, issued });
        }
        self.check_clocks_let(&reset)?;
        Ok((firm, reset))
    }

    /// The license of a firm that was issued last, and when.
    fn last_issued(&self, firm: FirmCode) -> Option<(LicenseId, WallTime)> {
        let of_firm = self.state.licenses.iter().filter(|(id, _)| id.firm == firm);
        // An update corrects what was issued in the wrong year.
        let newest =
            of_firm.map(|(id, installed)| (*id, installed.newest().license.terms().issued));
        newest.max_by_key(|(_, issued)| *issued)
    }

    /// A reset counts once: it is not spent while the clocks would undo it.
    fn check_clocks_let(&self, reset: &ResetTerms) -> Result<(), ResetRefusal> {
        let words = self.state.wall_words();
        let clocks: Vec<WallTime> = words.iter().map(|(_, wall)| *wall).collect();
        match uncontradicted(&clocks, Some(reset.to)).filter(|date| *date >= reset.from) {
            None => Ok(()),
            Some(date) => {
                let ahead = words.into_iter().filter(|(_, wall)| *wall >= reset.from);
                let nodes = ahead.map(|(node, _)| node).collect();
                Err(ResetRefusal::ClocksAhead { date, nodes })
            }
        }
    }
}

impl State {
    /// Raises a firm's date, also if a jump is undone later.
    pub(crate) fn date_reached(&mut self, firm: FirmCode, date: WallTime) {
        let clock = self.scalars.clock;
        self.scalars.calendar.issued(firm, date, clock);
        self.tagged.before_jump.update(&(), |(before, _)| before.issued(firm, date, clock));
    }

    /// The common date without a jump that can still be undone.
    pub(crate) fn lasting_date(&self) -> Option<WallTime> {
        let before = self.tagged.before_jump.get(&()).map(|(before, _)| before);
        before.unwrap_or(&self.scalars.calendar).common(self.scalars.clock)
    }

    /// What every member's wall clock shows now, as far as its word still counts.
    ///
    /// A node that has gone silent keeps its say for ten minutes, carried on by
    /// cluster time, which stands still in an outage.
    pub(crate) fn wall_words(&self) -> Vec<(NodeId, WallTime)> {
        let clock = self.scalars.clock;
        let words = self.last_words().filter_map(|(node, vitals)| {
            let vitals = vitals?;
            let age = clock.millis_since(vitals.heard);
            (age <= WALL_WORD_MILLIS).then(|| (node, moved_on(vitals.wall, age)))
        });
        words.collect()
    }

    /// Whether a member that has not spoken yet may contradict the others: for ten minutes
    /// after the cluster was formed or restored, or the member came.
    fn awaits_a_clock(&self) -> bool {
        self.scalars.clock.millis_since(self.scalars.members_since) <= WALL_WORD_MILLIS
            && self.last_words().any(|(_, vitals)| vitals.is_none())
    }

    /// What each member said last, since the cluster was restored.
    fn last_words(&self) -> impl Iterator<Item = (NodeId, Option<&Vitals>)> {
        let members = self.scalars.charter.iter().flat_map(|charter| &charter.members);
        members.map(|member| {
            let vitals = self.vitals.get(&member.node);
            (member.node, vitals.filter(|vitals| vitals.heard > ClusterTime(0)))
        })
    }
}
