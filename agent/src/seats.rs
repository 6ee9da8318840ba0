//! Seats that may come from a node-locked license or from one of several servers.
//!
//! The client library finds and keeps each of them, and this module answers for it as a server
//! would. Requests with a proof, a lock or a borrow are relayed to one server instead.

mod saved;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::detail::Detail;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use trine_client::clock::Moment;
use trine_client::{
    AcquireError, Client, Failure, Grant, LeaseId, LogPlace, Loss, Outcome, Place, Reason,
    Recovery, Resumed, Seat, Standing,
};
use wire::seats::{NOT_AFTER_AHEAD_MS, SeatGrant, SeatReply, SeatRequest};
use wire::v2::session_reply::Answer;
use wire::v2::session_request::Call;
use wire::{v1, v2};

pub(crate) use self::saved::Saved;
use crate::error::{behind_agent, failure, id_reused, no_such_lease, upstream};
use crate::leases::has_expired;
use crate::{Uptime, lock, millis};

/// How long a request that may wait gets before it is reported as queued.
const FIRST_ANSWER: Duration = Duration::from_millis(500);
/// How long a queued request lasts without a call, and how long an ended one is remembered.
const SILENCE_MS: u64 = 30_000;
/// The pause before a ctrlX application's refused request is repeated.
const REFUSED_RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Seats {
    client: Client,
    saved: Saved,
    uptime: Uptime,
    entries: Mutex<BTreeMap<u128, Entry>>,
    /// Seats from before a restart that are being taken again. New requests come after them.
    resuming: Mutex<Vec<u128>>,
    changed: Notify,
}

struct Entry {
    /// Its times are by the caller's idea of cluster time, which the replies keep to.
    request: Arc<SeatRequest>,
    state: State,
    /// The first token, which the holder knows.
    token: u64,
    /// Uptimes in milliseconds.
    began: u64,
    /// 0 once the caller has been told to try again.
    deadline: u64,
    /// A holder that has never been idle may not know of idle time at all.
    reports_idle: bool,
}

enum State {
    /// All leases of a request share its task.
    Waiting {
        _task: Arc<AbortOnDropHandle<()>>,
        place: Arc<Mutex<Place>>,
    },
    Held(Box<Seat>),
    Ended(Failure),
}

impl Seats {
    pub(crate) fn new(client: Client, saved: Saved, uptime: Uptime) -> Arc<Self> {
        let (entries, resuming, changed) = Default::default();
        Arc::new(Self { client, saved, uptime, entries, resuming, changed })
    }

