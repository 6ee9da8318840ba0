//! Reads the JSON body of a request, within a limit.

use axum::body::{Body, Bytes};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::{Error, Result, parse};

pub(crate) async fn read_json<T: DeserializeOwned>(body: Body, bytes_max: usize) -> Result<T> {
    parse(json_object(&read_body(body, bytes_max).await?)?)
}

pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes> {
    let too_long = |_| Error::field("body", format!("Send at most {} KiB.", bytes_max >> 10));
    axum::body::to_bytes(body, bytes_max).await.map_err(too_long)
}

pub(crate) fn json_object(body: &[u8]) -> Result<Value> {
    serde_json::from_slice(&input::to_utf8(body))
        .map(Value::Object)
        .map_err(|error| Error::field("body", format!("Send a JSON object: {error}.")))
}
