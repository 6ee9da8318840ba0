//! The REST API, over the leases that the agent renews.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use rest::{Backend, Consume, Lease, LeaseRef, Problem, Release, Renew, Renewal, SeatOrder};
use wire::v2;
use wire::v2::session_reply::Answer;
use wire::v2::session_request::Call;

use crate::caller::Caller;
use crate::error::{bad_answer, problem, upstream};
use crate::leases::{Held, Leases, Lifetime, Order, Request};
use crate::millis;
use crate::process::ProcessId;

pub(crate) struct RestApi(pub(crate) Arc<Leases>);

impl Backend for RestApi {
    const IS_AGENT: bool = true;

    async fn acquire(&self, context: &Extensions, order: SeatOrder) -> Result<Vec<Lease>, Problem> {
        let (caller, mut request) = (Caller::of(context), order.request);
        let lifetime = match (order.pid, request.borrow_ms) {
            (None, 0) => Ok(Lifetime::IdleTimeout),
            (None, period_ms) => Ok(Lifetime::Borrow(period_ms)),
            (Some(pid), 0) => ProcessId::find(caller, pid).map(Lifetime::Process),
            (Some(_), _) => Err("a borrowed seat cannot be tied to a process".to_owned()),
        };
        let lifetime = lifetime.map_err(|rule| Problem::invalid("pid", rule))?;
        request.requester = caller.requester(request.requester, &self.0.current_machine());
        let order = Order {
            wait_ms: millis(order.wait),
            nonce: request.nonce.as_slice().try_into().ok().zip(Some(request.proof_format)),
            key: order.key.map(|key| key.request_id(&caller.scope(&self.0.machine))),
            requests: Request::split(request, lifetime),
            activity: caller.activity.clone(),
            ..Order::default()
        };
        let held = match order.key {
            Some(key) => self.0.acquire_once(&caller.owner, &order, key).await?,
            None => self.0.acquire(&caller.owner, &order).await.map_err(problem)?,
        };
        Ok(held.into_iter().zip(order.requests).map(lease).collect())
    }

    async fn renew(&self, context: &Extensions, request: Renew) -> Result<Renewal, Problem> {
        let held = self.0.renew(&Caller::of(context).owner, request).await.map_err(problem)?;
        Ok(Renewal {
            expires_in: Duration::from_millis(held.expires_in_ms),
            trial: Some(held.grant.trial),
            emergency: Some(held.grant.emergency),
            outage_tolerance: Some(callers_tolerance(&held)),
            proof: held.proof,
        })
    }

    async fn release(&self, context: &Extensions, request: Release) -> Result<(), Problem> {
        self.0.release(&Caller::of(context).owner, request).await.map_err(problem)
    }

    async fn consume(&self, context: &Extensions, request: Consume) -> Result<u64, Problem> {
        let (leases, caller) = (&self.0, Caller::of(context));
        let id = request.key.request_id(&caller.scope_of_units());
        let call = Call::Consume(v2::ConsumeRequest {
            id: id.to_be_bytes().to_vec(),
            product: request.product,
            units: request.units,
            not_after_ms: 0,
            project: request.project,
            requester: Some(self.requester(caller, request.user, request.machine)),
            ..Default::default()
        });
        match leases.relay(call).await.map_err(problem)? {
            Answer::Consume(reply) => Ok(reply.remaining),
            _ => Err(problem(bad_answer())),
        }
    }

    async fn products(&self, _: &Extensions) -> Result<Vec<v2::Product>, Problem> {
        self.0.client.products().await.map_err(upstream).map_err(problem)
    }

    async fn holders(
        &self,
        context: &Extensions,
        request: v2::HoldersRequest,
    ) -> Result<v2::HoldersReply, Problem> {
        self.0.holders(Caller::of(context), request).await.map_err(problem)
    }
}

impl RestApi {
    fn requester(
        &self,
        caller: &Caller,
        user: Option<String>,
        machine: Option<String>,
    ) -> v2::Requester {
        let [user, machine] = [user, machine].map(Option::unwrap_or_default);
        caller.requester(
            v2::Requester { user, machine, ..v2::Requester::default() },
            &self.0.current_machine(),
        )
    }
}

fn lease((held, request): (Held, Request)) -> Lease {
    let request = request.settled_on(&held.grant);
    Lease {
        id: LeaseRef { lease: held.id, token: held.token },
        product: request.product,
        count: request.count,
        expires_in: Duration::from_millis(held.expires_in_ms),
        outage_tolerance: callers_tolerance(&held),
        feature_map: held.grant.feature_map,
        feature_text: held.grant.feature_text,
        licensee: held.grant.licensee,
        fields: held.grant.fields,
        ends_ms: held.grant.end_ms,
        trial: held.grant.trial,
        overdraft: held.grant.overdraft,
        emergency: held.grant.emergency,
        proof: held.proof,
    }
}

/// Without a proof the agent applies the tolerance, and the caller must not add it again.
fn callers_tolerance(held: &Held) -> Duration {
    Duration::from_millis(if held.proof.is_empty() { 0 } else { held.grant.outage_tolerance_ms })
}
