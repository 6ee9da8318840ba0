//! Checks the properties in `model.rs` against the stores, the clusters and new program starts.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use trine_client::{Acquire, CallError, LeaseId, Seat, Standing};

use super::{HOUR, Job, Need, Run, SERVERS, SETTLE, State};
use crate::sources::site::{OTHER, OURS, PRODUCT, Place, Sale, TTL, request};

/// The allowed exceptions. Each covers one assertion for one program. A run prints their counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exemption {
    /// A server keeps its free seats for an earlier request that needs more of them.
    EarlierWaiter,
    /// The site policy has reclaimed the idle seat, and the user is still away.
    Idle,
}

/// A set of free seats that could serve a request.
#[derive(Debug)]
struct Offer {
    place: Place,
    map: u32,
    is_trial: bool,
}

fn require(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

impl Job {
    fn seat(&self) -> Option<&Seat> {
        match &self.state {
            State::Started(seat) => Some(seat),
            State::Waiting(_) => None,
        }
    }

    fn has_outlived_its_license(&self) -> bool {
        matches!(
            self.seat().map(Seat::standing),
            Some(Standing::Overdue { why: Some(why), .. }) if why.reason == trine_client::Reason::LicenseGone
        )
    }

    fn is_lost(&self) -> bool {
        matches!(self.seat().map(Seat::standing), Some(Standing::Lost(_)))
    }

    fn runs(&self) -> bool {
        self.seat().is_some_and(|seat| seat.standing().is_usable())
    }
}

impl Run {
    fn request(&self, need: Need) -> Acquire {
        let client = &self.clients[usize::from(need.via_agent)];
        request(client).count(need.count).features(need.features)
    }

    /// Starts and ends a program. The error begins with the code of the refusal.
    async fn try_start(&self, need: Need) -> Result<(), String> {
        let seat = self.request(need).send().await;
        let result = seat.map(drop).map_err(|error| format!("{}: {error}", error.code()));
        sleep(TTL / 10).await;
        result
    }

    pub(super) async fn start(
        &mut self,
        need: Need,
        waits: bool,
        reacquires: bool,
    ) -> Result<(), String> {
        let direct = self.try_start(Need { via_agent: false, ..need }).await;
        let relayed = self.try_start(Need { via_agent: true, ..need }).await;
        let code = |it: &Result<(), String>| {
            it.clone().map_err(|it| it.split(':').next().map(String::from))
        };
        require(
            code(&direct) == code(&relayed),
            &format!("C2: {direct:?} directly, but {relayed:?}"),
        )?;

        let checked = self.request(need).and_all([]).check().await.unwrap();
        let is_offered = checked.answers.iter().any(|(_, answer)| answer.reason.is_empty());
        let explained = checked.result.clone().map_err(|error| error.code().to_owned());
        require(
            is_offered == direct.is_ok() && code(&explained) == code(&direct),
            &format!("P6: a start is {direct:?}, but its explanation is {checked:?}"),
        )?;

        let offers = self.offers(need).await;
        let request = self.request(need);
        let request = if reacquires { request.reacquire() } else { request };
        let state = match direct {
            Err(error) if !offers.is_empty() => {
                return Err(format!("P1: {error}, beside {offers:?}"));
            }
            Err(_) if waits => State::Waiting(tokio::spawn(request.wait(HOUR).send())),
            Err(_) => return Ok(()),
            Ok(()) => {
                let seat = request
                    .send()
                    .await
                    .map_err(|error| format!("P1: at the third start: {error}"))?;
                let map = seat.grant().feature_map;
                require(map & need.features == need.features, "P1: a needed feature is missing")?;
                let mut bought = offers.iter().filter(|offer| !offer.is_trial).peekable();
                let is_needless = seat.details().trial && bought.peek().is_some();
                require(!is_needless, "P1: a trial, although a bought seat is free")?;
                let is_better = |offer: &Offer| offer.place == Place::Local && offer.map > map;
                require(!bought.any(is_better), "P1: fewer features than were bought")?;
                State::Started(seat)
            }
        };
        // Wait until the client has released any seats that it took but does not need.
        sleep(if matches!(state, State::Waiting(_)) { TTL } else { TTL / 10 }).await;
        self.jobs.push(Job {
            need,
            reacquires,
            accepts_other_features: false,
            is_idle: None,
            state,
        });
        Ok(())
    }

    /// Consumes one unit. With `is_cut_off`, the servers become unreachable during the request.
    pub(super) async fn consume(
        &mut self,
        id: u128,
        via_agent: bool,
        is_cut_off: bool,
    ) -> Result<(), String> {
        // The agent is another identity, with ids of its own.
        let (id, client) = (2 * id + u128::from(via_agent), &self.clients[usize::from(via_agent)]);
        let used = self.site.used().await;
        let has_units = self.serving().any(|(index, sale)| !sale.is_pool() && used[index].1 < 2);
        let up: Vec<_> = (0..SERVERS).filter(|it| self.site.reaches(Place::Server(*it))).collect();
        let connect = |is_up| up.iter().for_each(|server| self.site.connect(*server, is_up));
        let is_cut_off = is_cut_off && self.jobs.is_empty();
        let cut = async {
            if is_cut_off {
                sleep(Duration::from_millis(1)).await;
                connect(false);
            }
        };
        let (sent, ()) = tokio::join!(client.consume(PRODUCT, 1).id(LeaseId(id)).send(), cut);
        connect(true);
        let is_new = !self.charged.contains(&id) && !self.in_doubt.contains(&id);
        match sent {
            Ok(_) => _ = self.charged.insert(id),
            Err(CallError::Unknown(_)) => _ = self.in_doubt.insert(id),
            Err(error) if is_new && has_units && !is_cut_off => return Err(format!("P1: {error}")),
            Err(_) => {}
        }
        Ok(())
    }

    /// Returns our vendor's licenses that are in force and reachable.
    pub(super) fn serving(&self) -> impl Iterator<Item = (usize, &Sale)> + Clone {
        self.site.sales.iter().enumerate().filter(|(_, sale)| {
            sale.vendor == OURS && !sale.terms.is_revocation() && self.site.reaches(sale.place)
        })
    }

    async fn offers(&mut self, need: Need) -> Vec<Offer> {
        let used = self.site.used().await;
        let mut offers = Vec::new();
        for (_, first @ Sale { place, terms, .. }) in self.serving() {
            let (map, is_trial) = (terms.feature.map, terms.model().trial);
            let is_in_same_pool =
                |sale: &Sale| (sale.place, sale.is_pool()) == (*place, first.is_pool());
            let joins = |sale: &Sale| {
                is_in_same_pool(sale)
                    && sale.terms.feature.map == map
                    && (is_trial || !sale.terms.model().trial)
            };
            let free = |(index, sale): (usize, &Sale)| {
                let is_unlimited = self.in_emergency.contains(&index);
                u64::from(if is_unlimited { u32::MAX } else { sale.terms.seats })
                    .saturating_sub(used[index].0)
            };
            let free: u64 = self.serving().filter(|(_, sale)| joins(sale)).map(free).sum();
            // In a cluster, leases of a revoked license count against the others.
            let sales = self.site.sales.iter().zip(&used);
            let left_over =
                sales.filter(|(sale, _)| is_in_same_pool(sale) && sale.terms.is_revocation());
            let left_over: u64 = left_over.map(|(_, used)| used.0).sum();
            let needed = u64::from(need.count * first.price()) + left_over;
            if free >= needed && map & need.features == need.features {
                offers.push(Offer { place: *place, map, is_trial });
            }
        }
        let mut open = Vec::new();
        for offer in offers {
            match offer.place {
                Place::Server(server) if self.site.has_waiter_for_several(server).await => {
                    *self.exempted.entry(Exemption::EarlierWaiter).or_default() += 1;
                }
                _ => open.push(offer),
            }
        }
        open
    }

    /// Waits for `span`. If an idle program's seat is about to be reclaimed, lost seats are checked
    /// at once. A loss is final, so a seat that is freed later must not make it look wrong.
    pub(super) async fn settle(&mut self, span: Duration) -> Result<(), String> {
        let end = Instant::now() + span;
        while Instant::now() < end {
            sleep_until(end.min(Instant::now() + TTL / 30)).await;
            let will_free_a_seat = |job: &Job| job.is_idle == Some(true) && job.runs();
            if self.jobs.iter().any(will_free_a_seat) && self.jobs.iter().any(Job::is_lost) {
                self.check_jobs(Job::is_lost).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn check(&mut self) -> Result<(), String> {
        // A program stops when a tenth of its lease's duration is left. If a maintenance window has
        // extended the lease, that can be several steps after its license ended.
        if !self.had_window.is_empty() && self.jobs.iter().any(Job::has_outlived_its_license) {
            sleep(TTL).await;
        }
        while self.check_jobs(|_| true).await? {
            sleep(SETTLE).await;
        }
        self.check_listings().await?;
        self.check_counts().await
    }

    /// Checks the programs that `is_due` selects, and ends those that have failed or lost their
    /// seats. Returns whether it ended any.
    async fn check_jobs(&mut self, is_due: fn(&Job) -> bool) -> Result<bool, String> {
        let mut ended = Vec::new();
        for mut job in std::mem::take(&mut self.jobs) {
            if !is_due(&job) {
                self.jobs.push(job);
                continue;
            }
            let mut need = job.need;
            let (state, has_ended) = match &mut job.state {
                State::Waiting(waiter) if !waiter.is_finished() => ("waiting".to_owned(), false),
                State::Waiting(waiter) => match waiter.await.unwrap() {
                    Ok(seat) => {
                        self.jobs.push(Job { state: State::Started(seat), ..job });
                        continue;
                    }
                    Err(error) => (error.to_string(), true),
                },
                State::Started(seat) => {
                    let (map, standing) = (seat.current_grant().feature_map, seat.standing());
                    if let Some(proof) = seat.proof() {
                        require(map == proof.terms().feature.map, "P1: stale features")?;
                    }
                    if let Standing::Lost(loss) = &standing {
                        let is_revocation = loss.to_string().contains("LICENSE_REVOKED");
                        require(is_revocation, &format!("P7: {need:?} is lost: {loss}"))?;
                    }
                    // A program that has not asked to reacquire does not read its features again.
                    job.accepts_other_features &= !standing.is_usable();
                    if !job.reacquires && !job.accepts_other_features {
                        need.features = map;
                    }
                    (format!("{standing:?}"), matches!(standing, Standing::Lost(_)))
                }
            };
            if !job.runs() && job.is_idle == Some(true) {
                *self.exempted.entry(Exemption::Idle).or_default() += 1;
            } else if !job.runs() {
                let offers = self.offers(need).await;
                require(offers.is_empty(), &format!("P1: {need:?} is {state}, beside {offers:?}"))?;
                let started = self.try_start(need).await;
                require(
                    started.is_err(),
                    &format!("C1: {need:?} is {state}, but a new start succeeds"),
                )?;
            }
            if has_ended { &mut ended } else { &mut self.jobs }.push(job);
        }
        Ok(!ended.is_empty())
    }

    async fn check_listings(&self) -> Result<(), String> {
        let mut listings = Vec::new();
        for client in &self.clients {
            let products = client.products().await.unwrap_or_default().into_iter();
            listings
                .push(Vec::from_iter(products.map(|it| (it.name, it.state, it.total, it.used))));
        }
        require(listings[0] == listings[1], &format!("C2: the listings differ: {listings:?}"))?;
        let has_ours = self.site.sales.iter().any(|sale| sale.vendor == OURS);
        require(has_ours || listings[0].is_empty(), "P5: another vendor's product is listed")
    }

    async fn check_counts(&self) -> Result<(), String> {
        let (used, sales) = (self.site.used().await, self.site.sales.iter());
        let mut of_other = sales.clone().zip(&used).filter(|(sale, _)| sale.vendor == OTHER);
        require(of_other.all(|(_, used)| *used == (0, 0)), "P5: another vendor served")?;
        let units: u64 = used.iter().map(|used| used.1).sum();
        let allowed = self.charged.len() as u64..=self.charged.union(&self.in_doubt).count() as u64;
        require(allowed.contains(&units), &format!("P3: {units} units for {allowed:?} requests"))?;

        // Every taken seat of a reachable source must be in use. Programs share a borrow.
        let (mut taken, mut in_use) = (0, 0);
        for (sale, used) in sales.zip(&used).filter(|(sale, _)| self.site.reaches(sale.place)) {
            taken += used.0 / u64::from(sale.price()) - self.site.lent(sale).await;
        }
        for job in self.jobs.iter().filter(|job| job.runs()) {
            let seat = job.seat().expect("a running job has a seat");
            let license = seat.current_grant().license;
            let sale = self.site.sales.iter().find(|it| it.terms.license.to_string() == license);
            if self.site.reaches(sale.expect("a sale").place) {
                in_use += u64::from(job.need.count - seat.borrowed_count());
            }
            let borrowed = self.site.borrowed.status(PRODUCT).map_or(0, |it| it.count);
            require(seat.borrowed_count() <= borrowed, "P2: more seats than were borrowed")?;
        }
        let describe = |job: &Job| {
            (job.need, job.seat().map(|it| (it.current_grant().license, it.standing())))
        };
        let jobs = Vec::from_iter(self.jobs.iter().map(describe));
        require(
            taken == in_use,
            &format!("P1: {taken} seats are taken for {in_use}: {used:?}, {jobs:?}"),
        )
    }
}
