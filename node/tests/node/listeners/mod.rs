//! The TLS listener: which connections it accepts, refuses and closes.

mod stage;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use node::base::config::Limits;
use node::net::http::{Bounds, Closer};
use pki::{Authority, CertificateDer, ClientAuth, ContainerSubject, Credentials, Pem};
use rustls::ClientConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt;
use wire::v1;

use stage::{
    SECRET, TIMEOUT, TestServer, certified_key, credentials, limits, proxy_header, run_test, trust,
    validity,
};

/// Waits for the server to close the stream. Returns `false` if it sent anything but a TLS alert.
async fn is_closed(mut stream: TcpStream) -> bool {
    let mut bytes = Vec::new();
    let read = timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await.expect("it is closed");
    // A TLS alert may come first.
    read.is_err() || bytes.is_empty() || bytes[0] == 0x15
}

#[test]
fn an_application_with_a_certificate_is_accepted() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let subject = server.observed_address(&server.application(), Vec::new()).await;
        assert_eq!(subject.as_deref(), Ok("127.0.0.1"));
    });
}

#[test]
fn a_connection_without_tls_is_closed() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let mut stream = TcpStream::connect(server.address).await.expect("a connection");
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
        assert!(is_closed(stream).await);
        server.wait_for_refusal("handshake").await;
    });
}

#[test]
fn a_certificate_of_another_authority_is_refused() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let other = Authority::create("elsewhere", validity()).expect("an authority");
        let issued = other.issue_application("cad", validity()).expect("a certificate");
        let stranger = credentials(&other, &issued);
        assert!(server.observed_address(&stranger, Vec::new()).await.is_err());
        server.wait_for_refusal("handshake").await;
    });
}

/// The cluster CA signed the certificate, and the caller has its key. It is still refused, with the
/// TLS settings of both the client listener and the peer listener.
#[test]
fn a_container_certificate_is_refused_by_both_listeners() {
    run_test(async {
        for auth in [ClientAuth::Optional, ClientAuth::Required] {
            let bounds = Bounds::from(&limits());
            let server = TestServer::start_with_auth(auth, bounds, limits(), &[], None).await;
            let key = rcgen::KeyPair::generate().expect("a key");
            let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
            let container = ContainerSubject { node: 1, serial: "130-0123456789", key: &spki };
            let chain = server.authority.certify_container(&container, validity());
            let chain = chain.expect("a certificate");
            let chain = pki::container_chain(Pem::new("chain", chain.as_bytes())).expect("PEM");
            let own = CertificateDer::from(chain[0].clone());
            let signer = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
            let signer = rustls::crypto::ring::sign::any_supported_type(&signer).expect("a signer");
            let certified = CertifiedKey::new(vec![own], signer);
            let tls = pki::client_config(&trust(&server.authority), None).expect("TLS");
            let mut tls = ClientConfig::clone(&tls);
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
            let mut client = server.client_over(Arc::new(tls), Vec::new()).await;
            if let Ok(client) = &mut client {
                let answer = client.clock(with_token()).await;
                assert!(answer.is_err(), "{answer:?}");
            }
            server.wait_for_refusal("identity").await;
        }
    });
}

#[test]
fn a_caller_without_certificate_or_token_is_unauthenticated() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let mut client = server.client(None, Vec::new()).await.expect("a connection");
        let status =
            client.clock(v1::ClockRequest {}).await.expect_err("the caller is unauthenticated");
        assert_eq!(status.code(), Code::Unauthenticated);
    });
}

/// Returns a clock request with the valid bearer token.
fn with_token() -> Request<v1::ClockRequest> {
    let mut request = Request::new(v1::ClockRequest {});
    let value = format!("Bearer {SECRET}").parse().expect("a header value");
    request.metadata_mut().insert("authorization", value);
    request
}

