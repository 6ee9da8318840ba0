//! Calls over one stream of a connection, any number on their way at once: each has a
//! number, under which its answer comes.
//!
//! It saves what HTTP/2 and gRPC spend on each call that is made alone. A server that
//! knows no sessions is asked call by call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};
use wire::v1::licensing_client::LicensingClient;
use wire::v1::session_reply::Answer;
use wire::v1::{SessionReply, SessionRequest, session_request};

use crate::connection::{Connection, ConnectionError};
use crate::core::origin;
use crate::observe::{Call, Reply};

/// Calls that may be under way in one session. A server reads as many as it allows streams
/// (256 by default) and leaves the rest in its memory; when too much lies there it breaks the
/// connection.
const CALLS_AT_ONCE: usize = 256;

/// The session of one connection. It begins with the first call, and anew after it ended.
pub(crate) struct Session {
    state: Mutex<State>,
    room: Semaphore,
}

impl Default for Session {
    fn default() -> Self {
        Self { state: Mutex::default(), room: Semaphore::new(CALLS_AT_ONCE) }
    }
}

#[derive(Default)]
struct State {
    /// Where requests go, while a session is open.
    requests: Option<mpsc::UnboundedSender<SessionRequest>>,
    /// Who waits for which answer of the open session.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Reply, Status>>>,
    last_number: u64,
    /// The server knows no sessions.
    is_unknown: bool,
}

impl Session {
    /// Makes one call over `connection`, whose session this is.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        connection: &Connection,
        call: &Call,
    ) -> Result<Reply, Status> {
        // Nobody closes it.
        let _turn = self.room.acquire().await;
        let Some(answer) = self.send(connection, call) else {
            return alone(connection.clone(), call.clone()).await;
        };
        match answer.await.unwrap_or_else(|_| Err(not_sent())) {
            Err(status) if status.code() == Code::Unimplemented => {
                alone(connection.clone(), call.clone()).await
            }
            answer => answer,
        }
    }

    /// Hands a request to the session, where its answer will come. `None` if the server
    /// knows none.
    fn send(
        self: &Arc<Self>,
        connection: &Connection,
        call: &Call,
    ) -> Option<oneshot::Receiver<Result<Reply, Status>>> {
        let mut state = self.state();
        if state.is_unknown {
            return None;
        }
        state.last_number += 1;
        let number = state.last_number;
        let request = SessionRequest { number, call: Some(to_wire(call.clone())) };
        let (deliver, answer) = oneshot::channel();
        let requests = state.requests.get_or_insert_with(|| self.begin(connection));
        // One that has just ended takes nothing any more: its answer is that of a call
        // that was not sent.
        if requests.send(request).is_ok() {
            state.waiting.insert(number, deliver);
        }
        Some(answer)
    }

    /// Opens the stream. It ends when the connection is let go and nobody waits on it.
    fn begin(self: &Arc<Self>, connection: &Connection) -> mpsc::UnboundedSender<SessionRequest> {
        let (requests, asked) = mpsc::unbounded_channel();
        let session = Arc::downgrade(self);
        let awaited = session.clone();
        // Who hung up before the request left wants nothing done.
        let asked = UnboundedReceiverStream::new(asked).filter(move |request: &SessionRequest| {
            awaited.upgrade().is_some_and(|session| session.still_waits(request.number))
        });
        connection.spawn(attend(connection.without_session(), asked, session));
        requests
    }

    /// Whether the caller of a request waits for its answer; if not, it is forgotten.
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
            // It may have hung up.
            drop(caller.send(from_wire(reply.answer)));
        }
    }

    /// All who wait have this for an answer.
    fn ended(&self, how: &Status) {
        let waiting = {
            let mut state = self.state();
            state.requests = None;
            state.is_unknown = how.code() == Code::Unimplemented;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_values().for_each(|caller| drop(caller.send(Err(how.clone()))));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tells all who wait how their session ended, also when its task goes with its runtime.
struct Ending {
    session: Weak<Session>,
    how: Status,
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(session) = self.session.upgrade() {
            session.ended(&self.how);
        }
    }
}

/// Carries requests and answers until the stream ends.
async fn attend(
    connection: Connection,
    requests: impl Stream<Item = SessionRequest> + Send + 'static,
    session: Weak<Session>,
) {
    let how = Status::unknown("the client's runtime has shut down");
    let mut ending = Ending { session, how };
    // That it opens says nothing of the calls.
    let mut licensing = LicensingClient::with_origin(connection.aside(), origin());
    ending.how = match licensing.session(requests).await {
        Err(status) => status,
        Ok(answers) => {
            let mut answers = answers.into_inner();
            loop {
                match answers.message().await {
                    Ok(Some(reply)) => {
                        connection.brought_an_answer();
                        // Without it nobody waits.
                        let Some(session) = ending.session.upgrade() else { return };
                        session.deliver(reply);
                    }
                    // What it had read it has answered (licensing.proto).
                    Ok(None) => break not_sent(),
                    Err(status) => break status,
                }
            }
        }
    };
}

fn not_sent() -> Status {
    Status::from_error(Box::new(ConnectionError::NotSent))
}

/// Makes one call with a stream of its own, as gRPC has it.
pub(crate) async fn alone(connection: Connection, call: Call) -> Result<Reply, Status> {
    let mut licensing = LicensingClient::with_origin(connection, origin());
    Ok(match call {
        Call::Clock(request) => Reply::Clock(licensing.clock(request).await?.into_inner()),
        Call::Acquire(request) => Reply::Acquire(licensing.acquire(request).await?.into_inner()),
        Call::Renew(request) => Reply::Renew(licensing.renew(request).await?.into_inner()),
        Call::Release(request) => Reply::Release(licensing.release(request).await?.into_inner()),
        Call::Cancel(request) => Reply::Cancel(licensing.cancel(request).await?.into_inner()),
    })
}

fn to_wire(call: Call) -> session_request::Call {
    match call {
        Call::Clock(request) => session_request::Call::Clock(request),
        Call::Acquire(request) => session_request::Call::Acquire(request),
        Call::Renew(request) => session_request::Call::Renew(request),
        Call::Release(request) => session_request::Call::Release(request),
        Call::Cancel(request) => session_request::Call::Cancel(request),
    }
}

fn from_wire(answer: Option<Answer>) -> Result<Reply, Status> {
    Ok(match answer {
        Some(Answer::Clock(reply)) => Reply::Clock(reply),
        Some(Answer::Acquire(reply)) => Reply::Acquire(reply),
        Some(Answer::Renew(reply)) => Reply::Renew(reply),
        Some(Answer::Release(reply)) => Reply::Release(reply),
        Some(Answer::Cancel(reply)) => Reply::Cancel(reply),
        Some(Answer::Failure(failure)) => {
            let code = Code::from_i32(failure.code);
            return Err(Status::with_details(code, failure.message, failure.details.into()));
        }
        None => return Err(Status::internal("an empty answer")),
    })
}
