//! The application services of gRPC. Operator services are not mounted, so no caller can
//! reach them with the agent's credentials.

mod relay;

use std::sync::Arc;

use axum::Router;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};
use trine_client::{Client, Outcome, Reason};
use wire::seats::SeatRequest;
use wire::v2::session_reply::Answer;
use wire::v2::session_request::Call;
use wire::{v1, v2};

use self::relay::{check_renewal, relay, scope_to_caller, status};
use crate::caller::Caller;
use crate::error::{bad_answer, upstream};
use crate::leases::Leases;

/// The limits of a node.
const MESSAGE_BYTES_MAX: usize = 32_768;
const SESSION_CALLS_MAX: usize = 256;

type Reply<T> = Result<Response<T>, Status>;

pub(crate) fn router(leases: Arc<Leases>) -> Router {
    let servers = leases.client.each_server().into();
    let grpc = Grpc(leases, servers);
    let old = v1::licensing_server::LicensingServer::new(grpc.clone());
    let new = v2::licensing_server::LicensingServer::new(grpc.clone());
    let catalog = v2::catalog_server::CatalogServer::new(grpc.clone());
    let sources = v2::sources_server::SourcesServer::new(grpc);
    Router::new()
        .route_service(
            "/trine.v1.Licensing/{call}",
            old.max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .route_service(
            "/trine.v2.Licensing/{call}",
            new.max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .route_service(
            "/trine.v2.Catalog/{call}",
            catalog.max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .route_service(
            "/trine.v2.Sources/{call}",
            sources.max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
}

pub(crate) fn overloaded(why: &str) -> Status {
    status(crate::error::failure(Outcome::NotDone, Reason::Overloaded, why))
}

/// With a client of each server, by its name in [`wire::SERVER_HEADER`].
#[derive(Clone)]
struct Grpc(Arc<Leases>, Arc<[(String, Client)]>);

/// Relays a unary request as `Call::$call`, and unwraps `Answer::$answer`.
macro_rules! unary {
    ($grpc:expr, $request:expr, $call:ident => $answer:ident) => {{
        let (server, caller) = ($grpc.server(&$request)?, Caller::of_grpc(&$request));
        match relay(&$grpc.0, &caller, server, Call::$call($request.into_inner())).await {
            Ok(Answer::$answer(reply)) => Ok(Response::new(reply)),
            Ok(_) => Err(status(bad_answer())),
            Err(failure) => Err(status(failure)),
        }
    }};
}

#[tonic::async_trait]
impl v2::licensing_server::Licensing for Grpc {
    type SessionStream = BoxStream<'static, Result<v2::SessionReply, Status>>;

    async fn acquire(&self, request: Request<v2::AcquireRequest>) -> Reply<v2::AcquireReply> {
        unary!(self, request, Acquire => Acquire)
    }

    async fn renew(&self, request: Request<v2::RenewRequest>) -> Reply<v2::RenewReply> {
        unary!(self, request, Renew => Renew)
    }

    async fn release(&self, request: Request<v2::ReleaseRequest>) -> Reply<v1::ReleaseReply> {
        unary!(self, request, Unlock => Release)
    }

    async fn consume(&self, request: Request<v2::ConsumeRequest>) -> Reply<v2::ConsumeReply> {
        unary!(self, request, Consume => Consume)
    }

    async fn consume_with_proof(
        &self,
        request: Request<v2::ConsumeRequest>,
    ) -> Reply<v2::ConsumeWithProofReply> {
        let (client, caller) = (self.client(&request)?, Caller::of_grpc(&request));
        let mut request = request.into_inner();
        scope_to_caller(&self.0, &caller, &mut request).map_err(status)?;
        crate::seats::consume_with_proof(client, request).await.map(Response::new).map_err(status)
    }

    async fn content_key(
        &self,
        request: Request<v2::ContentKeyRequest>,
    ) -> Reply<v2::ContentKeyReply> {
        let client = self.client(&request)?;
        let (_, extensions, message) = request.into_parts();
        check_renewal(&self.0, Caller::of(&extensions), message.request.as_ref())
            .map_err(status)?;
        if message.request.as_ref().is_some_and(|request| self.0.seats.has(&request.lease)) {
            let why = "the agent passes on no content key for this seat; pin the vendor's root, or use the license without the agent";
            return Err(status(crate::error::failure(Outcome::Refused, Reason::NoContentKey, why)));
        }
        let reply = client.relay_content_key(message).await;
        reply.map(Response::new).map_err(upstream).map_err(status)
    }

    async fn session(
        &self,
        request: Request<Streaming<v2::SessionRequest>>,
    ) -> Reply<Self::SessionStream> {
        let (grpc, caller) = (self.clone(), Caller::of_grpc(&request));
        let server = self.server(&request)?.cloned();
        let connection = caller.activity.clone();
        // It answers what it has read. The client sends the rest again.
        let requests = request.into_inner().take_until(async move { connection.evicted().await });
        let calls = requests.map(move |request| {
            let call = caller.activity.begin_call();
            let answer = grpc.clone().answer(caller.clone(), server.clone(), request);
            answer.inspect(|_| drop(call)).boxed()
        });
        Ok(Response::new(calls.buffer_unordered(SESSION_CALLS_MAX).boxed()))
    }
}

impl Grpc {
    /// The server that a call names. A program that verifies proofs chooses it itself.
    fn server<T>(&self, request: &Request<T>) -> Result<Option<&Client>, Status> {
        let Some(name) = request.metadata().get(wire::SERVER_HEADER) else { return Ok(None) };
        // A name changes with the server's addresses, and its position then finds it.
        let (position, name) =
            name.to_str().unwrap_or_default().split_once('-').unwrap_or_default();
        // Two credentials for one server have the same name.
        let at_position = position.parse::<usize>().ok().and_then(|it| self.1.get(it));
        let mut candidates = at_position.into_iter().chain(self.1.iter());
        let found = candidates.find(|(known, _)| name == known).or(at_position);
        let why = "that server is no longer among the agent's";
        let gone = || {
            let failure = crate::error::failure(Outcome::NotDone, Reason::Unreachable, why);
            status(crate::error::behind_agent(failure))
        };
        found.map(|(_, client)| Some(client)).ok_or_else(gone)
    }

    fn client<T>(&self, request: &Request<T>) -> Result<&Client, Status> {
        Ok(self.server(request)?.unwrap_or(&self.0.client))
    }

    async fn answer(
        self,
        caller: Caller,
        server: Option<Client>,
        request: Result<v2::SessionRequest, Status>,
    ) -> Result<v2::SessionReply, Status> {
        let v2::SessionRequest { number, call } = request?;
        let answer = match call {
            // A task of its own: a stream that is not read is not polled, and a stalled call
            // could block the connection that all users share.
            Some(call) => {
                let task =
                    tokio::spawn(
                        async move { relay(&self.0, &caller, server.as_ref(), call).await },
                    );
                let answer = tokio_util::task::AbortOnDropHandle::new(task).await;
                answer.map_err(|_| Status::unavailable("the agent is stopping"))?.map_err(status)
            }
            None => Err(Status::unimplemented("the agent does not know this call")),
        };
        Ok(v2::SessionReply { number, answer: Some(answer.unwrap_or_else(Answer::from)) })
    }
}

#[tonic::async_trait]
impl v1::licensing_server::Licensing for Grpc {
    type SessionStream = BoxStream<'static, Result<v1::SessionReply, Status>>;

    async fn clock(&self, request: Request<v1::ClockRequest>) -> Reply<v1::ClockReply> {
        let client = self.client(&request)?;
        let mut reply = unary!(self, request, Clock => Clock)?;
        if let delay_ms @ 1.. = client.delay().as_millis() as u64 {
            reply.metadata_mut().insert(wire::DELAY_HEADER, delay_ms.into());
        }
        Ok(reply)
    }

    async fn acquire(&self, request: Request<v1::AcquireRequest>) -> Reply<v1::AcquireReply> {
        let request = request.map(v2::AcquireRequest::from);
        Ok(unary!(self, request, Acquire => Acquire)?.map(|new| new.reply.unwrap_or_default()))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Reply<v1::RenewReply> {
        let request = request.map(v2::RenewRequest::from);
        Ok(unary!(self, request, Renew => Renew)?.map(|new| new.reply.unwrap_or_default()))
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> Reply<v1::ReleaseReply> {
        unary!(self, request, Release => Release)
    }

    async fn cancel(&self, request: Request<v1::CancelRequest>) -> Reply<v1::CancelReply> {
        unary!(self, request, Cancel => Cancel)
    }

    async fn session(
        &self,
        _: Request<Streaming<v1::SessionRequest>>,
    ) -> Reply<Self::SessionStream> {
        Err(Status::unimplemented("use unary calls or the trine.v2 Session with the agent"))
    }
}

#[tonic::async_trait]
impl v2::catalog_server::Catalog for Grpc {
    async fn products(&self, request: Request<v2::ProductsRequest>) -> Reply<v2::ProductsReply> {
        let whole = |products| v2::ProductsReply { products, next: String::new() };
        let (client, chosen) = (self.client(&request)?, self.server(&request)?);
        let v2::ProductsRequest { page, vendor_roots } = request.into_inner();
        let reply = match page {
            Some(page) => client.product_page(page, &vendor_roots).await,
            None => client.products().await.map(whole),
        };
        let mut reply = Response::new(reply.map_err(upstream).map_err(status)?);
        // A pinned program learns from this which of the agent's servers are the same.
        if let Some(server) = chosen
            && let Some(Ok(cluster)) = server.cluster_header().await.map(|it| it.parse())
        {
            reply.metadata_mut().insert(wire::CLUSTER_HEADER, cluster);
        }
        Ok(reply)
    }

    async fn holders(&self, request: Request<v2::HoldersRequest>) -> Reply<v2::HoldersReply> {
        let (_, extensions, message) = request.into_parts();
        self.0.holders(Caller::of(&extensions), message).await.map(Response::new).map_err(status)
    }
}

#[tonic::async_trait]
impl v2::sources_server::Sources for Grpc {
    async fn check_acquire(
        &self,
        request: Request<v2::AcquireRequest>,
    ) -> Reply<v2::CheckAcquireReply> {
        let client = self.client(&request)?;
        let (_, extensions, message) = request.into_parts();
        let mut request = SeatRequest::from(message);
        let machine = self.0.current_machine();
        request.requester = Caller::of(&extensions).requester(request.requester, &machine);
        let invalid = |why: trine_client::InvalidRequest| {
            status(crate::error::failure(Outcome::NotDone, Reason::Invalid, why.to_string()))
        };
        // The reply has no place for further products.
        request.items.truncate(1);
        request.alternatives.clear();
        let checked = client.acquire_as(request).and_all([]).check().await.map_err(invalid)?;
        let sources = checked.answers.into_iter().map(|(_, answer)| answer).collect();
        Ok(Response::new(v2::CheckAcquireReply { sources, features: None }))
    }

    async fn list_servers(
        &self,
        request: Request<v2::ListServersRequest>,
    ) -> Reply<v2::ListServersReply> {
        let roots = request.into_inner().vendor_roots;
        let has_several = self.1.len() > 1;
        let names = (0..)
            .zip(&*self.1)
            .filter(|(_, (_, server))| has_several && server.may_be_of_vendor(&roots))
            .map(|(at, (name, _))| format!("{at}-{name}"))
            .collect();
        Ok(Response::new(v2::ListServersReply { names, local_dirs: self.0.client.local_dirs() }))
    }
}
