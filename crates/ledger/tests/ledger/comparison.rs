//! Checks that the ids and distant end dates of licenses do not affect which requests are served.
//! Failures of this property have the label C8.
//!
//! One random history runs on two sites that differ only in those, both in the ledger and in the
//! reference model.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Batch, Command, LeaseId, Renew, Requester, Token, Unlock,
};
use ledger::level::Level;
use ledger::name::{HolderName, Name};
use ledger::time::{ClusterTime, Stamp, Ttl};
use ledger::{Event, Ledger};
use license::model::NamedUsers;
use license::product::{ProductName, Version};
use paper::{Ask, Edition, Extras, Mode, Model, Options, Said, Sold};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRng, TestRunner};

use crate::choices::choices;
use crate::invariants::{model_number, to_model_reply};
use crate::random_history::{Op, Step, op_of_level_4, step};
use crate::support::{ISSUED, World, digest_of, subject, terms};

/// The allowed differences between the sites, with their reasons. The first lets another license
/// serve a request. Only the others let a site refuse a request that the other site serves. The
/// last two apply only below level 7.
const ALLOWED: [(&str, &str); 4] = [
    (OTHER_LICENSE, "the earliest end decides between licenses that can do the same"),
    (INCOMPARABLE, "the ledger cannot know which of them a later request will need"),
    (BIT_NOT_REQUESTED, "programs that name no features keep the upgrade that they read"),
    (BIT_PERHAPS_INHERITED, "libraries ask for a whole map when they replace a lease or a borrow"),
];
const OTHER_LICENSE: &str = "another license pays";
const INCOMPARABLE: &str = "neither license can do all that the other can";
const BIT_NOT_REQUESTED: &str = "a feature bit before its first request";
const BIT_PERHAPS_INHERITED: &str = "a bit that was named only by granted requests for a whole map";

const KEY: [u8; 32] = [9; 32];
const YEAR: i64 = 365 * 86_400_000;

/// The terms of a license, without its id and end date.
#[derive(Debug, Clone, Copy)]
struct Kind {
    seats: u32,
    map: u32,
    version: Option<u32>,
    borrow_ms: Option<u64>,
    users: Option<u32>,
    is_trial: bool,
}

const PLAIN: Kind =
    Kind { seats: 2, map: 1, version: None, borrow_ms: None, users: None, is_trial: false };
const PREMIUM: Kind = Kind { map: 3, ..PLAIN };
const LENDING: Kind = Kind { borrow_ms: Some(50_000), ..PLAIN };

/// The sets of licenses to test. Both sites of a comparison have the same set.
const CATALOGS: [&[Kind]; 8] = [
    &[Kind { seats: 4, ..PLAIN }, PREMIUM],
    &[PLAIN, Kind { borrow_ms: Some(20_000), ..PLAIN }, LENDING],
    &[PLAIN, Kind { users: Some(2), ..PLAIN }],
    &[Kind { seats: 1, ..PLAIN }, Kind { seats: 3, ..PLAIN }, Kind { seats: 3, map: 3, ..LENDING }],
    &[Kind { version: Some(1), ..PLAIN }, Kind { version: Some(2), ..PREMIUM }, LENDING],
    &[PREMIUM, Kind { map: 5, ..PLAIN }, PLAIN],
    &[Kind { is_trial: true, ..PLAIN }, PLAIN, Kind { map: 7, ..LENDING }],
    &[PLAIN, LENDING, Kind { users: Some(2), ..PREMIUM }, PREMIUM],
];

/// An assignment of ids and end dates to the licenses of a catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Labels {
    AsListed,
    OtherIds,
    OtherEnds,
}

impl Labels {
    /// Returns the id of the license at index `place`, and the years until it ends.
    fn of(self, place: usize) -> (u32, i64) {
        let place = place as u32;
        match self {
            Self::AsListed => (1 + place, 5),
            Self::OtherIds => (9 - place, 5),
            Self::OtherEnds => (1 + place, (9 - place).into()),
        }
    }
}

/// A ledger and its reference model.
#[derive(Clone)]
struct Site {
    ledger: Ledger,
    model: Model,
    labels: Labels,
    /// The license id of each granted request: first in the ledger, then in the model.
    granted: [BTreeMap<u128, u32>; 2],
}

enum Action {
    Beat(Box<Command>, u64, u64),
    Acquire(Ask, Extras, u32),
    Renew(u128),
    Cancel(u128),
}

