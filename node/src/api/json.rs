//! Transcodes JSON over HTTP to gRPC, for programs without a gRPC client.
//!
//! `POST /trine.v1.Licensing/Acquire` with `content-type: application/json` makes the gRPC call
//! with that path, if the call is unary. The request and the reply use Protobuf's JSON mapping.
//! An error is an HTTP status code and a JSON body with the reason.
//!
//! Transcoding happens before authorization, so permissions, behavior and outcomes are the same
//! as for gRPC.

use std::sync::{Arc, LazyLock, OnceLock};

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use http::header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use prost_reflect::prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Map, Value};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::roles::Call;
use super::{error, rest};
use crate::api::auth::code_name;
use ::rest::SharedBody;

/// The length of a gRPC message's prefix: a compression flag and the message length.
const PREFIX_BYTES: usize = 5;

/// The Protobuf descriptors of the generated stubs. They take 2 MiB, so there is only one copy.
pub(super) static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(wire::DESCRIPTORS).expect("the stubs were generated from them")
});

/// Looks up the descriptor and the request size limit of a call by its path.
pub(super) struct Calls {
    /// The size limit of any JSON request.
    request_bytes: u32,
}

impl Calls {
    pub(super) fn new(request_bytes: u32) -> Self {
        Self { request_bytes }
    }

    fn bytes_max(&self, path: &str) -> usize {
        let limit = Call::of_path(path).map_or(0, |call| call.request_bytes(self.request_bytes));
        usize::try_from(limit).unwrap_or(usize::MAX)
    }

    /// Returns the method for a path such as `/trine.v1.Licensing/Acquire`.
    fn call(&self, path: &str) -> Option<MethodDescriptor> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let service = DESCRIPTORS.get_service_by_name(service)?;
        service.methods().find(|call| call.name() == name)
    }
}

/// Passes gRPC and REST requests through, and transcodes JSON calls. Any other request gets an
/// HTTP error with a JSON body.
pub(super) async fn transcode(
    State(calls): State<Arc<Calls>>,
    request: Request,
    next: Next,
) -> Response {
    let (head, body) = request.into_parts();
    if is_post_of(&head, "application/grpc") || is_post_of(&head, "application/grpc+proto") {
        return next.run(Request::from_parts(head, body)).await;
    }
    let body = SharedBody::new(body);
    let response = if rest::auth::is_rest(head.uri.path()) {
        next.run(Request::from_parts(head, Body::from_stream(body.clone().chunks()))).await
    } else if is_post_of(&head, "application/json") {
        translate(&calls, head, body.clone(), next).await
    } else {
        not_a_call(&head)
    };
    body.discard().await;
    response
}

/// Refuses a request that is neither gRPC nor JSON. A gRPC error would have status 200.
fn not_a_call(head: &Parts) -> Response {
    let path = head.uri.path();
    let invalid = |why: &str| error_response(&error::invalid(format!("{path} {why}")).status);
    if Call::of_path(path).is_none() {
        (StatusCode::NOT_FOUND, error_response(&error::no_such_call(path).status)).into_response()
    } else if head.method != Method::POST {
        let why = invalid("accepts only POST");
        (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], why).into_response()
    } else {
        let why = invalid("needs the header `content-type: application/json`, or a gRPC client");
        (StatusCode::UNSUPPORTED_MEDIA_TYPE, why).into_response()
    }
}

/// Makes the gRPC call that corresponds to a JSON request.
async fn translate(calls: &Calls, head: Parts, body: SharedBody, next: Next) -> Response {
    let path = head.uri.path();
    let call = match calls.call(path) {
        Some(call) if is_streaming(&call) => {
            let why = format!("{path} is a stream, which the JSON API does not support: use gRPC");
            return error_response(&error::invalid(why).status);
        }
        Some(call) => call,
        None => return error_response(&error::no_such_call(path).status),
    };
    let unreadable = Arc::new(OnceLock::new());
    let bytes_max = calls.bytes_max(path);
    let request = to_grpc(head, body, call.input(), bytes_max, unreadable.clone());
    let response = next.run(request).await;
    match unreadable.get() {
        Some(why) => error_response(&error::invalid(why).status),
        None => from_grpc(response, call.output())
            .await
            .unwrap_or_else(|status| error_response(&status)),
    }
}

fn is_streaming(call: &MethodDescriptor) -> bool {
    call.is_client_streaming() || call.is_server_streaming()
}

fn is_post_of(head: &Parts, media_type: &str) -> bool {
    let content = head.headers.get(CONTENT_TYPE).and_then(|content| content.to_str().ok());
    let kind = content.and_then(|content| content.split(';').next()).unwrap_or_default();
    head.method == Method::POST && kind.trim().eq_ignore_ascii_case(media_type)
}

