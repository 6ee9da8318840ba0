//! Seeded histories of small sites: up to four licenses, with tokens, rules, names and changes.
//!
//! 0.1.5 recorded the logs of `old_levels.rs` with this file. There, `Policy::commands` is named
//! `commands_with`.

use std::collections::BTreeMap;

use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Batch, Cancel, Command, Consume, ExtendBorrow, Item,
    LeaseId, NamedUser, RaiseLevel, RemoveLicense, Renew, RenewIdle, Requester, StartEmergency,
    Unlock,
};
use ledger::level::Level;
use ledger::name::{HolderName, Name};
use ledger::policy::{Effect, Per, Policy, Rule, RuleLicenses};
use ledger::time::{ClusterTime, Stamp, Ttl};
use ledger::{Applied, Ledger};
use license::model::{NamedUsers, Station};
use license::product::{ProductName, Version};
use license::terms::{Counting, Terms};

use crate::support::{ISSUED, Issued, World, digest_of, subject, terms};

pub(crate) const USERS: [&str; 4] = ["ann", "bob", "carol", "dave"];
const KEY: [u8; 32] = [9; 32];
const SECOND: u64 = 1_000;

/// A request for seats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Request {
    pub(crate) product: &'static str,
    pub(crate) user: &'static str,
    pub(crate) machine: &'static str,
    pub(crate) count: u32,
    pub(crate) bits: u32,
    pub(crate) version: Option<u32>,
    pub(crate) borrow_ms: Option<u64>,
    pub(crate) waits: bool,
}

/// What one log entry does.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Acquire(u128, Request),
    Renew(u128),
    Release,
    /// Time passes, and the nodes send heartbeats.
    Pass,
    /// The license with this index is installed, updated or removed.
    License(usize),
    /// The policy is replaced. It reserves seats of `cad` for `members`, in its first rule. The
    /// commands install the same policy without that rule.
    Policy {
        reserved: u32,
        members: &'static [&'static str],
        without_reservation: Vec<Command>,
    },
    Other,
}

/// Generates the entries of one site, each from the ledger that has applied the earlier ones.
pub(crate) struct History {
    seed: u64,
    /// Whether it also has the terms, rules and commands that `check.rs` cannot judge.
    is_wide: bool,
    world: World,
    /// The latest revision of each license.
    pub(crate) licenses: Vec<Issued>,
    /// The steps that install the first licenses.
    setup: usize,
    last_id: u128,
}

pub(crate) fn name(product: &str) -> ProductName {
    ProductName::parse(product).unwrap()
}

pub(crate) fn batch(time: ClusterTime, commands: Vec<Command>) -> Batch {
    Batch { stamp: Stamp { time, term: 1, withheld: false }, commands }
}

pub(crate) fn apply(ledger: &mut Ledger, batch: &Batch) -> Applied {
    ledger.apply(ledger.applied() + 1, 1, batch)
}

pub(crate) fn release(id: u128) -> Command {
    Command::Unlock(Unlock { lease: LeaseId(id), subject: subject("app"), token: None, key: KEY })
}

impl Request {
    pub(crate) fn plain(product: &'static str, user: &'static str) -> Self {
        let (count, bits, version, borrow_ms, waits) = (1, 0, None, None, false);
        Self { product, user, machine: user, count, bits, version, borrow_ms, waits }
    }

    fn requester(self) -> Requester {
        let (user, machine) = (Name::parse(self.user).ok(), Name::parse(self.machine).ok());
        Requester { user, machine, ..Requester::default() }
    }

    pub(crate) fn body(self, id: u128, now: ClusterTime) -> AcquireWith {
        let acquire = Acquire {
            lease: LeaseId(id),
            subject: subject("app"),
            product: name(self.product),
            holder: HolderName::parse(self.user).unwrap(),
            version: self.version.map(|major| Version { major, minor: 0 }),
            ttl: Ttl::from_millis(30 * SECOND).unwrap(),
            not_after: now,
            wait_until: self.waits.then(|| now.plus_millis(12 * SECOND)),
        };
        let options = [
            self.borrow_ms.map(|_| AcquireOption::ReleaseLock(digest_of(&KEY))),
            Some(AcquireOption::Requester(self.requester())),
            Some(AcquireOption::Count(self.count)),
            self.borrow_ms.map(AcquireOption::Borrow),
            (self.bits != 0).then(|| AcquireOption::Features(vec![self.bits])),
        ];
        AcquireWith { acquire, options: options.into_iter().flatten().collect() }
    }
}

