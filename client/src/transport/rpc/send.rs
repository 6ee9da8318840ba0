//! One attempt of a call at one endpoint: its timeout, its liveness probes, and the effect of its
//! result on the connection pool.

use std::sync::atomic::Ordering;
use std::time::Duration;

use common::detail::Detail;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic_types::StatusExt as _;

use super::{Answered, RpcClient};
use crate::transport::connection::{Connection, Lane};
use crate::transport::{keepalive, session};
use crate::types::deadline::AttemptTimeout;
use crate::types::endpoints::Endpoint;
use crate::types::error::{Failure, Outcome, Reason, UPGRADE};
use crate::types::observe::Attempt;
use crate::types::proof::exchange::{Exchange, Proofs, refused};
use crate::types::protocol::{self, Call};
use crate::types::retry::{self, Next};

impl RpcClient {
    /// Sends a call once. Without `proofs`, it neither requests nor verifies a proof.
    pub(crate) async fn send(
        &self,
        proofs: Option<&Proofs>,
        call: &Call,
        endpoint: &Endpoint,
        lane: Lane,
        limit: AttemptTimeout,
    ) -> Result<Answered, Failure> {
        let (begun, within) = (self.now(), limit.base);
        let opened = self
            .connections
            .open(endpoint, lane, within, || self.context.connection_runtime())
            .await;
        let sent = self.now();
        // After a slow handshake, a slow reply is no reason to probe the server.
        if opened.is_ok() && sent.since(begun) > keepalive::LATE_AFTER_MIN {
            self.latency.record(sent.since(begun).min(self.context.answer_within / 2));
        }
        // Time spent in a server's handshake queue counts against the caller's deadline.
        let max = limit.max.saturating_sub(sent.since(begun + self.context.answer_within / 2));
        let delay = protocol::expected_delay(call);
        let limit = AttemptTimeout { base: limit.base.saturating_add(delay).min(max), max };
        // The time is up, for example because the machine was suspended. The call may be stale now.
        if within.is_zero() || (opened.is_ok() && sent.since(begun) > within) {
            if opened.is_ok() {
                self.connections.return_to(endpoint);
            }
            let message = format!("there was no time left to ask {endpoint}");
            return Err(Failure::new(Outcome::NotDone, Reason::Unreachable, message));
        }
        let observed = self.observer.as_ref().and_then(|_| protocol::observed_call(call));
        let attempt = observed.as_ref().map(|call| Attempt {
            number: self.attempts.fetch_add(1, Ordering::Relaxed),
            endpoint,
            call,
            sent,
        });
        let observation = self.observer.as_ref().zip(attempt);
        if let Some((observer, attempt)) = &observation {
            observer.sent(attempt);
        }
        let is_held_open = protocol::hold_open_ms(call) > 0;
        let with_fingerprint = self.with_fingerprint(call);
        let call = with_fingerprint.as_ref().unwrap_or(call);
        let exchange = &proofs.map(|proofs| Exchange { proofs, call, nonce: self.context.nonce() });
        let answer = match opened {
            Ok(connection) => {
                // A new connection may be one of thousands; replacing it would add to the load.
                let is_established = connection.age() >= self.context.answer_within;
                let probe_limit = (self.context.answer_within / 4).max(keepalive::PROBE_MIN);
                let probe_limit = (is_established && self.can_fail_over()).then_some(probe_limit);
                let limits = (limit, probe_limit, delay);
                self.on_connection(connection, endpoint, lane, limits, |connection| async move {
                    // The rarer path is boxed, to keep the future small on the usual path.
                    let answer = async {
                        let with_proof = exchange.as_ref().map(Exchange::request);
                        let call = with_proof.as_ref().unwrap_or(call);
                        if lane == Lane::Short && self.sessions {
                            return connection.session().call(&connection, call).await;
                        }
                        // A long poll is unary, so canceling it frees its place at the server.
                        Box::pin(session::unary(&connection, call.clone())).await
                    };
                    // A long poll's duration says nothing about the latency of other calls.
                    if is_held_open { answer.await } else { self.measure(delay, answer).await }
                })
                .await
            }
            Err(failure) => Err(failure),
        };
        let (mut proofs, mut as_received) = (Vec::new(), None);
        let answer = answer.and_then(|mut reply| {
            if let Some(exchange) = exchange {
                // A proof may have a later stamp than the log entry that the envelope names.
                as_received = observation.is_some().then(|| reply.clone());
                proofs = exchange.check(&mut reply).map_err(refused)?;
            }
            Ok(reply)
        });
        let now = self.now();
        let as_received = as_received.as_ref().filter(|_| !proofs.is_empty());
        let observed = |reply| protocol::observed_reply(as_received.unwrap_or(reply));
        if let Some((observer, attempt)) = &observation
            && let Some(answer) = answer.as_ref().map(observed).transpose()
        {
            observer.answered(attempt, answer.as_ref().map_err(|failure| *failure), now);
        }
        let reply = answer.map_err(|failure| explain_old_server(call, failure))?;
        let stamp_ms =
            protocol::stamp_ms(&reply).ok_or_else(|| Failure::bad_answer("it has no envelope"))?;
        // A long poll that ends without a grant has the old stamp from when it was queued.
        if !(is_held_open && protocol::is_queued(&reply)) {
            self.time().record(stamp_ms, now);
        }
        Ok(Answered { reply, sent, proofs })
    }

