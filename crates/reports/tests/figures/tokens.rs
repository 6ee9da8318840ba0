//! C4: seats, tokens that are worth those seats, and a mix of both give the same answers and figures.
//! Only the unit and the license that pays may differ. `TRINE_TOKEN_SEEDS=A..B` plays other seeds.

use std::collections::BTreeSet;

use chacha20::ChaCha20Rng;
use chacha20::rand_core::{Rng as _, SeedableRng as _};
use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Command, ExtendBorrow, Item, LeaseId, Outcome, Renew,
    RenewIdle, Requester, Revoke, Unlock,
};
use ledger::level::Level;
use ledger::name::{HolderName, Name};
use ledger::policy::{Effect, Members, Per, Policy, Rule};
use ledger::time::Ttl;
use ledger::view::Filter;
use license::model::{Model, NamedUsers, Station};
use license::product::{ProductName, Version};
use license::terms::{Counting, Terms};
use reports::{Consumer, Query, Report, Totals};

use crate::site::{HOUR, Site, cad, date};
use crate::support::{digest_of, subject, terms};
use crate::{rows, with_model};

const KEY: [u8; 32] = [7; 32];
const USERS: [&str; 4] = ["ann", "amy", "bob", "eve"];

struct Dice(ChaCha20Rng);

impl Dice {
    fn below(&mut self, bound: u32) -> u32 {
        self.0.next_u32() % bound
    }

    fn one_in(&mut self, times: u32) -> bool {
        self.below(times) == 0
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u32) as usize].clone()
    }
}

fn name(text: &str) -> ProductName {
    ProductName::parse(text).unwrap()
}

fn priced(mut terms: Terms, prices: &[(&str, u32)]) -> Terms {
    let mut addendum = terms.addendum();
    addendum.prices = prices.iter().map(|it| (it.0.to_owned(), it.1)).collect();
    terms.set_addendum(&addendum);
    terms
}

/// What all sites have bought of `cad`.
#[derive(Debug, Clone, Copy)]
struct Sale {
    seats: u32,
    price: u32,
    /// In the mix: the seats of the product's own license.
    own: u32,
    /// The tokens that are on a second license.
    apart: u32,
    counting: Counting,
    model: Model,
    has_version: bool,
    count_max: u32,
}

impl Sale {
    fn new(dice: &mut Dice) -> Self {
        let (seats, price) = (3 + dice.below(5), dice.pick(&[1, 2, 7, 10]));
        let counting = dice.pick(&[
            Counting::PerInstance,
            Counting::PerInstance,
            Counting::PerStation,
            Counting::ExclusivePerStation,
        ]);
        let mut model = Model::default();
        model.overdraft = dice.pick(&[0, 0, 2]);
        model.borrow_max_ms = Some(30_000);
        model.station = dice.pick(&[Some(Station::User), Some(Station::Machine)]);
        model.station.take_if(|_| counting == Counting::PerInstance);
        model.named_users = dice.one_in(8).then_some(NamedUsers { users: 3, devices: 2 });
        let mut sale = Self {
            seats,
            price,
            own: 1 + dice.below(seats - 1),
            apart: 0,
            counting,
            model,
            has_version: dice.one_in(4),
            count_max: dice.pick(&[1, 3, 5]),
        };
        if counting == Counting::PerInstance && sale.fits_two_licenses() && dice.one_in(2) {
            sale.apart = dice.below(price);
        }
        sale
    }

    /// Named users, and a station's shared seats, belong to one license. So two licenses of seats differ
    /// from one there too.
    fn fits_two_licenses(&self) -> bool {
        self.model.named_users.is_none()
            && (self.counting != Counting::PerStation || self.count_max == 1)
    }

    fn license(&self, product: &str, tmr: u32, serial: u64, seats: u32, overdraft: u32) -> Terms {
        let mut terms = terms(product, product.len() as u32, tmr, serial, seats);
        terms.counting = self.counting;
        terms.version_max = self.has_version.then_some(Version { major: 3, minor: 0 });
        let mut model = self.model;
        model.overdraft = overdraft;
        terms.set_model(&model);
        if product == "cad" { terms } else { priced(terms, &[("cad", self.price)]) }
    }

