//! A real ledger whose clock is set in minutes since Monday, 2023-11-20, 00:00 UTC.

use std::collections::BTreeMap;
use std::ops::Range;

use common::failure::Failure;
use futures_util::FutureExt as _;
use ledger::Ledger;
use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Batch, Command, LeaseId, Outcome, RaiseLevel, Release,
    Renew, RenewIdle, Requester, Restore, RestoreFinish,
};
use ledger::level::Level;
use ledger::name::{HolderName, Name, Subject};
use ledger::time::{ClusterTime, Stamp, Ttl};
use license::product::{ProductName, WallTime};
use license::terms::Terms;
use reports::{Extent, History, Period, Query, Report};

use crate::support::{World, audit_bytes, ends, subject};

pub(crate) const HOUR: u64 = 60;
pub(crate) const DAY: u64 = 24 * HOUR;

pub(crate) fn date(minute: u64) -> WallTime {
    WallTime(1_700_438_400_000 + minute as i64 * 60_000)
}

pub(crate) fn query(minutes: Range<u64>) -> Query {
    let mut query = Query::default();
    (query.from, query.to) = (Some(date(minutes.start)), Some(date(minutes.end)));
    query
}

pub(crate) fn cad() -> ProductName {
    ProductName::parse("cad").unwrap()
}

pub(crate) fn requester(user: &str) -> Requester {
    Requester {
        user: Name::parse(user).ok(),
        machine: Name::parse("ws").ok(),
        ..Default::default()
    }
}

pub(crate) struct Site {
    pub(crate) ledger: Ledger,
    world: World,
    pages: BTreeMap<u64, Vec<u8>>,
    requests: Vec<Subject>,
    minute: u64,
    pub(crate) time: ClusterTime,
    /// Where requests come from.
    pub(crate) machine: &'static str,
    /// The feature bits that requests need.
    pub(crate) features: u32,
    /// Empty for none.
    pub(crate) project: &'static str,
    /// The minute of the last activity, for requests that report it.
    pub(crate) idle_since: BTreeMap<usize, u64>,
    pub(crate) product: ProductName,
    pub(crate) pages_read: usize,
}

impl Site {
    pub(crate) fn new(level: Level, terms: Terms) -> Self {
        let (ledger, mut world, time) = (Ledger::new(), World::new(1), ClusterTime(1));
        (1..=3).for_each(|node| world.upgrade(node, level.max(Level::SEVEN)));
        let (pages, requests, minute, pages_read) = Default::default();
        let mut site = Self {
            ledger,
            world,
            pages,
            requests,
            minute,
            time,
            machine: "ws",
            features: 0,
            project: "",
            idle_since: BTreeMap::new(),
            product: cad(),
            pages_read,
        };
        site.must(site.world.genesis());
        site.down_until(0);
        site.raise(level);
        site.license(terms);
        site
    }

    /// Returns a site whose ledger is empty, for a history that brings its own cluster.
    pub(crate) fn unformed() -> Self {
        let formed = Self::new(Level::LOWEST, crate::seats(1));
        Self { ledger: Ledger::new(), pages: BTreeMap::new(), ..formed }
    }

    pub(crate) fn raise(&mut self, level: Level) {
        self.must(Command::RaiseLevel(RaiseLevel { level, by: subject("ops") }));
    }

    pub(crate) fn license(&mut self, terms: Terms) {
        let issued = self.world.issue(terms);
        let [one, other] = [1, 2].map(|node| self.world.attest(&issued, node));
        let sign = Command::SignTerm(self.world.sign(&issued, 1));
        [World::install(&issued), one, other, sign].into_iter().for_each(|it| self.must(it));
    }

    pub(crate) fn audit(&self) {
        let pages = Vec::from_iter(self.pages.values().map(Vec::as_slice));
        audit_bytes(ends(&self.ledger), &pages).unwrap();
    }

    pub(crate) fn apply(&mut self, commands: Vec<Command>) -> Option<Outcome> {
        let batch = Batch { stamp: Stamp { time: self.time, term: 1, withheld: false }, commands };
        let mut applied = self.ledger.apply(self.ledger.applied() + 1, 1, &batch);
        self.pages.extend(applied.pages.into_iter().map(|page| (page.number, page.bytes)));
        self.pages = self.pages.split_off(&self.ledger.history().kept);
        applied.replies.pop().map(|reply| reply.outcome)
    }

    #[track_caller]
    pub(crate) fn must(&mut self, command: Command) {
        let outcome = self.apply(vec![command]);
        assert!(!matches!(outcome, Some(Outcome::Refused(_))), "{outcome:?}");
    }

