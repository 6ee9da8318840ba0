//! Unary calls with the message types erased.
//!
//! Tonic's call, body and stream are compiled again for each pair of messages, at about 10 kB
//! each. Here they are compiled once, which shortens the build and keeps the C library within its
//! memory limit.

use std::any::Any;

use prost::Message;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body, BoxFuture, StdError};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::{self, buffers};

type Erased = Box<dyn Any + Send + Sync>;

/// The same as [`Grpc::unary`]. `build.rs` makes the generated clients call it.
pub(crate) async fn unary<S, T, U>(
    grpc: &mut Grpc<S>,
    request: Request<T>,
    path: PathAndQuery,
    _: codec::Codec<T, U>,
) -> Result<Response<U>, Status>
where
    S: GrpcService<tonic::body::Body>,
    S::ResponseBody: Body + Send + 'static,
    <S::ResponseBody as Body>::Error: Into<StdError>,
    T: Message + 'static,
    U: Message + Default + 'static,
{
    Ok(grpc.unary(request.map(erase), path, ErasedCodec::of::<T, U>()).await?.map(restore))
}

/// Erases the message types of a server's unary method. `build.rs` makes the generated servers
/// call it.
pub(crate) fn handler<S, T, U>(mut method: S, _: codec::Codec<T, U>) -> (Handler, ErasedCodec)
where
    S: UnaryService<U, Response = T, Future = BoxFuture<Response<T>, Status>> + Send + 'static,
    T: Message + 'static,
    U: Message + Default + 'static,
{
    let call = move |request: Request<Erased>| -> Answer {
        let answer = method.call(request.map(restore));
        Box::pin(async { Ok(answer.await?.map(erase)) })
    };
    (Handler(Box::new(call)), ErasedCodec::of::<T, U>())
}

type Answer = BoxFuture<Response<Erased>, Status>;

pub(crate) struct Handler(Box<dyn FnMut(Request<Erased>) -> Answer + Send>);

impl UnaryService<Erased> for Handler {
    type Response = Erased;
    type Future = Answer;

    fn call(&mut self, request: Request<Erased>) -> Answer {
        self.0(request)
    }
}

fn erase<T: Message + 'static>(message: T) -> Erased {
    Box::new(message)
}

fn restore<T: 'static>(message: Erased) -> T {
    *message.downcast().expect("a message of this type was erased")
}

#[derive(Clone, Copy)]
pub(crate) struct ErasedCodec {
    encode: fn(Erased, &mut EncodeBuf<'_>) -> Result<(), Status>,
    decode: fn(&mut DecodeBuf<'_>) -> Result<Option<Erased>, Status>,
}

impl ErasedCodec {
    /// Returns the codec that encodes `T` and decodes `U`.
    fn of<T: Message + 'static, U: Message + Default + 'static>() -> Self {
        Self {
            encode: |message, buffer| {
                codec::Codec::<T, U>::default().encoder().encode(restore(message), buffer)
            },
            decode: |buffer| {
                Ok(codec::Codec::<T, U>::default().decoder().decode(buffer)?.map(erase))
            },
        }
    }
}

impl Codec for ErasedCodec {
    type Encode = Erased;
    type Decode = Erased;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for ErasedCodec {
    type Item = Erased;
    type Error = Status;

    fn encode(&mut self, message: Erased, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (self.encode)(message, buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl Decoder for ErasedCodec {
    type Item = Erased;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Erased>, Status> {
        (self.decode)(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
