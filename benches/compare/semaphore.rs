//! A semaphore on etcd: a key for each seat, which only one client can create, or a queue of
//! keys for each.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::cpu::Processes;
use crate::crowd::{self, Worker};
use crate::etcd::Etcd;
use crate::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::etcd::api::kv_client::KvClient;
use crate::etcd::api::lease_client::LeaseClient;
use crate::etcd::api::watch_client::WatchClient;
use crate::etcd::api::watch_create_request::FilterType;
use crate::etcd::api::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    request_op, response_op, watch_request,
};
use crate::{Failure, Load, Turn};

/// How long a lease lives that nobody renews, in seconds.
pub(crate) const TTL: i64 = 120;

/// What holds a seat, and how who finds none waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// One lease for each client, and all its seats end with it.
    Cheapest,
    /// The same, and who waits does so in the queue of one seat, as etcd's own locks have
    /// it. Fair there, and idle where another seat is free: a queue for all seats would
    /// cost more.
    Queued,
    /// A lease for each seat, which the holder of one seat alone keeps alive.
    Idiomatic,
}

/// Lets so many clients take and give back the seats that `load` has.
pub(crate) async fn work(
    etcd: &Etcd,
    form: Form,
    load: Load,
    clients: u32,
    secs: Duration,
) -> Result<Turn, Failure> {
    let seats = load.seats(clients);
    let common = etcd.connect();
    let mut workers = Vec::new();
    for number in 0..clients {
        let channel = if load == Load::Threads { common.clone() } else { etcd.connect() };
        let next = number % seats;
        let place = format!("{PREFIX}{next}/{number}").into_bytes();
        // Who never finds all seats taken need not hear of any.
        let vacancy = match (form, seats < clients) {
            (_, false) => None,
            (Form::Queued, _) => Some(Vacancy::of(queue(next), channel.clone()).await?),
            _ => Some(Vacancy::of((key(next), Vec::new()), channel.clone()).await?),
        };
        let (keys, leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
        let (lease, home) = (0, next);
        let mut worker = Taker { keys, leases, form, lease, seats, next, home, place, vacancy };
        worker.lease().await?;
        workers.push(worker);
    }
    crowd::work(workers, secs, &Processes::with_servers(etcd.pids())).await
}

struct Taker {
    keys: KvClient<Channel>,
    leases: LeaseClient<Channel>,
    form: Form,
    /// Its own, for all its seats or for the next.
    lease: i64,
    seats: u32,
    /// The seat that it tries first: its last one, so that with enough of them no
    /// two clients ever want the same.
    next: u32,
    /// The seat whose `vacancy` it is told of.
    home: u32,
    /// Its key in that seat's queue.
    place: Vec<u8>,
    vacancy: Option<Vacancy>,
}

impl Worker for Taker {
    async fn operate(&mut self) -> Result<Option<Instant>, Failure> {
        if self.form == Form::Idiomatic {
            self.lease().await?;
        }
        let key = match self.form {
            Form::Queued => self.queue_up().await?,
            Form::Cheapest | Form::Idiomatic => self.take().await?,
        };
        let seated = Instant::now();
        if self.form == Form::Idiomatic {
            // The seat ends with its lease.
            self.leases.lease_revoke(LeaseRevokeRequest { id: self.lease }).await?;
        } else {
            self.keys.delete_range(DeleteRangeRequest { key }).await?;
        }
        Ok(Some(seated))
    }
}

impl Taker {
    async fn lease(&mut self) -> Result<(), Failure> {
        self.lease = self.leases.lease_grant(LeaseGrantRequest { ttl: TTL }).await?.into_inner().id;
        Ok(())
    }

    /// Takes a place in its seat's queue, and waits until nobody is before it. Gives its key.
    async fn queue_up(&mut self) -> Result<Vec<u8>, Failure> {
        let put = PutRequest { key: self.place.clone(), lease: self.lease };
        let (first, behind) = queue(self.home);
        let all = RangeRequest { key: first, range_end: behind, keys_only: true };
        let asked = TxnRequest {
            success: vec![
                request_op::Request::RequestPut(put).into(),
                request_op::Request::RequestRange(all).into(),
            ],
            ..TxnRequest::default()
        };
        let answer = self.keys.txn(asked).await?.into_inner();
        let known = answer.header.as_ref().ok_or("etcd names no revision")?.revision;
        let mut before = keys_of(answer);
        before.retain(|place| *place != self.place);
        while !before.is_empty() {
            let vacancy = self.vacancy.as_mut().ok_or("there are seats for all")?;
            let gone = vacancy.freed(known).await?;
            before.retain(|place| !gone.contains(place));
        }
        Ok(self.place.clone())
    }

    /// Takes a seat and gives its key. What it hears with a no tells it where to try next.
    async fn take(&mut self) -> Result<Vec<u8>, Failure> {
        loop {
            let seat = key(self.next);
            let is_free = Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Create.into(),
                key: seat.clone(),
                target_union: Some(TargetUnion::CreateRevision(0)),
            };
            let put = PutRequest { key: seat, lease: self.lease };
            let all =
                RangeRequest { key: PREFIX.into(), range_end: BEHIND.into(), keys_only: true };
            let asked = TxnRequest {
                compare: vec![is_free],
                success: vec![request_op::Request::RequestPut(put).into()],
                failure: vec![request_op::Request::RequestRange(all).into()],
            };
            let answer = self.keys.txn(asked).await?.into_inner();
            if answer.succeeded {
                return Ok(key(self.next));
            }
            let known = answer.header.as_ref().ok_or("etcd names no revision")?.revision;
            let taken = keys_of(answer);
            // From its own place on, so that not all go for the same.
            let others = (1..=self.seats).map(|step| (self.next + step) % self.seats);
            let free = others.into_iter().find(|seat| !taken.contains(&key(*seat)));
            match free {
                Some(free) => self.next = free,
                None => {
                    let vacancy = self.vacancy.as_mut().ok_or("there are seats for all")?;
                    vacancy.freed(known).await?;
                    self.next = self.home;
                }
            }
        }
    }
}