/// A connection that never authenticates is closed, even if it is healthy and makes calls.
#[test]
fn a_connection_that_never_authenticates_is_closed() {
    run_test(async {
        let limits = limits();
        let bounds =
            Bounds { anonymous: Some(Duration::from_millis(300)), ..Bounds::from(&limits) };
        let server = TestServer::start_with_bounds(bounds, limits, &[]).await;
        let mut stranger = server.client(None, Vec::new()).await.expect("a connection");
        let mut bearer = server.client(None, Vec::new()).await.expect("a connection");
        let own = server.application();
        let mut with_certificate =
            server.client(Some(&own), Vec::new()).await.expect("a connection");
        bearer.clock(with_token()).await.expect("an answer");
        stranger.clock(v1::ClockRequest {}).await.expect_err("the caller is unauthenticated");
        server.wait_for_refusal("anonymous").await;
        let gone = async {
            while server.connections() != 2 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(timeout(TIMEOUT, gone).await.is_ok(), "the anonymous connection must be closed");
        bearer.clock(with_token()).await.expect("an answer");
        with_certificate.clock(v1::ClockRequest {}).await.expect("an answer");
    });
}

/// Three quarters of the connection limit are always left for callers with a certificate.
#[test]
fn anonymous_callers_get_a_quarter_of_the_connections() {
    run_test(async {
        let server = TestServer::start(Limits { connections: 8, ..limits() }, &[]).await;
        let first = server.client(None, Vec::new()).await.expect("a connection");
        let mut second = server.client(None, Vec::new()).await.expect("a connection");
        let third = server.client(None, Vec::new()).await;
        server.wait_for_refusal("anonymous_limit").await;
        drop(third);
        server
            .observed_address(&server.application(), Vec::new())
            .await
            .expect("an authenticated caller is accepted");
        // A connection that authenticates no longer counts as anonymous.
        second.clock(with_token()).await.expect("an answer");
        let mut fourth = server.client(None, Vec::new()).await.expect("a connection");
        fourth.clock(with_token()).await.expect("an answer");
        drop(first);
    });
}

#[test]
fn a_trusted_proxy_header_sets_the_client_address() {
    run_test(async {
        let server = TestServer::start(limits(), &["127.0.0.0/8"]).await;
        let subject =
            server.observed_address(&server.application(), proxy_header("198.51.100.7:4000")).await;
        assert_eq!(subject.as_deref(), Ok("198.51.100.7"));
    });
}

#[test]
fn a_trusted_address_may_connect_without_a_header() {
    run_test(async {
        let server = TestServer::start(limits(), &["127.0.0.0/8"]).await;
        let subject = server.observed_address(&server.application(), Vec::new()).await;
        assert_eq!(subject.as_deref(), Ok("127.0.0.1"));
        let malformed = b"PROXY TCP4 nowhere\r\n".to_vec();
        assert!(server.observed_address(&server.application(), malformed).await.is_err());
        server.wait_for_refusal("proxy_header").await;
    });
}

#[test]
fn a_proxy_header_from_an_untrusted_address_is_refused() {
    run_test(async {
        let server = TestServer::start(limits(), &["10.0.0.0/8"]).await;
        let header = proxy_header("198.51.100.7:4000");
        assert!(server.observed_address(&server.application(), header).await.is_err());
        server.wait_for_refusal("handshake").await;
    });
}

#[test]
fn a_slow_handshake_times_out() {
    run_test(async {
        let limits = Limits { handshake: Duration::from_millis(100), ..limits() };
        let server = TestServer::start(limits, &[]).await;
        let stream = TcpStream::connect(server.address).await.expect("a connection");
        assert!(is_closed(stream).await);
        server.wait_for_refusal("timeout").await;
    });
}

#[test]
fn a_slow_proxy_header_times_out() {
    run_test(async {
        let limits = Limits { handshake: Duration::from_millis(100), ..limits() };
        let server = TestServer::start(limits, &["127.0.0.0/8"]).await;
        let mut stream = TcpStream::connect(server.address).await.expect("a connection");
        stream.write_all(&proxy_header("198.51.100.7:4000")[..13]).await.expect("sent");
        assert!(is_closed(stream).await);
        server.wait_for_refusal("timeout").await;
    });
}

#[test]
fn a_connection_without_a_complete_http_preface_times_out() {
    run_test(async {
        let limits = Limits { header: Duration::from_millis(100), ..limits() };
        let server = TestServer::start(limits, &[]).await;
        let own = server.application();
        let tls =
            pki::client_config(&trust(&server.authority), Some(&certified_key(&own))).expect("TLS");
        let stream = TcpStream::connect(server.address).await.expect("a connection");
        let mut stream =
            TlsConnector::from(tls).connect(pki::server_name(), stream).await.expect("a handshake");
        stream.write_all(b"PRI * HT").await.expect("sent");
        let mut bytes = Vec::new();
        let read = timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await;
        assert!(read.is_ok(), "the connection must be closed");
    });
}

#[test]
fn connections_beyond_the_limit_are_closed_until_a_slot_is_free() {
    run_test(async {
        let server = TestServer::start(Limits { connections: 1, ..limits() }, &[]).await;
        let own = server.application();
        let mut first = server.client(Some(&own), Vec::new()).await.expect("a connection");
        first.clock(v1::ClockRequest {}).await.expect("an answer");
        let second = TcpStream::connect(server.address).await.expect("a connection");
        assert!(is_closed(second).await);
        server.wait_for_refusal("limit").await;
        drop(first);
        let again = async {
            while server.observed_address(&own, Vec::new()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(timeout(TIMEOUT, again).await.is_ok(), "the slot must become free");
    });
}

#[test]
fn a_caller_that_hangs_up_in_the_handshake_queue_is_dropped() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let mut callers = Vec::new();
        for _ in 0..200 {
            let mut caller = TcpStream::connect(server.address).await.expect("a connection");
            // The first byte of a TLS handshake.
            caller.write_all(&[0x16]).await.expect("sent");
            callers.push(caller);
        }
        let own = server.application();
        server.observed_address(&own, Vec::new()).await.expect("the newest caller goes first");
        drop(callers);
        server.wait_for_refusal("handshake_rate").await;
    });
}

