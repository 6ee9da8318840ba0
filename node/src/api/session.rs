//! Multiplexes seat calls over one gRPC stream, the session. Each call is authorized, answered and
//! counted like a unary call.

use std::net::IpAddr;
use std::pin::Pin;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt as _};
use rest::idle::Activity;
use tokio::sync::mpsc;
use tonic::{Code, Request, Status, Streaming};
use wire::v2::session_reply::Answer;
use wire::v2::session_request::Call;
use wire::v2::{SessionReply, SessionRequest};

use super::error;
use super::origin::Origin;
use super::seats::Seats;
use crate::api::session_auth::{AuthorizedCall, SessionAuth};
use crate::base::outcome::NotAnswered;
use crate::net::http::LongCallState;
use crate::raft::spawn;

/// The reply stream of one session.
pub(super) type Replies<R> = Pin<Box<dyn Stream<Item = Result<R, Status>> + Send>>;

struct Session {
    seats: Seats,
    address: Option<IpAddr>,
    route: ledger::command::Route,
    session_auth: SessionAuth,
    activity: Activity,
}

/// A slot in the reply channel. It is reserved before a call begins, so that no call blocks on a
/// client that does not read its replies.
///
/// Answers are boxed because a channel allocates space for 32 items, even while it is empty.
type ReplySlot = mpsc::OwnedPermit<Box<SessionReply>>;

/// Serves a session until the client closes its side of the stream or the connection drains. Every
/// call that was started then gets its reply, and no other call has taken effect.
pub(super) fn open<Q, R>(seats: Seats, request: Request<Streaming<Q>>) -> Result<Replies<R>, Status>
where
    Q: Into<SessionRequest> + Send + 'static,
    R: From<SessionReply> + Send + 'static,
{
    let errors = &seats.errors;
    let extensions = request.extensions();
    let context = (extensions.get::<SessionAuth>(), extensions.get::<LongCallState>());
    let (Some(session_auth), Some(connection)) = context else {
        return Err(Status::internal("the session has no authorization context"));
    };
    let too_many_sessions = || errors.to_status(error::too_many_sessions());
    let session_permit = connection.begin_session().ok_or_else(too_many_sessions)?;
    let shutting_down = connection.shutting_down();
    let (replies, mut receiver) = mpsc::channel(session_auth.concurrent_calls_max());
    let Origin { address, route, .. } = errors.origin(extensions)?;
    let activity = connection.activity.clone();
    let session = Session { seats, address, route, session_auth: session_auth.clone(), activity };
    // A separate task is needed, because the reply stream is not polled while the client does not
    // read.
    let served =
        spawn(async move { session.serve(request.into_inner(), shutting_down, replies).await });
    let final_status = stream::once(served).filter_map(async |served| match served {
        Ok(Ok(())) => None,
        Ok(Err(status)) => Some(Err(status)),
        Err(broken) => Some(Err(Status::unknown(format!("the session broke: {broken}")))),
    });
    // The stream holds the session's permit until the client has read all replies.
    let reply_stream = stream::poll_fn(move |cx| {
        let _permit = &session_permit;
        receiver.poll_recv(cx)
    });
    Ok(Box::pin(reply_stream.map(|reply| Ok(R::from(*reply))).chain(final_status)))
}

