//! Authorization of every gRPC method for every kind of caller, at the client and peer listeners,
//! before and after the cluster is formed.
//!
//! The methods come from the Protobuf descriptors, so a new method is tested automatically. A new
//! service fails the test until it is listed in `expected`.

use std::collections::BTreeSet;

use axum::body::Body;
use http::Request;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::{Service as _, ServiceExt as _};

use super::bed::{self, OPERATOR, connect};

/// The result of authorizing a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    /// The call was authorized, whatever its result.
    Authorized,
    /// `UNAUTHENTICATED`.
    Unauthenticated,
    /// `PERMISSION_DENIED`.
    Denied,
    /// `UNIMPLEMENTED`: this listener has no such method.
    Unimplemented,
}

/// A kind of caller. A container's certificate is refused before any call, which
/// `listeners/mod.rs` tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Caller {
    /// Neither certificate nor token.
    Anonymous,
    /// A bearer token that was never issued.
    InvalidToken,
    /// An application's bearer token.
    Token,
    Certificate(pki::Role),
    /// The certificate of a node that is not a member.
    NonMember,
}

const CALLERS: [Caller; 7] = [
    Caller::Anonymous,
    Caller::InvalidToken,
    Caller::Token,
    Caller::Certificate(pki::Role::Application),
    Caller::Certificate(pki::Role::Operator),
    Caller::Certificate(pki::Role::Peer),
    Caller::NonMember,
];

