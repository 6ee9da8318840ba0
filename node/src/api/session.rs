//! Many calls over one stream: each is let in, answered and counted as if it had been
//! made alone.

use std::pin::Pin;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tonic::{Code, Request, Status, Streaming};
use wire::v1::session_reply::Answer;
use wire::v1::session_request::Call;
use wire::v1::{SessionFailure, SessionReply, SessionRequest};

use super::error;
use super::seats::Seats;
use crate::api::session_auth::{Passage, Turnstile};
use crate::base::outcome::NotAnswered;
use crate::net::http::Lasting;
use crate::raft::spawn;

/// The answers of one session.
pub(super) type Replies = Pin<Box<dyn Stream<Item = Result<SessionReply, Status>> + Send>>;

/// One caller's calls.
struct Session {
    seats: Seats,
    turnstile: Turnstile,
}

/// Where one answer goes: there is room for it before its call begins, so that no call
/// waits for a caller that does not read.
type Room = mpsc::OwnedPermit<SessionReply>;

/// Answers until the caller has said all or the connection is to go away; then all that
/// was begun has its answer, and nothing else was done.
pub(super) fn open(
    seats: Seats,
    request: Request<Streaming<SessionRequest>>,
) -> Result<Replies, Status> {
    let extensions = request.extensions();
    let behind_a_gate = (extensions.get::<Turnstile>(), extensions.get::<Lasting>());
    let (Some(turnstile), Some(connection)) = behind_a_gate else {
        return Err(Status::internal("the session has no authorization context"));
    };
    let no_room = || seats.answers.tell(error::too_many_sessions());
    let standing = connection.begin_session().ok_or_else(no_room)?;
    let leaving = connection.leaving();
    let (replies, mut answered) = mpsc::channel(turnstile.calls_at_once());
    let session = Session { seats, turnstile: turnstile.clone() };
    // Not within the stream of answers, which rests while its caller reads none.
    let served = spawn(async move { session.serve(request.into_inner(), leaving, replies).await });
    let how = stream::once(served).filter_map(async |served| match served {
        Ok(Ok(())) => None,
        Ok(Err(status)) => Some(Err(status)),
        Err(broken) => Some(Err(Status::unknown(format!("the session broke: {broken}")))),
    });
    // It stands until they are read, however long ago they were made.
    let answers = stream::poll_fn(move |cx| {
        let _stands = &standing;
        answered.poll_recv(cx)
    });
    Ok(Box::pin(answers.map(Ok).chain(how)))
}

impl Session {
    async fn serve(
        &self,
        mut requests: Streaming<SessionRequest>,
        leaving: impl Future<Output = ()>,
        replies: mpsc::Sender<SessionReply>,
    ) -> Result<(), Status> {
        tokio::pin!(leaving);
        let mut is_leaving = false;
        let mut has_said_all = false;
        let mut end = Ok(());
        let mut calls = FuturesUnordered::new();
        while !(calls.is_empty() && (is_leaving || has_said_all)) {
            tokio::select! {
                biased;
                // Nobody is there for the answers, so nobody wants anything done.
                () = replies.closed() => return Ok(()),
                () = &mut leaving, if !is_leaving => is_leaving = true,
                Some(()) = calls.next() => {}
                next = next(&mut requests, &replies), if !has_said_all => match next {
                    Ok(Some((SessionRequest { number, .. }, room))) if is_leaving => {
                        let elsewhere = error::not_answered(&NotAnswered::Draining);
                        answered(room, number, Err(self.seats.answers.tell(elsewhere)));
                    }
                    // Boxed, or its four kilobytes are copied five times until it is done.
                    Ok(Some((SessionRequest { number, call }, room))) => {
                        calls.push(Box::pin(async move {
                            answered(room, number, self.answer(call).await);
                        }));
                    }
                    Ok(None) => has_said_all = true,
                    // The calls before it go on.
                    Err(unreadable) => {
                        has_said_all = true;
                        end = Err(self.turnstile.reworded(unreadable));
                    }
                },
            }
        }
        end
    }

    async fn answer(&self, call: Option<Call>) -> Result<Answer, Status> {
        let Self { seats, turnstile } = self;
        let no_call = || seats.answers.tell(error::invalid("the request names no call"));
        let call = call.ok_or_else(no_call)?;
        let Passage { caller, place, mut counted } = turnstile.pass(name(&call))?;
        let answer = match call {
            Call::Clock(_) => Ok(Answer::Clock(seats.clock(&caller))),
            Call::Acquire(request) => {
                seats.acquire(caller, Some(place.clone()), request).await.map(Answer::Acquire)
            }
            Call::Renew(request) => seats.renew(caller, &request).await.map(Answer::Renew),
            Call::Release(request) => seats.release(caller, &request).await.map(Answer::Release),
            Call::Cancel(request) => seats.cancel(caller, &request).await.map(Answer::Cancel),
        };
        counted.code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
        answer
    }
}

/// The next request and the room for its answer; `None` when the caller has said all.
async fn next(
    requests: &mut Streaming<SessionRequest>,
    replies: &mpsc::Sender<SessionReply>,
) -> Result<Option<(SessionRequest, Room)>, Status> {
    let Ok(room) = replies.clone().reserve_owned().await else { return Ok(None) };
    Ok(requests.message().await?.map(|request| (request, room)))
}

fn answered(room: Room, number: u64, answer: Result<Answer, Status>) {
    let answer = Some(answer.unwrap_or_else(failure));
    room.send(SessionReply { number, answer });
}

fn name(call: &Call) -> &'static str {
    match call {
        Call::Clock(_) => "Clock",
        Call::Acquire(_) => "Acquire",
        Call::Renew(_) => "Renew",
        Call::Release(_) => "Release",
        Call::Cancel(_) => "Cancel",
    }
}

/// What a call alone would end with.
fn failure(status: Status) -> Answer {
    Answer::Failure(SessionFailure {
        code: status.code().into(),
        message: status.message().to_owned(),
        details: status.details().to_vec(),
    })
}