    /// Makes one attempt of a call to any gRPC service at one endpoint.
    pub(crate) async fn exchange<T, F>(
        &self,
        endpoint: &Endpoint,
        limit: AttemptTimeout,
        call: impl FnOnce(Connection) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.exchange_or_fail_over(endpoint, limit, false, call).await
    }

    /// Like [`Self::exchange`]. With `may_fail_over`, it gives up early if the connection has never
    /// had a reply and a probe times out.
    pub(super) async fn exchange_or_fail_over<T, F>(
        &self,
        endpoint: &Endpoint,
        limit: AttemptTimeout,
        may_fail_over: bool,
        call: impl FnOnce(Connection) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.connections.prefer_leader();
        let connection = self
            .connections
            .open(endpoint, Lane::Short, limit.base, || self.context.connection_runtime())
            .await?;
        let call = |connection| self.measure(Duration::ZERO, call(connection));
        // Some of these calls are not idempotent, so in all other cases wait for the full timeout.
        let probe_limit =
            (may_fail_over && connection.reply_count() == 0).then_some(2 * keepalive::PROBE_MIN);
        let limits = (limit, probe_limit, Duration::ZERO);
        self.on_connection(connection, endpoint, Lane::Short, limits, call).await
    }

    /// Awaits `call`, and adds its duration to the latency estimate.
    async fn measure<T>(&self, expected_delay: Duration, call: impl Future<Output = T>) -> T {
        let began = self.now();
        let answer = call.await;
        let took = self.now().since(began);
        self.latency.record(took.saturating_sub(expected_delay));
        if took > self.context.answer_within && self.is_busy() {
            self.connections.load().note_overload(Duration::ZERO);
        }
        answer
    }

