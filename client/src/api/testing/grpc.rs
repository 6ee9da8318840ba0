//! The fake cluster's gRPC services. In either version it grants one seat at a time, without
//! proofs, borrowing or units.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};
use wire::seats::SeatReply;
use wire::v2::{SessionReply, SessionRequest};
use wire::{v1, v2};

use super::{Listener, status};
use crate::types::error::Outcome;
use crate::types::protocol::{Answer, Call};

type Reply<T> = Result<Response<T>, Status>;
type Replies<T> = UnboundedReceiverStream<Result<T, Status>>;

pub(super) fn routes(listener: Arc<Listener>) -> Routes {
    Routes::new(v1::licensing_server::LicensingServer::from_arc(Arc::clone(&listener)))
        .add_service(v2::licensing_server::LicensingServer::from_arc(listener))
        .into_axum_router()
        .fallback(async || unsupported().into_http::<tonic::body::Body>())
        .into()
}

/// Returns whether the request is for one seat, without a proof, a lock, a borrow or a project.
fn is_plain(call: &v2::AcquireRequest) -> bool {
    let is_one_seat = call.count <= 1 && call.more.is_empty() && call.alternatives.is_empty();
    is_one_seat
        && call.nonce.is_empty()
        && call.release_lock.is_empty()
        && call.borrow_ms == 0
        && call.project.is_empty()
}

/// Answers a unary request as `Call::$kind`.
macro_rules! unary {
    ($listener:expr, $request:expr, $kind:ident) => {{
        let (metadata, _, message) = $request.into_parts();
        match $listener.answer(Call::$kind(message.into()), &metadata).await? {
            Answer::$kind(reply) => Response::new(reply),
            _ => return Err(unsupported()),
        }
    }};
}

impl Listener {
    async fn answer(&self, call: Call, metadata: &MetadataMap) -> Result<Answer, Status> {
        Ok(match call {
            Call::Clock(_) => Answer::Clock(self.serve_clock(metadata).await?),
            Call::Acquire(call) if is_plain(&call) => {
                let reply = self.acquire_or_wait(call.request.unwrap_or_default()).await?;
                let mut reply = SeatReply::decode(reply.into()).ok_or_else(unsupported)?;
                for grant in reply.grants.iter_mut().filter(|grant| grant.ending().is_none()) {
                    let display_name = grant.granted.product.clone();
                    grant.details =
                        Some(v2::Details { count: 1, display_name, ..Default::default() });
                }
                Answer::Acquire(reply.into())
            }
            Call::Renew(call) if call.nonce.is_empty() => {
                let call = call.request.unwrap_or_default();
                Answer::Renew(self.apply_with_fault(|ledger| ledger.renew(&call)).await?.into())
            }
            Call::Release(call) => {
                Answer::Release(self.apply_with_fault(|ledger| ledger.release(&call)).await?)
            }
            Call::Cancel(call) => {
                Answer::Cancel(self.apply_with_fault(|ledger| ledger.cancel(&call)).await?)
            }
            _ => return Err(unsupported()),
        })
    }

    /// Reads requests until the caller ends the stream or is sent GOAWAY, and answers all of them.
    fn open_session<Q, R>(&self, request: Request<Streaming<Q>>) -> Reply<Replies<R>>
    where
        Q: Into<SessionRequest> + Send + 'static,
        R: From<SessionReply> + Send + 'static,
    {
        let listener =
            self.this.upgrade().filter(|_| self.shared.knows_sessions.load(Ordering::Relaxed));
        let listener = listener.ok_or_else(unsupported)?;
        let (metadata, _, mut requests) = request.into_parts();
        let (answers, replies) = mpsc::unbounded_channel();
        let mut goaway = listener.goaway.subscribe();
        tokio::spawn(async move {
            loop {
                let request = tokio::select! {
                    request = requests.message() => request.ok().flatten().map(Q::into),
                    _ = goaway.changed() => return,
                };
                let Some(SessionRequest { number, call: Some(call) }) = request else { return };
                let (listener, answers, metadata) =
                    (Arc::clone(&listener), answers.clone(), metadata.clone());
                tokio::spawn(async move {
                    let answer =
                        listener.answer(call, &metadata).await.unwrap_or_else(Answer::from);
                    drop(answers.send(Ok(SessionReply { number, answer: Some(answer) }.into())));
                });
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(replies)))
    }
}

#[tonic::async_trait]
impl v1::licensing_server::Licensing for Listener {
    type SessionStream = Replies<v1::SessionReply>;

    async fn clock(&self, request: Request<v1::ClockRequest>) -> Reply<v1::ClockReply> {
        Ok(unary!(self, request, Clock))
    }

    async fn acquire(&self, request: Request<v1::AcquireRequest>) -> Reply<v1::AcquireReply> {
        Ok(unary!(self, request, Acquire).map(|new| new.reply.unwrap_or_default()))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Reply<v1::RenewReply> {
        Ok(unary!(self, request, Renew).map(|new| new.reply.unwrap_or_default()))
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> Reply<v1::ReleaseReply> {
        Ok(unary!(self, request, Release))
    }

    async fn cancel(&self, request: Request<v1::CancelRequest>) -> Reply<v1::CancelReply> {
        Ok(unary!(self, request, Cancel))
    }

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Reply<Self::SessionStream> {
        self.open_session(request)
    }
}

#[tonic::async_trait]
impl v2::licensing_server::Licensing for Listener {
    type SessionStream = Replies<SessionReply>;

    async fn acquire(&self, request: Request<v2::AcquireRequest>) -> Reply<v2::AcquireReply> {
        Ok(unary!(self, request, Acquire))
    }

    async fn renew(&self, request: Request<v2::RenewRequest>) -> Reply<v2::RenewReply> {
        Ok(unary!(self, request, Renew))
    }

    async fn release(&self, _: Request<v2::ReleaseRequest>) -> Reply<v1::ReleaseReply> {
        Err(unsupported())
    }

    async fn content_key(&self, _: Request<v2::ContentKeyRequest>) -> Reply<v2::ContentKeyReply> {
        Err(unsupported())
    }

    async fn consume(&self, _: Request<v2::ConsumeRequest>) -> Reply<v2::ConsumeReply> {
        Err(unsupported())
    }

    async fn consume_with_proof(
        &self,
        _: Request<v2::ConsumeRequest>,
    ) -> Reply<v2::ConsumeWithProofReply> {
        Err(unsupported())
    }

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Reply<Self::SessionStream> {
        self.open_session(request)
    }
}

/// The reason is not `UNKNOWN_CALL`, because an upgrade would not help.
fn unsupported() -> Status {
    let message = "the fake cluster does not support this call";
    status(Code::Unimplemented, "INVALID", Outcome::NotDone, message, None)
}