/// Builds the gRPC request. The body is read lazily, so that authorization runs first. An error in
/// the body is stored in `unreadable`.
fn to_grpc(
    mut parts: Parts,
    body: SharedBody,
    input: MessageDescriptor,
    bytes_max: usize,
    unreadable: Arc<OnceLock<String>>,
) -> Request {
    parts.headers.remove(CONTENT_LENGTH);
    parts.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let message = async move {
        let message = read(body, input, bytes_max).await;
        message.inspect_err(|why| drop(unreadable.set(why.clone())))
    };
    Request::from_parts(parts, Body::from_stream(stream::once(message)))
}

async fn read(
    body: SharedBody,
    input: MessageDescriptor,
    bytes_max: usize,
) -> Result<Vec<u8>, String> {
    let json = body.collect(bytes_max).await?;
    let name = input.name().to_owned();
    let mut reader = serde_json::Deserializer::from_slice(&json);
    let message = DynamicMessage::deserialize(input, &mut reader)
        .and_then(|message| reader.end().map(|()| message))
        .map_err(|why| format!("the body is not a valid {name} in JSON: {why}"))?;
    let length = u32::try_from(message.encoded_len()).map_err(|why| why.to_string())?;
    let mut framed = vec![0];
    framed.extend(length.to_be_bytes());
    framed.extend(message.encode_to_vec());
    Ok(framed)
}

/// Converts a gRPC response to JSON.
async fn from_grpc(response: Response, output: MessageDescriptor) -> Result<Response, Status> {
    let (parts, body) = response.into_parts();
    let failed = |status: Option<Status>| status.filter(|status| status.code() != Code::Ok);
    if let Some(status) = failed(Status::from_header_map(&parts.headers)) {
        return Err(status);
    }
    let unreadable_reply = || Status::internal("the answer cannot be read");
    let collected = body.collect().await.map_err(|_| unreadable_reply())?;
    if let Some(status) = failed(collected.trailers().and_then(Status::from_header_map)) {
        return Err(status);
    }
    let framed: Bytes = collected.to_bytes();
    let message = framed.get(PREFIX_BYTES..).unwrap_or_default();
    let message = DynamicMessage::decode(output, message).map_err(|_| unreadable_reply())?;
    let mut json = serde_json::Serializer::new(Vec::new());
    // Fields with default values are included, because scripts expect every field.
    let options = SerializeOptions::new().skip_default_fields(false);
    message.serialize_with_options(&mut json, &options).map_err(|_| unreadable_reply())?;
    Ok(json_response(StatusCode::OK, json.into_inner()))
}

/// Converts a gRPC error to an HTTP response. The JSON body has the code, message, reason and
/// outcome.
fn error_response(status: &Status) -> Response {
    let mut fields = Map::new();
    fields.insert("code".to_owned(), code_name(status.code()).to_ascii_lowercase().into());
    fields.insert("message".to_owned(), common::detail::remove_tags(status.message()).into());
    if let Some(info) = status.get_error_details().error_info() {
        fields.insert("reason".to_owned(), info.reason.clone().into());
        let metadata = info.metadata.iter().map(|(key, value)| (key.clone(), value.clone().into()));
        fields.extend(metadata);
    }
    json_response(http_code(status.code()), Value::Object(fields).to_string().into())
}

fn json_response(code: StatusCode, body: Vec<u8>) -> Response {
    (code, [(CONTENT_TYPE, "application/json")], body).into_response()
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};
    use tower::ServiceExt as _;

    use super::*;

    /// Returns how long a refusal that does not read `body` takes, in simulated time.
    async fn time_to_refuse(body: Body) -> Duration {
        let calls = Arc::new(Calls::new(4_096));
        let routes = axum::Router::new()
            .fallback(async || Status::unauthenticated("").into_http::<Body>())
            .layer(axum::middleware::from_fn_with_state(calls, transcode));
        let request = http::Request::post("/trine.v1.Licensing/Clock");
        let request = request.header(CONTENT_TYPE, "application/json").body(body);
        let start = Instant::now();
        let response = routes.oneshot(request.expect("a request")).await.expect("a response");
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_waits_for_the_request_body_up_to_a_time_and_size_limit() {
        let piece = Ok::<_, Infallible>(&[0_u8; 1_024][..]);
        for (body_ms, response_ms) in [(300, 300), (60_000, 1_000)] {
            let late = stream::once(async move {
                sleep(Duration::from_millis(body_ms)).await;
                piece
            });
            assert_eq!(time_to_refuse(Body::from_stream(late)).await.as_millis(), response_ms);
        }
        let endless = Body::from_stream(stream::repeat(piece));
        assert_eq!(time_to_refuse(endless).await, Duration::ZERO);
    }

    #[test]
    fn every_grpc_call_has_a_descriptor_and_other_paths_have_none() {
        let calls = Calls::new(0);
        for call in super::super::roles::CALLS {
            let path = format!("/{}/{}", call.service, call.name);
            let described = calls.call(&path).expect("a call");
            assert_eq!(
                is_streaming(&described),
                ["Session", "Backup"].contains(&call.name),
                "{path}"
            );
        }
        for path in ["", "/", "/trine.v1.Licensing", "/trine.v1.Licensing/acquire", "/v1/acquire"] {
            assert!(calls.call(path).is_none(), "{path}");
        }
    }
}
