//! The [`Source`] and [`Lease`] implementations for this machine's borrowed seats.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use license::content::ContentKey;
use wire::seats::SeatRequest;
use wire::v2;

use super::server::{self, try_each_server};
use super::source::{AcquireParams, Held, Kind, Lease, Offer, Source, answer, covers_count};
use crate::stores::borrow::BorrowError;
use crate::stores::borrow::record::Checked;
use crate::stores::borrow::store::{Slot, Store};
use crate::transport::rpc::RpcClient;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{AcquireError, CallError, Failure, Outcome, Reason};
use crate::types::hold::Hold;
use crate::types::lease::{Grant, Ticket};
use crate::types::lock;
use crate::types::log::debug;
use crate::types::proof::{Counting, covers};
use crate::types::protocol::Call;
use crate::types::task::Boxed;

pub(crate) const BORROW_OVER: &str = "the borrowing period is over";

#[derive(Clone)]
pub(crate) struct Borrows {
    pub(crate) store: Store,
    /// The servers; never empty. The record does not say which of them lent the seats.
    pub(crate) rpcs: Arc<[Arc<RpcClient>]>,
}

struct BorrowLease {
    borrows: Borrows,
    request: Arc<SeatRequest>,
    ticket: Ticket,
    /// The file lock that prevents a return, and the end of the period by the wall clock.
    in_use: Mutex<Option<(Arc<Slot>, SystemTime)>>,
    /// The end of the period by the boot clock, which changes to the wall clock do not affect.
    hold: Mutex<Hold>,
    /// The release to send after the period ends, for each server that has not answered it yet.
    pending_returns: Mutex<Vec<(Arc<RpcClient>, Call)>>,
}

impl Borrows {
    /// Locks and verifies the borrow of the request's product. Also returns how many of the
    /// requested seats it covers.
    fn open(&self, request: &SeatRequest) -> Result<(Slot, Checked, u32), BorrowError> {
        let slot = self.store.shared(&request.items[0].product)?;
        let (checked, count) = self.verify(&slot, request)?;
        Ok((slot, checked, count))
    }

    fn verify(&self, slot: &Slot, request: &SeatRequest) -> Result<(Checked, u32), BorrowError> {
        let (checked, mut request) =
            (slot.check(self.rpcs[0].context.verifier())?, request.clone());
        let Checked { terms, claim, .. } = &checked;
        // With per-station counting, a subject is charged only for its largest lease, so its leases
        // do not add up.
        if matches!(terms.counting, Counting::PerInstance | Counting::Unlimited) {
            request.items[0].count = request.items[0].count.min(claim.granted(terms).1);
        }
        if covers::item(&request, 0, terms, claim).is_err() {
            let why = "it does not cover this count, version, release date or feature".to_owned();
            return Err(BorrowError::Invalid { product: claim.granted(terms).0.to_owned(), why });
        }
        Ok((checked, request.items[0].count))
    }
}

impl Source for Borrows {
    fn kind(&self) -> Kind {
        Kind::Borrowed
    }

    fn name(&self) -> String {
        "borrowed".to_owned()
    }

    fn may_have(&self, product: &str) -> bool {
        self.store.has(product)
    }

    fn check<'a>(
        &'a self,
        AcquireParams { request, .. }: &'a AcquireParams,
    ) -> Boxed<'a, Vec<v2::SourceAnswer>> {
        Box::pin(async move {
            let item = &request.items[0];
            let offers = match self.may_have(&item.product) {
                true => self.offers(request).await,
                false => Vec::new(),
            };
            let if_none = format!("there is no borrowed seat of {}", item.product);
            let result = covers_count(offers, item, if_none);
            let place = (&*self.store.dir.to_string_lossy(), "TRINE_BORROW_DIR or its default");
            vec![answer("borrowed", place, result.map(Some))]
        })
    }

    fn offers(&self, request: &Arc<SeatRequest>) -> Boxed<'_, Vec<Result<Offer, Failure>>> {
        let offer = |(_, Checked { borrowed, terms, .. }, count)| Offer {
            count,
            is_trial: terms.model().trial,
            feature: terms.feature,
            remaining: Some(borrowed.remaining),
            is_rest: false,
        };
        Box::pin(std::future::ready(vec![self.open(request).map(offer).map_err(unusable)]))
    }

    fn take(
        &self,
        AcquireParams { request, .. }: AcquireParams,
    ) -> Boxed<'_, Result<Vec<Held>, AcquireError>> {
        Box::pin(async move {
            let opened = self.open(&request).map_err(unusable).map_err(AcquireError::Refused)?;
            let (slot, Checked { borrowed, terms, claim, proof }, count) = opened;
            if count < request.items[0].count {
                return Err(AcquireError::Ended { how: "returned" });
            }
            let hold = Hold::usable_for(self.rpcs[0].now(), borrowed.remaining);
            let lease = Arc::new(BorrowLease {
                borrows: self.clone(),
                request,
                ticket: Grant::signed(&terms, &claim).ticket(),
                in_use: Mutex::new(Some((Arc::new(slot), borrowed.until))),
                hold: Mutex::new(hold),
                pending_returns: Mutex::default(),
            });
            Ok(vec![Held::signed(lease, (&terms, &claim, proof), hold)])
        })
    }
}