    /// Keeps the seats that the agent had before its restart, then ends leases as they expire.
    pub(crate) fn resume(self: &Arc<Self>) {
        for (request, token, upstream, is_current) in self.saved.read() {
            let seat = upstream.and_then(|it| {
                let acquire = self.client.acquire_as(request.clone());
                let (lease, granted) = (LeaseId(it.lease), it.granted()?);
                let (source, recovery, is_owed) = (it.source, Recovery::Once, true);
                let (hold, details) = (None, None);
                acquire.resume(Resumed { source, lease, granted, hold, details, recovery, is_owed })
            });
            match seat {
                _ if !is_current => {}
                None => {
                    lock(&self.resuming).extend(ids(&request));
                    self.start(request, token);
                }
                Some(seat) => {
                    let (id, began) = (ids(&request)[0], self.uptime.millis());
                    let (deadline, state) =
                        (began + ttl_ms(&request, &seat), State::Held(seat.into()));
                    let entry = Entry {
                        request: request.into(),
                        state,
                        token,
                        began,
                        deadline,
                        reports_idle: false,
                    };
                    lock(&self.entries).insert(id, entry);
                }
            }
        }
        let seats = Arc::clone(self);
        tokio::spawn(async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                let now = seats.uptime.millis();
                lock(&seats.entries).retain(|id, entry| {
                    let is_due = now >= entry.deadline;
                    !is_due || seats.end(*id, entry, ended("it expired"))
                });
            }
        });
    }

    /// Whether the request has a source besides the first server.
    pub(crate) fn serves(&self, request: &SeatRequest) -> bool {
        let mut items = request.items.iter().chain(&request.alternatives);
        (request.nonce.is_empty() && request.borrow_ms == 0)
            && request.items.iter().all(|item| item.release_lock.is_empty())
            && items.any(|item| self.client.has_choice(&item.product))
    }

    pub(crate) fn has(&self, lease: &[u8]) -> bool {
        id(lease).is_some_and(|id| lock(&self.entries).contains_key(&id))
    }

    /// Whether a seat is usable although its server is down.
    pub(crate) fn tolerates_outage(&self) -> bool {
        let tolerates =
            |seat: &Seat| !seat.outage_tolerance().is_zero() && seat.standing().is_usable();
        lock(&self.entries)
            .values()
            .any(|it| matches!(&it.state, State::Held(seat) if tolerates(seat)))
    }

    /// For a holder that cannot be told to stop: no refusal ends the search for its seat.
    pub(crate) async fn keep_forever(self: &Arc<Self>, id: u128) {
        self.until_decided(id).await;
        let (request, token) = match lock(&self.entries).get(&id) {
            Some(Entry { state: State::Held(seat), .. })
                if !matches!(seat.standing(), Standing::Lost(Loss::Ended(_))) =>
            {
                return seat.set_recovery(Recovery::Forever);
            }
            Some(entry) => (SeatRequest::clone(&entry.request), entry.token),
            None => return,
        };
        tracing::warn!(seat = token, "a ctrlX application is running without a seat");
        sleep(REFUSED_RETRY_INTERVAL).await;
        self.start(request, token);
    }

    /// `None` leaves the call to the first server.
    pub(crate) async fn answer(self: &Arc<Self>, call: &Call) -> Option<Result<Answer, Failure>> {
        Some(match call {
            Call::Acquire(call) => {
                let request = SeatRequest::from(call.clone());
                if !self.has(&request.items[0].lease) && !self.serves(&request) {
                    return None;
                }
                self.acquire(request).await
            }
            Call::Renew(v2::RenewRequest { request: Some(renewal), idle_ms, .. })
                if self.has(&renewal.lease) =>
            {
                self.renew(renewal, *idle_ms).await
            }
            Call::Release(v1::ReleaseRequest { lease, token }) if self.has(lease) => self
                .release(lease, Some(*token))
                .map(|envelope| Answer::Release(v1::ReleaseReply { envelope })),
            Call::Unlock(v2::ReleaseRequest { lease, token, .. }) if self.has(lease) => self
                .release(lease, *token)
                .map(|envelope| Answer::Release(v1::ReleaseReply { envelope })),
            Call::Cancel(v1::CancelRequest { lease }) if self.has(lease) => self
                .release(lease, None)
                .map(|envelope| Answer::Cancel(v1::CancelReply { envelope })),
            Call::Consume(call) => consume(&self.client, call.clone()).await,
            _ => return None,
        })
    }

    async fn acquire(self: &Arc<Self>, mut request: SeatRequest) -> Result<Answer, Failure> {
        let hold_open = Duration::from_millis(std::mem::take(&mut request.hold_open_ms).into());
        let (ids, waits) = (ids(&request), request.wait_until_ms > 0);
        while let Some(id) = { lock(&self.resuming).last().copied() } {
            self.until_decided(id).await;
            lock(&self.resuming).pop_if(|last| *last == id);
        }
        let is_same = |entry: &Entry| (entry.deadline > 0).then(|| *entry.request == request);
        let known = lock(&self.entries).get(&ids[0]).and_then(is_same);
        match known {
            Some(false) => return Err(id_reused()),
            Some(true) => {}
            None => self.start(request, 0),
        }
        let limit = if waits { hold_open.max(FIRST_ANSWER) } else { Duration::MAX };
        let _ = timeout(limit, self.until_decided(ids[0])).await;

        let (mut entries, now, mut grants) = (lock(&self.entries), self.uptime.now(), Vec::new());
        let envelope = entries.get(&ids[0]).ok_or_else(no_such_lease)?.envelope(now);
        let mut queued = Place { position: 1, length: 1 };
        for id in &ids {
            let entry = entries.get_mut(id).ok_or_else(no_such_lease)?;
            match &entry.state {
                State::Waiting { place, .. } => {
                    (queued, entry.deadline) = (*lock(place), millis(now.0) + SILENCE_MS);
                }
                State::Ended(why) => {
                    // The caller's next try must be a new one. Tries that have been waiting
                    // beside this one still need the cause.
                    if why.outcome == Outcome::NotDone {
                        entry.deadline = 0;
                    }
                    return Err(why.clone());
                }
                State::Held(seat) => {
                    let (grant, details) = (seat.current_grant(), details(seat));
                    let deadline_ms = envelope.stamp_ms + entry.extend(now)?;
                    let standing =
                        v1::Standing { state: v1::standing::State::Live.into(), deadline_ms };
                    let granted = v1::Granted {
                        token: entry.token,
                        granted: Some(envelope),
                        deadline_ms,
                        standing: Some(standing),
                        ..granted(grant)
                    };
                    grants.push_mut(SeatGrant::new(*id, granted)).details = Some(details);
                }
            }
        }
        let (wait_until_ms, ask_before_ms) =
            (entries[&ids[0]].request.wait_until_ms, envelope.stamp_ms + SILENCE_MS);
        let Place { position, length } = queued;
        let reply = match grants.is_empty() {
            true => SeatReply::queued(
                envelope,
                v1::Queued { position, length, wait_until_ms, ask_before_ms },
            ),
            false => SeatReply::granted(envelope, grants),
        };
        Ok(Answer::Acquire(reply.into()))
    }

    /// Starts to look for seats. `token` is 0 unless the holder already has one.
    pub(crate) fn start(self: &Arc<Self>, request: SeatRequest, token: u64) {
        let (seats, request) = (Arc::clone(self), Arc::new(request));
        // A caller without a wait expects no queue position from the agent.
        let mut upstream = SeatRequest::clone(&request);
        upstream.start = false;
        let (acquire, ids) = (self.client.acquire_as(upstream), ids(&request));
        let sent_ms = request.not_after_ms.saturating_sub(NOT_AFTER_AHEAD_MS);
        let wait = Duration::from_millis(request.wait_until_ms.saturating_sub(sent_ms));
        let (mut entries, leases) = (lock(&self.entries), ids.clone());
        let place = Arc::new(Mutex::new(Place { position: 1, length: 1 }));
        let heard = Arc::clone(&place);
        let acquire = acquire.on_place(move |place| *lock(&heard) = place);
        let task = Arc::new(AbortOnDropHandle::new(tokio::spawn(async move {
            // The caller must learn of an outage, instead of seeming to be in a queue.
            let result = acquire.wait(wait).retry(|_| false).and_all([]).send().await;
            seats.decide(&leases, result);
        })));
        let began = self.uptime.millis();
        for id in ids {
            let request = Arc::clone(&request);
            let state = State::Waiting { _task: Arc::clone(&task), place: Arc::clone(&place) };
            entries.insert(
                id,
                Entry {
                    request,
                    state,
                    token,
                    began,
                    deadline: began + SILENCE_MS,
                    reports_idle: false,
                },
            );
        }
    }

    fn decide(&self, ids: &[u128], result: Result<Vec<Seat>, AcquireError>) {
        let (mut entries, mut seats) = (lock(&self.entries), result.map(Vec::into_iter));
        for (position, id) in ids.iter().enumerate() {
            let seat = seats.as_mut().map(Iterator::next);
            let waiting =
                entries.get_mut(id).filter(|it| matches!(it.state, State::Waiting { .. }));
            match (waiting, seat) {
                (Some(entry), Ok(Some(seat))) => {
                    seat.set_recovery(Recovery::Once);
                    entry.token = if entry.token == 0 { seat.token() } else { entry.token };
                    entry.deadline = self.uptime.millis() + ttl_ms(&entry.request, &seat);
                    self.saved.write(&entry.request, position, entry.token, &seat);
                    entry.state = State::Held(Box::new(seat));
                }
                (Some(entry), Err(error)) => {
                    // The library withdraws a request whose outcome it does not know.
                    let outcome = if matches!(error, AcquireError::Refused(_)) {
                        Outcome::Refused
                    } else {
                        Outcome::NotDone
                    };
                    let message =
                        error.failure().map_or(error.to_string(), |it| it.message.clone());
                    let why = if entry.token == 0 {
                        behind_agent(failure(outcome, error.reason(), message))
                    } else {
                        ended(&message)
                    };
                    self.end(*id, entry, why);
                }
                _ => {}
            }
        }
        self.changed.notify_waiters();
    }

    async fn until_decided(&self, id: u128) {
        loop {
            let changed = self.changed.notified();
            if !lock(&self.entries)
                .get(&id)
                .is_some_and(|it| matches!(it.state, State::Waiting { .. }))
            {
                return;
            }
            changed.await;
        }
    }

    async fn renew(&self, renewal: &v1::RenewRequest, idle_ms: u64) -> Result<Answer, Failure> {
        let id = id(&renewal.lease).ok_or_else(no_such_lease)?;
        let is_known = |entry: &Entry| entry.token == renewal.token && entry.token != 0;
        if lock(&self.entries).get(&id).is_some_and(is_known) {
            self.until_decided(id).await;
        }
        let (mut entries, now) = (lock(&self.entries), self.uptime.now());
        let entry =
            entries.get_mut(&id).filter(|entry| is_known(entry)).ok_or_else(no_such_lease)?;
        entry.reports_idle |= idle_ms > 0;
        let details = match &entry.state {
            State::Held(seat) => {
                if entry.reports_idle {
                    seat.report_activity_at(Moment(
                        now.0.saturating_sub(Duration::from_millis(idle_ms)),
                    ));
                }
                self.saved.follow(id, seat);
                Some(details(seat))
            }
            _ => None,
        };
        let envelope = entry.envelope(now);
        let deadline_ms = envelope.stamp_ms + entry.extend(now)?;
        let reply = Some(v1::RenewReply { envelope: Some(envelope), deadline_ms });
        Ok(Answer::Renew(v2::RenewReply { reply, proof: Vec::new(), details }))
    }

    fn release(&self, lease: &[u8], token: Option<u64>) -> Result<Option<v1::Envelope>, Failure> {
        let (mut entries, id) = (lock(&self.entries), id(lease).ok_or_else(no_such_lease)?);
        let entry = entries.get_mut(&id).filter(|it| token.is_none_or(|token| token == it.token));
        let entry = entry.ok_or_else(no_such_lease)?;
        self.end(id, entry, ended(&Detail::OnPurpose.tag("it was released")));
        Ok(Some(entry.envelope(self.uptime.now())))
    }

    /// Dropping the seat gives it back. False if the lease had ended before.
    fn end(&self, id: u128, entry: &mut Entry, why: Failure) -> bool {
        let is_live = !matches!(entry.state, State::Ended(_));
        if is_live {
            (entry.state, entry.deadline) = (State::Ended(why), self.uptime.millis() + SILENCE_MS);
            self.saved.remove(id);
            self.changed.notify_waiters();
        }
        is_live
    }
}

