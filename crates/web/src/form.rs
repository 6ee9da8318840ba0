//! Submitted forms, URL-encoded or multipart.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{FromRequest, Multipart, Request};
use axum::http::{StatusCode, header};

use crate::Problem;

pub(crate) const BYTES_MAX: usize = 8 << 20;
const FIELDS_MAX: usize = 1_024;
const READ_WITHIN: Duration = Duration::from_secs(60);

/// The fields of a form whose CSRF token was checked.
#[derive(Clone)]
pub struct Form(Vec<(String, Bytes)>);

impl Form {
    /// A field or an uploaded file; empty if it is missing.
    pub fn bytes(&self, name: &str) -> &[u8] {
        self.0.iter().find(|(field, _)| field == name).map_or(&[], |(_, value)| value)
    }

    /// A field as text; empty if it is missing.
    pub fn text(&self, name: &str) -> Cow<'_, str> {
        String::from_utf8_lossy(self.bytes(name))
    }

    /// Every value of a repeated field.
    pub fn all(&self, name: &str) -> impl Iterator<Item = String> {
        let fields = self.0.iter().filter(move |(field, _)| field == name);
        fields.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    }

    pub(crate) async fn read(request: Request) -> Result<Self, Problem> {
        let status = match tokio::time::timeout(READ_WITHIN, fields(request)).await {
            Ok(Ok(fields)) if fields.len() <= FIELDS_MAX => return Ok(Self(fields)),
            Ok(Ok(_)) => StatusCode::PAYLOAD_TOO_LARGE,
            Ok(Err(status)) => status,
            Err(_) => StatusCode::REQUEST_TIMEOUT,
        };
        let message = if status == StatusCode::PAYLOAD_TOO_LARGE {
            format!("A form may hold {} MiB in {FIELDS_MAX} fields.", BYTES_MAX >> 20)
        } else {
            "The form did not arrive complete. Send it again.".to_owned()
        };
        Err(Problem::new(status, "Nothing was changed", message))
    }
}

/// Stops one field past the limit.
async fn fields(request: Request) -> Result<Vec<(String, Bytes)>, StatusCode> {
    let kind = request.headers().get(header::CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"multipart/")) {
        let body = Bytes::from_request(request, &()).await.map_err(|error| error.status())?;
        let pairs = url::form_urlencoded::parse(&body).into_owned().take(FIELDS_MAX + 1);
        return Ok(pairs.map(|(name, value)| (name, value.into())).collect());
    }
    let mut parts = Multipart::from_request(request, &()).await.map_err(|error| error.status())?;
    let mut fields = Vec::new();
    while fields.len() <= FIELDS_MAX
        && let Some(field) = parts.next_field().await.map_err(|error| error.status())?
    {
        let name = field.name().unwrap_or_default().to_owned();
        fields.push((name, field.bytes().await.map_err(|error| error.status())?));
    }
    Ok(fields)
}