impl Session {
    async fn serve<Q: Into<SessionRequest>>(
        &self,
        mut requests: Streaming<Q>,
        shutting_down: impl Future<Output = ()>,
        replies: mpsc::Sender<Box<SessionReply>>,
    ) -> Result<(), Status> {
        tokio::pin!(shutting_down);
        // Whether the connection is shutting down.
        let mut is_leaving = false;
        // Whether the client's stream of requests has ended.
        let mut has_said_all = false;
        let mut end = Ok(());
        let mut calls = FuturesUnordered::new();
        while !(calls.is_empty() && (is_leaving || has_said_all)) {
            tokio::select! {
                biased;
                // The client has disconnected, so its remaining calls are dropped.
                () = replies.closed() => return Ok(()),
                () = &mut shutting_down, if !is_leaving => is_leaving = true,
                Some(()) = calls.next() => {}
                next = next(&mut requests, &replies), if !has_said_all => match next {
                    Ok(Some((request, slot))) if is_leaving => {
                        let draining = error::not_answered(&NotAnswered::Draining);
                        let status = self.seats.errors.to_status(draining);
                        send_reply(slot, request.number, Err(status));
                    }
                    // Unboxed, this 4 KB future would be copied five times.
                    Ok(Some((SessionRequest { number, call }, slot))) => {
                        calls.push(Box::pin(async move {
                            send_reply(slot, number, self.answer(call).await);
                        }));
                    }
                    Ok(None) => has_said_all = true,
                    // The calls that were already started continue.
                    Err(unreadable) => {
                        has_said_all = true;
                        end = Err(self.session_auth.map_decode_error(unreadable));
                    }
                },
            }
        }
        end
    }

    async fn answer(&self, call: Option<Call>) -> Result<Answer, Status> {
        let Self { seats, address, route, session_auth, activity } = self;
        let _open = activity.begin_call();
        let no_call = || seats.errors.to_status(error::invalid("the request names no call"));
        let call = call.ok_or_else(no_call)?;
        let AuthorizedCall { caller, permit, mut call_guard } =
            session_auth.authorize(name(&call))?;
        let origin = Origin {
            caller,
            address: *address,
            route: *route,
            permit: Some(permit.clone()),
            connection: activity.clone(),
        };
        let answer = dispatch(seats, origin, call).await;
        call_guard.code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
        answer
    }
}

/// Returns the name under which the metrics count a call.
fn name(call: &Call) -> &'static str {
    match call {
        Call::Clock(_) => "Clock",
        Call::Acquire(_) => "Acquire",
        Call::Renew(_) => "Renew",
        Call::Cancel(_) => "Cancel",
        Call::Release(_) | Call::Unlock(_) => "Release",
        Call::Consume(_) => "Consume",
    }
}

async fn dispatch(seats: &Seats, origin: Origin, call: Call) -> Result<Answer, Status> {
    // Proofs are large, and a session buffers unread replies.
    if wire::seats::proofs(&call) > 1 {
        let message = "a call for several proofs must be made outside a session";
        return Err(seats.errors.to_status(error::invalid(message)));
    }
    Ok(match call {
        Call::Clock(_) => Answer::Clock(seats.clock(&origin.caller)),
        Call::Acquire(call) => Answer::Acquire(seats.acquire(origin, call.into()).await?.into()),
        Call::Renew(call) => Answer::Renew(seats.renew(origin, call).await?),
        Call::Release(call) => Answer::Release(seats.release(origin.caller, &call).await?),
        Call::Cancel(call) => Answer::Cancel(seats.cancel(origin.caller, &call).await?),
        Call::Unlock(call) => Answer::Release(seats.unlock(origin.caller, call).await?),
        Call::Consume(call) => Answer::Consume(seats.consume(origin, call).await?),
    })
}

/// Reserves a reply slot and reads the next request. Returns `None` if the client has closed the
/// stream.
async fn next<Q: Into<SessionRequest>>(
    requests: &mut Streaming<Q>,
    replies: &mpsc::Sender<Box<SessionReply>>,
) -> Result<Option<(SessionRequest, ReplySlot)>, Status> {
    let Ok(slot) = replies.clone().reserve_owned().await else { return Ok(None) };
    Ok(requests.message().await?.map(|request| (request.into(), slot)))
}

fn send_reply(slot: ReplySlot, number: u64, answer: Result<Answer, Status>) {
    slot.send(Box::new(SessionReply { number, answer: Some(answer.unwrap_or_else(Answer::from)) }));
}
