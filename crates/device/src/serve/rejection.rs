//! Why a request failed, as an HTTP status and a message.

use std::fmt::Display;
use std::net::SocketAddr;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use common::exit::Exit;
use common::failure::Failure;
use serde_json::json;

/// Messages may quote the request.
const MESSAGE_CHARS_MAX: usize = 500;

pub(super) struct Rejection {
    status: StatusCode,
    message: String,
    /// The request's field that is wrong.
    field: Option<&'static str>,
}

impl Rejection {
    pub(super) fn new(status: StatusCode, message: impl Display) -> Self {
        let line = message.to_string().replace("\n  ", "; ").replace(char::is_control, " ");
        Self { status, message: line.chars().take(MESSAGE_CHARS_MAX).collect(), field: None }
    }

    pub(super) fn field(field: &'static str, message: impl Display) -> Self {
        Self { field: Some(field), ..Self::new(StatusCode::BAD_REQUEST, message) }
    }

    pub(super) fn log(&self, peer: SocketAddr) {
        let Self { status, message, field } = self;
        tracing::warn!(%peer, status = status.as_u16(), field, error = message, "refused a request");
    }
}

/// One body suits both clients: `mos` needs the empty `text`, and only some versions of
/// `lmp-device-register` print `errors`.
impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let Self { status, message, field } = self;
        let (message, errors) = match field {
            Some(field) => (format!("{field}: {message}"), json!({ field: message })),
            None => (message, json!({})),
        };
        let body = json!({ "text": "", "message": message, "errors": errors });
        let mut response = (status, Json(body)).into_response();
        if status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}

impl From<JsonRejection> for Rejection {
    fn from(rejection: JsonRejection) -> Self {
        let status = match rejection.status() {
            StatusCode::UNPROCESSABLE_ENTITY => StatusCode::BAD_REQUEST,
            status => status,
        };
        Self::new(status, rejection.body_text())
    }
}

impl From<Failure> for Rejection {
    fn from(failure: Failure) -> Self {
        let status = match failure.exit() {
            Exit::Refused | Exit::NotAllowed => StatusCode::FORBIDDEN,
            Exit::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, format_args!("{}: {failure}", failure.reason()))
    }
}