/// At 50 handshakes a second, the last caller waits longer than a handshake may take.
#[test]
fn callers_in_the_handshake_queue_get_a_signal_and_do_not_time_out() {
    run_test(async {
        let server =
            TestServer::start(Limits { handshake: Duration::from_secs(1), ..limits() }, &[]).await;
        let own = server.application();
        let crowd = join_all((0..100).map(|_| server.observed_address(&own, Vec::new())));
        let signaled = async {
            // Each sends an incomplete ClientHello, so any reply must be the queue signal.
            let first_bytes = (0..30).map(async |_| {
                let mut caller = TcpStream::connect(server.address).await.expect("a connection");
                caller.write_all(&[0x16]).await.expect("sent");
                caller.read_u8().await.ok()
            });
            join_all(first_bytes).await
        };
        let counted = async {
            while server.metrics.text().contains("trine_handshakes_waiting 0\n") {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let (signals, answers, ()) = tokio::join!(signaled, crowd, counted);
        assert!(server.metrics.text().contains("trine_handshakes_waiting 0\n"));
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        assert!(signals.contains(&Some(0x16)), "{signals:?}");
    });
}

#[test]
fn connections_per_address_are_limited() {
    run_test(async {
        let limits = Limits { connections_per_address: 1, ..limits() };
        let server = TestServer::start(limits, &["127.0.0.0/8"]).await;
        let own = server.application();
        let greedy = proxy_header("198.51.100.7:4000");
        // A caller in its handshake is not idle.
        let mut first = TcpStream::connect(server.address).await.expect("a connection");
        first.write_all(&[&greedy[..], &[0x16]].concat()).await.expect("sent");
        while !server.metrics.text().contains("trine_handshakes_total 1\n") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(server.observed_address(&own, greedy).await.is_err());
        server.wait_for_refusal("address_limit").await;
        let other = server.observed_address(&own, proxy_header("198.51.100.8:4000")).await;
        assert_eq!(other.as_deref(), Ok("198.51.100.8"));
    });
}

/// A removed node gets only enough connections and time to learn that it was removed. Members are
/// served meanwhile.
#[test]
fn a_removed_node_gets_an_answer_and_is_then_disconnected() {
    run_test(async {
        let bounds = Bounds::from(&limits());
        let auth = ClientAuth::Required;
        let server = TestServer::start_with_auth(auth, bounds, limits(), &[], Some(3)).await;
        let (gone, staying) = (server.node(3), server.node(2));
        let mut member = server.client(Some(&staying), Vec::new()).await.expect("a connection");
        let mut removed = server.client(Some(&gone), Vec::new()).await.expect("a connection");
        let answer = removed.clock(v1::ClockRequest {}).await.unwrap_err();
        assert!(answer.message().contains("node-3"), "{answer}");

        let limited = async {
            let mut silent = Vec::new();
            while !server.metrics.text().contains("reason=\"gone_limit\"") {
                silent.push(server.client(Some(&gone), Vec::new()).await);
            }
            silent
        };
        let silent =
            timeout(TIMEOUT, limited).await.expect("the removed node reaches its connection limit");
        let closed = async {
            while server.connections() > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, closed).await.expect("the removed node's connections are closed");
        drop((removed, silent));
        let answer = member.clock(v1::ClockRequest {}).await.unwrap_err();
        assert!(answer.message().contains("node-2"), "{answer}");
        assert_eq!(server.connections(), 1, "the member's connection stays open");
    });
}

/// Otherwise, callers with application certificates could fill the peer listener and lock out a
/// node that restarts.
#[test]
fn the_peer_listener_accepts_only_nodes() {
    run_test(async {
        let bounds = Bounds::from(&limits());
        let auth = ClientAuth::Required;
        let server = TestServer::start_with_auth(auth, bounds, limits(), &[], Some(3)).await;
        assert!(server.observed_address(&server.application(), Vec::new()).await.is_err());
        server.wait_for_refusal("no_node").await;
        let mut member =
            server.client(Some(&server.node(2)), Vec::new()).await.expect("a connection");
        let answer = member.clock(v1::ClockRequest {}).await.unwrap_err();
        assert!(answer.message().contains("node-2"), "{answer}");
    });
}

/// The health listener needs no authentication, so it closes a connection after one response.
#[test]
fn a_brief_connection_is_closed_after_one_answer_or_its_timeout() {
    run_test(async {
        let brief = Some(Duration::from_millis(300));
        let bounds = Bounds { brief, ..Bounds::from(&limits()) };
        let server = TestServer::start_with_bounds(bounds, limits(), &[]).await;
        let own = server.application();
        let mut calling = server.client(Some(&own), Vec::new()).await.expect("a connection");
        let silent = server.client(Some(&own), Vec::new()).await.expect("a connection");
        calling.clock(v1::ClockRequest {}).await.expect("an answer");
        let gone = async {
            while server.connections() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, gone).await.expect("both connections are closed");
        drop((calling, silent));
    });
}

/// Calls beyond the stream limit of a connection wait until others end.
#[test]
fn concurrent_calls_on_a_connection_are_limited() {
    run_test(async {
        let limits = Limits { streams_per_connection: 2, ..limits() };
        let server = TestServer::start(limits, &[]).await;
        let own = server.application();
        let mut client = server.client(Some(&own), Vec::new()).await.expect("a connection");
        // The first call lets the client learn the server's stream limit.
        client.clock(v1::ClockRequest {}).await.expect("an answer");
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..6 {
            let mut client = client.clone();
            calls.spawn(async move { client.renew(v1::RenewRequest::default()).await });
        }
        let mut at_once = 0;
        while !calls.is_empty() {
            if let Ok(answer) = timeout(Duration::from_millis(5), calls.join_next()).await {
                answer.expect("a call").expect("the task does not panic").expect("an answer");
            }
            at_once = at_once.max(server.in_flight());
        }
        assert_eq!(at_once, 2);
    });
}

#[test]
fn an_oversized_message_is_refused_with_the_limit_in_the_error() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let own = server.application();
        let mut client = server.client(Some(&own), Vec::new()).await.expect("a connection");
        let holder = "h".repeat(300_000);
        let request = v1::AcquireRequest { holder, ..Default::default() };
        let status = client.acquire(request).await.expect_err("too long");
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains("32768 bytes"), "{}", status.message());
        let details = status.get_error_details();
        assert_eq!(details.error_info().expect("details").reason, "INVALID");
    });
}

