//! Using up units of a pay-per-use license, exactly once.

use std::fmt;
use std::sync::Arc;

use wire::seats::NOT_AFTER_AHEAD_MS;
use wire::v2;

use crate::acquire::request::validate_product;
use crate::core::Core;
use crate::error::CallError::{self, NotDone, Refused, Unknown};
use crate::error::{Failure, Reason};
use crate::lease::{LeaseId, LogPlace};
use crate::protocol::{Answer, Call};
use crate::{local, offline, requester, retry};

/// A request to consume units, not sent yet. Made by [`Client::consume`](crate::Client::consume).
#[must_use = "the request is not sent until `send` is called"]
pub struct Consume {
    core: Arc<Core>,
    product: String,
    units: u64,
    requester: v2::Requester,
    id: Option<LeaseId>,
}

/// The result of consuming units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Consumed {
    /// The product's units that are left.
    pub remaining: u64,
    /// Where in history it was answered.
    pub at: LogPlace,
}

impl Consume {
    pub(crate) fn new(core: Arc<Core>, product: &str, units: u64) -> Self {
        let (product, requester) = (product.to_ascii_lowercase(), core.requester.clone());
        Self { core, product, units, requester, id: None }
    }

    /// See [`Acquire::user`](crate::Acquire::user).
    pub fn user(mut self, user: impl Into<String>) -> Self {
        (self.requester.user, self.requester.user_verified) = (user.into(), false);
        self
    }

    /// See [`Acquire::verified_user`](crate::Acquire::verified_user).
    pub fn verified_user(mut self, user: impl Into<String>) -> Self {
        (self.requester.user, self.requester.user_verified) = (user.into(), true);
        self
    }

    /// See [`Acquire::machine`](crate::Acquire::machine).
    pub fn machine(mut self, machine: impl Into<String>) -> Self {
        self.requester.machine = machine.into();
        self
    }

    /// Uses this request id instead of a random one. To retry after [`CallError::Unknown`]
    /// without consuming twice, repeat it within 24 hours.
    pub fn id(mut self, id: LeaseId) -> Self {
        self.id = Some(id);
        self
    }

    /// Consumes all of the units or none, from a [node-locked license](crate::local) if one has
    /// enough. Retries across a failover use the same request id.
    ///
    /// # Errors
    /// Nothing was consumed, except possibly in [`CallError::Unknown`].
    pub async fn send(self) -> Result<Consumed, CallError> {
        validate_product(&self.product)
            .and_then(|()| requester::validate(&self.requester))
            .map_err(Failure::invalid)?;
        let cause = match self.consume_local().await {
            Ok(Some(consumed)) => return Ok(consumed),
            Err(cause) if cause.reason == Reason::IdReused => return Err(cause.into()),
            local => local.err(),
        };
        let mut sent = self.ask_server().await;
        if let (Some(cause), Err(Refused(failure) | NotDone(failure) | Unknown(failure))) =
            (cause, &mut sent)
        {
            local::explain(failure, cause);
        }
        sent
    }

    async fn consume_local(&self) -> Result<Option<Consumed>, Failure> {
        let Some(store) = self.core.local.as_ref().filter(|store| !store.is_empty()) else {
            return Ok(None);
        };
        let (core, product) = (Arc::clone(&self.core), self.product.clone());
        let (units, id) = (self.units, self.id);
        let remaining = store.run(move |store| store.consume(&core, &product, units, id)).await?;
        let at = LogPlace { epoch: 0, index: 0, position: 0, stamp_ms: offline::now_ms() };
        Ok(remaining.map(|remaining| Consumed { remaining, at }))
    }

    async fn ask_server(&self) -> Result<Consumed, CallError> {
        if !self.core.has_server {
            return Err(local::no_server(&self.product).into());
        }
        let id = self.id.unwrap_or_else(|| self.core.mint());
        match self.send_as(id).await {
            Err(error) if retry::is_wrong_time(error.reason()) => {
                self.core.forget_time();
                let in_doubt = matches!(error, CallError::Unknown(_));
                self.send_as(id).await.map_err(|next| if in_doubt { error } else { next })
            }
            result => result,
        }
    }

    async fn send_as(&self, id: LeaseId) -> Result<Consumed, CallError> {
        let patience = self.core.patiently();
        let now_ms = self.core.cluster_time(patience).await;
        let now_ms = now_ms.map_err(|error| CallError::NotDone(error.failure().clone()))?;
        let call = Call::Consume(v2::ConsumeRequest {
            id: id.to_wire(),
            product: self.product.clone(),
            units: self.units,
            not_after_ms: now_ms.saturating_add(NOT_AFTER_AHEAD_MS),
            requester: Some(self.requester.clone()),
        });
        match self.core.ask(&call, patience).await?.reply {
            Answer::Consume(v2::ConsumeReply { envelope: Some(envelope), remaining }) => {
                Ok(Consumed { remaining, at: (&envelope).into() })
            }
            _ => Err(Failure::bad_answer("the reply belongs to another call").into()),
        }
    }
}

impl fmt::Debug for Consume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consume")
            .field("product", &self.product)
            .field("units", &self.units)
            .finish_non_exhaustive()
    }
}
