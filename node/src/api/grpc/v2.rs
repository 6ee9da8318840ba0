//! `trine.v2.Licensing`, as unary calls and in a [`session`].

use tonic::{Request, Response, Status, Streaming};
use wire::{v1, v2};

use crate::api::seats::Seats;
use crate::api::session;

#[tonic::async_trait]
impl v2::licensing_server::Licensing for Seats {
    async fn acquire(
        &self,
        request: Request<v2::AcquireRequest>,
    ) -> Result<Response<v2::AcquireReply>, Status> {
        let origin = self.errors.origin(request.extensions())?;
        Ok(Response::new(Seats::acquire(self, origin, request.into_inner().into()).await?.into()))
    }

    async fn renew(
        &self,
        request: Request<v2::RenewRequest>,
    ) -> Result<Response<v2::RenewReply>, Status> {
        let origin = self.errors.origin(request.extensions())?;
        Seats::renew(self, origin, request.into_inner()).await.map(Response::new)
    }

    async fn release(
        &self,
        request: Request<v2::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseReply>, Status> {
        let caller = self.errors.caller(&request)?;
        Seats::unlock(self, caller, request.into_inner()).await.map(Response::new)
    }

    async fn content_key(
        &self,
        request: Request<v2::ContentKeyRequest>,
    ) -> Result<Response<v2::ContentKeyReply>, Status> {
        let origin = self.errors.origin(request.extensions())?;
        Seats::content_key(self, origin, request.into_inner()).await.map(Response::new)
    }

    async fn consume(
        &self,
        request: Request<v2::ConsumeRequest>,
    ) -> Result<Response<v2::ConsumeReply>, Status> {
        let origin = self.errors.origin(request.extensions())?;
        Seats::consume(self, origin, request.into_inner()).await.map(Response::new)
    }

    async fn consume_with_proof(
        &self,
        request: Request<v2::ConsumeRequest>,
    ) -> Result<Response<v2::ConsumeWithProofReply>, Status> {
        let origin = self.errors.origin(request.extensions())?;
        Seats::consume_with_proof(self, origin, request.into_inner()).await.map(Response::new)
    }

    type SessionStream = session::Replies<v2::SessionReply>;

    async fn session(
        &self,
        request: Request<Streaming<v2::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        session::open(self.clone(), request).map(Response::new)
    }
}