    /// The licenses of the site with seats, of the one with tokens, and of the mix.
    fn licenses(&self, serial: u64) -> [Vec<Terms>; 3] {
        let Self { seats, price, own, apart, .. } = *self;
        let overdraft = self.model.overdraft;
        let pool = |seats: u32, overdraft: u32| {
            let first = self.license("tokens", 1, serial, seats * price - apart, overdraft * price);
            let second = (apart > 0).then(|| self.license("tokens", 2, serial, apart, 0));
            Vec::from_iter([first].into_iter().chain(second))
        };
        let own_license = self.license("cad", 1, serial, own, overdraft / 2);
        [
            vec![self.license("cad", 1, serial, seats, overdraft)],
            pool(seats, overdraft),
            [vec![own_license], pool(seats - own, overdraft / 2)].concat(),
        ]
    }
}

fn policy(dice: &mut Dice) -> Policy {
    let rule = |line| {
        let seats = 1 + dice.below(3);
        let effect = dice.pick(&[
            Effect::Allow,
            Effect::Deny,
            Effect::Reserve(seats),
            Effect::Reserve(1),
            Effect::Maximum(seats, Per::User),
            Effect::Maximum(seats, Per::Machine),
            Effect::Maximum(seats + 1, Per::Rule),
            Effect::Priority(seats as i32),
            Effect::AllowBorrow,
            Effect::DenyBorrow,
            Effect::MaximumBorrow(8_000),
            Effect::Require { user: true, machine: false },
            Effect::Idle { timeout_ms: 2_000, if_waiting: true },
            Effect::Idle { timeout_ms: 4_000, if_waiting: false },
            Effect::MaximumTtl(4_000),
            Effect::MinimumTtl(20_000),
            Effect::ShowHolders,
            Effect::Unborrowable(seats),
            Effect::RequireProject,
        ]);
        let mut users = vec![dice.pick(&USERS).to_owned(), dice.pick(&USERS).to_owned()];
        let everyone =
            matches!(effect, Effect::Idle { .. } | Effect::Maximum(..)) && dice.one_in(2);
        users.retain(|_| !everyone);
        let is_for_all =
            !matches!(effect, Effect::Reserve(_) | Effect::Unborrowable(_)) && dice.one_in(3);
        Rule {
            products: if is_for_all { Vec::new() } else { vec![cad()] },
            everyone,
            members: Members { users, ..Members::default() },
            ..Rule::new(line, effect)
        }
    };
    Policy { rules: (1..=5).map(rule).collect(), ..Policy::default() }
}

fn request(dice: &mut Dice, site: &Site, id: u128, count_max: u32) -> AcquireWith {
    let (first, other) = dice.pick(&[("cad", "base"), ("cad", "base"), ("base", "cad")]);
    let version = dice.pick(&[None, None, None, Some(Version { major: 4, minor: 0 })]);
    let acquire = Acquire {
        lease: LeaseId(id),
        subject: subject("app"),
        product: name(first),
        holder: HolderName::parse("").unwrap(),
        version,
        ttl: Ttl::from_millis(dice.pick(&[5_000, 15_000])).unwrap(),
        not_after: site.time.plus_millis(30_000),
        wait_until: dice.one_in(2).then(|| site.time.plus_millis(dice.pick(&[4_000, 20_000]))),
    };
    let requester = Requester {
        user: Name::parse(dice.pick(&USERS)).ok(),
        machine: Name::parse(dice.pick(&["ws-1", "ws-2", "ws-3"])).ok(),
        user_authenticated: dice.one_in(2),
        ..Requester::default()
    };
    let (lock, count) = (digest_of(&KEY), 1 + dice.below(count_max));
    let item = |release_lock| {
        let (lease, product) = (LeaseId(1_000 + id), name(other));
        vec![Item { lease, product, count: 1, version: None, release_lock }]
    };
    let kind = dice.below(8);
    let options = [
        Some(AcquireOption::ReleaseLock(lock)),
        Some(AcquireOption::Requester(requester)),
        Some(AcquireOption::Count(count)),
        (kind == 0).then(|| AcquireOption::More(item(Some(lock)))),
        (kind == 1).then(|| AcquireOption::Borrow(dice.pick(&[6_000, 25_000]))),
        Name::parse(dice.pick(&["", "apollo", "gemini"])).ok().map(AcquireOption::Project),
        (kind == 2).then(|| AcquireOption::Alternatives(item(None))),
    ];
    AcquireWith { acquire, options: options.into_iter().flatten().collect() }
}

