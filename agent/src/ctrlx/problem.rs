//! Errors with ctrlX diagnosis codes.

use std::fmt::Display;

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::WWW_AUTHENTICATE;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use trine_client::{CallError, Failure, Outcome, Reason};

const DESCRIPTION_CHARS_MAX: usize = 500;

pub(crate) struct Problem {
    status: StatusCode,
    /// The main and the detailed diagnosis code.
    codes: (&'static str, &'static str),
    description: String,
}

impl Problem {
    pub(super) fn new(status: StatusCode, description: impl Display) -> Self {
        let codes = match status.as_u16() {
            401 | 403 | 429 => ("080E0200", "0C7A0203"),
            404 => ("080E0200", "0C7A0205"),
            500 => ("080F0200", "0C7A0200"),
            _ => ("080E0200", "0C7A0202"),
        };
        Self { status, codes, description: description.to_string() }
    }

    pub(super) fn invalid(description: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, description)
    }

    pub(super) fn internal(description: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, description)
    }

    pub(super) fn license_missing(description: impl Display) -> Self {
        Self { codes: ("080E0202", "0C7A020B"), ..Self::new(StatusCode::FORBIDDEN, description) }
    }

    pub(super) fn not_acquired(failure: Failure) -> Self {
        if is_decision(&failure) { Self::license_missing(failure) } else { Self::internal(failure) }
    }

    /// The failure of an operator's call.
    pub(super) fn not_changed(error: CallError) -> Self {
        match error.failure() {
            failure if failure.reason.is_about_the_caller() => {
                Self::new(StatusCode::FORBIDDEN, failure)
            }
            failure if is_decision(failure) => Self::invalid(failure),
            _ => Self::internal(error),
        }
    }

    /// Uploaders take the usual detail code of a 400 for "already installed", and report success.
    pub(super) fn of_upload(mut self) -> Self {
        if self.status == StatusCode::BAD_REQUEST {
            self.codes.1 = "0C7A0200";
        }
        self
    }

    pub(super) fn during(self, what: impl Display) -> Self {
        Self { description: format!("{what}: {}", self.description), ..self }
    }
}

fn is_decision(failure: &Failure) -> bool {
    failure.outcome != Outcome::Unknown
        && !(failure.reason.is_outage()
            || failure.reason.is_not_allowed()
            || failure.reason == Reason::TooLate)
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        // Some clients take Content-Length for a count of characters.
        let ascii = |c: char| if c.is_ascii() { c } else { '?' };
        let description: String =
            self.description.chars().take(DESCRIPTION_CHARS_MAX).map(ascii).collect();
        let body = json!({
            "type": "about:blank",
            "title": self.status.canonical_reason(),
            "status": self.status.as_u16(),
            "mainDiagnosisCode": self.codes.0,
            "detailedDiagnosisCode": self.codes.1,
            "dynamicDescription": description,
        });
        let challenge =
            (self.status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        (self.status, challenge, Json(body)).into_response()
    }
}