/// Tells which keys go, so that who waits does not ask in vain: each no would be an entry in
/// etcd's log.
struct Vacancy {
    told: Streaming<WatchResponse>,
    /// The watch ends with it.
    _asks: mpsc::UnboundedSender<WatchRequest>,
}

impl Vacancy {
    /// Of the keys from the first to behind the last, or of one alone.
    async fn of((key, range_end): (Vec<u8>, Vec<u8>), channel: Channel) -> Result<Self, Failure> {
        let (asks, asked) = mpsc::unbounded_channel();
        let filters = vec![FilterType::Noput.into()];
        let of_it = WatchCreateRequest { key, range_end, filters };
        let create = watch_request::RequestUnion::CreateRequest(of_it);
        asks.send(WatchRequest { request_union: Some(create) })?;
        let told = WatchClient::new(channel).watch(UnboundedReceiverStream::new(asked)).await?;
        Ok(Self { told: told.into_inner(), _asks: asks })
    }

    /// Waits until some have gone after that revision.
    async fn freed(&mut self, revision: i64) -> Result<Vec<Vec<u8>>, Failure> {
        loop {
            let told = self.told.message().await?.ok_or("etcd ended the watch")?;
            if told.canceled {
                return Err("etcd cancelled the watch".into());
            }
            let gone = told.events.into_iter().filter_map(|event| event.kv);
            let gone = gone.filter(|gone| gone.mod_revision > revision);
            let gone: Vec<_> = gone.map(|gone| gone.key).collect();
            if !gone.is_empty() {
                return Ok(gone);
            }
        }
    }
}

/// What was found in the ranges that were asked for.
fn keys_of(answer: TxnResponse) -> Vec<Vec<u8>> {
    let found = answer.responses.into_iter().filter_map(|response| match response.response {
        Some(response_op::Response::ResponseRange(found)) => Some(found.kvs),
        _ => None,
    });
    found.flatten().map(|found| found.key).collect()
}

const PREFIX: &str = "seats/";
/// What comes behind all keys that begin so.
const BEHIND: &str = "seats0";

/// All places in the queue of a seat.
fn queue(seat: u32) -> (Vec<u8>, Vec<u8>) {
    (format!("{PREFIX}{seat}/").into_bytes(), format!("{PREFIX}{seat}0").into_bytes())
}

fn key(seat: u32) -> Vec<u8> {
    format!("{PREFIX}{seat}").into_bytes()
}

impl From<request_op::Request> for RequestOp {
    fn from(request: request_op::Request) -> Self {
        Self { request: Some(request) }
    }
}