impl Drop for Seats {
    /// The agent's next start resumes the seats.
    fn drop(&mut self) {
        for entry in std::mem::take(&mut *lock(&self.entries)).into_values() {
            if let State::Held(seat) = entry.state {
                let _ = seat.detach();
            }
        }
    }
}

pub(crate) async fn consume(client: &Client, call: v2::ConsumeRequest) -> Result<Answer, Failure> {
    Ok(Answer::Consume(consume_with_proof(client, call).await?.reply.unwrap_or_default()))
}

/// The client library also remembers which source has charged an id.
pub(crate) async fn consume_with_proof(
    client: &Client,
    call: v2::ConsumeRequest,
) -> Result<v2::ConsumeWithProofReply, Failure> {
    let id = LeaseId(id(&call.id).ok_or_else(no_such_lease)?);
    let consume = client.consume(&call.product, call.units);
    let (trine_client::Consumed { remaining, at, .. }, proof) =
        consume.relay(id, call).await.map_err(upstream)?;
    let reply = Some(v2::ConsumeReply { envelope: Some(envelope(at)), remaining });
    Ok(v2::ConsumeWithProofReply { reply, proof })
}

impl Entry {
    fn envelope(&self, now: Moment) -> v1::Envelope {
        let sent_ms = self.request.not_after_ms.saturating_sub(NOT_AFTER_AHEAD_MS);
        let stamp_ms =
            sent_ms.saturating_add(millis(now.0).saturating_sub(self.began)).min(u64::MAX / 2);
        v1::Envelope { stamp_ms, ..v1::Envelope::default() }
    }