fn world() -> &'static Mutex<World> {
    static WORLD: OnceLock<Mutex<World>> = OnceLock::new();
    WORLD.get_or_init(|| World::new(8).into())
}

impl Site {
    fn new(level: Level, kinds: &[Kind], labels: Labels) -> Self {
        let (mut world, mut model) = (world().lock().unwrap(), Model::new([1, 2, 3]));
        let Command::Genesis(mut genesis) = world.genesis() else { panic!("expected a genesis") };
        genesis.level = level;
        model.raise_level(level.number());
        let mut commands = vec![Command::Genesis(genesis)];
        for (place, kind) in kinds.iter().enumerate() {
            let (id, years) = labels.of(place);
            let (mut sold, end) =
                (terms("cad", 1, id, 1, kind.seats), ISSUED.plus_millis(years * YEAR));
            (sold.feature.map, sold.expiration) = (kind.map, Some(end));
            sold.version_max = kind.version.map(|major| Version { major, minor: 0 });
            let mut more = sold.model();
            (more.borrow_max_ms, more.trial) = (kind.borrow_ms, kind.is_trial);
            more.named_users = kind.users.map(|users| NamedUsers { users, devices: 1 });
            sold.set_model(&more);
            let issued = world.issue(sold);
            commands.push(World::install(&issued));
            commands.extend([1, 2].map(|node| world.attest(&issued, node)));
            commands.push(Command::SignTerm(world.sign(&issued, 1)));

            let edition = Edition {
                id: 10 + id,
                serial: 1,
                product: "cad",
                mode: Mode::Instance,
                seats: kind.seats.into(),
                issued: ISSUED.0,
                until: Some(end.0),
                version: kind.version,
                holders: [1, 2, 3].into(),
                attested: [1, 2].into(),
                withdrawn: [].into(),
                signed: Some(1),
            };
            let (features, is_last) = (kind.map, kind.is_trial);
            let named = kind.users.map(|users| (users as usize, 1));
            let more = paper::Terms { features, is_last, named, ..Default::default() };
            model.sell(&edition, Sold { borrow_max: kind.borrow_ms, units: None });
            model.set_terms(&edition, more);
            model.install(&edition);
        }
        let mut ledger = Ledger::new();
        ledger.apply(1, 1, &batch(0, commands));
        Self { ledger, model, labels, granted: Default::default() }
    }

    /// Applies an action to the ledger and the model. Returns the ledger's reply.
    fn play(&mut self, now: u64, action: &Action) -> Said {
        let command = self.command(action);
        let applied = self.ledger.apply(self.ledger.applied() + 1, 1, &batch(now, vec![command]));
        let answer = to_model_reply(&applied.replies[0]);
        let settled = applied.events.iter().filter_map(|event| match event {
            Event::Settled { lease, reply } => Some((lease.0, to_model_reply(reply))),
            _ => None,
        });
        let of_ledger = settled.collect();

        let model = &mut self.model;
        let [at_first, of_command] = choices(&applied, model_number).try_into().unwrap();
        model.observe(at_first);
        model.begin(now, 1, false);
        model.observe(of_command);
        let modeled = match action {
            Action::Beat(_, node, count) => model.beat(*node, *count, ISSUED.0),
            Action::Acquire(ask, extras, features) => {
                let (user, features) = (Some(ask.subject), *features);
                let options = Options { user, machine: user, features, ..Options::default() };
                model.acquire(ask, *extras, options)
            }
            Action::Renew(id) => model.renew(*id, owner(model, *id), model.token(*id), 0),
            Action::Cancel(id) => model.cancel(*id, owner(model, *id)),
        };
        model.hand_on();

        let answers = [(of_ledger, answer.clone()), (model.settled.clone(), modeled)];
        for (granted, (mut answers, own)) in self.granted.iter_mut().zip(answers) {
            if let Action::Acquire(ask, ..) = action {
                Vec::push(&mut answers, (ask.id, own));
            }
            granted.extend(answers.into_iter().filter_map(|(id, said)| match said {
                Said::Granted { license, .. } => Some((id, license - 10)),
                _ => None,
            }));
        }
        answer
    }

    fn command(&self, action: &Action) -> Command {
        let of = |id: &u128| (LeaseId(*id), subject(&format!("u{}", owner(&self.model, *id))));
        match action {
            Action::Beat(command, ..) => Command::clone(command),
            Action::Acquire(ask, extras, features) => acquire(ask, *extras, *features),
            Action::Renew(id) => {
                let ((lease, subject), token) = (of(id), Token(self.model.token(*id)));
                Command::Renew(Renew { lease, subject, token, hold_ended: false })
            }
            Action::Cancel(id) => {
                let (lease, subject) = of(id);
                Command::Unlock(Unlock { lease, subject, token: None, key: KEY })
            }
        }
    }

