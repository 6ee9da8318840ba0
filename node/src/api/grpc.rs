//! The calls of an application as gRPC has them: each with a stream of its own, or
//! many of them in a [`session`].

use tonic::{Request, Response, Status, Streaming};
use wire::v1;
use wire::v1::licensing_server;

use super::seats::Seats;
use super::session;
use crate::api::concurrency::Place;

/// `trine.v1.Licensing`, answered by any node.
pub(super) struct Licensing(pub(super) Seats);

#[tonic::async_trait]
impl licensing_server::Licensing for Licensing {
    async fn clock(
        &self,
        request: Request<v1::ClockRequest>,
    ) -> Result<Response<v1::ClockReply>, Status> {
        Ok(Response::new(self.0.clock(&self.0.answers.caller(&request)?)))
    }

    async fn acquire(
        &self,
        request: Request<v1::AcquireRequest>,
    ) -> Result<Response<v1::AcquireReply>, Status> {
        let caller = self.0.answers.caller(&request)?;
        let place = request.extensions().get::<Place>().cloned();
        self.0.acquire(caller, place, request.into_inner()).await.map(Response::new)
    }

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::RenewReply>, Status> {
        let caller = self.0.answers.caller(&request)?;
        self.0.renew(caller, request.get_ref()).await.map(Response::new)
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseReply>, Status> {
        let caller = self.0.answers.caller(&request)?;
        self.0.release(caller, request.get_ref()).await.map(Response::new)
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelReply>, Status> {
        let caller = self.0.answers.caller(&request)?;
        self.0.cancel(caller, request.get_ref()).await.map(Response::new)
    }

    type SessionStream = session::Replies;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<session::Replies>, Status> {
        session::open(self.0.clone(), request).map(Response::new)
    }
}