    async fn on_connection<T, F>(
        &self,
        connection: Connection,
        endpoint: &Endpoint,
        lane: Lane,
        (limit, probe_limit, expected_delay): (AttemptTimeout, Option<Duration>, Duration),
        call: impl FnOnce(Connection) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let reply_count = connection.reply_count();
        let (began, probe_after) =
            (Instant::now(), (keepalive::LATE_AFTER_MIN / 2 + expected_delay).min(limit.base / 2));
        let probing = || async {
            // Long polls are silent by design. Calls with an expected delay are not probed either:
            // probing a site's background renewals would add load and keep them late.
            if lane == Lane::Waiting || !expected_delay.is_zero() {
                return std::future::pending().await;
            }
            // Probes add to the load, and a busy node may be slow to answer them.
            let (late_after, limit) = match self.is_busy() {
                true => (self.attempt_timeout() / 2, None),
                false => (self.latency.late_after(), probe_limit),
            };
            keepalive::ping_while_silent(&connection, late_after, limit, probe_after).await;
        };
        // Most replies are quick and need only one timer. The probes are boxed to keep this small.
        let unanswered = async {
            sleep_until(began + probe_after).await;
            Box::pin(async {
                tokio::select! {
                    biased;
                    () = probing() => Ok(None),
                    () = keepalive::until_overdue(&connection, self.connections.load(), began, limit) => Err(()),
                }
            })
            .await
        };
        let answer = tokio::select! {
            biased;
            answer = call(connection.clone()) => Ok(Some(answer)),
            unanswered = unanswered => unanswered,
        };
        let status = match answer {
            Ok(Some(Ok(reply))) => {
                self.connections.note_served(&connection);
                return Ok(reply);
            }
            Ok(Some(Err(status))) => status,
            Ok(None) => {
                self.connections.replace_silent(endpoint, lane, &connection);
                let message = format!("{endpoint} stopped answering");
                return Err(Failure::new(Outcome::Unknown, Reason::NoAnswer, message));
            }
            Err(()) if self.connections.load().was_delayed() => {
                let message =
                    format!("{endpoint} did not answer in time: the server's disks are slow");
                return Err(Failure::new(Outcome::Unknown, Reason::NoAnswer, message));
            }
            Err(()) => {
                self.connections.load().note_timeout();
                // A connection that answered others meanwhile is slow, not dead.
                if connection.reply_count() == reply_count {
                    self.connections.replace_silent(endpoint, lane, &connection);
                }
                let message =
                    format!("{endpoint} did not answer within {} ms", limit.base.as_millis());
                return Err(Failure::new(Outcome::Unknown, Reason::NoAnswer, message));
            }
        };
        let failure = Failure::from_status(&status);
        if failure.reason == Reason::Overloaded {
            let delay = status.get_details_retry_info().and_then(|info| info.retry_delay);
            self.connections.load().note_overload(delay.unwrap_or_default());
        } else if retry::may_be_overload(failure.reason) {
            if failure.reason == Reason::NoQuorum {
                self.connections.load().note_no_quorum();
            }
            if !self.connections.load().explains_failures() {
                self.connections.replace_with_backoff(endpoint, lane, &connection);
            }
        } else if matches!(retry::after(&failure, 0, 0, 0), Next::Elsewhere(_)) {
            self.connections.discard(endpoint, lane, &connection);
        }
        Err(failure)
    }
}

/// Advises an upgrade where the refusal of a server before 0.1.5 would be misread.
fn explain_old_server(call: &Call, failure: Failure) -> Failure {
    let says = |words| failure.message.contains(words);
    // Without its tag, a revocation would count as an expiry, and the seat would be taken again.
    let is_untagged_end = failure.reason == Reason::LeaseEnded
        && !Detail::OnPurpose.is_in(&failure.message)
        && ["ended (Released)", "ended (Revoked)", "it was released"].into_iter().any(says);
    if is_untagged_end {
        let message = Detail::OnPurpose.tag(format_args!("{}; {UPGRADE}", failure.message));
        return Failure { message, ..failure };
    }
    // Release 0.1.1 finds no product in a request with a project or alternatives, and it signs no
    // proofs in a session.
    let has_moved_product = matches!(call, Call::Acquire(call) if !call.product.is_empty());
    let is_old = (has_moved_product && says("product name \"\""))
        || says("a call with a nonce must be made outside a session");
    if is_old { Failure::too_old("the server does not support this request") } else { failure }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::error::refused;
    use crate::types::retry::was_ended_on_purpose;

    #[test]
    fn an_untagged_revocation_is_final_and_advises_an_upgrade() {
        let explain = |message: &str| {
            explain_old_server(
                &Call::Renew(Default::default()),
                refused(Reason::LeaseEnded, message),
            )
        };
        let old = explain("the lease ended (Revoked) and cannot be renewed");
        assert!(was_ended_on_purpose(&old) && old.text().ends_with(UPGRADE), "{old}");
        for message in ["the lease ended (Expired)", "the lease ended (Revoked) [on-purpose]"] {
            assert_eq!(explain(message).message, message);
        }
    }
}
