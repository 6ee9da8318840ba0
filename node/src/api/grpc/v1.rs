//! `trine.v1.Licensing`, answered as the equivalent `trine.v2` calls.

use tonic::{Request, Response, Status, Streaming};
use wire::v1::licensing_server;
use wire::{v1, v2};

use crate::api::seats::Seats;
use crate::api::session;

pub(in crate::api) struct Licensing(Seats);

impl Licensing {
    pub(in crate::api) fn new(seats: Seats) -> Self {
        Self(Seats { with_details: false, ..seats })
    }
}

#[tonic::async_trait]
impl licensing_server::Licensing for Licensing {
    async fn clock(
        &self,
        request: Request<v1::ClockRequest>,
    ) -> Result<Response<v1::ClockReply>, Status> {
        let mut reply = Response::new(self.0.clock(&self.0.errors.caller(&request)?));
        if let delay_ms @ 1.. = self.0.service.speeds().delay().as_millis() as u64 {
            reply.metadata_mut().insert(wire::DELAY_HEADER, delay_ms.into());
        }
        Ok(reply)
    }

    async fn acquire(
        &self,
        request: Request<v1::AcquireRequest>,
    ) -> Result<Response<v1::AcquireReply>, Status> {
        let origin = self.0.errors.origin(request.extensions())?;
        let request = v2::AcquireRequest::from(request.into_inner());
        let reply = v2::AcquireReply::from(self.0.acquire(origin, request.into()).await?);
        Ok(Response::new(reply.reply.unwrap_or_default()))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::RenewReply>, Status> {
        let origin = self.0.errors.origin(request.extensions())?;
        let reply = self.0.renew(origin, request.into_inner().into()).await?;
        Ok(Response::new(reply.reply.unwrap_or_default()))
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseReply>, Status> {
        let caller = self.0.errors.caller(&request)?;
        self.0.release(caller, request.get_ref()).await.map(Response::new)
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelReply>, Status> {
        let caller = self.0.errors.caller(&request)?;
        self.0.cancel(caller, request.get_ref()).await.map(Response::new)
    }

    type SessionStream = session::Replies<v1::SessionReply>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        session::open(self.0.clone(), request).map(Response::new)
    }
}
