//! A randomized test in which sources appear, fill, end, fail and are restored. After each step,
//! `checks` reads the free seats and the charges from the stores and clusters, and verifies:
//!
//! - P1: no program is refused, waits or stops while a reachable source could serve it.
//! - P2: no program uses more borrowed seats than were borrowed.
//! - P3: a request for units is charged once.
//! - P5: no license of another vendor is listed, used or charged.
//! - P6: `trine why` says whether a start would succeed, and with which code it would fail.
//! - P7: a seat is lost only to a revocation.
//! - C1: if a new start of the same request succeeds, the program runs.
//! - C2: a program gets the same result through the agent as directly.
//!
//! `TRINE_SOURCE_SEEDS=100..200` runs other seeds. A failing script is shrunk.

mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use license::addendum::Addendum;
use license::model::Model;
use license::product::ProductName;
use license::terms::Terms;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use trine_client::clock::Moment;
use trine_client::{AcquireError, Client, Options, Seat};
use trine_os::marker::Marker;

use self::checks::Exemption;
use super::site::{OTHER, OURS, PRODUCT, Place, Sale, Site, TTL};

const SERVERS: usize = 2;
const STEPS: usize = 36;
const CONTACT_INTERVAL: Duration = Duration::from_secs(12);
const HOUR: Duration = Duration::from_secs(3_600);
/// Longer than a move to another source, a lease expiry or the pause between two searches.
const SETTLE: Duration = Duration::from_secs(7);
const MAINTENANCE_WINDOW: Duration = Duration::from_secs(20);
/// The tokens that a seat takes from a pool.
const PRICE: u32 = 2;

/// The configuration of one run.
#[derive(Debug, Clone, Copy)]
struct Setting {
    is_pinned: bool,
    /// Whether the last server is reached through a sign-in.
    is_signed_in: bool,
    /// The vendor on the last server. A server has the product from only one vendor.
    last_vendor: usize,
}

/// One step of a script. Indexes wrap around, so that shrinking can remove any step.
#[derive(Debug, Clone, Copy)]
enum Step {
    Sell {
        vendor: usize,
        place: Place,
        seats: u32,
        map: u32,
        is_trial: bool,
        is_pool: bool,
    },
    Revoke(usize),
    /// A license stops for longer than any lease, and then serves again.
    Suspend(usize),
    AddSeat(usize),
    GoOnline(usize),
    Emergency(usize),
    /// Disconnects the machine from this server, or connects it again.
    Toggle(usize),
    Maintenance(usize),
    Restore(usize),
    /// A restore with the default freeze, which the operator ends.
    EndFreeze(usize),
    /// A program ends without a network, and the next program sends its pending release.
    EndOffline,
    /// A program with a long lease dies behind the agent, which it has asked to release its seat.
    Die,
    /// A paused job accepts a license without the features that it has read.
    AcceptOtherFeatures(usize),
    Borrow,
    Start {
        need: Need,
        waits: bool,
        reacquires: bool,
    },
    Stop(usize),
    /// The user leaves a program idle. A second such step makes the user active permanently.
    Idle(usize),
    Consume {
        id: u128,
        via_agent: bool,
        is_cut_off: bool,
    },
}

#[derive(Debug, Clone, Copy)]
struct Need {
    count: u32,
    features: u32,
    via_agent: bool,
}

struct Job {
    need: Need,
    reacquires: bool,
    /// Reset when the job runs again.
    accepts_other_features: bool,
    /// `None` until the user first leaves it idle.
    is_idle: Option<bool>,
    state: State,
}

enum State {
    Waiting(JoinHandle<Result<Seat, AcquireError>>),
    Started(Seat),
}

struct Run {
    setting: Setting,
    site: Site,
    /// The direct client, and the one behind the agent.
    clients: [Client; 2],
    /// The options of an unpinned program behind the agent.
    agent: Options,
    jobs: Vec<Job>,
    in_emergency: BTreeSet<usize>,
    /// The servers that had a maintenance window, and so may have extended leases.
    had_window: BTreeSet<usize>,
    /// The ids that were charged for certain, and those that may have been.
    charged: BTreeSet<u128>,
    in_doubt: BTreeSet<u128>,
    exempted: BTreeMap<Exemption, u32>,
}

