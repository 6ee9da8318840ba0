//! Wrong wall clocks, all cases: dates come neither early nor never (S13).
//!
//! One or two of three clocks are an hour or ten years off, either way, since
//! a boot or all at once while running, with and without an outage before.

use crate::support::{self, FIRM, ISSUED, World, terms};
use ledger::Ledger;
use ledger::command::{Batch, Command, RevokeCertificate};
use ledger::limits::REVOKED_CERTIFICATES_MAX;
use ledger::time::{ClusterTime, Stamp};
use license::product::WallTime;

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;
/// Longer than a silent node keeps its say.
const SETTLING: i64 = 16 * MINUTE;

/// A cluster, its nodes' clocks, and the date that is really so.
struct Stage {
    world: World,
    ledger: Ledger,
    index: u64,
    /// Cluster time.
    time: i64,
    /// How long the cluster stood still.
    outages: i64,
    /// How far each node's clock is off; `None` for a node that is down.
    clocks: [Option<i64>; 3],
}

impl Stage {
    /// Three right clocks, and a license issued today.
    fn new() -> Self {
        let mut stage = Self {
            world: World::new(5),
            ledger: Ledger::new(),
            index: 0,
            time: 0,
            outages: 0,
            clocks: [Some(0); 3],
        };
        let license = stage.world.issue(terms("cad", 1, 1, 1, 1));
        stage.apply(vec![stage.world.genesis(), World::install(&license)]);
        stage.run(8 * MINUTE);
        assert_eq!(stage.late(), 0, "three right clocks");
        stage
    }

    fn apply(&mut self, commands: Vec<Command>) {
        self.index += 1;
        let stamp = Stamp { time: ClusterTime(self.time as u64), term: 1, withheld: false };
        self.ledger.apply(self.index, 1, &Batch { stamp, commands });
    }

    /// The date as it really is.
    fn date(&self) -> WallTime {
        ISSUED.plus_millis(self.time + self.outages)
    }

    /// The date that the license goes by; in a cluster that has none, tokens.
    fn license_date(&self) -> Option<WallTime> {
        self.ledger.date_of(FIRM)
    }

    /// How late it is; below zero when it is early.
    fn late(&self) -> i64 {
        self.license_date().map_or(0, |date| self.date().0 - date.0)
    }

    /// For so long nobody is heard.
    fn skip(&mut self, millis: i64) {
        self.time += millis;
        self.run(SETTLING);
    }