impl Caller {
    /// The match has no wildcard, so that a new certificate role must be added here.
    fn identity(self) -> Option<&'static str> {
        match self {
            Self::Anonymous | Self::InvalidToken | Self::Token => None,
            Self::Certificate(pki::Role::Application) => Some("trine://application/cad"),
            Self::Certificate(pki::Role::Viewer) => Some("trine://viewer/ana"),
            Self::Certificate(pki::Role::Backup) => Some("trine://backup/ana"),
            Self::Certificate(pki::Role::Operator) => Some(OPERATOR),
            Self::Certificate(pki::Role::Peer) => Some("trine://peer/node-2"),
            Self::NonMember => Some("trine://peer/node-9"),
        }
    }

    fn is_operator(self) -> bool {
        self == Self::Certificate(pki::Role::Operator)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listener {
    Clients,
    Peers,
}

/// Returns the expected result when `caller` calls this method at this listener.
fn expected(service: &str, name: &str, at: Listener, caller: Caller) -> Access {
    use Caller::{Anonymous, Certificate, InvalidToken, NonMember, Token};
    use pki::Role::{Application, Backup, Operator, Peer, Viewer};
    let served_at = match service {
        "trine.v2.Catalog" | "trine.v2.Entitlements" | "trine.v2.Enrollment" => Listener::Clients,
        "trine.v1.Licensing" | "trine.v2.Licensing" | "trine.v1.Cluster" | "trine.v2.Cluster" => {
            Listener::Clients
        }
        "trine.peer.v1.Peer" | "trine.peer.v2.Witness" => Listener::Peers,
        "trine.peer.v2.Reporter" | "trine.peer.v2.Forwarder" => Listener::Peers,
        "trine.v2.Diagnostics" | "trine.v2.Freeze" | "trine.v2.Preview" | "trine.v2.Sources" => {
            Listener::Clients
        }
        "trine.v2.Backups" | "trine.v2.Accounts" | "trine.v2.ProductFreeze" => Listener::Clients,
        "trine.v2.Credentials" | "trine.v2.Callers" | "trine.v2.Site" | "trine.v2.Joining" => {
            Listener::Clients
        }
        "trine.v2.SitePolicy" | "trine.v2.Reports" => Listener::Clients,
        "trine.v2.Devices" | "trine.v2.DeviceAdmin" => Listener::Clients,
        other => panic!("add the service {other} to `expected`"),
    };
    if at != served_at {
        return Access::Unimplemented;
    }
    match (service, caller) {
        (_, Certificate(Peer)) if served_at == Listener::Peers => Access::Authorized,
        _ if served_at == Listener::Peers => Access::Denied,
        ("trine.v2.Joining", _) if matches!(name, "GetAuthorities" | "Join") => Access::Authorized,
        (_, Anonymous | InvalidToken) => Access::Unauthenticated,
        (_, Certificate(Peer) | NonMember) => Access::Denied,
        (_, Certificate(Operator)) => Access::Authorized,
        (_, Certificate(Viewer | Backup)) => unreachable!("`roles.rs` tests these roles"),
        (
            "trine.v1.Licensing" | "trine.v2.Licensing" | "trine.v2.Catalog" | "trine.v2.Devices"
            | "trine.v2.Sources",
            Certificate(Application) | Token,
        ) => Access::Authorized,
        (_, Certificate(Application) | Token) if name == "GetRenewal" => Access::Authorized,
        (_, Certificate(Application) | Token) => Access::Denied,
    }
}

/// Returns the service and the name of every method in the protocol.
fn declared() -> BTreeSet<(String, String)> {
    let files = FileDescriptorSet::decode(wire::DESCRIPTORS).expect("descriptors").file;
    let calls = files.iter().flat_map(|file| {
        file.service.iter().flat_map(|service| {
            let name = format!("{}.{}", file.package(), service.name());
            service.method.iter().map(move |method| (name.clone(), method.name().to_owned()))
        })
    });
    calls.collect()
}

/// Calls a method with an empty message, and classifies the result.
async fn call_method(
    channel: &mut Channel,
    token: Option<&str>,
    service: &str,
    name: &str,
) -> Access {
    let mut send = async || {
        let mut request = Request::post(format!("http://trine/{service}/{name}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request =
            request.body(tonic::body::Body::new(Body::from(vec![0; 5]))).expect("a request");
        channel.ready().await.expect("a connection").call(request).await
    };
    // A node that is not ready sends a GOAWAY every few seconds, which may cross the call.
    let answer = match send().await {
        Ok(answer) => answer,
        Err(_) => send().await.expect("an answer"),
    };
    let Some(status) = Status::from_header_map(answer.headers()) else { return Access::Authorized };
    match (status.code(), status.message()) {
        // The member passed authorization, but has not done the peer handshake (S21).
        (Code::Unauthenticated, message) if service.contains(".peer.") => {
            assert!(!message.contains("identity"), "{message}");
            Access::Authorized
        }
        (Code::Unauthenticated, _) => Access::Unauthenticated,
        (Code::PermissionDenied, _) => Access::Denied,
        (Code::Unimplemented, _) => Access::Unimplemented,
        _ => Access::Authorized,
    }
}

#[tokio::test(start_paused = true)]
async fn every_method_is_authorized_as_expected_for_every_caller() {
    let calls = declared();
    assert!(calls.len() > 25, "{calls:?}");
    let nodes = bed::nodes();
    for is_formed in [false, true] {
        let secret = if is_formed { Some(bed::form(&nodes).await) } else { None };
        for caller in CALLERS {
            let token = match caller {
                Caller::InvalidToken => Some("trine_guess"),
                // No token exists before the cluster is formed.
                Caller::Token if !is_formed => continue,
                Caller::Token => secret.as_deref(),
                Caller::Anonymous | Caller::Certificate(_) | Caller::NonMember => None,
            };
            for at in [Listener::Clients, Listener::Peers] {
                let listener = match at {
                    Listener::Clients => &nodes[0].clients,
                    Listener::Peers => &nodes[0].peers,
                };
                let mut channel = connect(listener, caller.identity()).await;
                for (service, name) in &calls {
                    // This call would form the cluster too early. `bed::form` covers it.
                    let forms = name == "Init" && !is_formed && caller.is_operator();
                    if forms && at == Listener::Clients {
                        continue;
                    }
                    let access = call_method(&mut channel, token, service, name).await;
                    let wanted = expected(service, name, at, caller);
                    assert_eq!(access, wanted, "{caller:?} asks {service}/{name} at {at:?}");
                }
            }
        }
    }
}
