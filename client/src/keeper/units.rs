//! Consumes units of a pay-per-use license, exactly once for each request id.

mod journal;

use std::fmt;
use std::sync::Arc;

use license::sort::sort_by_key;

use self::journal::{Entry, key};
use super::order;
use crate::sources::Sources;
use crate::sources::source::{
    Charge, Charged, Kind, Source, VendorPin, failure_rank_among, label, no_server,
};
use crate::types::error::CallError::{self, NotDone, Refused, Unknown};
use crate::types::error::{Failure, Outcome, Reason};
use crate::types::lease::{Consumed, LeaseId};
use crate::types::request::validate_product;
use crate::types::requester;
use crate::types::task::blocking;

/// A builder for a request to consume units. [`Client::consume`](crate::Client::consume) creates
/// it, and [`send`](Self::send) sends it.
#[must_use = "the request is not sent until `send` is called"]
pub struct Consume {
    sources: Arc<Sources>,
    product: String,
    units: u64,
    requester: wire::v2::Requester,
    project: String,
    id: Option<LeaseId>,
    /// See [`Charge::is_scoped`].
    is_scoped: bool,
    pin: VendorPin,
}

impl Consume {
    pub(crate) fn new(sources: Arc<Sources>, product: &str, units: u64) -> Self {
        let (product, requester) =
            (product.to_ascii_lowercase(), sources.context.requester.clone());
        let project = sources.context.project.clone();
        let roots = sources.context.root_digests();
        let pin = VendorPin { requires_proof: !roots.is_empty(), roots, ..VendorPin::default() };
        Self { sources, product, units, requester, project, id: None, is_scoped: false, pin }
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

    /// See [`Acquire::project`](crate::Acquire::project).
    pub fn project(mut self, project: impl Into<String>) -> Self {
        self.project = project.into();
        self
    }

    /// Uses this request id instead of a random one. To retry after [`CallError::Unknown`]
    /// without consuming twice, send the request again with the same id within 24 hours.
    pub fn id(mut self, id: LeaseId) -> Self {
        self.id = Some(id);
        self
    }

    /// Accepts a charge without a [proof](Consumed::proved), although a
    /// [vendor root](crate::Options::vendor_root) is pinned. By default, a server or agent that
    /// cannot prove a charge consumes nothing, and answers [`Reason::LevelTooLow`].
    pub fn allow_unproved(mut self) -> Self {
        self.pin.requires_proof = false;
        self
    }

    /// Fails unless a vendor root is pinned, and the charge is therefore proved.
    pub fn require_proof(mut self) -> Self {
        self.pin.requires_proof = true;
        self
    }

    /// Sends the request that an agent has received, and returns the proof for its caller.
    /// Clients with other credentials may use the same `id`.
    #[doc(hidden)]
    pub async fn relay(
        mut self,
        id: LeaseId,
        call: wire::v2::ConsumeRequest,
    ) -> Result<(Consumed, Vec<u8>), CallError> {
        (self.id, self.is_scoped) = (Some(id), true);
        if !call.vendor_roots.is_empty() || call.require_proof {
            self.pin = VendorPin {
                requires_proof: call.require_proof,
                roots: call.vendor_roots,
                nonce: call.nonce,
                proof_id: call.proof_id,
            };
        }
        self.requester = call.requester.unwrap_or_default();
        self.project = call.project;
        self.charge().await
    }

    /// Consumes all of the units or none, from a [node-locked license](crate::local) if one has
    /// enough, or else from a server. A repeated id goes to the source that may have charged it.
    ///
    /// # Errors
    /// After an error, nothing was consumed, unless the error is [`CallError::Unknown`]. A charge
    /// whose proof is invalid is also reported as `Unknown`.
    pub async fn send(self) -> Result<Consumed, CallError> {
        Ok(self.charge().await?.0)
    }

    async fn charge(&self) -> Result<Charged, CallError> {
        if self.pin.requires_proof && self.pin.roots.is_empty() {
            let message = "a proof of consumption needs a vendor root; pin one";
            return Err(Failure::new(Outcome::NotDone, Reason::Invalid, message).into());
        }
        validate_product(&self.product)
            .and_then(|()| requester::validate(&self.requester))
            .map_err(Failure::invalid)?;
        let complete = self.sources.complete().await;
        let has_agent = !Arc::ptr_eq(&complete, &self.sources);
        match self.send_to(&complete).await {
            // The agent may have a node-locked license that this program cannot use itself.
            Err(error) if has_agent && error.reason() == Reason::UnknownProduct => {
                Box::pin(self.send_to(&self.sources)).await
            }
            decided => decided,
        }
    }

    async fn send_to(&self, sources: &Sources) -> Result<Charged, CallError> {
        let Self { units, id, is_scoped, .. } = *self;
        let (product, requester) = (self.product.clone(), self.requester.clone());
        let (context, all) = (&sources.context, &sources.all);
        let journal = sources.local.as_ref().zip(id).map(|(store, id)| {
            Entry::new(&store.own_dir, store.clock.date_ms(), key(id, &product, &self.pin.roots))
        });
        let earlier = match journal.clone() {
            Some(journal) => blocking(move || journal.read()).await,
            None => None,
        };
        // A server's name changes with its addresses, so the journal's label may match no source.
        let is_known = all.iter().any(|source| Some(label(&source.name())) == earlier);
        let is_repeat = |source: &dyn Source| match &earlier {
            Some(earlier) if is_known => label(&source.name()) == *earlier,
            earlier => earlier.is_some() && source.kind() == Kind::Server,
        };
        let candidates = all.iter().map(|source| (&**source, is_repeat(&**source)));
        let mut candidates: Vec<_> = candidates
            .filter(|(source, is_repeat)| match source.kind() {
                Kind::Local => *is_repeat || source.may_have(&product),
                kind => kind == Kind::Server,
            })
            .collect();
        // Without a journal, only a fixed order sends a repeated id to the source that charged it.
        let may_skip = candidates.iter().any(|(source, _)| source.is_down())
            && match journal.clone() {
                Some(journal) => blocking(move || journal.is_writable()).await,
                None => id.is_none(),
            };
        sort_by_key(&mut candidates, |(source, is_repeat)| {
            (!is_repeat, !source.may_have(&product), may_skip && source.is_down())
        });

        let (is_chosen, id) = (id.is_some(), id.unwrap_or_else(|| context.mint()));
        let mut charge = Charge {
            product,
            units,
            requester,
            project: self.project.clone(),
            id,
            is_chosen,
            is_scoped,
            is_repeat: false,
            patience: context.patience,
            pin: self.pin.clone(),
        };
        let mut errors = Vec::new();
        // In the first pass, servers get a short deadline, so that an unreachable one delays the
        // others only briefly. In the second pass, such a server gets the full retry deadline, and
        // a node-locked license first fetches its vendor's updates.
        let has_one_server = sources.rpcs.len() == 1;
        for is_first in [true, false] {
            for (position, &(source, is_repeat)) in candidates.iter().enumerate() {
                let is_brief = !has_one_server && !is_repeat && source.kind() == Kind::Server;
                if !is_first {
                    let (_, error): &(_, CallError) = &errors[position];
                    let should_retry = (is_brief && error.reason().is_outage())
                        || (order::may_need_update(source.kind(), error.failure())
                            && source.sync(vec![charge.product.clone()], units).await);
                    if !should_retry {
                        continue;
                    }
                }
                charge.is_repeat = is_repeat && is_first;
                charge.patience =
                    if is_brief && is_first { context.answer_within } else { context.patience };
                if !charge.is_repeat {
                    record(&journal, Some(label(&source.name()))).await;
                }
                match source.consume(&charge).await {
                    Err(error) if order::is_uncharged(&error, charge.is_repeat) => {
                        errors.splice(position..errors.len().min(position + 1), [(source, error)]);
                    }
                    decided => return decided,
                }
            }
        }
        record(&journal.filter(|_| !errors.is_empty()), None).await;
        Err(refusal(&charge.product, errors))
    }
}

/// Writes the journal entry. A failure is only logged, and does not stop the request.
async fn record(journal: &Option<Entry>, label: Option<String>) {
    let Some(journal) = journal.clone() else { return };
    if let Err(error) = blocking(move || journal.write(label.as_deref())).await {
        tracing::warn!(%error, "cannot record the request for units; a repeat may go to another source");
    }
}

/// Returns the error of the server that came closest to serving the request, and adds the other
/// sources' errors to its message.
fn refusal(product: &str, errors: Vec<(&dyn Source, CallError)>) -> CallError {
    let (mut servers, local): (Vec<_>, Vec<_>) =
        errors.into_iter().partition(|it| it.0.kind() == Kind::Server);
    let has_outage = servers.iter().any(|it| it.1.reason().is_outage());
    sort_by_key(&mut servers, |(server, error)| {
        (server.is_wrong_guess(), failure_rank_among(error.failure(), has_outage))
    });
    let mut servers = servers.into_iter();
    let mut error = servers.next().map_or_else(|| no_server(product).into(), |it| it.1);
    let causes = local.iter().map(|it| it.1.failure().clone());
    let (Refused(failure) | NotDone(failure) | Unknown(failure)) = &mut error;
    servers.for_each(|(server, other)| {
        order::append_other_error(failure, &server.name(), other.failure())
    });
    order::add_local_cause(
        failure,
        causes.filter(|it| it.reason != Reason::UnknownProduct).collect(),
    );
    error
}

impl fmt::Debug for Consume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consume")
            .field("product", &self.product)
            .field("units", &self.units)
            .finish_non_exhaustive()
    }
}
