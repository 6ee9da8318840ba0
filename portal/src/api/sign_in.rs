//! The routes that `trine login` and `trine logout` call. They need no login.

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use trine_activation::sign_in::{DeviceCode, SignInStarted, SignInStatus};

use crate::body::read_json;
use crate::error::Result;
use crate::portal::{Client, Portal};

const BYTES_MAX: usize = 16 << 10;

pub(super) fn routes() -> Router<Portal> {
    Router::new()
        .route("/site/v1/sign-in", post(start))
        .route("/site/v1/sign-in/status", post(status))
        .route("/site/v1/sign-out", post(sign_out))
}

async fn start(
    State(portal): State<Portal>,
    client: Client,
    body: Body,
) -> Result<Json<SignInStarted>> {
    portal.start_sign_in(client, read_json(body, BYTES_MAX).await?).await.map(Json)
}

async fn status(State(portal): State<Portal>, body: Body) -> Result<Json<SignInStatus>> {
    let DeviceCode { device_code } = read_json(body, BYTES_MAX).await?;
    portal.sign_in_status(&device_code).await.map(Json)
}

async fn sign_out(State(portal): State<Portal>, client: Client, body: Body) -> Result<StatusCode> {
    let DeviceCode { device_code } = read_json(body, BYTES_MAX).await?;
    portal.sign_out(client, &device_code).await.map(|()| StatusCode::NO_CONTENT)
}
