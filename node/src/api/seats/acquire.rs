//! Submits a request for seats, and completes the ledger's reply with details and proofs.

use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use ledger::Ledger;
use ledger::command::{
    Acquire, AcquireOption, AcquireWith, Command, Grant, LogId, Outcome, Refusal, Reply, Standing,
};
use ledger::level::Level;
use ledger::time::ClusterTime;
use license::model::Model;
use tokio::time::Instant;
use tonic::Status;
use wire::seats::{SeatGrant, SeatReply, SeatRequest};
use wire::v2;

use super::request::{self, Ids, Parsed};
use super::{Seats, details, holders};
use crate::api::concurrency::Place;
use crate::api::origin::Origin;
use crate::api::{convert, error};
use crate::base::outcome::NotAnswered;
use crate::licensing::prover::{Challenge, Decided};

impl Seats {
    pub(in crate::api) async fn acquire(
        &self,
        origin: Origin,
        request: SeatRequest,
    ) -> Result<SeatReply, Status> {
        let Parsed {
            acquire,
            options,
            hold_open,
            nonce,
            requester,
            count,
            alternatives,
            first,
            more,
        } = self.valid(request::acquire(&origin, request))?;
        // A retry may find its lease extended, but the client accepts no proof beyond its TTL.
        let is_borrow = options.iter().any(|it| matches!(it, AcquireOption::Borrow(_)));
        let longest_ms = if is_borrow { u64::MAX } else { acquire.ttl.millis() };
        let nonce = nonce.map(|nonce| (nonce, longest_ms));
        let (acquire_copy, options_copy) = (acquire.clone(), options.clone());
        let reclaims = options.contains(&AcquireOption::Reclaim);
        let awaited =
            request::products(&acquire, &options).filter(|_| acquire.wait_until.is_some());
        let awaited = Vec::from_iter(awaited.map(|product| acquire.subject.pool(product)));
        // Earlier programs cannot queue while the licenses do not serve, so that time must not count.
        let is_frozen = |ledger: &Ledger| {
            ledger.awaits_request(origin.route)
                && matches!(ledger.would_grant(&acquire, &options), Err(Refusal::Restored { .. }))
        };
        if self.service.peek(is_frozen) {
            self.note_request(origin.route).await;
        }
        let mut reply = self.acquire_or_wait(acquire, options, hold_open, &origin).await;
        // The license may have begun to serve between the look and the request's entry.
        if matches!(&reply, Ok(Reply { outcome: Outcome::Refused(Refusal::Restored { .. }), .. }))
            && self.service.peek(|ledger| ledger.awaits_request(origin.route))
        {
            self.note_request(origin.route).await;
            let (acquire, options) = (acquire_copy.clone(), options_copy.clone());
            reply = Box::pin(self.acquire_or_wait(acquire, options, hold_open, &origin)).await;
        }
        if let Ok(Reply { log_id, stamp, outcome: Outcome::Refused(refusal) }) = &reply
            && let Some(product) = holders::short_of(refusal)
        {
            let asker = (&origin.caller, &requester);
            let mut message = self.service.peek(|ledger| {
                holders::summary(ledger, asker.0, refusal)
                    + &holders::explain(ledger, asker, product, &acquire_copy.product)
                    + &holders::unsuitable(ledger, (&acquire_copy, &options_copy), product)
            });
            if !alternatives.is_empty() {
                message += "; no alternative is available either";
            }
            return Err(self
                .errors
                .to_status(error::refused_with(refusal, message, *log_id, *stamp)));
        }
        let Reply { log_id, stamp, outcome } = self.errors.check_reply(reply)?;
        let envelope = convert::envelope(log_id, stamp);
        let (grant, standing) = match outcome {
            Outcome::Granted(grant, standing) => (*grant, standing),
            Outcome::Queued(queue_position) => {
                let mut reply = SeatReply::queued(envelope, convert::queued(queue_position));
                reply.frozen = self.service.peek(|ledger| {
                    let is_frozen = awaited.iter().any(|pool| ledger.frozen_until(pool).is_some());
                    // Lower levels serve no queued reclaim during the freeze.
                    (!(is_frozen && reclaims) || ledger.level() >= Level::SIX).then_some(is_frozen)
                });
                return Ok(reply);
            }
            _ => return Err(self.errors.unexpected_reply()),
        };
        let details = match standing {
            Standing::Live { .. } if self.with_details => {
                let chosen = alternatives.iter().find(|(product, _)| *product == grant.product);
                self.grant_details(&grant, chosen.map_or(count, |it| it.1), log_id).await?
            }
            _ => None,
        };
        let mut grants = vec![SeatGrant::new(first.named.0, convert::granted(grant, standing))];
        grants[0].details = details;
        if nonce.is_some() || !more.is_empty() {
            let prove = |stamp_ms| {
                let at = (log_id, ClusterTime(stamp_ms));
                let more = try_join_all(more.iter().map(move |id| self.item(at, *id, nonce)));
                try_join(self.prove_grant(at, first, standing, nonce), more)
            };
            // Boxed, so that ordinary acquires do not carry its state.
            let (proof, more) = Box::pin(self.with_recent_stamp(stamp.0, prove)).await?;
            grants[0].proof = proof;
            grants.extend(more);
        }
        Ok(SeatReply::granted(envelope, grants))
    }

