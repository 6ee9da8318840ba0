//! Reads headers and JSON bodies within limits.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderMap, StatusCode};
use futures_util::StreamExt as _;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::Problem;

const BODY_BYTES_MAX: usize = 32_768;
const BODY_TIME_MAX: Duration = Duration::from_secs(10);

/// Refuses a request that a web page made. A browser would attach its user's client
/// certificate to it, and can reach loopback ports.
pub fn check_same_site(headers: &HeaderMap) -> Result<(), Problem> {
    // `none` means that the user typed the address.
    let from_page = headers.get("sec-fetch-site").is_some_and(|site| site != "none");
    if from_page || headers.contains_key(ORIGIN) {
        let detail = "requests from web pages are refused; \
                      call this API from a program, without Origin and Sec-Fetch-Site headers";
        return Err(Problem::new("CROSS_SITE", "not-done", detail));
    }
    Ok(())
}

/// The value of a header that may appear at most once.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let value = values.next().map(|value| value.to_str()).transpose();
    if values.next().is_some() {
        return Err(Problem::invalid(name, "send this header only once"));
    }
    value.map_err(|_| Problem::invalid(name, "use printable ASCII characters"))
}

/// Reads a JSON object of at most 32,768 bytes. An empty body counts as `{}`.
pub async fn read_json<T: DeserializeOwned>(headers: &HeaderMap, body: Body) -> Result<T, Problem> {
    let bytes = tokio::time::timeout(BODY_TIME_MAX, read(body)).await.map_err(|_| {
        Problem::invalid("body", format!("it did not arrive within {BODY_TIME_MAX:?}"))
            .with_status(StatusCode::REQUEST_TIMEOUT)
    })??;
    if bytes.is_empty() {
        return parse(b"{}");
    }
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    if !media_type.trim().eq_ignore_ascii_case("application/json") {
        let problem = Problem::invalid("Content-Type", "use application/json (curl: --json)");
        return Err(problem.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    // Windows tools write a byte order mark.
    parse(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes))
}

async fn read(body: Body) -> Result<Vec<u8>, Problem> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| Problem::invalid("body", error.to_string()))?;
        let room = BODY_BYTES_MAX - bytes.len();
        bytes.extend_from_slice(&chunk[..chunk.len().min(room)]);
        if chunk.len() > room {
            return Err(too_large(&bytes));
        }
    }
    Ok(bytes)
}

/// Names the field in which the body reached the limit.
fn too_large(start: &[u8]) -> Problem {
    type Fields = std::collections::BTreeMap<String, IgnoredAny>;
    let mut reader = serde_json::Deserializer::from_slice(start);
    let error = serde_path_to_error::deserialize::<_, Fields>(&mut reader).err();
    let field = error.map_or_else(|| "body".to_owned(), |error| field_of(&error));
    Problem::invalid(&field, format!("the body is longer than {BODY_BYTES_MAX} bytes, the limit"))
        .with_status(StatusCode::PAYLOAD_TOO_LARGE)
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Problem> {
    // serde would also fill a struct from an array.
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::invalid("body", "expected a JSON object in UTF-8"));
    }
    let mut reader = serde_json::Deserializer::from_slice(json);
    let value = serde_path_to_error::deserialize(&mut reader)
        .map_err(|error| Problem::invalid(&field_of(&error), error.inner().to_string()))?;
    reader.end().map_err(|error| Problem::invalid("body", error.to_string()))?;
    Ok(value)
}

fn field_of(error: &serde_path_to_error::Error<serde_json::Error>) -> String {
    // For these two errors the path ends at the enclosing object.
    let message = error.inner().to_string();
    let name = ["missing field `", "duplicate field `"]
        .iter()
        .find_map(|prefix| message.strip_prefix(prefix)?.split('`').next());
    let path = format!("{}.{}", error.path(), name.unwrap_or_default());
    match path.trim_matches(['.', '?']) {
        "" => "body".to_owned(),
        field => field.to_owned(),
    }
}
