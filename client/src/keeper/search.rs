//! Searches all sources for the seats of a request, in the sequence that `order` defines.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use license::sort::sort_by_key;
use tokio::time::sleep;
use wire::seats::SeatRequest;

use super::order::{self, Attempt, Constraints, CurrentSource, Hedge, HedgeStep, RestorePriority};
use crate::sources::check::dry_run;
use crate::sources::server::attempt::WAIT_MS_MAX;
use crate::sources::source::{
    AcquireParams, AskedServers, Held, Kind, Offer, failure_rank, failure_rank_among, no_server,
};
use crate::sources::{Sources, offers_beyond};
use crate::types::clock::Moment;
use crate::types::error::{AcquireError, Failure, Outcome, Reason};
use crate::types::request;
use crate::types::task::Boxed;

/// How often this machine's licenses are checked while a request to the servers is pending.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Decides whether to retry after an error, while the request's wait has not ended.
pub(crate) type Retry = Box<dyn Fn(&AcquireError) -> bool + Send + Sync>;

pub(crate) struct Search<'a> {
    pub(crate) sources: &'a Sources,
    pub(crate) params: AcquireParams,
    pub(crate) constraints: Constraints,
    /// Whether to fetch updates from the vendor, once, before a node-locked license refuses.
    pub(crate) may_sync: bool,
    pub(crate) retry: Option<Retry>,
}

/// One lease and its source.
pub(crate) struct Found {
    pub(super) source: usize,
    pub(super) kind: Kind,
    /// The request for only this lease's product and count.
    pub(super) request: Arc<SeatRequest>,
    pub(super) held: Held,
}

/// This machine's offers and refusals for each product of the request.
#[derive(Default)]
struct Inventory {
    offers: Vec<Vec<(usize, Offer)>>,
    /// The product's position, the source, and why it does not serve.
    causes: Vec<(usize, usize, Failure)>,
}

/// An offer that could not be taken, with its product's position, its source and the cause.
type Rejected = (usize, usize, Offer, Option<Failure>);

