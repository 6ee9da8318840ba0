//! Many calls over one stream: each is let in, answered and counted as if it had been
//! made alone.

use std::net::IpAddr;
use std::pin::Pin;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tonic::{Code, Request, Status, Streaming};
use wire::v1::SessionFailure;

use super::origin::Origin;
use super::{Answers, error};
use crate::api::session_auth::{Passage, Turnstile};
use crate::base::outcome::NotAnswered;
use crate::net::http::Lasting;
use crate::raft::spawn;

/// The answers of one session.
pub(super) type Replies<R> = Pin<Box<dyn Stream<Item = Result<R, Status>> + Send>>;

/// One protocol version's session messages, and how its calls are answered.
pub(super) trait Protocol: Send + Sync + 'static {
    type Request: Send + 'static;
    type Reply: Send + 'static;
    type Call: Send;
    type Answer: Send;

    /// A request's number and call.
    fn split(request: Self::Request) -> (u64, Option<Self::Call>);

    /// The name under which a call is counted.
    fn name(call: &Self::Call) -> &'static str;

    fn answer(
        &self,
        origin: Origin,
        call: Self::Call,
    ) -> impl Future<Output = Result<Self::Answer, Status>> + Send;

    fn reply(number: u64, answer: Result<Self::Answer, SessionFailure>) -> Self::Reply;
}

/// One caller's calls.
struct Session<P> {
    protocol: P,
    answers: Answers,
    address: Option<IpAddr>,
    turnstile: Turnstile,
}

/// Where one answer goes: there is room for it before its call begins, so that no call
/// waits for a caller that does not read.
///
/// Answers are boxed because a channel allocates space for 32 items, even while it is empty.
type Room<R> = mpsc::OwnedPermit<Box<R>>;

/// Answers until the caller has said all or the connection is to go away; then all that
/// was begun has its answer, and nothing else was done.
pub(super) fn open<P: Protocol>(
    protocol: P,
    answers: Answers,
    request: Request<Streaming<P::Request>>,
) -> Result<Replies<P::Reply>, Status> {
    let extensions = request.extensions();
    let behind_a_gate = (extensions.get::<Turnstile>(), extensions.get::<Lasting>());
    let (Some(turnstile), Some(connection)) = behind_a_gate else {
        return Err(Status::internal("the session has no authorization context"));
    };
    let no_room = || answers.tell(error::too_many_sessions());
    let standing = connection.begin_session().ok_or_else(no_room)?;
    let leaving = connection.leaving();
    let (replies, mut answered) = mpsc::channel(turnstile.calls_at_once());
    let address = answers.origin(extensions)?.address;
    let session = Session { protocol, answers, address, turnstile: turnstile.clone() };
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
    Ok(Box::pin(answers.map(|reply| Ok(*reply)).chain(how)))
}

impl<P: Protocol> Session<P> {
    async fn serve(
        &self,
        mut requests: Streaming<P::Request>,
        leaving: impl Future<Output = ()>,
        replies: mpsc::Sender<Box<P::Reply>>,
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
                next = next::<P>(&mut requests, &replies), if !has_said_all => match next {
                    Ok(Some((request, room))) if is_leaving => {
                        let elsewhere = error::not_answered(&NotAnswered::Draining);
                        answered::<P>(room, P::split(request).0, Err(self.answers.tell(elsewhere)));
                    }
                    // Boxed, or its four kilobytes are copied five times until it is done.
                    Ok(Some((request, room))) => {
                        let (number, call) = P::split(request);
                        calls.push(Box::pin(async move {
                            answered::<P>(room, number, self.answer(call).await);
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

    async fn answer(&self, call: Option<P::Call>) -> Result<P::Answer, Status> {
        let Self { protocol, answers, address, turnstile } = self;
        let no_call = || answers.tell(error::invalid("the request names no call"));
        let call = call.ok_or_else(no_call)?;
        let Passage { caller, place, mut counted } = turnstile.pass(P::name(&call))?;
        let origin = Origin { caller, address: *address, place: Some(place.clone()) };
        let answer = protocol.answer(origin, call).await;
        counted.code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
        answer
    }
}

/// The next request and the room for its answer; `None` when the caller has said all.
async fn next<P: Protocol>(
    requests: &mut Streaming<P::Request>,
    replies: &mpsc::Sender<Box<P::Reply>>,
) -> Result<Option<(P::Request, Room<P::Reply>)>, Status> {
    let Ok(room) = replies.clone().reserve_owned().await else { return Ok(None) };
    Ok(requests.message().await?.map(|request| (request, room)))
}

fn answered<P: Protocol>(room: Room<P::Reply>, number: u64, answer: Result<P::Answer, Status>) {
    room.send(Box::new(P::reply(number, answer.map_err(failure))));
}

/// What a call alone would end with.
fn failure(status: Status) -> SessionFailure {
    SessionFailure {
        code: status.code().into(),
        message: status.message().to_owned(),
        details: status.details().to_vec(),
    }
}
