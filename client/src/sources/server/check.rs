//! Asks a server whether it would grant a request.

use std::time::Duration;

use wire::seats::SeatRequest;
use wire::v2::sources_client::SourcesClient;
use wire::v2::{CheckAcquireReply, SourceAnswer};

use super::Server;
use crate::sources::check::combine_answers;
use crate::sources::source::{AcquireParams, answer, is_other_root};
use crate::transport::connection::origin;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{CallError, Failure, Reason};

/// The pause between two checks at an agent whose server does not respond.
const PAUSE: Duration = Duration::from_secs(1);

impl Server {
    /// Returns the server's answer, or one answer for each source of an agent.
    pub(super) async fn answers(&self, params: &AcquireParams) -> Vec<SourceAnswer> {
        let (rpc, deadline) = (&self.rpc, params.deadline_from(self.rpc.now()));
        loop {
            let answers = self.answers_once(&params.request, deadline).await;
            // Like an acquire, keep retrying at an agent whose server does not respond.
            let result = combine_answers(&answers, &params.request.items[0].product);
            let is_silent = rpc.is_agent() && result.is_err_and(|it| it.reason.is_no_response());
            if !is_silent || deadline.left(rpc.now()) < PAUSE + rpc.context.answer_within {
                return answers;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn answers_once(
        &self,
        request: &SeatRequest,
        deadline: RetryDeadline,
    ) -> Vec<SourceAnswer> {
        let rpc = &self.rpc;
        let own = |result| answer("server", (rpc.address(), &rpc.configured), result);
        match self.send_check(request, deadline).await {
            Ok(CheckAcquireReply { sources, features }) if sources.is_empty() => {
                vec![own(Ok(features))]
            }
            Ok(CheckAcquireReply { sources: mut behind, .. }) => {
                // An agent passes on proofs only from servers.
                behind.retain(|it| rpc.context.roots.is_empty() || it.kind == "server");
                let agent = format!("the agent at {}, from {}", rpc.address(), rpc.configured);
                behind.iter_mut().for_each(|it| it.configured += &format!(" of {agent}"));
                behind
            }
            // An acquire would get the seat from its only server, and then reject the proof.
            Err(CallError::Refused(why)) if is_other_root(&why) && !self.is_one_of_many => {
                vec![own(Err(Failure { reason: Reason::ProofRefused, ..why }))]
            }
            Err(error) => vec![own(Err(error.failure().clone()))],
        }
    }

    async fn send_check(
        &self,
        request: &SeatRequest,
        deadline: RetryDeadline,
    ) -> Result<CheckAcquireReply, CallError> {
        self.require(&request.items[0].product, deadline).await?;
        if !self.rpc.is_agent() {
            // The reply identifies the cluster, which the host fingerprint depends on.
            self.rpc.cluster_time(deadline).await?;
        }
        let call = |connection| async move {
            let mut request = request.clone();
            self.rpc.set_fingerprint(&mut request.requester);
            let request = wire::v2::AcquireRequest::from(request);
            SourcesClient::with_origin(connection, origin()).check_acquire(request).await
        };
        self.rpc.call(deadline, call).await
    }
}