impl Search<'_> {
    /// Returns the leases of each granted product. A product's borrowed part comes last.
    pub(crate) async fn run(mut self) -> Result<Vec<Vec<Found>>, AcquireError> {
        let (sources, request) = (self.sources, Arc::clone(&self.params.request));
        let (context, end) = (&sources.context, sources.context.now() + self.params.wait);
        let (mut rejected, mut sync, mut failures) = (Vec::new(), None, 0);
        'round: loop {
            let mut inventory = self.list_inventory(&rejected).await;
            let mut attempts = order::attempts(&request, &inventory.offers).into_iter();
            let (attempt, mut error) = loop {
                let attempt = attempts.next().expect("the last attempt is not brief");
                let Some(picks) = self.take_picks(&attempt, &mut rejected).await else {
                    continue 'round;
                };
                sync = sync.or_else(|| self.sync(&attempt, &inventory));
                let result = tokio::select! {
                    biased;
                    result = self.ask_servers(&attempt, end) => result,
                    () = self.until_outdated(&attempt, &rejected, &mut sync) => continue 'round,
                };
                match result {
                    Ok(leases) => {
                        match group_by_product(&attempt, picks, leases, &mut rejected).await {
                            Some(seats) => return Ok(seats),
                            None => continue 'round,
                        }
                    }
                    Err(error) => {
                        // Holding some seats while waiting for others could deadlock two programs.
                        drop(picks);
                        if let Some(sync) = sync.take()
                            && sync.await
                        {
                            continue 'round;
                        }
                        if !attempt.is_brief {
                            break (attempt, error);
                        }
                    }
                }
            };
            inventory.causes.retain(|(line, ..)| attempt.lines.contains(line));
            let is_busy = inventory.causes.iter().any(|(.., cause)| cause.reason.is_busy());
            if let Some(failure) = error.failure_mut() {
                order::add_local_cause(
                    failure,
                    inventory.causes.into_iter().map(|it| it.2).collect(),
                );
            }
            let left = end.since(context.now());
            if left.is_zero() || !(is_busy || self.retry.as_ref().is_some_and(|it| it(&error))) {
                return Err(error);
            }
            tokio::select! {
                biased;
                () = self.until_outdated(&attempt, &rejected, &mut sync) => {}
                () = sleep(order::pause(failures, context.bits()).min(left)) => {}
            }
            self.params.patience =
                self.params.patience.min(end.since(context.now()).max(order::PAUSE));
            failures = failures.saturating_add(1);
        }
    }

    /// Returns the position and kind of each source that may serve.
    fn allowed(&self) -> impl Iterator<Item = (usize, Kind)> + Send {
        let kinds = self.sources.all.iter().map(|source| source.kind()).enumerate();
        kinds.filter(|(source, kind)| match kind {
            _ if self.constraints.treats(*source, CurrentSource::Skipped) => false,
            Kind::Server => true,
            Kind::Borrowed if self.constraints.without_borrows => false,
            // A lease id that the application chose can refer only to a lease at a server.
            _ => self.params.lease.is_none(),
        })
    }

    async fn list_inventory(&self, rejected: &[Rejected]) -> Inventory {
        let mut inventory = Inventory::default();
        for (line, item) in request::lines(&self.params.request).enumerate() {
            inventory.offers.push(Vec::new());
            for (index, kind) in self.allowed() {
                let source = &self.sources.all[index];
                if kind == Kind::Server || !source.may_have(&item.product) {
                    continue;
                }
                for offer in source.offers(&request::only(&self.params.request, item)).await {
                    let is_same = |it: &&Rejected| {
                        (it.0, it.1) == (line, index)
                            && offer.as_ref().is_ok_and(|offer| offer.feature == it.2.feature)
                    };
                    match (rejected.iter().find(is_same), offer) {
                        (Some((.., cause)), _) => {
                            inventory
                                .causes
                                .extend(cause.clone().map(|cause| (line, index, cause)));
                        }
                        (None, Ok(offer))
                            if self.constraints.admits_offer(index, &offer, item.count) =>
                        {
                            inventory.offers[line].push((index, offer));
                        }
                        (None, Ok(_)) => {}
                        (None, Err(cause)) => inventory.causes.push((line, index, cause)),
                    }
                }
            }
            let partial = inventory.offers[line].iter().find(|(_, offer)| offer.count < item.count);
            let Some((_, borrow)) = partial.cloned() else { continue };
            let request = request::only(&self.params.request, item);
            for (index, _) in self.allowed() {
                let rests = offers_beyond(&*self.sources.all[index], &request, &borrow).await;
                let is_allowed = |offer: &Offer| {
                    !rejected.iter().any(|it| (it.0, it.1, &it.2) == (line, index, offer))
                        && self.constraints.admits_offer(index, offer, item.count)
                };
                inventory.offers[line]
                    .extend(rests.into_iter().filter(is_allowed).map(|it| (index, it)));
            }
        }
        inventory
    }

    /// Returns a future that fetches the vendor's updates, if they could make a node-locked license
    /// serve. A search does this at most once.
    fn sync<'s>(&mut self, attempt: &Attempt, inventory: &Inventory) -> Option<Boxed<'s, bool>>
    where
        Self: 's,
    {
        let all = &self.sources.all;
        let (_, source, _) = inventory.causes.iter().find(|(line, source, cause)| {
            attempt.lines.contains(line) && order::may_need_update(all[*source].kind(), cause)
        })?;
        let products = request::lines(&attempt.rest).map(|item| item.product.clone());
        std::mem::take(&mut self.may_sync).then(|| all[*source].sync(products.collect(), 0))
    }

    /// Takes the offers that `attempt` has picked. Returns `None` if one is no longer available.
    async fn take_picks(
        &self,
        attempt: &Attempt,
        rejected: &mut Vec<Rejected>,
    ) -> Option<Vec<(usize, Found)>> {
        let mut picks = Vec::new();
        for (line, source, offer) in attempt.picks.iter().cloned() {
            let mut item = request::lines(&self.params.request).nth(line)?.clone();
            item.count = offer.count;
            let request = request::only(&self.params.request, &item);
            match self
                .take(
                    source,
                    AcquireParams { request, offer: Some(offer.clone()), ..self.params.clone() },
                )
                .await
            {
                Ok(found) => picks.extend(found.into_iter().map(|found| (line, found))),
                // Another program took the seats first.
                Err(error) if error.reason().is_busy() => {
                    drop(picks);
                    sleep(Duration::from_millis(self.sources.context.bits() % 10)).await;
                    return None;
                }
                Err(error) => {
                    rejected.push((line, source, offer, error.failure().cloned()));
                    return None;
                }
            }
        }
        Some(picks)
    }

    async fn take(
        &self,
        source: usize,
        mut params: AcquireParams,
    ) -> Result<Vec<Found>, AcquireError> {
        let (request, kind) = (Arc::clone(&params.request), self.sources.all[source].kind());
        if let (Some(feature), Kind::Server) = (self.constraints.feature_at(source), kind) {
            Arc::make_mut(&mut params.request).items[0].features |= feature.map;
        }
        if let Some((current, _)) = self.constraints.current {
            let restore_priority = self.constraints.restore_priority.filter(|_| source == current);
            let request = Arc::make_mut(&mut params.request);
            request.reclaim = restore_priority == Some(RestorePriority::Running);
            request.paused = restore_priority == Some(RestorePriority::Paused);
            request.former_token = restore_priority.map_or(0, |_| self.constraints.token);
            (request.start, request.replaces) = (false, Some(true));
            params.on_freeze.take_if(|_| source != current);
        }
        let target = &*self.sources.all[source];
        let leases = match params.answers.take() {
            Some(answers) => Box::pin(dry_run(target, &params, Some((&*answers, source)))).await?,
            None => target.take(params).await?,
        };
        if !leases.iter().all(|held| self.constraints.admits_grant(source, held)) {
            // A lease with a chosen id may be in use by an earlier copy of the request.
            if self.params.lease.is_none() {
                self.release_unused(leases).await;
            }
            let why = "the free seats have other features";
            return Err(AcquireError::Refused(Failure::new(
                Outcome::Refused,
                Reason::FeatureMissing,
                why,
            )));
        }
        let found = |(position, held): (usize, Held)| {
            let request = request::granted(&request, position, &held.grant.product);
            Found { source, kind, request, held }
        };
        Ok(leases.into_iter().enumerate().map(found).collect())
    }

    /// Releases seats that were granted but not chosen, so that the next request can get them. At a
    /// slow server, the release continues in the background.
    async fn release_unused(&self, leases: Vec<Held>) {
        let release = async {
            for held in leases {
                let _ = held.lease.release().await;
            }
        };
        let _ = tokio::time::timeout(self.sources.context.answer_within, release).await;
    }

    /// Resolves when this machine can serve a product that `attempt` asks the servers for.
    async fn until_outdated(
        &self,
        attempt: &Attempt,
        rejected: &[Rejected],
        sync: &mut Option<Boxed<'_, bool>>,
    ) {
        if self.allowed().all(|(_, kind)| kind == Kind::Server) {
            return pending().await;
        }
        loop {
            sleep(POLL_EVERY).await;
            // The sync must not delay a seat that comes free.
            if let Some(running) = sync
                && tokio::time::timeout(POLL_EVERY, running).await.is_ok()
            {
                *sync = None;
            }
            if attempt.is_outdated(
                &self.params.request,
                &Box::pin(self.list_inventory(rejected)).await.offers,
            ) {
                return;
            }
        }
    }

    async fn ask_servers(
        &self,
        attempt: &Attempt,
        end: Moment,
    ) -> Result<Vec<Found>, AcquireError> {
        let (mut params, mut rest) = (self.params.clone(), Arc::clone(&attempt.rest));
        let Some(first) = attempt.rest.items.first() else { return Ok(Vec::new()) };
        let (context, all) = (&self.sources.context, &self.sources.all);
        let end = if attempt.is_brief { context.now() } else { end };
        if attempt.is_brief {
            params.patience = params.patience.min(context.answer_within);
            (params.extension, params.fail_fast) = (Duration::ZERO, true);
            Arc::make_mut(&mut rest).start = false;
        }
        let servers = self.allowed().filter(|(_, kind)| *kind == Kind::Server);
        let mut servers: Vec<_> = servers.map(|(source, _)| source).collect();
        // A retry with an id that the application chose must reach the servers in the same order.
        let is_down = |source: usize| params.lease.is_none() && all[source].is_down();
        sort_by_key(&mut servers, |it| (!all[*it].may_have(&first.product), is_down(*it)));
        let at_one_server = self
            .hedge(&servers, AcquireParams { request: Arc::clone(&rest), ..params.clone() }, end)
            .await;
        let may_split = servers.len() > 1 && rest.items.len() > 1 && params.lease.is_none();
        if !(may_split
            && at_one_server.as_ref().is_err_and(|it| it.reason() == Reason::UnknownProduct))
        {
            return at_one_server;
        }
        // No server has all products. Taking them in name order prevents a deadlock of two
        // programs.
        let (mut items, mut leases) = (Vec::from_iter(rest.items.iter().enumerate()), Vec::new());
        sort_by_key(&mut items, |(_, item)| &item.product);
        for (position, item) in items {
            let params = AcquireParams { request: request::only(&rest, item), ..params.clone() };
            leases.push((position, Box::pin(self.hedge(&servers, params, end)).await?));
        }
        sort_by_key(&mut leases, |(position, _)| *position);
        Ok(leases.into_iter().flat_map(|(_, found)| found).collect())
    }

    /// Sends the request to `servers` on the schedule of a [`Hedge`].
    async fn hedge(
        &self,
        servers: &[usize],
        mut params: AcquireParams,
        end: Moment,
    ) -> Result<Vec<Found>, AcquireError> {
        let context = &self.sources.context;
        if self.sources.rpcs.len() > 1 && params.lease.is_none() {
            let current = self.constraints.current.map(|(source, _)| source);
            let current_rpc = current.and_then(|source| self.sources.all[source].rpc()).cloned();
            let excluded = current_rpc.clone().filter(|_| self.constraints.without_same_server);
            // A running program queues under the credential that it has used.
            let first = current_rpc.filter(|_| current.is_some_and(|it| servers.contains(&it)));
            let active = Mutex::new(Vec::from_iter(first));
            params.servers = Some(Arc::new(AskedServers { excluded, active }));
        }
        // A request with a chosen id is never withdrawn, so only one may be in flight.
        let stagger =
            if params.lease.is_some() { Duration::MAX } else { context.answer_within / 4 };
        let mut hedge = Hedge::new(servers.len(), stagger, context.now(), end);
        let mut running: Vec<(usize, Boxed<'_, _>)> = Vec::new();
        let (mut errors, mut trials) = (vec![None; servers.len()], VecDeque::new());
        let decided = loop {
            let now = context.now();
            let until = match hedge.next(now) {
                HedgeStep::Send(server) => {
                    let wait = end.since(now).min(Duration::from_millis(WAIT_MS_MAX));
                    let taking =
                        self.take(servers[server], AcquireParams { wait, ..params.clone() });
                    running.push((server, Box::pin(taking)));
                    continue;
                }
                HedgeStep::Wait(until) => until,
                HedgeStep::Over => break trials.pop_front().map(Ok),
            };
            let answer = poll_fn(|cx| {
                let mut polled =
                    running.iter_mut().map(|(server, it)| (*server, it.as_mut().poll(cx)));
                let ready = polled.find(|(_, poll)| poll.is_ready());
                ready.map_or(Poll::Pending, |(server, poll)| poll.map(|answer| (server, answer)))
            });
            let (server, answer) = tokio::select! {
                biased;
                answer = answer => answer,
                () = sleep(until.since(now).max(Duration::from_millis(1))), if until < Moment::NEVER => continue,
            };
            running.retain(|(other, _)| *other != server);
            match answer {
                Ok(leases)
                    if params.lease.is_none() && leases.iter().any(|it| it.held.is_trial()) =>
                {
                    trials.push_back(leases);
                    hedge.has_trial(server, context.now(), context.answer_within);
                }
                Err(error)
                    if params.lease.is_none() || error.reason() == Reason::UnknownProduct =>
                {
                    errors[server] = Some(error);
                    hedge.failed(server, context.now(), context.bits());
                }
                decided => break Some(decided),
            }
        };
        running.iter().for_each(|(server, _)| self.sources.all[servers[*server]].probe());
        drop(running);
        if !trials.is_empty() {
            self.release_unused(trials.into_iter().flatten().map(|it| it.held).collect()).await;
        }
        decided.unwrap_or_else(|| {
            let errors = servers.iter().zip(errors).filter_map(|(it, error)| Some((*it, error?)));
            let none = || AcquireError::Refused(no_server(&params.request.items[0].product));
            Err(self.closest_error(errors.collect(), end).unwrap_or_else(none))
        })
    }

    /// Returns the error of the server that came closest to granting the request. Its message also
    /// has the errors of the other servers.
    fn closest_error(
        &self,
        mut errors: Vec<(usize, AcquireError)>,
        end: Moment,
    ) -> Option<AcquireError> {
        // A running or waiting program keeps searching while any server may still serve.
        let keeps_searching =
            self.constraints.current.is_some() || end > self.sources.context.now();
        let has_outage = errors.iter().any(|(source, error)| {
            error.reason().is_outage() && !self.sources.all[*source].is_wrong_guess()
        });
        sort_by_key(&mut errors, |(source, error)| {
            let decides = [CurrentSource::Decides, CurrentSource::Replaces]
                .map(|it| self.constraints.treats(*source, it));
            let reason = error.reason();
            let is_absent = self.sources.all[*source].is_wrong_guess();
            (
                is_absent,
                !decides.contains(&true),
                keeps_searching && !order::is_transient(reason),
                error
                    .failure()
                    .map_or(failure_rank(reason), |it| failure_rank_among(it, has_outage)),
            )
        });
        let mut errors = errors.into_iter();
        let (_, mut closest) = errors.next()?;
        for (source, other) in errors {
            if let Some((closest, other)) = closest.failure_mut().zip(other.failure()) {
                order::append_other_error(closest, &self.sources.all[source].name(), other);
            }
        }
        Some(closest)
    }
}