impl History {
    /// Returns the history of a seed, and its first entry, which forms the cluster.
    pub(crate) fn new(seed: u64, level: Level, is_wide: bool) -> (Self, Batch) {
        let mut world = World::new(5);
        (1..=3).for_each(|node| world.upgrade(node, ledger::level::HIGHEST));
        let Command::Genesis(mut genesis) = world.genesis() else { panic!("expected a genesis") };
        genesis.level = level;
        let mut history = Self { seed, is_wide, world, licenses: Vec::new(), setup: 0, last_id: 0 };
        history.setup = history.pick(&[2, 2, 3, 3, 4]);
        let commands = [vec![Command::Genesis(genesis)], history.beats(2)].concat();
        (history, batch(ClusterTime(1), commands))
    }

    /// SplitMix64, so that no library update changes a seed's history.
    fn below(&mut self, limit: usize) -> usize {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.below(among.len())]
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn beats(&mut self, nodes: u64) -> Vec<Command> {
        (1..=nodes).map(|node| self.world.beat(node, ISSUED, (0, [0; 32]))).collect()
    }

    pub(crate) fn next(&mut self, ledger: &Ledger) -> (Step, Batch) {
        let (now, level) = (ledger.clock(), ledger.level());
        let is_busy = |id: &u128| ledger.has_seat(LeaseId(*id)) || ledger.is_waiting(LeaseId(*id));
        let busy = Vec::from_iter((1..=self.last_id).filter(is_busy));
        let id = if busy.is_empty() { 0 } else { self.pick(&busy) };
        let (step, commands) = match self.below(if self.is_wide { 120 } else { 100 }) {
            _ if self.licenses.len() < self.setup => self.install(self.licenses.len(), level),
            0..40 => self.acquire(ledger),
            40..56 => (Step::Renew(id), vec![Command::Renew(renew(ledger, id))]),
            56..72 if level < Level::TWO => {
                let cancel = Cancel { lease: LeaseId(id), subject: subject("app") };
                (Step::Release, vec![Command::Cancel(cancel)])
            }
            56..72 => (Step::Release, vec![release(id)]),
            72..84 => return (Step::Pass, batch(now.plus_millis(2_900), self.beats(2))),
            84..92 => self.change_license(ledger),
            92..96 => self.policy(ledger),
            96..100 => (Step::Other, vec![self.change_name()]),
            _ => (Step::Other, self.other(ledger, id)),
        };
        (step, batch(now, commands))
    }

    /// Returns the entry that raises the feature level.
    pub(crate) fn raise(&mut self, ledger: &Ledger, level: Level) -> Batch {
        let raise = Command::RaiseLevel(RaiseLevel { level, by: subject("ops") });
        batch(ledger.clock(), [self.beats(3), vec![raise]].concat())
    }

    fn acquire(&mut self, ledger: &Ledger) -> (Step, Vec<Command>) {
        let (user, level) = (self.pick(&USERS), ledger.level());
        let mut request = Request {
            product: self.pick(&["cad", "cad", "cad", "cad", "cad", "cad", "cam"]),
            user,
            machine: self.pick(&[user, user, "lab"]),
            count: self.pick(&[1, 1, 1, 1, 2, 3]),
            bits: if level < Level::FOUR { 0 } else { self.pick(&[0, 0, 0, 0, 0, 1, 2, 3, 4]) },
            version: self.pick(&[None, None, None, Some(2)]),
            borrow_ms: self.chance(20).then(|| self.pick(&[15 * SECOND, 40 * SECOND])),
            waits: self.chance(25),
        };
        self.last_id += 1;
        let (id, extra) = (self.last_id, if self.is_wide { self.below(12) } else { 12 });
        match extra {
            0 | 1 => (request.product, request.bits, request.borrow_ms) = ("cad", 0, None),
            2 => request.product = "tokens",
            _ => {}
        }
        let mut body = request.body(id, ledger.clock());
        let (lease, product) = (LeaseId(id << 32), name("cam"));
        let cam = vec![Item { lease, product, count: 1, version: None, release_lock: None }];
        match extra {
            0 => body.options.push(AcquireOption::More(cam)),
            1 => body.options.push(AcquireOption::Alternatives(cam)),
            3 | 4 if request.borrow_ms.is_none() => {
                body.options.insert(0, AcquireOption::ReleaseLock(digest_of(&KEY)));
            }
            _ => {}
        }
        let command = match level < Level::TWO {
            true => Command::Acquire(body.acquire),
            false => Command::AcquireWith(body),
        };
        (Step::Acquire(id, request), vec![command])
    }