    /// If the request is queued and the node has capacity, holds the call open for up to
    /// `hold_open`, to answer as soon as a seat is free.
    async fn acquire_or_wait(
        &self,
        acquire: Acquire,
        mut options: Vec<AcquireOption>,
        hold_open: Duration,
        origin: &Origin,
    ) -> Result<Reply, NotAnswered> {
        let end = Instant::now() + hold_open;
        let may_wait = acquire.wait_until.is_some() && !hold_open.is_zero();
        let waiter = may_wait.then(|| self.service.wait_for(acquire.lease));
        let level = self.service.peek(|ledger| {
            request::drop_unused_fingerprint(ledger, &acquire, &mut options);
            options.retain(|it| *it != AcquireOption::Start || ledger.quiet_until().is_some());
            ledger.level()
        });
        // Drop the options that the cluster's feature level does not know. Below level 4, the
        // caller itself checks the features of its grant.
        options.retain(|it| level >= Level::FOUR || !matches!(it, AcquireOption::Features(_)));
        options.retain(|it| !it.is_ignored_at(level));
        let is_plain = options.iter().all(request::is_ignored_at_level_one);
        let command = if is_plain && level < Level::TWO {
            Command::Acquire(acquire)
        } else {
            Command::AcquireWith(AcquireWith { acquire, options })
        };
        let reply = self.service.submit(command).await?;
        if !matches!(reply.outcome, Outcome::Queued(_)) {
            return Ok(reply);
        }
        // A caller that polls waits too, so this also counts a call that is not held open.
        let Some((_wait, mut waiter)) = origin.connection.begin_wait().zip(waiter) else {
            return Ok(reply);
        };
        let Some(_held) = origin.permit.as_ref().and_then(Place::hold_open) else {
            return Ok(reply);
        };
        let left = end.saturating_duration_since(Instant::now());
        Ok(waiter.settled(left).await.unwrap_or(reply))
    }

    /// Returns the details of a grant. A follower gets the leader's reply before it applies the
    /// grant. It waits to apply it only if the license has terms that a grant depends on or starts.
    async fn grant_details(
        &self,
        grant: &Grant,
        count: u32,
        at: LogId,
    ) -> Result<Option<v2::Details>, Status> {
        let of_license = |ledger: &Ledger| {
            let license = ledger.entitlement(grant.license)?;
            (license.model == Model::default()).then(|| v2::Details {
                count,
                display_name: if license.terms.name == grant.product {
                    license.terms.display_name()
                } else {
                    grant.product.to_string()
                },
                license: Some(v2::LeaseLicense {
                    id: grant.license.to_string(),
                    feature_map: grant.feature.map,
                    feature_text: grant.feature.text.clone(),
                    licensee: license.terms.licensee(),
                    fields: license.terms.fields(),
                }),
                end_ms: license.end.map(|end| end.0),
                extendable: ledger.extends_some(),
                ..Default::default()
            })
        };
        match self
            .service
            .peek(|ledger| details(ledger, grant.lease).or_else(|| of_license(ledger)))
        {
            None => self.read(at, |ledger| details(ledger, grant.lease)).await,
            known => Ok(known),
        }
    }

    /// Reads and proves the grant of an additional product, which the ledger's reply omits.
    async fn item(
        &self,
        (log_id, stamp): (LogId, ClusterTime),
        ids: Ids,
        nonce: Option<(Challenge, u64)>,
    ) -> Result<SeatGrant, Status> {
        let lease = ids.lease;
        let (grant, details) =
            self.read(log_id, |ledger| (ledger.grant(lease), details(ledger, lease))).await?;
        // On a late retry, this lease may have ended and been forgotten.
        let forgotten = || error::refused(&Refusal::NoSuchLease, log_id, stamp);
        let (grant, standing) = self.valid(grant.ok_or_else(forgotten))?;
        let proof = self.prove_grant((log_id, stamp), ids, standing, nonce).await?;
        let mut item = SeatGrant::new(ids.named.0, convert::granted(*grant, standing));
        (item.proof, item.details) = (proof, details);
        Ok(item)
    }

    async fn prove_grant(
        &self,
        (log_id, stamp): (LogId, ClusterTime),
        Ids { lease, named }: Ids,
        standing: Standing,
        nonce: Option<(Challenge, u64)>,
    ) -> Result<Vec<u8>, Status> {
        let Standing::Live { deadline } = standing else { return Ok(Vec::new()) };
        let (index, stamp_ms) = (log_id.index, stamp.0);
        let Some((nonce, longest_ms)) = nonce else { return Ok(Vec::new()) };
        let deadline_ms = deadline.0.min(stamp_ms.saturating_add(longest_ms));
        self.prove(Decided { lease, named, index, stamp_ms, deadline_ms }, Some(nonce)).await
    }
}