/// A command about one of the latest leases or waiters.
fn follow_up(dice: &mut Dice, site: &Site, last: u128) -> Command {
    let is_known = |id: &LeaseId| site.ledger.has_seat(*id) || site.ledger.is_waiting(*id);
    let ids = (1..=last).flat_map(|id| [LeaseId(id), LeaseId(1_000 + id)]).filter(is_known);
    let (lease, subject) = (dice.pick(&Vec::from_iter(ids.chain([LeaseId(1)]))), subject("app"));
    let Some(token) = site.ledger.grant(lease).map(|(grant, _)| grant.token) else {
        return Command::Unlock(Unlock { lease, subject, token: None, key: KEY });
    };
    let renew = Renew { lease, subject: subject.clone(), token, hold_ended: false };
    match dice.below(10) {
        0..4 => Command::Unlock(Unlock { lease, subject, token: Some(token), key: KEY }),
        4 => Command::Revoke(Revoke { seat: token, by: subject }),
        5 => Command::ExtendBorrow(ExtendBorrow { renew, period_ms: 20_000 }),
        6 => Command::RenewLonger(RenewIdle { renew, idle_ms: 0 }),
        _ => Command::RenewIdle(RenewIdle { renew, idle_ms: dice.pick(&[0, 3_000, 9_000]) }),
    }
}

/// What the caller is told. A refusal by a license's terms names that license.
fn told(outcome: Option<Outcome>) -> String {
    match outcome {
        Some(Outcome::Granted(it, standing)) => {
            format!("{:?}", (it.token, it.product, it.deadline, it.feature, standing))
        }
        Some(Outcome::Refused(why)) if why.to_string().contains("license ") => {
            format!("{:?}", why.reason())
        }
        other => format!("{other:?}"),
    }
}

/// Everything that the product list, the holder list, `lmstat`, the metrics and the console read.
fn views(site: &Site, last: u128) -> Vec<String> {
    let (ledger, mut lines) = (&site.ledger, Vec::new());
    for product in [cad(), name("base")] {
        let it = ledger.product_named(&product).unwrap();
        let seats =
            (it.total, it.used, it.free, it.overdraft, it.reserved, it.borrowed, it.waiting);
        lines.push(format!(
            "{product} {seats:?} {:?}",
            (it.service, it.version_max, it.display_name)
        ));
        lines.push(format!("{:?} {:?}", ledger.occupancy(&product), ledger.lease_count(&product)));
        let reservations = ledger.policy().reservations(&product).iter();
        lines.extend(reservations.map(|it| ledger.reserved_in_use(&product, it.rule).to_string()));
    }
    for product in [None, Some(cad())] {
        let filter = Filter { product, ..Filter::default() };
        lines.extend(ledger.holders(&filter).items.into_iter().map(|it| {
            let seat = (it.seat.token, it.seat.product, it.seat.deadline, it.seat.revoked_by);
            let rest = (it.count, it.flags, it.project, it.idle_since, it.reclaiming, it.station);
            format!("{seat:?} {:?} {rest:?}", it.requester.user)
        }));
        lines.extend(ledger.queue(&filter).items.iter().map(|it| format!("{it:?}")));
    }
    let details = (1..=last).filter_map(|id| ledger.lease_details(LeaseId(id)));
    lines
        .extend(details.map(|it| format!("{:?}", (it.count, it.display_name, it.idle_timeout_ms))));
    lines
}

fn figures(report: &Report) -> Vec<String> {
    let Report { users, groups, projects, machines, months, .. } = report;
    let products = report.products.iter().filter(|it| !it.in_tokens).cloned().map(|mut it| {
        it.pools.clear();
        format!("{it:?}")
    });
    let consumers = [users, groups, projects, machines, months].map(|rows| {
        let row = |it: &Consumer| {
            let mut it = it.clone();
            for hours in [&mut it.seat_hours, &mut it.idle_hours] {
                *hours = (*hours * 3_600_000_000.0).round();
            }
            format!("{it:?}")
        };
        let mut rows = Vec::from_iter(rows.iter().filter(|it| it.product != "tokens").map(row));
        rows.sort();
        rows
    });
    products.chain(consumers.concat()).collect()
}