    fn change_license(&mut self, ledger: &Ledger) -> (Step, Vec<Command>) {
        let at = self.below((self.licenses.len() + 1).min(4));
        let Some(known) = self.licenses.get(at).map(|it| it.license.terms().license) else {
            return self.install(at, ledger.level());
        };
        if ledger.license(known).is_none() {
            (Step::License(at), self.serve(at))
        } else if self.chance(50) {
            let remove = RemoveLicense { license: known, by: subject("ops") };
            (Step::License(at), vec![Command::RemoveLicense(remove)])
        } else {
            self.install(at, ledger.level())
        }
    }

    /// Issues a new license, or an update with other seats, features or dates.
    fn install(&mut self, at: usize, level: Level) -> (Step, Vec<Command>) {
        let known = self.licenses.get(at).map(|it| it.license.terms().clone());
        let terms = loop {
            let mut terms = self.terms(at as u32, level);
            if let Some(known) = &known {
                let Terms { seats, feature, expiration, .. } = terms;
                terms = Terms { activation: None, ..known.clone() };
                terms.serial.0 += 1;
                match self.below(3) {
                    0 => terms.seats = seats.max(if known.prices().is_empty() { 1 } else { 3 }),
                    1 => terms.feature = feature,
                    _ => terms.expiration = expiration.filter(|end| end.0 > ISSUED.0 + 99_000),
                }
            }
            if terms.validate_at(level).is_ok() {
                break terms;
            }
        };
        let issued = self.world.issue(terms);
        self.licenses.splice(at..(at + 1).min(self.licenses.len()), [issued]);
        (Step::License(at), self.serve(at))
    }

    fn serve(&mut self, at: usize) -> Vec<Command> {
        let (world, issued) = (&mut self.world, &self.licenses[at]);
        let [first, second] = [1, 2].map(|node| world.attest(issued, node));
        vec![World::install(issued), first, second, Command::SignTerm(world.sign(issued, 1))]
    }

    fn terms(&mut self, at: u32, level: Level) -> Terms {
        let (product, code, prices): (_, _, &[_]) = match self.below(10) {
            0 => ("tokens", 2, &[("cad", 2)]),
            1 | 2 => ("tokens", 2, &[("cad", 2), ("cam", 3)]),
            3 => ("credits", 3, &[("cad", 3)]),
            _ => ("cad", 1, &[]),
        };
        let seats = 1 + self.below(3) as u32;
        let number = 10 * self.below(9) as u32 + at + 1;
        let mut terms = terms(product, code, number, 1, seats);
        if !prices.is_empty() {
            let mut addendum = terms.addendum();
            addendum.prices = prices.iter().map(|it| (it.0.to_owned(), it.1)).collect();
            terms.set_addendum(&addendum);
            terms.seats += self.pick(&[2, 4]);
        }
        terms.feature.map = self.pick(&[1, 1, 1, 3, 3, 5, 7]);
        terms.feature.text = if self.chance(8) { "pro".into() } else { String::new() };
        terms.version_max = self.chance(25).then_some(Version { major: 1, minor: 0 });
        let ends = [None, None, Some(9_000_000), Some(8_000_000), Some(12_000), Some(25_000)];
        terms.expiration = self.pick(&ends).map(|millis| ISSUED.plus_millis(millis));
        terms.activation = self.chance(8).then(|| ISSUED.plus_millis(10_000));
        if self.chance(15) {
            terms.counting = Counting::PerStation;
        } else if self.is_wide && self.chance(12) {
            terms.counting = self.pick(&[Counting::ExclusivePerStation, Counting::Unlimited]);
        }
        if level < Level::TWO {
            return terms;
        }
        let mut model = terms.model();
        let is_per_station =
            ![Counting::PerInstance, Counting::Unlimited].contains(&terms.counting);
        model.station = is_per_station.then_some(Station::Machine);
        model.borrow_max_ms = self.pick(&[None, Some(20 * SECOND), Some(50 * SECOND)]);
        let devices = if self.is_wide { self.pick(&[1, 2]) } else { 2 };
        let users = self.pick(&[1, 2, 3]);
        model.named_users = self.chance(30).then_some(NamedUsers { users, devices });
        model.trial = self.chance(10);
        let period_ms = if self.is_wide { 20 * SECOND } else { 86_400 * SECOND };
        model.usage_period_ms = (model.trial || self.chance(8)).then_some(period_ms);
        model.overdraft = self.pick(&[0, 0, 0, 0, 0, 0, 1, 2]);
        if self.is_wide {
            model.linger_ms = if self.chance(15) { 6 * SECOND } else { 0 };
            model.units = self.chance(40).then_some(8);
            model.emergencies = self.chance(5).into();
        }
        terms.set_model(&model);
        terms
    }