impl BorrowLease {
    /// Releases the expired borrow at the servers. Cluster time stops during an outage, so the
    /// lease can outlast this machine's period by the length of any outage.
    async fn return_expired(&self) {
        let in_use = lock(&self.in_use).take();
        let Some(release) = in_use.and_then(|(slot, until)| slot.expire(until)) else { return };
        let rpcs = self.borrows.rpcs.iter().filter(|rpc| rpc.has_server);
        *lock(&self.pending_returns) = rpcs.map(|rpc| (Arc::clone(rpc), release.clone())).collect();
        self.deliver_return().await;
    }
}

impl Lease for BorrowLease {
    /// Saves the elapsed time, and picks up any extension. A full disk must not stop a running
    /// program, so write errors are ignored.
    fn renew(
        self: Arc<Self>,
        _: Held,
        _: Duration,
    ) -> Boxed<'static, Result<Option<Held>, Failure>> {
        Box::pin(async move {
            let (now, in_use) = (self.borrows.rpcs[0].now(), lock(&self.in_use).clone());
            let (slot, until) = in_use.ok_or_else(over)?;
            let remaining = lock(&self.hold).until().since(now);
            slot.advance_seen(until - remaining);
            if let Ok((checked, count)) = self.borrows.verify(&slot, &self.request)
                && let Checked { borrowed, terms, claim, proof } = checked
                && borrowed.until > until
                && count == self.request.items[0].count
            {
                let hold = Hold::usable_for(now, borrowed.remaining);
                lock(&self.in_use).iter_mut().for_each(|in_use| in_use.1 = borrowed.until);
                *lock(&self.hold) = hold;
                return Ok(Some(Held::signed(self, (&terms, &claim, proof), hold)));
            }
            if !remaining.is_zero() {
                return Ok(None);
            }
            drop(slot);
            self.return_expired().await;
            Err(over())
        })
    }

    fn deliver_return(&self) -> Boxed<'_, bool> {
        Box::pin(async {
            let pending_returns = lock(&self.pending_returns).clone();
            for (rpc, release) in &pending_returns {
                match rpc
                    .seat_call(release, RetryDeadline::until(rpc.now() + rpc.context.answer_within))
                    .await
                {
                    Ok(_) | Err(CallError::Refused(_)) => {
                        lock(&self.pending_returns).retain(|it| !Arc::ptr_eq(&it.0, rpc))
                    }
                    Err(error) => debug!(%error, "the expired borrow was not returned"),
                }
            }
            lock(&self.pending_returns).len() < pending_returns.len()
        })
    }

    fn end(&self, _: bool) {
        lock(&self.in_use).take();
    }

    fn content_key(self: Arc<Self>, hold: Hold) -> Boxed<'static, Result<ContentKey, CallError>> {
        Box::pin(async move {
            let rpcs = &self.borrows.rpcs;
            let in_use = lock(&self.in_use).clone().filter(|_| hold.is_safe(rpcs[0].now()));
            if let Some(key) = in_use.and_then(|(slot, _)| slot.content_key()) {
                return Ok(key);
            }
            let mut key =
                try_each_server(rpcs, |rpc| server::content_key(rpc, self.ticket, hold)).await;
            if let Err(CallError::NotDone(why) | CallError::Unknown(why)) = &mut key {
                why.message += "; to open protected files offline, borrow from a license issued with --borrow-content";
            }
            key
        })
    }

    fn prove(
        self: Arc<Self>,
        nonce: [u8; 32],
        hold: Hold,
        idle: Duration,
    ) -> Boxed<'static, Result<Vec<u8>, CallError>> {
        Box::pin(async move {
            let (rpcs, ticket) = (&self.borrows.rpcs, self.ticket);
            try_each_server(rpcs, |rpc| server::prove(rpc, ticket, nonce, hold, idle)).await
        })
    }
}

pub(crate) fn over() -> Failure {
    Failure::new(Outcome::Refused, Reason::LeaseEnded, BORROW_OVER)
}

/// Reports an unusable borrow as `UnknownProduct`, so that the other sources decide the result.
/// Their error message then includes this one.
fn unusable(why: BorrowError) -> Failure {
    Failure::new(Outcome::Refused, Reason::UnknownProduct, why.to_string())
}