/// The figures that do not depend on the unit, so a pool must have those of its only product.
fn denials(report: &Report, product: &str) -> Vec<String> {
    let it = report.products.iter().find(|it| it.product == product).unwrap();
    let counts = (it.true_denials, it.denied, it.served_later, it.served_by_another, it.gave_up);
    let users = report.users.iter().filter(|it| it.product == product && it.true_denials > 0);
    let users = BTreeSet::from_iter(users.map(|it| (&it.name, it.true_denials)));
    vec![format!("{counts:?} {:?}", it.denial_reasons), format!("{users:?}")]
}

#[track_caller]
fn assert_same(seen: &[Vec<String>], log: &[String]) {
    for (other, kind) in seen[1..].iter().zip(["tokens", "a mix"]) {
        let lines = 0..seen[0].len().max(other.len());
        if let Some(line) = lines.into_iter().find(|at| seen[0].get(*at) != other.get(*at)) {
            let (log, seats, other) = (log.join("\n"), seen[0].get(line), other.get(line));
            panic!("{log}\nwith seats: {seats:?}\nwith {kind}: {other:?}");
        }
    }
}

fn play(seed: u64, level: Level) {
    let dice = &mut Dice(ChaCha20Rng::seed_from_u64(seed));
    let mut sale = Sale::new(dice);
    let base = with_model(terms("base", 4, 1, 1, 3), |it| it.borrow_max_ms = Some(30_000));
    // From level 7 each license has its own overdraft, so two differ from one, also for seats.
    let has_mix = sale.fits_two_licenses() && (level < Level::SEVEN || sale.model.overdraft == 0);
    if !has_mix {
        sale.apart = 0;
    }
    let kinds = 0..2 + usize::from(has_mix);
    let mut sites = Vec::from_iter(kinds.map(|_| Site::new(level, base.clone())));
    let (mut log, mut last) = (vec![format!("seed {seed}, {level:?}: {sale:?}")], 0);
    for step in 1..=200 {
        let commands =
            match dice.below(20) {
                _ if step % 90 == 1 => {
                    sale.seats += dice.below(2);
                    for (site, licenses) in sites.iter_mut().zip(sale.licenses(step)) {
                        licenses.into_iter().for_each(|terms| site.license(terms));
                    }
                    Vec::new()
                }
                _ if step % 40 == 2 => {
                    let (policy, stored) = (policy(dice), sites[0].ledger.stored_policy());
                    policy.validate().unwrap();
                    log.extend(policy.rules.iter().map(|it| {
                        format!("{:?} {:?} {:?}", it.effect, it.products, it.members.users)
                    }));
                    policy.commands(
                        &Default::default(),
                        stored.map_or(0, |it| it.revision),
                        &subject("ops"),
                    )
                }
                0..8 => {
                    last += 1;
                    vec![Command::AcquireWith(request(dice, &sites[0], last, sale.count_max))]
                }
                8..16 => vec![follow_up(dice, &sites[0], last)],
                _ => {
                    let millis = dice.pick(&[300, 1_000, 2_500]);
                    for site in &mut sites {
                        site.time = site.time.plus_millis(millis);
                        site.down_until(0);
                    }
                    Vec::new()
                }
            };
        let seen = sites.iter_mut().map(|site| {
            let answer = told(site.apply(commands.clone()));
            assert_eq!(site.ledger.check(), Ok(()), "seed {seed}, step {step}");
            [vec![answer], views(site, last)].concat()
        });
        let seen = Vec::from_iter(seen);
        log.push(format!("{step} at {:?}: {:?} -> {}", sites[0].time, commands.last(), seen[0][0]));
        assert_same(&seen, &log);
    }
    let reports = sites.iter_mut().map(|site| figures(&site.report(&Query::default())));
    assert_same(&Vec::from_iter(reports), &log);
    let denied = sites.iter_mut().zip(["cad", "tokens", "tokens"]).map(|(site, product)| {
        let query =
            Query { product: seed.is_multiple_of(2).then(|| name(product)), ..Query::default() };
        denials(&site.report(&query), product)
    });
    assert_same(&Vec::from_iter(denied), &log);
    for site in &sites {
        site.audit();
        assert_eq!(ledger::Ledger::restore(&site.ledger.snapshot()).as_ref(), Ok(&site.ledger));
    }
}

