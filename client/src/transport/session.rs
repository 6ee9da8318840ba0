//! Multiplexes calls over one bidirectional gRPC stream, the *session*. Each request has a number,
//! which its reply repeats.
//!
//! This saves the per-call overhead of HTTP/2 and gRPC. The client falls back to unary calls if the
//! server has no sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Response, Status};
use wire::v1;
use wire::v2::licensing_client::LicensingClient;
use wire::v2::{SessionReply, SessionRequest};

use super::connection::{Connection, origin};
use crate::types::error::ConnectionError;
use crate::types::protocol::{Answer, Call};

/// The most calls in flight in one session. A server reads as many requests as its stream limit
/// (256 by default) and buffers the rest. It closes the connection if it has buffered too much.
const IN_FLIGHT_MAX: usize = 256;

/// A longer call is unary, because a server that rejects its size would end the shared session.
const CALL_BYTES_MAX: usize = 4_080;

/// The session of one connection. A call opens the stream if it is not open.
pub(crate) struct Session {
    state: Mutex<State>,
    permits: Semaphore,
}

impl Default for Session {
    fn default() -> Self {
        Self { state: Mutex::default(), permits: Semaphore::new(IN_FLIGHT_MAX) }
    }
}

#[derive(Default)]
struct State {
    /// The sender of the request stream, while that is open.
    requests: Option<mpsc::UnboundedSender<SessionRequest>>,
    /// The callers that wait for a reply, by request number.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Answer, Status>>>,
    last_number: u64,
    /// The server has no sessions.
    is_unsupported: bool,
}

impl Session {
    /// Makes one call, in the session if possible. The session must be that of `connection`.
    pub(crate) async fn call(
        self: &Arc<Self>,
        connection: &Connection,
        call: &Call,
    ) -> Result<Answer, Status> {
        // This cannot fail, because the semaphore is never closed.
        let _permit = self.permits.acquire().await;
        if let Some(answer) = self.send(connection, call) {
            match answer.await.unwrap_or_else(|_| Err(not_sent())) {
                Err(status) if status.code() == Code::Unimplemented => {}
                answer => return answer,
            }
        }
        // Boxed, so that calls in the session do not carry its state.
        Box::pin(unary(connection, call.clone())).await
    }

    /// Queues a request, and returns the receiver of its reply. Returns `None` if the call must be
    /// unary.
    fn send(
        self: &Arc<Self>,
        connection: &Connection,
        call: &Call,
    ) -> Option<oneshot::Receiver<Result<Answer, Status>>> {
        let mut state = self.state();
        // A server refuses a call for several proofs in a session.
        let fits = wire::seats::proofs(call) <= 1 && call.encoded_len() <= CALL_BYTES_MAX;
        if !fits || state.is_unsupported {
            return None;
        }
        state.last_number += 1;
        let number = state.last_number;
        let request = SessionRequest { number, call: Some(call.clone()) };
        let (deliver, answer) = oneshot::channel();
        let requests = state.requests.get_or_insert_with(|| self.begin(connection));
        // If the stream has just ended, `deliver` is dropped, and the call counts as not sent.
        if requests.send(request).is_ok() {
            state.waiting.insert(number, deliver);
        }
        Some(answer)
    }

    /// Opens the stream. It ends when the connection is dropped and no call waits on it.
    fn begin(self: &Arc<Self>, connection: &Connection) -> mpsc::UnboundedSender<SessionRequest> {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let session = Arc::downgrade(self);
        let weak_session = session.clone();
        // Skip the requests that were canceled before they were sent.
        let outgoing =
            UnboundedReceiverStream::new(outgoing).filter(move |request: &SessionRequest| {
                weak_session.upgrade().is_some_and(|session| session.still_waits(request.number))
            });
        connection.spawn(run_stream(connection.without_session(), outgoing, session));
        requests
    }

    /// Returns whether the caller of a request still waits. If not, removes its entry.
    fn still_waits(&self, number: u64) -> bool {
        let waiting = &mut self.state().waiting;
        let waits = waiting.get(&number).is_some_and(|caller| !caller.is_closed());
        if !waits {
            waiting.remove(&number);
        }
        waits
    }

    fn deliver(&self, reply: SessionReply) {
        let caller = self.state().waiting.remove(&reply.number);
        if let Some(caller) = caller {
            // The caller may have canceled.
            drop(caller.send(from_wire(reply.answer)));
        }
    }

    /// Marks the stream as closed, and fails all waiting calls with `end_status`.
    fn ended(&self, end_status: &Status) {
        let waiting = {
            let mut state = self.state();
            state.requests = None;
            state.is_unsupported = end_status.code() == Code::Unimplemented;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_values().for_each(|caller| drop(caller.send(Err(end_status.clone()))));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that fails the waiting calls when the session's task ends, even in a runtime shutdown.
struct EndGuard {
    session: Weak<Session>,
    end_status: Status,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if let Some(session) = self.session.upgrade() {
            session.ended(&self.end_status);
        }
    }
}

/// Opens the stream, and delivers its replies until it ends.
async fn run_stream(
    connection: Connection,
    requests: impl Stream<Item = SessionRequest> + Send + 'static,
    session: Weak<Session>,
) {
    let end_status = Status::unknown("the client's runtime has shut down");
    let mut guard = EndGuard { session, end_status };
    // An opened stream does not count as a reply: the node may still hang on every call.
    let mut server = LicensingClient::with_origin(connection.uncounted(), origin());
    guard.end_status = match server.session(requests).await.map(Response::into_inner) {
        Err(status) => status,
        Ok(mut answers) => loop {
            match answers.next().await {
                Some(Ok(reply)) => {
                    connection.count_reply();
                    // If the session was dropped, no caller is waiting.
                    let Some(session) = guard.session.upgrade() else { return };
                    session.deliver(reply);
                }
                // The server answers every request that it has read (licensing.proto), so it has
                // not read the remaining ones.
                None => break not_sent(),
                Some(Err(status)) => break status,
            }
        },
    };
}

fn not_sent() -> Status {
    Status::from_error(Box::new(ConnectionError::NotSent))
}

fn from_wire(answer: Option<Answer>) -> Result<Answer, Status> {
    match answer {
        Some(Answer::Failure(failure)) => {
            let code = Code::from_i32(failure.code);
            Err(Status::with_details(code, failure.message, failure.details.into()))
        }
        Some(answer) => Ok(answer),
        None => Err(Status::internal("an empty answer")),
    }
}

/// Makes one call outside a session. Some calls exist only in `trine.v1`.
pub(crate) async fn unary(connection: &Connection, call: Call) -> Result<Answer, Status> {
    let old = || v1::licensing_client::LicensingClient::with_origin(connection.clone(), origin());
    let new = || LicensingClient::with_origin(connection.clone(), origin());
    Ok(match call {
        Call::Clock(request) => Answer::Clock(old().clock(request).await?.into_inner()),
        Call::Acquire(request) => Answer::Acquire(new().acquire(request).await?.into_inner()),
        Call::Renew(request) => Answer::Renew(new().renew(request).await?.into_inner()),
        Call::Release(request) => Answer::Release(old().release(request).await?.into_inner()),
        Call::Cancel(request) => Answer::Cancel(old().cancel(request).await?.into_inner()),
        Call::Unlock(request) => Answer::Release(new().release(request).await?.into_inner()),
        Call::Consume(request) => Answer::Consume(new().consume(request).await?.into_inner()),
    })
}