    /// Returns the catalog index of each granted request's license. `by` is 0 for the ledger, and 1
    /// for the model.
    fn served(&self, by: usize) -> BTreeMap<u128, usize> {
        let place = |id| (0..).find(|place| self.labels.of(*place).0 == id).unwrap();
        self.granted[by].iter().map(|(request, license)| (*request, place(*license))).collect()
    }
}

fn owner(model: &Model, id: u128) -> u32 {
    model.asked(id).map_or(0, |ask| ask.subject)
}

fn batch(now: u64, commands: Vec<Command>) -> Batch {
    Batch { stamp: Stamp { time: ClusterTime(now), term: 1, withheld: false }, commands }
}

fn acquire(ask: &Ask, extras: Extras, features: u32) -> Command {
    let name = format!("u{}", ask.subject);
    let acquire = Acquire {
        lease: LeaseId(ask.id),
        subject: subject(&name),
        product: ProductName::parse("cad").unwrap(),
        holder: HolderName::parse("test").unwrap(),
        version: ask.version.map(|major| Version { major, minor: 0 }),
        ttl: Ttl::from_millis(ask.ttl).unwrap(),
        not_after: ClusterTime(ask.not_after),
        wait_until: ask.wait_until.map(ClusterTime),
    };
    let user = Name::parse(&name).ok();
    let requester = Requester { machine: user.clone(), user, ..Requester::default() };
    let options = [
        extras.borrow.map(|_| AcquireOption::ReleaseLock(digest_of(&KEY))),
        Some(AcquireOption::Requester(requester)),
        Some(AcquireOption::Count(extras.count as u32)),
        extras.borrow.map(AcquireOption::Borrow),
        (features != 0).then(|| AcquireOption::Features(vec![features])),
    ];
    Command::AcquireWith(AcquireWith { acquire, options: options.into_iter().flatten().collect() })
}

/// Converts a history to requests for one product, each with a new id. It leaves out changes of
/// licenses. With `named`, the history begins with a request for each feature bit.
fn actions(steps: &[Step], named: bool) -> Vec<(u64, Action)> {
    let (mut actions, mut now, mut last) = (Vec::new(), 1, 0);
    let world = world().lock().unwrap();
    let request = |id, now| Ask {
        id,
        subject: 0,
        product: "cad",
        version: None,
        ttl: 1_000,
        not_after: now,
        wait_until: None,
    };
    for (count, step) in (1..).zip(steps) {
        now += step.elapsed.clamp(0, 3_000) as u64;
        for node in [1, 2] {
            let beat = world.beat_as(node, count, ISSUED, (0, [0; 32]));
            actions.push((now, Action::Beat(beat.into(), node, count)));
        }
        for bit in [2, 4].into_iter().filter(|_| named && count == 1) {
            last += 1;
            actions.push((now, Action::Acquire(request(last, now), Extras::default(), bit)));
            actions.push((now, Action::Cancel(last)));
        }
        for op in &step.asked {
            let recent = |id: u8| last.saturating_sub(u128::from(id % 8));
            let action = match *op {
                Op::Acquire { subject, version, ttl, wait, extras, features, .. } => {
                    last += 1;
                    let (subject, wait_until) = (subject.into(), wait.map(|wait| now + wait));
                    let ask = Ask { subject, version, ttl, wait_until, ..request(last, now) };
                    Action::Acquire(ask, extras, features)
                }
                Op::Renew { id, .. } => Action::Renew(recent(id)),
                Op::Release { id, .. } | Op::Cancel { id, .. } => Action::Cancel(recent(id)),
                _ => continue,
            };
            actions.push((now, action));
        }
    }
    actions
}