    /// Runs until `minute`, renewing every lease.
    pub(crate) fn at(&mut self, minute: u64) -> &mut Self {
        while self.minute < minute {
            let step = (minute - self.minute).min(13 * HOUR);
            self.time = self.time.plus_millis(step * 60_000);
            self.down_until(self.minute + step);
            let live = (0..self.requests.len()).filter_map(|id| self.held(id));
            let renew = |Release { lease, subject, token }| {
                let renew = Renew { lease, subject, token, hold_ended: false };
                match self.idle_since.get(&(renew.lease.0 as usize - 1)) {
                    Some(since) if *since < self.minute => Command::RenewIdle(RenewIdle {
                        renew,
                        idle_ms: (self.minute - since) * 60_000,
                    }),
                    _ => Command::Renew(renew),
                }
            };
            self.apply(live.map(renew).collect());
        }
        self
    }

    /// Moves the date, but not cluster time.
    pub(crate) fn down_until(&mut self, minute: u64) {
        self.minute = minute;
        let beats = [1, 2, 3].map(|node| self.world.beat(node, date(minute), (0, [0; 32])));
        self.apply(beats.into());
    }

    /// Asks for seats, and returns the number of the request.
    pub(crate) fn ask(&mut self, user: &str, count: u32) -> usize {
        self.request(user, count, None)
    }

    pub(crate) fn request(&mut self, user: &str, count: u32, wait_ms: Option<u64>) -> usize {
        self.requests.push(subject(user));
        let acquire = Acquire {
            lease: LeaseId(self.requests.len() as u128),
            subject: subject(user),
            product: self.product.clone(),
            holder: HolderName::parse("").unwrap(),
            version: None,
            ttl: Ttl::from_millis(Ttl::MILLIS_MAX).unwrap(),
            not_after: self.time.plus_millis(30_000),
            wait_until: wait_ms.map(|millis| self.time.plus_millis(millis)),
        };
        let requester = Requester { machine: Name::parse(self.machine).ok(), ..requester(user) };
        let mut options = vec![AcquireOption::Requester(requester), AcquireOption::Count(count)];
        options.extend(Name::parse(self.project).map(AcquireOption::Project));
        options.extend((self.features != 0).then(|| AcquireOption::Features(vec![self.features])));
        self.apply(vec![match self.ledger.level() {
            Level::LOWEST => Command::Acquire(acquire),
            _ => Command::AcquireWith(AcquireWith { acquire, options }),
        }]);
        self.requests.len() - 1
    }

    fn held(&self, request: usize) -> Option<Release> {
        let (lease, subject) = (LeaseId(request as u128 + 1), self.requests[request].clone());
        let (grant, _) = self.ledger.grant(lease).filter(|_| self.ledger.has_seat(lease))?;
        Some(Release { lease, subject, token: grant.token })
    }

    #[track_caller]
    pub(crate) fn release(&mut self, request: usize) {
        self.must(Command::Release(self.held(request).expect("the lease is live")));
    }

    /// Takes a backup now, and restores it at `minute`.
    pub(crate) fn restore_at(&mut self, minute: u64) {
        let backup = std::mem::take(&mut self.ledger).snapshot();
        let seconds_since_2020 = date(minute).0 as u64 / 1_000 - 1_577_836_800;
        let plan = self.world.plan(&backup, seconds_since_2020, 0);
        let finish = Restore::Finish(RestoreFinish { backup: plan.backup });
        for step in [Restore::Begin(plan), Restore::Part(self.world.part(&backup, 0)), finish] {
            self.must(Command::Restore(step));
        }
        self.world.epoch.0 = self.ledger.epoch();
        self.down_until(minute);
    }

    /// Users whose names begin with `a` are in the group `alpha`.
    pub(crate) fn report(&mut self, query: &Query) -> Report {
        let groups = |subject: &Subject, _: &Requester| {
            Vec::from_iter(subject.as_str().starts_with('a').then_some("alpha"))
        };
        self.pages_read = 0;
        reports::report(self, query, &groups).now_or_never().unwrap().unwrap()
    }
}

impl History for Site {
    async fn extent(&mut self, period: Period, leases: bool) -> Result<Extent, Failure> {
        Ok(Extent::of(&self.ledger, period, leases))
    }

    async fn pages(&mut self, range: Range<u64>) -> Result<Vec<Vec<u8>>, Failure> {
        self.pages_read += range.clone().take(2).count();
        Ok(range.take(2).map(|number| self.pages[&number].clone()).collect())
    }
}
