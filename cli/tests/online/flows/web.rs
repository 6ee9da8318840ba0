//! A plain HTTP/1.1 client that opens one connection for each request.

use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::caller::PATIENCE;
use crate::cluster::Cluster;

#[derive(Clone)]
pub(super) struct Http<'a> {
    /// Provides the runtime.
    cluster: &'a Cluster,
    address: String,
    headers: Vec<(&'static str, String)>,
}

impl<'a> Http<'a> {
    /// `server` is `HOST:PORT` or `http://HOST:PORT`.
    pub(super) fn new(cluster: &'a Cluster, server: &str) -> Self {
        let address = server.trim_start_matches("http://").to_owned();
        Self { cluster, headers: vec![("host", address.clone())], address }
    }

    pub(super) fn header(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    /// Sends JSON and returns the reply's JSON. Null stands for an empty body.
    #[track_caller]
    pub(super) fn json(&self, route: &str, body: &Value, status: u16) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = self.header("content-type", "application/json").send(route, &body, status);
        match reply.body().as_str() {
            "" => Value::Null,
            text => serde_json::from_str(text).expect("JSON"),
        }
    }

    /// Sends a request to a route such as `GET /`, and checks the reply's status.
    #[track_caller]
    pub(super) fn send(&self, route: &str, body: &str, status: u16) -> Response<String> {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let exchange = exchange(&self.address, request.body(body.to_owned()).expect("a request"));
        let reply = self.cluster.block_on(async { tokio::time::timeout(PATIENCE, exchange).await });
        let reply = reply.expect("a reply in time");
        assert_eq!(reply.status(), status, "{route}: {}", reply.body());
        reply
    }
}

async fn exchange(address: &str, request: Request<String>) -> Response<String> {
    let stream = TokioIo::new(TcpStream::connect(address).await.expect("a connection"));
    let (mut sender, driver) = hyper::client::conn::http1::handshake(stream).await.expect("HTTP");
    tokio::spawn(driver);
    let (head, body) = sender.send_request(request).await.expect("a reply").into_parts();
    let body = body.collect().await.expect("a body").to_bytes();
    Response::from_parts(head, String::from_utf8(body.into()).expect("UTF-8"))
}