#[test]
fn tokens_give_the_same_answers_and_figures_as_seats() {
    let seeds = std::env::var("TRINE_TOKEN_SEEDS").unwrap_or("0..16".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        play(seed, Level::FIVE);
        play(seed, Level::SIX);
        play(seed, Level::SEVEN);
    }
}

fn pool(tokens: u32) -> Terms {
    priced(terms("tokens", 9, 1, 1, tokens), &[("cad", 10), ("solver", 25)])
}

fn of<'a>(product: &str, consumers: &'a [Consumer]) -> Vec<(&'a str, f64)> {
    let own = consumers.iter().filter(|it| it.product == product);
    own.map(|it| (it.name.as_str(), (it.seat_hours * 1e6).round() / 1e6)).collect()
}

#[test]
fn a_denial_counts_for_its_product_and_its_pool_and_shows_the_tokens_that_were_missing() {
    let site = &mut Site::new(Level::FIVE, pool(20));
    site.product = name("solver");
    site.license(Terms { serial: license::product::LicenseSerial(2), ..pool(40) });
    site.ask("bob", 1);
    site.ask("ann", 1);
    site.product = cad();
    site.ask("ann", 1);
    let report = site.at(HOUR).report(&Query::default());
    let products = report.products.iter();
    let figures =
        products.map(|it| (&*it.product, it.true_denials, it.served_later, it.peak_demand));
    assert_eq!(
        Vec::from_iter(figures),
        [("cad", 0, 0, 1), ("solver", 1, 0, 2), ("tokens", 1, 0, 60)]
    );
    assert_eq!(report.products[1].pools, ["tokens"]);
    let denied = report.tokens.iter().map(|it| (&*it.name, it.true_denials));
    assert_eq!(Vec::from_iter(denied), [("solver", 1), ("cad", 0)]);

    let query = Query { product: Some(name("tokens")), ..Query::default() };
    assert_eq!(site.report(&query).products, report.products[2..]);
}

#[test]
fn the_projects_of_a_pool_that_counts_users_add_up_to_the_pool() {
    let terms = with_model(pool(100), |model| model.station = Some(Station::User));
    let site = &mut Site::new(Level::FIVE, Terms { counting: Counting::PerStation, ..terms });
    site.project = "apollo";
    site.ask("ann", 1);
    (site.project, site.product) = ("gemini", name("solver"));
    let solver = site.ask("ann", 1);
    site.at(7 * HOUR).release(solver);
    let report = site.at(8 * HOUR).report(&Query::default());
    assert_eq!(report.products[2].seat_hours, 185.0);
    assert_eq!(of("tokens", &report.projects), [("gemini", 125.0), ("apollo", 60.0)]);
    assert_eq!(rows(&report.tokens), [("solver", 25, 125.0), ("cad", 10, 60.0)]);
}

#[test]
fn the_vendor_sees_each_seat_once_under_the_license_that_paid() {
    let site = &mut Site::new(Level::FIVE, pool(100));
    site.license(terms("cad", 1, 1, 1, 2));
    site.ask("ann", 5);
    site.at(2 * HOUR).ask("bob", 1);
    let totals = Totals::compute(site, date(0), date(HOUR));
    let totals = futures_util::FutureExt::now_or_never(totals).unwrap().unwrap();
    let peak = |product| match totals.statement(&name(product)).body {
        license::report::Body::Usage(usage) => {
            (usage.granted, usage.peak_seats, usage.seat_ms / 3_600_000)
        }
        other => panic!("{other:?}"),
    };
    assert_eq!([peak("cad"), peak("tokens")], [(1, 2, 2), (0, 30, 30)]);

    // The grant is in a segment that this report does not read.
    let mut query = crate::site::query(70 * HOUR..72 * HOUR);
    query.product = Some(cad());
    let report = site.at(80 * HOUR).report(&query);
    assert_eq!(report.products[0].capacity, Some(12));
    assert_eq!(rows(&report.users), [("ann", 5, 10.0), ("bob", 1, 2.0)]);
}
