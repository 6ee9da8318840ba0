//! Asks a server whether it would grant a request.

use wire::seats::SeatRequest;
use wire::v2::sources_client::SourcesClient;
use wire::v2::{CheckAcquireReply, SourceAnswer};

use super::Server;
use crate::connection::origin;
use crate::error::{CallError, Failure, Outcome, Reason};
use crate::patience::Patience;
use crate::source::{answer, unknown_product};

impl Server {
    /// One answer, or one for each source of an agent.
    pub(super) async fn answers(&self, request: &SeatRequest) -> Vec<SourceAnswer> {
        let core = &self.core;
        let own = |result| answer("server", (core.address(), &core.configured), result);
        let patience = Patience::until(core.now() + core.patience.min(core.answer_within));
        match self.ask_to_check(request, patience).await {
            Ok(CheckAcquireReply { sources, features }) if sources.is_empty() => {
                vec![SourceAnswer { features, ..own(Ok(())) }]
            }
            Ok(CheckAcquireReply { sources: mut behind, .. }) => {
                // An agent passes on proofs only from servers.
                behind.retain(|it| core.roots.is_empty() || it.kind == "server");
                let agent = format!("the agent at {}, from {}", core.address(), core.configured);
                behind.iter_mut().for_each(|it| it.configured += &format!(" of {agent}"));
                behind
            }
            Err(error) => vec![own(Err(error.failure()))],
        }
    }

    async fn ask_to_check(
        &self,
        request: &SeatRequest,
        patience: Patience,
    ) -> Result<CheckAcquireReply, CallError> {
        let product = &request.items[0].product;
        if !(self.may_hear_of(product).await && self.is_of_vendor(product, patience).await?) {
            return Err(unknown_product(product).into());
        }
        if !self.core.is_agent() {
            // Its answer names the cluster, for the fingerprint.
            self.core.cluster_time(patience).await?;
        }
        let ask = |connection| async move {
            let mut request = request.clone();
            self.core.set_fingerprint(&mut request.requester);
            let request = wire::v2::AcquireRequest::from(request);
            SourcesClient::with_origin(connection, origin()).check_acquire(request).await
        };
        match self.core.call(patience, ask).await {
            Err(error) if matches!(error.reason(), Reason::UnknownCall | Reason::Invalid) => {
                self.check_listing(request, patience).await.map(|()| CheckAcquireReply::default())
            }
            reply => reply,
        }
    }

    /// Release 0.1.3 can only list its products, which shows neither terms nor policy.
    async fn check_listing(
        &self,
        request: &SeatRequest,
        patience: Patience,
    ) -> Result<(), CallError> {
        let item = &request.items[0];
        let listed = self.list(&item.product, patience).await?.pop();
        let product = listed.ok_or_else(|| unknown_product(&item.product))?;
        let reason = match &*product.state {
            "serving" if product.free.is_none_or(|free| free >= item.count.into()) => return Ok(()),
            "serving" => Reason::NoSeatFree,
            "expired" => Reason::LicenseExpired,
            "not-yet-active" => Reason::NotYetActive,
            _ => Reason::SharesMissing,
        };
        let message =
            format!("{} is {}, with {} in use", product.name, product.state, product.used);
        Err(Failure::new(Outcome::Refused, reason, message).into())
    }
}