#[test]
fn headers_beyond_the_limit_are_refused() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let own = server.application();
        let mut client = server.client(Some(&own), Vec::new()).await.expect("a connection");
        let mut request = Request::new(v1::ClockRequest {});
        request.metadata_mut().insert("x", "y".repeat(20_000).parse().expect("a value"));
        assert!(client.clock(request).await.is_err());
        client.clock(v1::ClockRequest {}).await.expect("the next call is answered");
    });
}

/// Makes a call that takes 300 ms, runs `action` during it, and returns the call's result.
async fn call_while(
    server: &TestServer,
    own: &Credentials,
    action: fn(&Closer),
) -> Result<Response<v1::RenewReply>, Status> {
    let mut client = server.client(Some(own), Vec::new()).await.expect("a connection");
    client.clock(v1::ClockRequest {}).await.expect("an answer");
    let call = client.renew(v1::RenewRequest::default());
    let acting = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        action(&server.closer);
    };
    tokio::join!(call, acting).0
}

#[test]
fn when_leadership_moves_calls_finish_and_connections_close() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let own = server.application();
        let answer = call_while(&server, &own, Closer::move_on).await;
        answer.expect("a running call completes");
        let gone = async {
            while !server.metrics.text().contains("trine_connections{listener=\"client\"} 0") {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(timeout(TIMEOUT, gone).await.is_ok(), "the connection must be closed");
        server.observed_address(&own, Vec::new()).await.expect("a new connection is accepted");
    });
}

