//! The retry loop, which selects the endpoint and the timeout of each attempt.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::RpcClient;
use crate::transport::hosted::HostedAccount;
use crate::types::deadline::{AttemptTimeout, RetryDeadline};
use crate::types::endpoints::Endpoint;
use crate::types::error::{CallError, Failure, Outcome, Reason};
use crate::types::log::debug;
use crate::types::retry::{self, Next};

/// An election usually ends within this time.
const ELECTION: Duration = Duration::from_secs(1);
/// During an election, how long another host has to accept a connection.
const ACCEPT_WITHIN: Duration = Duration::from_millis(100);

impl RpcClient {
    /// Calls `once` until it returns a definite reply or the retry deadline passes. Between
    /// attempts, it backs off and may switch to another endpoint.
    pub(crate) async fn with_retries<T, F>(
        &self,
        deadline: RetryDeadline,
        once: impl Fn(Endpoint, AttemptTimeout) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (mut failures, mut auth_failures) = (0, 0);
        let mut in_doubt = false;
        let mut avoid: Option<Endpoint> = None;
        let mut reported: Option<Failure> = None;
        let election_ends = self.now() + ELECTION;
        let mut leaderless: Option<Endpoint> = None;
        loop {
            let picked = self.endpoints().pick(self.now(), avoid.as_ref());
            let Some(picked) = picked else {
                return Err(CallError::NotDone(no_endpoint()));
            };
            // A node closes connections to move its clients to other nodes.
            if self.connections.forget_if_closed(&picked) {
                self.endpoints().failed(&picked, self.now());
                continue;
            }
            let mut endpoint = self
                .connections
                .alternative_without_dial(&picked, avoid.as_ref())
                .unwrap_or(picked);
            // The last server has lost its leader, and the next endpoint may be that dead leader.
            // The last server will learn of the new leader before a dial to a dead host times out.
            if let Some(last) = leaderless.take().filter(|last| *last != endpoint)
                && self.now() < election_ends
            {
                let within = ACCEPT_WITHIN.min(deadline.left(self.now()) / 2);
                let runtime = || self.context.connection_runtime();
                if Box::pin(self.connections.is_silent(&endpoint, within, runtime)).await {
                    self.endpoints().failed(&endpoint, self.now());
                    avoid = Some(std::mem::replace(&mut endpoint, last));
                }
            }
            let load = self.connections.load();
            let left = deadline.under_load(load.should_extend_deadline()).left(self.now());
            // An extended attempt must leave time for another server.
            let within =
                self.attempt_timeout().min(self.context.answer_within.max(left / 2)).min(left);
            let max = deadline.left_with_extension(self.now(), self.context.extension);
            let failure = match once(endpoint.clone(), AttemptTimeout { base: within, max }).await {
                Ok(answer) => {
                    self.is_down.store(false, Ordering::Relaxed);
                    self.note_answer(&endpoint);
                    self.hosted.as_deref().into_iter().for_each(HostedAccount::answered);
                    if let Some(renewer) =
                        self.renewer.as_ref().filter(|it| it.claim_check(self.now()))
                    {
                        Box::pin(renewer.check(self, &endpoint)).await;
                    }
                    return Ok(answer);
                }
                Err(failure) => match &self.hosted {
                    Some(hosted) => Box::pin(hosted.failed(failure, within)).await,
                    None => failure,
                },
            };
            self.is_down.store(failure.reason.is_outage(), Ordering::Relaxed);
            in_doubt |= failure.outcome == Outcome::Unknown;
            let next = retry::after(&failure, failures, auth_failures, self.context.bits());
            auth_failures =
                if retry::is_auth_failure(failure.reason) { auth_failures + 1 } else { 0 };
            let to_report = match reported.take() {
                // An attempt with almost no time left must not hide why the earlier ones failed.
                Some(reported) if within < ACCEPT_WITHIN && reported.reason == failure.reason => {
                    reported
                }
                reported => retry::most_informative(reported, failure.clone()),
            };
            let (is_busy, is_due_to_load) =
                (load.should_extend_deadline(), load.explains_failures());
            let pause = match next {
                Next::Stop => return Err(retry::final_error(failure, in_doubt)),
                Next::Again(pause) if failure.reason == Reason::Overloaded => {
                    pause.max(load.retry_delay(self.context.bits()))
                }
                Next::Again(pause) => pause,
                Next::Elsewhere(pause)
                    if is_due_to_load && retry::may_be_overload(failure.reason) =>
                {
                    pause
                }
                Next::Elsewhere(pause) => {
                    self.mark_failed(&endpoint, &failure);
                    leaderless = retry::may_be_overload(failure.reason).then(|| endpoint.clone());
                    avoid = Some(endpoint);
                    pause
                }
            };
            // A caller that has set a timeout may be waiting for the network to come up.
            let is_unresolvable =
                self.is_wrong_guess() && !deadline.is_chosen(self.context.extension);
            if is_unresolvable
                || !deadline.under_load(is_busy).allows_retry(
                    &failure,
                    in_doubt,
                    self.now() + pause,
                )
            {
                return Err(retry::final_error(to_report, in_doubt));
            }
            reported = Some(to_report);
            failures = failures.saturating_add(1);
            tokio::time::sleep(pause).await;
        }
    }

    fn note_answer(&self, endpoint: &Endpoint) {
        self.endpoints().answered(endpoint);
        if let Some(unused_fallback) =
            self.connections.fallback.answered(endpoint, &|| self.context.connection_runtime())
        {
            self.endpoints().hint(endpoint.clone());
            self.connections.forget(&unused_fallback);
        }
    }

    fn mark_failed(&self, endpoint: &Endpoint, failure: &Failure) {
        debug!(%endpoint, %failure, "trying another server");
        let mut endpoints = self.endpoints();
        endpoints.failed(endpoint, self.context.clock.now());
        let hint = failure.leader.as_deref().map(Endpoint::parse);
        // A hosted node's own address is private, and has no public certificate.
        if let Some(Ok(leader)) = hint.filter(|_| self.hosted.is_none())
            && leader != *endpoint
        {
            endpoints.hint(leader);
        }
    }
}

fn no_endpoint() -> Failure {
    Failure::new(Outcome::NotDone, Reason::Unreachable, "no server is configured (see TRINE_HOST)")
}