#[test]
fn whoever_has_paid_can_work_and_is_charged_once() {
    let seeds = std::env::var("TRINE_SOURCE_SEEDS").unwrap_or("0..4".into());
    let (first, end) = seeds.split_once("..").expect("FIRST..END");
    let failure = |seed| {
        let (setting, mut script) = choose(seed);
        let (steps_run, mut violation) = run_script(setting, &script).err()?;
        script.truncate(steps_run);
        // Print the failure first, because shrinking takes minutes.
        println!("seed {seed}: {setting:?} {script:?}: {violation}");
        for index in (0..steps_run - 1).rev() {
            let shorter = [&script[..index], &script[index + 1..]].concat();
            if let Err((_, other)) = run_script(setting, &shorter)
                && other[..2] == violation[..2]
            {
                (script, violation) = (shorter, other);
            }
        }
        let steps: String = script.iter().map(|step| format!("\n  {step:?}")).collect();
        Some(format!("seed {seed}: {setting:?}{steps}\n  {violation}"))
    };
    let failures: Vec<_> =
        (first.parse().unwrap()..end.parse().unwrap()).filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn a_seat_that_has_left_a_revoked_license_outlasts_the_suspension_of_its_next() {
    let setting = Setting { is_pinned: false, is_signed_in: false, last_vendor: OURS };
    let place = Place::Server(0);
    let sell =
        Step::Sell { vendor: OURS, place, seats: 1, map: 1, is_trial: false, is_pool: false };
    let need = Need { count: 1, features: 0, via_agent: false };
    let start = Step::Start { need, waits: false, reacquires: false };
    run_script(setting, &[sell, start, sell, Step::Revoke(0), Step::Suspend(0)]).unwrap();
}

fn choose(seed: u64) -> (Setting, Vec<Step>) {
    let rng = &mut StdRng::seed_from_u64(seed);
    // Only a pinned program can tell vendors apart.
    let (is_pinned, is_signed_in) = (seed.is_multiple_of(2), rng.random_bool(0.4));
    let last_vendor = if is_pinned && rng.random_bool(0.3) { OTHER } else { OURS };
    let setting = Setting { is_pinned, is_signed_in, last_vendor };
    let mut script = Vec::from_iter((0..STEPS).map(|index| choose_step(rng, setting, index)));
    for step in [Step::EndFreeze(rng.random_range(0..SERVERS)), Step::EndOffline] {
        script.insert(rng.random_range(2..script.len()), step);
    }
    for step in [Step::Die, Step::Die] {
        script.insert(rng.random_range(2..script.len()), step);
    }
    // Only an outage pauses a job.
    let outages = (0..script.len()).rev().filter(|at| matches!(script[*at], Step::Toggle(_)));
    for at in Vec::from_iter(outages) {
        script.insert(at + 1, Step::AcceptOtherFeatures(rng.random_range(0..60)));
    }
    for _ in 0..2 {
        script.insert(rng.random_range(8..script.len()), Step::Suspend(rng.random_range(0..60)));
    }
    (setting, script)
}

fn choose_step(rng: &mut StdRng, setting: Setting, index: usize) -> Step {
    let (any, server) = (rng.random_range(0..60), rng.random_range(0..SERVERS));
    let via_agent = rng.random_bool(0.5);
    match rng.random_range(0..if index < 2 { 4 } else { 32 }) {
        0..4 => {
            let place =
                *[Place::Local, Place::Server(server), Place::Server(server)].choose(rng).unwrap();
            let vendor = match place {
                Place::Local if setting.is_pinned && rng.random_bool(0.2) => OTHER,
                Place::Server(1) => setting.last_vendor,
                _ => OURS,
            };
            let (seats, map) = (rng.random_range(1..=2), *[1, 1, 3].choose(rng).unwrap());
            let is_pool = place != Place::Local && rng.random_bool(0.3);
            let is_trial = !is_pool && rng.random_bool(0.2);
            Step::Sell { vendor, place, seats, map, is_trial, is_pool }
        }
        4 | 5 => Step::Revoke(any),
        6 => Step::AddSeat(any),
        7 => Step::GoOnline(any),
        8 if index > STEPS / 2 => Step::Emergency(any),
        8..14 => Step::Toggle(server),
        14 => Step::Maintenance(server),
        15 => Step::Restore(server),
        16 => Step::Borrow,
        17 | 18 => Step::Idle(any),
        19 | 20 => Step::Stop(any),
        21..29 => {
            let (count, features) =
                (*[1, 1, 2].choose(rng).unwrap(), *[0, 0, 2].choose(rng).unwrap());
            let (waits, reacquires) = (rng.random_bool(0.3), rng.random_bool(0.4));
            Step::Start { need: Need { count, features, via_agent }, waits, reacquires }
        }
        _ => Step::Consume { id: any as u128 % 4, via_agent, is_cut_off: rng.random_bool(0.3) },
    }
}

/// The error has the number of steps run, and the violated property.
fn run_script(setting: Setting, script: &[Step]) -> Result<(), (usize, String)> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
        let mut run = Run::new(setting).await;
        for (steps_run, step) in (1..).zip(script) {
            run.apply(*step).await.map_err(|violation| (steps_run, violation))?;
            run.check().await.map_err(|violation| (steps_run, violation))?;
        }
        println!("exemptions: {:?}", run.exempted);
        Ok(())
    })
}