/// After a CA is distrusted, its clients may ignore the GOAWAY, so they are disconnected.
#[test]
fn a_call_that_outlasts_the_closing_notice_is_aborted() {
    run_test(async {
        let limits = Limits { drain: Duration::from_millis(50), ..limits() };
        let server = TestServer::start(limits, &[]).await;
        let own = server.application();
        let answer = call_while(&server, &own, Closer::give_notice).await;
        answer.expect_err("the call outlasts the notice");
        server.observed_address(&own, Vec::new()).await.expect("a new connection is accepted");
    });
}

#[test]
fn a_drain_finishes_running_calls_and_accepts_no_connections() {
    run_test(async {
        let server = TestServer::start(limits(), &[]).await;
        let own = server.application();
        let answer = call_while(&server, &own, Closer::drain).await;
        answer.expect("a running call completes");
        timeout(TIMEOUT, server.serving).await.expect("the drain ends").expect("no panic");
        assert!(TcpStream::connect(server.address).await.is_err(), "the port must be closed");
    });
}

#[test]
fn a_drain_aborts_calls_after_its_timeout() {
    run_test(async {
        let limits = Limits { drain: Duration::from_millis(50), ..limits() };
        let server = TestServer::start(limits, &[]).await;
        let own = server.application();
        let answer = call_while(&server, &own, Closer::drain).await;
        assert!(answer.is_err(), "a drain of 50 ms must abort a call of 300 ms");
        timeout(TIMEOUT, server.serving).await.expect("the drain ends").expect("no panic");
    });
}
