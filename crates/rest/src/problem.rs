//! Errors as RFC 9457 problem details, and the HTTP status of each reason.

use axum::Json;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

use crate::IdempotencyKey;

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";

/// An error, as defined by RFC 9457.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct Problem {
    /// Always `about:blank`. Match on `reason`.
    #[serde(rename = "type")]
    kind: &'static str,
    /// The name of the HTTP status.
    title: &'static str,
    /// The HTTP status.
    status: u16,
    /// What happened and what to do. The wording may change.
    detail: Box<str>,
    /// A stable code, such as `NO_SEAT_FREE`.
    reason: Box<str>,
    /// `refused`: the request's Idempotency-Key holds nothing and will get nothing. `not-done`:
    /// this attempt had no effect, but another with the same key may. `unknown`: the request may
    /// have taken effect.
    outcome: Box<str>,
    /// The field, parameter or header at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Box<str>>,
}

impl Problem {
    /// A problem with the status that belongs to its reason, and without internal tags.
    pub fn new(reason: &str, outcome: &str, detail: impl Into<String>) -> Self {
        let status = status_of(reason, outcome);
        let detail: String = detail.into();
        let detail = common::detail::remove_tags(&detail).into();
        let (reason, outcome) = (reason.into(), outcome.into());
        Self { kind: "about:blank", title: "", status: 0, detail, reason, outcome, field: None }
            .with_status(status)
    }

    /// A field breaks the rule that `detail` states.
    pub fn invalid(field: &str, detail: impl Into<String>) -> Self {
        Self::new("INVALID", "not-done", format!("{field}: {}", detail.into()))
            .with_field(field)
            .with_status(StatusCode::BAD_REQUEST)
    }

    /// An idempotency key came with another request than before.
    pub fn key_reused() -> Self {
        let detail = "this Idempotency-Key was used with a different request; \
                      repeat that request unchanged, or use a new key";
        Self::new("ID_REUSED", "not-done", detail).with_field(IdempotencyKey::HEADER)
    }

    /// No route has this path.
    pub fn not_found(path: &str) -> Self {
        let detail = format!("there is no path {path:.80}; see {}", crate::OPENAPI_PATH);
        Self::new("UNKNOWN_CALL", "not-done", detail)
    }

    /// Overrides the status.
    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        let title = status.canonical_reason().unwrap_or_default();
        Self { status: status.as_u16(), title, ..self }
    }

    pub(crate) fn with_field(self, field: &str) -> Self {
        Self { field: Some(field.into()), ..self }
    }

    /// Marks the request as one that may still take effect.
    #[must_use]
    pub fn with_unknown_outcome(self) -> Self {
        self.with_outcome("unknown")
    }

    pub(crate) fn with_outcome(self, outcome: &str) -> Self {
        Self { outcome: outcome.into(), ..self }
    }

    /// The stable code, such as `NO_SEAT_FREE`.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// `refused`, `not-done` or `unknown`.
    pub fn outcome(&self) -> &str {
        &self.outcome
    }

    /// Whether the caller should send the same request again shortly.
    pub fn is_transient(&self) -> bool {
        matches!(self.status, 429 | 503)
    }
}

fn status_of(reason: &str, outcome: &str) -> StatusCode {
    match reason {
        "NO_IDENTITY" | "CERTIFICATE_REVOKED" => StatusCode::UNAUTHORIZED,
        "WRONG_ROLE" | "CROSS_SITE" | "PROOF_REFUSED" | "LEVEL_TOO_LOW" | "POLICY_DENIED" => {
            StatusCode::FORBIDDEN
        }
        "UNKNOWN_PRODUCT" | "NO_SUCH_LEASE" | "UNKNOWN_CALL" => StatusCode::NOT_FOUND,
        "NO_SEAT_FREE" | "WAITED_IN_VAIN" | "WITHDRAWN" | "QUEUE_FULL" | "TOO_MANY_SEATS"
        | "STATION_HOLDS" | "SEATS_RESERVED" | "POLICY_MAXIMUM" | "UNITS_EXHAUSTED"
        | "SEAT_IDLE" => StatusCode::CONFLICT,
        "LEASE_ENDED" | "SEAT_REVOKED" | "LICENSE_GONE" => StatusCode::GONE,
        "INVALID" | "ID_REUSED" => StatusCode::UNPROCESSABLE_ENTITY,
        "OVERLOADED" | "LEDGER_FULL" => StatusCode::TOO_MANY_REQUESTS,
        "TERM_UNSIGNED" | "LEADER_CHANGED" | "SHARES_MISSING" | "NOT_FORMED" | "RESTORING"
        | "RESTORED" | "TOO_LATE" | "TOO_FAR_AHEAD" => StatusCode::SERVICE_UNAVAILABLE,
        // The license's terms or the site's policy.
        _ if outcome == "refused" => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).expect("it was made from a status");
        let mut response = (status, [(CONTENT_TYPE, MEDIA_TYPE)], Json(&self)).into_response();
        if self.is_transient() {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        } else if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer realm=\"trine\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        response
    }
}