    fn policy(&mut self, ledger: &Ledger) -> (Step, Vec<Command>) {
        let rule = |effect, product: Option<&str>, users: &[&str]| {
            let mut rule = Rule { everyone: users.is_empty(), ..Rule::new(1, effect) };
            rule.products.extend(product.map(name));
            rule.members.users.extend(users.iter().map(ToString::to_string));
            rule
        };
        let (reserved, members) = (self.pick(&[0, 1, 2]), self.pick(&[&USERS[..1], &USERS[..2]]));
        let (mut rules, mut named) = (Vec::new(), BTreeMap::new());
        for at in 0..self.licenses.len() {
            let terms = self.licenses[at].license.terms().clone();
            let is_open = terms.model().named_users.is_none();
            if ledger.level() >= Level::SIX && is_open && self.chance(30) {
                named.insert(rules.len() as u32, vec![terms.license]);
                rules.push(match self.chance(60) {
                    true => rule(Effect::Allow, None, &USERS[1..3]),
                    false => rule(Effect::Deny, None, &USERS[..1]),
                });
            }
        }
        let wide = [
            rule(Effect::Maximum(2, Per::User), Some("cad"), &[]),
            rule(Effect::Maximum(4, Per::Rule), Some("tokens"), &USERS[1..]),
            rule(Effect::Reserve(2), Some("tokens"), &USERS[2..3]),
            rule(Effect::Reserve(1), Some("cam"), &USERS[3..]),
            rule(Effect::Reserve(1), Some("cad"), &USERS[1..3]),
            rule(Effect::Deny, Some("tokens"), &USERS[3..]),
            rule(Effect::Priority(1), Some("cad"), &USERS[2..3]),
            rule(Effect::Unborrowable(1), Some(self.pick(&["cad", "cam"])), &[]),
            rule(Effect::Idle { timeout_ms: SECOND, if_waiting: true }, None, &[]),
        ];
        let wide = wide.into_iter().filter(|it| it.level() <= ledger.level());
        rules.extend(wide.filter(|_| self.is_wide && self.chance(22)));
        let revision = ledger.stored_policy().map_or(0, |stored| stored.revision);
        let commands = |first: Option<Rule>| {
            let shift = u32::from(first.is_some());
            let named =
                RuleLicenses::from_iter(named.iter().map(|it| (it.0 + shift, it.1.clone())));
            let rules = first.into_iter().chain(rules.clone()).collect();
            let policy = Policy { source: format!("# {revision}"), rules, ..Policy::default() };
            policy.commands(&named, revision, &subject("ops"))
        };
        let first = (reserved > 0).then(|| rule(Effect::Reserve(reserved), Some("cad"), members));
        (Step::Policy { reserved, members, without_reservation: commands(None) }, commands(first))
    }

    fn any_license(&mut self) -> license::product::LicenseId {
        let at = self.below(self.licenses.len());
        self.licenses[at].license.terms().license
    }

    fn change_name(&mut self) -> Command {
        let (license, user) = (self.any_license(), Name::parse(self.pick(&USERS)).unwrap());
        let body = NamedUser { license, user, by: subject("ops") };
        if self.chance(60) { Command::AddNamedUser(body) } else { Command::RemoveNamedUser(body) }
    }

    fn other(&mut self, ledger: &Ledger, id: u128) -> Vec<Command> {
        let renew = renew(ledger, id);
        vec![match self.below(10) {
            0..3 => Command::ExtendBorrow(ExtendBorrow { renew, period_ms: 18 * SECOND }),
            3..6 => Command::RenewIdle(RenewIdle { renew, idle_ms: 5 * SECOND }),
            6 => {
                let license = self.any_license();
                Command::StartEmergency(StartEmergency { license, by: subject("ops") })
            }
            _ => {
                self.last_id += 1;
                Command::Consume(Consume {
                    id: LeaseId(self.last_id),
                    subject: subject("app"),
                    requester: Request::plain("cad", self.pick(&USERS)).requester(),
                    product: name("cad"),
                    units: 3,
                    not_after: ledger.clock(),
                })
            }
        }]
    }
}

fn renew(ledger: &Ledger, id: u128) -> Renew {
    let token = ledger.grant(LeaseId(id)).map_or(ledger::command::Token(0), |it| it.0.token);
    Renew { lease: LeaseId(id), subject: subject("app"), token, hold_ended: false }
}