    /// Renews the lease, and returns how long its holder may use it.
    fn extend(&mut self, now: Moment) -> Result<u64, Failure> {
        let seat = match &self.state {
            State::Held(seat) => seat,
            State::Ended(why) => return Err(why.clone()),
            State::Waiting { .. } => return Err(no_such_lease()),
        };
        let ttl_ms = ttl_ms(&self.request, seat);
        self.deadline = millis(now.0) + ttl_ms;
        match seat.standing() {
            Standing::AtRisk { why, .. }
                if matches!(why.reason, Reason::SeatRevoked | Reason::SeatIdle) =>
            {
                Err(why)
            }
            Standing::Held { until } | Standing::AtRisk { until, .. } => {
                Ok(ttl_ms.min(millis(until.since(now))))
            }
            // The seat waits for the freeze here. With a log position, its holder would queue too.
            Standing::Overdue { why: Some(why) } if why.reason == Reason::Restored => {
                Err(Failure { at: None, ..why })
            }
            // The seat is taking a new lease. Its holder would ask for a second one, and be refused.
            Standing::Overdue { why: Some(why) }
                if has_expired(&why)
                    && why.at.is_none_or(|at| at.epoch <= seat.current_grant().at.epoch) =>
            {
                let message =
                    "the lease has expired, and the agent is taking a new one; renew again";
                Err(failure(Outcome::Unknown, Reason::NoAnswer, message))
            }
            Standing::Overdue { why } => Err(behind_agent(why.unwrap_or_else(|| {
                failure(Outcome::Unknown, Reason::NoAnswer, "the renewal is late")
            }))),
            Standing::Lost(Loss::Revoked(why)) => Err(why),
            // Unlike the displayed form, the message has the tags that the caller's library reads.
            Standing::Lost(Loss::Ended(why)) => {
                Err(ended(&format!("{} ({})", why.message, why.reason)))
            }
            Standing::Lost(loss) => Err(ended(&loss.to_string())),
        }
    }
}