/// Groups the leases by product. A seat reports the features of its server's part, so a borrowed
/// part must have them too. If it does not, this rejects the borrow, releases the server's leases
/// and returns `None`.
async fn group_by_product(
    attempt: &Attempt,
    picks: Vec<(usize, Found)>,
    leases: Vec<Found>,
    rejected: &mut Vec<Rejected>,
) -> Option<Vec<Vec<Found>>> {
    let mut all: Vec<_> = attempt.lines.iter().copied().zip(leases).collect();
    let other_features = attempt.picks.iter().find(|(line, _, offer)| {
        let mut grants = all.iter().filter(|it| it.0 == *line).map(|it| &it.1.held.grant);
        grants.any(|it| !offer.has_features(it.feature_map, &it.feature_text))
    });
    if let Some((line, source, offer)) = other_features.cloned() {
        rejected.push((line, source, offer, None));
        for (_, found) in all {
            // A failed release is retried in the background.
            let _ = found.held.lease.release().await;
        }
        return None;
    }
    all.extend(picks);
    sort_by_key(&mut all, |(line, _)| *line);
    let (mut seats, mut last) = (Vec::<Vec<Found>>::new(), None);
    for (line, found) in all {
        match seats.last_mut().filter(|_| last == Some(line)) {
            Some(parts) => parts.push(found),
            None => seats.push(vec![found]),
        }
        last = Some(line);
    }
    Some(seats)
}