/// Runs the actions until the sites serve different requests. Returns the allowed differences that
/// applied. `by` is 0 to compare the ledgers, and 1 to compare the models.
fn compare(
    kinds: &[Kind],
    mut sites: [Site; 2],
    actions: &[(u64, Action)],
    by: usize,
) -> Result<Vec<&'static str>, TestCaseError> {
    let differing_bits = kinds.iter().fold(0, |bits, it| bits | (it.map ^ kinds[0].map));
    let (mut requested, mut named, mut allowance, mut applied) = (0, 0, None, Vec::new());
    let (mut counts, mut seen) = (BTreeMap::new(), BTreeMap::new());
    let is_old = sites[0].ledger.level() < Level::SEVEN;
    for (now, action) in actions {
        let [answer, _] = sites.each_mut().map(|site| site.play(*now, action));
        for site in sites.iter().filter(|it| it.ledger.level() >= Level::SIX) {
            prop_assert_eq!(site.served(0), site.served(1), "the ledger and the model");
        }
        if let Action::Acquire(ask, extras, _) = action {
            counts.insert(ask.id, extras.count);
        }
        let [one, other] = sites.each_ref().map(|site| site.served(by));
        if !one.keys().eq(other.keys()) {
            prop_assert!(allowance.is_some(), "C8: {one:?} and {other:?} were served");
            applied.extend(allowance);
            break;
        }
        // A grant names only the first license of several.
        let new = one.iter().filter(|(id, _)| !seen.contains_key(*id));
        for (id, place) in new.filter(|(id, place)| other[*id] != **place || counts[*id] > 1) {
            let (first, second) = (kinds[*place].map, kinds[other[id]].map);
            applied.extend((other[id] != *place && applied.is_empty()).then_some(OTHER_LICENSE));
            let allowances = [
                (first & !second != 0 && second & !first != 0, INCOMPARABLE),
                (is_old && differing_bits & !requested != 0, BIT_NOT_REQUESTED),
                (is_old && differing_bits & !named != 0, BIT_PERHAPS_INHERITED),
            ];
            allowance = allowance.or(allowances.into_iter().find(|it| it.0).map(|it| it.1));
        }
        seen = one;
        if let Action::Acquire(_, _, bits) = action {
            let is_short = matches!(answer, Said::Queued { .. } | Said::Refused("no_seat_free"));
            if is_short || matches!(answer, Said::Granted { .. }) {
                requested |= bits;
                named |= if is_short || kinds.iter().all(|it| it.map != *bits) { *bits } else { 0 };
            }
        }
    }
    Ok(applied)
}

/// Compares 64 histories on each catalog. Returns the catalogs that fail, with the reasons.
fn failures(level: Level, by: usize) -> Vec<(usize, String)> {
    let (applied, mut failures) = (RefCell::new(Vec::new()), Vec::new());
    for (number, kinds) in CATALOGS.into_iter().enumerate() {
        let [listed, others @ ..] = [Labels::AsListed, Labels::OtherIds, Labels::OtherEnds]
            .map(|labels| Site::new(level, kinds, labels));
        let steps = prop::collection::vec(step(op_of_level_4()), 1..16);
        let config = Config { cases: 64, failure_persistence: None, ..Config::default() };
        // Where a failure is expected, it must not depend on luck and need not be shrunk.
        let mut runner = if level < Level::SIX {
            let rng = TestRng::deterministic_rng(config.rng_algorithm);
            TestRunner::new_with_rng(Config { max_shrink_iters: 0, ..config }, rng)
        } else {
            TestRunner::new(config)
        };
        let histories = (steps, prop::bool::weighted(0.7), 0..2_usize);
        let result = runner.run(&histories, |(steps, named, other)| {
            let sites = [listed.clone(), others[other].clone()];
            applied.borrow_mut().extend(compare(kinds, sites, &actions(&steps, named), by)?);
            Ok(())
        });
        failures.extend(result.err().map(|failure| (number, failure.to_string())));
    }
    for (difference, reason) in ALLOWED {
        let times = applied.borrow().iter().filter(|it| **it == difference).count();
        println!("{times} of {} histories: {difference} ({reason})", 64 * CATALOGS.len());
    }
    failures
}

#[test]
fn other_ids_and_end_dates_refuse_nobody_who_was_served() {
    assert_eq!(failures(Level::SEVEN, 0), []);
}

#[test]
fn other_ids_and_end_dates_refuse_nobody_at_level_6() {
    assert_eq!(failures(Level::SIX, 0), []);
}

#[test]
fn other_ids_and_end_dates_refuse_nobody_in_the_model() {
    assert_eq!(failures(Level::SIX, 1), []);
}

/// The first three catalogs differ in a feature bit, in borrowing and in named users.
#[test]
fn the_comparison_fails_with_the_license_order_of_level_5() {
    let failures = failures(Level::FIVE, 0);
    for catalog in 0..3 {
        assert!(failures.iter().any(|it| it.0 == catalog && it.1.contains("C8")), "{catalog}");
    }
}