    /// Runs for so long, every node heard in turn; gives the earliest the date ever was.
    fn run(&mut self, millis: i64) -> i64 {
        let mut least = i64::MAX;
        let end = self.time + millis;
        while self.time < end {
            self.time = (self.time + 4 * MINUTE).min(end);
            for node in 0..3 {
                let Some(off) = self.clocks[node] else { continue };
                let beat =
                    self.world.beat(node as u64 + 1, self.date().plus_millis(off), (0, [0; 32]));
                self.apply(vec![beat]);
                least = least.min(self.late());
            }
        }
        least
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum When {
    /// The clocks are wrong when the nodes come back from the outage.
    AtBoot,
    /// They jump while all is well; the outage is before.
    WhileRunning,
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
struct Case {
    wrong: usize,
    off: i64,
    when: When,
    outage: i64,
    /// The third node never comes back; it was right.
    third_dead: bool,
}

impl Case {
    /// By how much the date may be late for good; it is never early.
    ///
    /// `None`: early, because nobody who is heard knows better.
    fn late_max(self) -> Option<i64> {
        let missed = match self.when {
            When::AtBoot => self.outage,
            // What was missed was caught up while the clocks were right.
            When::WhileRunning => 0,
        };
        let right_heard = 3 - self.wrong - usize::from(self.third_dead);
        match (self.off, right_heard) {
            (1.., 0) => None,
            // The lowest clock that may be right is a right one.
            (1.., _) => Some(0),
            // Below the floor beyond doubt: two right clocks decide without it.
            (off, 2..) if off < -DAY => Some(0),
            // And with one right clock nobody bears it out: cluster time alone counts.
            (off, _) if off < -DAY => Some(missed),
            // A low clock that may be right holds the date up by no more than it is off.
            (off, _) => Some(missed.min(-off)),
        }
    }

    /// Plays it; gives how late the date is in the end, and at its earliest.
    fn play(self) -> (i64, i64) {
        let mut stage = Stage::new();
        let wrong = |stage: &mut Stage| {
            for clock in stage.clocks.iter_mut().take(self.wrong) {
                *clock = Some(self.off);
            }
        };
        stage.outages += self.outage;
        if self.third_dead {
            stage.clocks[2] = None;
        }
        if self.when == When::AtBoot {
            wrong(&mut stage);
        }
        let mut least = stage.run(SETTLING);
        if self.when == When::WhileRunning {
            wrong(&mut stage);
            least = least.min(stage.run(SETTLING));
        }
        let late = stage.late();
        // Not never: whatever the clocks say, the date moves on with cluster time.
        let before = stage.license_date();
        stage.run(SETTLING);
        let moved = before.map(|date| date.plus_millis(SETTLING));
        assert!(stage.license_date() >= moved, "{self:?}: the date stands still");
        (late, least.min(stage.late()))
    }
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for wrong in [1, 2] {
        for off in [HOUR, -HOUR, 10 * YEAR, -10 * YEAR] {
            for when in [When::AtBoot, When::WhileRunning] {
                for outage in [0, 20 * MINUTE, 3 * DAY] {
                    for third_dead in [false, true] {
                        cases.push(Case { wrong, off, when, outage, third_dead });
                    }
                }
            }
        }
    }
    cases
}

#[test]
fn dates_come_neither_early_nor_never() {
    for case in cases() {
        let (late, earliest) = case.play();
        match case.late_max() {
            Some(late_max) => {
                assert!(earliest >= 0, "{case:?}: early by {} ms", -earliest);
                assert!(late <= late_max, "{case:?}: late by {late} ms, not {late_max}");
            }
            // Two wrong clocks agree and the third node is dead: nobody is left to
            // contradict them. docs/internals/time.md says so; a vendor's reset mends it.
            None => assert_eq!(late, -case.off, "{case:?}"),
        }
    }
}

/// Two of three nodes lost their batteries; the third boots five minutes later.
#[test]
fn who_boots_last_is_waited_for() {
    let mut stage = Stage::new();
    stage.outages += 3 * DAY;
    stage.clocks = [Some(10 * YEAR), Some(10 * YEAR), None];
    assert!(stage.run(5 * MINUTE) >= 0, "its word of before the outage still counts");
    stage.clocks[2] = Some(0);
    assert!(stage.run(SETTLING) >= 0);
    assert_eq!(stage.late(), 0, "the third clock was right and is heard");
}

/// Cluster time may run a little fast: the date is then ahead of right clocks,
/// and they contradict wrong ones all the same.
#[test]
fn a_right_clock_a_little_below_the_date_still_has_its_say() {
    let mut stage = Stage::new();
    stage.outages -= HOUR;
    stage.clocks = [Some(10 * YEAR), Some(10 * YEAR), Some(0)];
    assert_eq!(stage.run(SETTLING), -HOUR);
}

/// One is ten years ahead, one ten years behind, the third dead: whom to believe?
#[test]
fn one_clock_alone_moves_nothing() {
    let mut stage = Stage::new();
    stage.clocks = [Some(10 * YEAR), Some(-10 * YEAR), None];
    assert_eq!(stage.run(SETTLING), 0);
    assert_eq!(stage.late(), 0);
}

/// A new cluster does not take its first date from who happened to be heard first.
#[test]
fn a_new_cluster_waits_for_its_third_clock_too() {
    let mut stage = Stage::new();
    stage.ledger = Ledger::new();
    (stage.time, stage.index) = (0, 0);
    stage.apply(vec![stage.world.genesis()]);
    stage.clocks = [Some(10 * YEAR), Some(10 * YEAR), None];
    stage.run(6 * MINUTE);
    assert_eq!(stage.ledger.wall(), None);
    stage.clocks[2] = Some(0);
    stage.run(2 * MINUTE);
    assert_eq!(stage.ledger.wall(), Some(stage.date()));
}

fn revoked(number: u64) -> [u8; 32] {
    let mut fingerprint = [0; 32];
    fingerprint[..8].copy_from_slice(&number.to_be_bytes());
    fingerprint
}

/// Certificate `number` expires so many days after today.
fn revoke(number: u64, days: i64) -> Command {
    Command::RevokeCertificate(RevokeCertificate {
        fingerprint: revoked(number),
        subject: support::subject("op:eve"),
        from: ISSUED,
        expires: ISSUED.plus_millis(days * DAY),
        by: support::subject("op:ana"),
    })
}

/// By a date ten years on every certificate has expired; none has in fact. Not
/// even where there is no room is one of them forgotten.
#[test]
fn a_date_driven_ahead_forgets_no_revoked_certificate() {
    let mut stage = Stage::new();
    stage.apply(vec![revoke(1, 365), revoke(2, 1)]);
    stage.apply((3..=REVOKED_CERTIFICATES_MAX).map(|number| revoke(number, 365)).collect());
    stage.clocks = [Some(10 * YEAR), Some(10 * YEAR), None];
    stage.run(SETTLING);
    assert_eq!(stage.late(), -10 * YEAR, "the date was carried ahead");
    let one_more = REVOKED_CERTIFICATES_MAX + 1;
    stage.apply(vec![revoke(one_more, 365)]);
    assert!(!stage.ledger.is_revoked(&revoked(one_more)), "there is no room");
    assert!(stage.ledger.is_revoked(&revoked(1)), "it holds for a year yet");
    assert!(stage.ledger.is_revoked(&revoked(2)));
    // What is over by cluster time too makes room.
    stage.skip(32 * DAY);
    stage.apply(vec![revoke(one_more, 365)]);
    assert!(stage.ledger.is_revoked(&revoked(one_more)));
    assert!(stage.ledger.is_revoked(&revoked(1)));
    assert!(!stage.ledger.is_revoked(&revoked(2)));
}

/// A node whose clock is years back takes an expired certificate for good: only
/// the revocation keeps its key out, so it is kept while there is room.
#[test]
fn a_revoked_certificate_stays_out_years_after_it_expired() {
    let mut stage = Stage::new();
    stage.apply(vec![revoke(1, 2), revoke(2, 1)]);
    stage.skip(400 * DAY);
    stage.apply(vec![revoke(3, 800)]);
    assert!(stage.ledger.is_revoked(&revoked(1)) && stage.ledger.is_revoked(&revoked(2)));
    stage.apply((4..=REVOKED_CERTIFICATES_MAX).map(|number| revoke(number, 800)).collect());
    assert!(stage.ledger.is_revoked(&revoked(1)) && stage.ledger.is_revoked(&revoked(2)));
    // Then the one that expired first makes room, and no other.
    stage.apply(vec![revoke(REVOKED_CERTIFICATES_MAX + 1, 800)]);
    assert!(stage.ledger.is_revoked(&revoked(1)));
    assert!(!stage.ledger.is_revoked(&revoked(2)));
}

/// Its own clock is one clock: what a vendor dates wrongly is the vendor's alone.
#[test]
fn a_vendor_whose_clock_is_ahead_moves_no_other_vendors_date() {
    let mut stage = Stage::new();
    let mut ahead = terms("cam", 9, 1, 1, 1);
    ahead.license.firm.0 += 1;
    ahead.issued = ISSUED.plus_millis(10 * YEAR);
    let firm = ahead.license.firm;
    let license = stage.world.issue(ahead);
    stage.apply(vec![World::install(&license)]);
    assert_eq!(stage.late(), 0);
    assert_eq!(stage.ledger.wall(), Some(stage.date()));
    assert_eq!(stage.ledger.date_of(firm), Some(ISSUED.plus_millis(10 * YEAR)));
}

#[test]
fn the_whole_table_is_played() {
    assert_eq!(cases().len(), 96);
    assert_eq!(cases().iter().filter(|case| case.late_max().is_none()).count(), 12);
}