/// A server may have capped the request's TTL.
fn ttl_ms(request: &SeatRequest, seat: &Seat) -> u64 {
    let Grant { at, deadline_ms, .. } = seat.current_grant();
    if at.index == 0 {
        request.ttl_ms
    } else {
        request.ttl_ms.min(deadline_ms.saturating_sub(at.stamp_ms))
    }
}

fn granted(grant: Grant) -> v1::Granted {
    let Grant { token, product, license, at, deadline_ms, feature_map, feature_text, .. } = grant;
    let granted = Some(envelope(at));
    v1::Granted {
        token,
        product,
        license,
        granted,
        deadline_ms,
        feature_map,
        feature_text,
        standing: None,
    }
}

fn envelope(LogPlace { epoch, index, position, stamp_ms }: LogPlace) -> v1::Envelope {
    v1::Envelope { epoch, index, position, stamp_ms }
}

/// The seat has applied the outage tolerance already.
pub(crate) fn details(seat: &Seat) -> v2::Details {
    let (grant, details) = (seat.current_grant(), seat.details());
    let since_1970 = |end: std::time::SystemTime| end.duration_since(std::time::UNIX_EPOCH).ok();
    v2::Details {
        count: details.count,
        display_name: details.display_name,
        end_ms: details.end.and_then(since_1970).map(|end| millis(end).cast_signed()),
        trial: details.trial,
        overdraft: details.overdraft,
        emergency: details.emergency,
        idle_timeout_ms: details.idle_timeout.map_or(0, millis),
        license: Some(v2::LeaseLicense {
            id: grant.license,
            feature_map: grant.feature_map,
            feature_text: grant.feature_text,
            licensee: details.licensee,
            fields: details.fields,
        }),
        ..v2::Details::default()
    }
}

fn ended(cause: &str) -> Failure {
    failure(Outcome::Refused, Reason::LeaseEnded, format!("the lease has ended: {cause}"))
}

fn id(lease: &[u8]) -> Option<u128> {
    LeaseId::from_wire(lease).map(|id| id.0)
}

/// The agent has checked or made each id.
fn ids(request: &SeatRequest) -> Vec<u128> {
    request.items.iter().map(|item| id(&item.lease).unwrap_or_default()).collect()
}
