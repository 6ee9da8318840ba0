//! An HTTP/1.1 client that opens one connection for each request.

use std::error::Error;
use std::sync::Arc;

use devcluster::Server;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use pki::{Ca, Pem, Trust};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use crate::caller::eventually;
use crate::cluster::{Cluster, word};

/// A status and a JSON body; null if there is none.
pub(super) type Reply = (u16, Value);

#[derive(Clone)]
pub(super) struct Https<'a> {
    cluster: &'a Cluster,
    server: Server,
    headers: Vec<(&'static str, String)>,
}

impl<'a> Https<'a> {
    /// A client of the first balancer, with a new token for `application`.
    pub(super) fn new(cluster: &'a Cluster, application: &str) -> Self {
        let token = word(&cluster.caller().json(&["token", "issue", application]), "token");
        Self::anonymous(cluster).header("authorization", &format!("Bearer {token}"))
    }

    pub(super) fn anonymous(cluster: &'a Cluster) -> Self {
        Self { cluster, server: Server::Balancer(1), headers: Vec::new() }
    }

    pub(super) fn at(&self, server: Server) -> Self {
        Self { server, ..self.clone() }
    }

    pub(super) fn header(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    /// Sends a request until its reply is not "try again".
    #[track_caller]
    pub(super) fn send(&self, method: &str, path: &str, body: &Value) -> Reply {
        eventually("a REST reply", || {
            let reply = self.cluster.block_on(self.start(method, path, body)).unwrap();
            reply.ok().filter(|(status, _)| *status != 503)
        })
    }

    #[track_caller]
    pub(super) fn acquire(&self, body: &Value) -> Reply {
        self.send("POST", "leases", body)
    }

    #[track_caller]
    pub(super) fn renew(&self, lease: &Value) -> Reply {
        self.send("POST", &format!("leases/{}/renew", word(lease, "id")), &Value::Null)
    }

    #[track_caller]
    pub(super) fn release(&self, lease: &Value) -> Reply {
        self.send("DELETE", &format!("leases/{}", word(lease, "id")), &Value::Null)
    }

    /// Sends a request once. Aborting the task closes its connection.
    pub(super) fn start(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> JoinHandle<Result<Reply, Box<dyn Error + Send + Sync>>> {
        let mut request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("host", "trine")
            .header("content-type", "application/json");
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request.body(if body.is_null() { String::new() } else { body.to_string() });
        let servers = self.cluster.servers();
        let port = servers.ports().client(self.server);
        let ca = std::fs::read(servers.layout().pki().join("ca.pem")).unwrap();
        let trust = Trust::new(&Ca::parse_all(Pem::new("ca", &ca)).unwrap()).unwrap();
        let mut tls = pki::client_config(&trust, None).unwrap();
        Arc::make_mut(&mut tls).alpn_protocols.clear();
        self.cluster.spawn(async move {
            let stream = TcpStream::connect(("127.0.0.1", port)).await?;
            let stream = TlsConnector::from(tls).connect(pki::server_name(), stream).await?;
            let (mut sender, driver) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(driver);
            let (head, body) = sender.send_request(request?).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok((head.status.as_u16(), serde_json::from_slice(&body).unwrap_or_default()))
        })
    }
}