impl Run {
    async fn new(setting: Setting) -> Self {
        let mut site = Site::new(SERVERS).await;
        for server in 0..SERVERS {
            site.operator(server).apply_policy("[[idle]]\ntimeout = \"2s\"", 0).await.unwrap();
            site.back_up(server).await;
        }
        if setting.is_signed_in {
            site.sign_in(setting.last_vendor).await;
        }
        let agent = site.agent().await;
        let behind_agent = agent.clone();
        let [direct, behind_agent] = match setting.is_pinned {
            true => {
                [site.options(), behind_agent].map(|options| options.vendor_root(site.root(OURS)))
            }
            false => [site.options(), behind_agent],
        };
        let clients = [Client::connect(direct).await, Client::connect(behind_agent).await];
        let (jobs, in_emergency, had_window, charged, in_doubt, exempted) = Default::default();
        let clients = clients.map(Result::unwrap);
        Self {
            setting,
            site,
            clients,
            agent,
            jobs,
            in_emergency,
            had_window,
            charged,
            in_doubt,
            exempted,
        }
    }

    async fn apply(&mut self, step: Step) -> Result<(), String> {
        let (sales, jobs) = (self.site.sales.len().max(1), self.jobs.len().max(1));
        let local: Vec<_> = self.serving().filter(|(_, it)| it.place == Place::Local).collect();
        let local = |any: usize| local.get(any % local.len().max(1)).map(|(sale, _)| *sale);
        let mut settle = SETTLE;
        match step {
            Step::Sell { vendor, place, seats, map, is_trial, is_pool } => {
                let sold = self.site.sell(vendor, place, |terms, model| {
                    (terms.seats, terms.feature.map) = (seats, map);
                    model.emergencies = (place == Place::Local).into();
                    if is_pool {
                        let mut prices = Addendum::default();
                        prices.prices.insert(PRODUCT.into(), PRICE);
                        terms.set_addendum(&prices);
                        (terms.name, terms.seats) =
                            (ProductName::parse("pool").unwrap(), seats * PRICE);
                        return;
                    }
                    (model.units, model.trial) = (Some(2), is_trial);
                    model.usage_period_ms = is_trial.then_some(3_600_000);
                    model.borrow_max_ms = (place != Place::Local).then_some(3_600_000);
                });
                sold.await;
            }
            Step::Revoke(_) | Step::AddSeat(_) if self.site.sales.is_empty() => {}
            Step::Revoke(any) | Step::AddSeat(any) => {
                let (sale, price) = (any % sales, self.site.sales[any % sales].price());
                let updated = self.site.update(sale, |terms, _| match step {
                    Step::AddSeat(_) if !terms.is_revocation() => terms.seats += price,
                    _ => terms.revoke(),
                });
                updated.await;
                if self.site.sales[sale].is_online {
                    sleep(CONTACT_INTERVAL).await;
                }
            }
            Step::Suspend(any) => {
                // An online license changes only at its next sync.
                let is_direct = |(_, sale): &(usize, &Sale)| !sale.is_online;
                let sales: Vec<_> = self.serving().filter(is_direct).map(|it| it.0).collect();
                let Some(&sale) = sales.get(any % sales.len().max(1)) else { return Ok(()) };
                let old = self.site.sales[sale].terms.clone();
                let suspend = |terms: &mut Terms, model: &mut Model| {
                    terms.suspend();
                    *model = terms.model();
                };
                self.site.update(sale, suspend).await;
                self.settle(2 * SETTLE).await?;
                let reinstate = |terms: &mut Terms, model: &mut Model| {
                    *model = old.model();
                    *terms = Terms { serial: terms.serial, issued: terms.issued, ..old };
                };
                self.site.update(sale, reinstate).await;
            }
            Step::GoOnline(any) => {
                let Some(sale) = local(any) else { return Ok(()) };
                self.site.go_online(sale, CONTACT_INTERVAL).await;
            }
            Step::Emergency(any) => {
                let is_unused = |sale: &usize| !self.in_emergency.contains(sale);
                let Some(sale) = local(any).filter(is_unused) else { return Ok(()) };
                let license = self.site.sales[sale].terms.license.to_string();
                self.site.local.start_emergency(&license).map_err(|it| format!("P1: {it}"))?;
                self.in_emergency.insert(sale);
            }
            Step::Toggle(server) => {
                let is_up = !self.site.reaches(Place::Server(server));
                self.site.connect(server, is_up);
                if is_up && self.had_window.contains(&server) {
                    // Failed releases are retried at this interval.
                    settle += Duration::from_secs(20);
                }
            }
            Step::Maintenance(server) => {
                self.site
                    .operator(server)
                    .set_maintenance(MAINTENANCE_WINDOW.as_millis() as u64)
                    .await
                    .unwrap();
                self.had_window.insert(server);
            }
            Step::EndOffline if !self.site.reaches(Place::Server(0)) => return Ok(()),
            Step::EndOffline => self.site.end_offline(self.setting.is_pinned).await,
            Step::Die => {
                let options = self.agent.clone().release_with(Marker::unique());
                let client = Client::connect(options).await.unwrap();
                let Ok(seat) = client.acquire(PRODUCT).ttl(HOUR).send().await else {
                    return Ok(());
                };
                seat.detach();
            }
            Step::AcceptOtherFeatures(any) => {
                let Some(job) = self.jobs.get_mut(any % jobs) else { return Ok(()) };
                let State::Started(seat) = &job.state else { return Ok(()) };
                if seat.standing().is_usable() {
                    return Ok(());
                }
                seat.accept_other_features();
                job.accepts_other_features = true;
            }
            Step::Restore(server) | Step::EndFreeze(server) => {
                let freeze = matches!(step, Step::Restore(_)).then_some(TTL);
                self.site.restore(server, freeze).await;
                if freeze.is_none() {
                    sleep(TTL).await;
                    self.site.operator(server).end_freeze().await.unwrap();
                }
                settle += TTL;
                if self.had_window.contains(&server) {
                    // The backup may have long leases of programs that have ended since.
                    settle += 2 * MAINTENANCE_WINDOW;
                }
            }
            Step::Borrow => {
                let is_borrowed = self.site.borrow(PRODUCT, HOUR / 2).await;
                if !is_borrowed {
                    return Ok(());
                }
            }
            Step::Start { need, waits, reacquires } => {
                return self.start(need, waits, reacquires).await;
            }
            Step::Stop(_) | Step::Idle(_) if self.jobs.is_empty() => return Ok(()),
            Step::Stop(any) => {
                if let State::Waiting(waiter) = self.jobs.remove(any % jobs).state {
                    waiter.abort();
                }
            }
            Step::Idle(any) => {
                let job = &mut self.jobs[any % jobs];
                let State::Started(seat) = &job.state else { return Ok(()) };
                match job.is_idle.replace(job.is_idle.is_none()) {
                    None => seat.report_activity(),
                    Some(_) => seat.report_activity_at(Moment(24 * HOUR)),
                }
            }
            Step::Consume { id, via_agent, is_cut_off } => {
                self.consume(id, via_agent, is_cut_off).await?;
                settle = Duration::ZERO;
            }
        }
        if self.jobs.is_empty() {
            settle = settle.min(TTL / 3) + settle.saturating_sub(SETTLE);
        }
        self.settle(settle).await?;
        // Back up after these steps, so that a restore loses leases but no licenses or charges.
        if matches!(
            step,
            Step::Sell { .. }
                | Step::Revoke(_)
                | Step::Suspend(_)
                | Step::AddSeat(_)
                | Step::Borrow
                | Step::Consume { .. }
        ) {
            for server in 0..SERVERS {
                self.site.back_up(server).await;
            }
        }
        Ok(())
    }
}
