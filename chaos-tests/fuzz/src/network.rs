//! What a caller sends: PROXY headers and REST requests. No socket is opened.

use std::sync::LazyLock;

use axum::Router;
use axum::body::{self, Body};
use axum::http::{Extensions, Request};
use ledger::name::HolderName;
use ledger::time::Ttl;
use license::product::ProductName;
use rest::{Backend, Consume, Lease, Problem, Release, Renew, Renewal, SeatOrder};
use tower::ServiceExt;

use crate::{SEPARATOR, Seeds, block_on, ok_or_format, split};

pub(crate) fn proxy_seeds() -> Seeds {
    let version_2 = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
    vec![
        b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 443\r\nGET /".into(),
        b"PROXY TCP6 2001:db8::1 ::ffff:192.0.2.2 4000 443\r\n".into(),
        b"PROXY UNKNOWN\r\n".into(),
        version_2(b"\x20\0\0\0"),
        version_2(b"\x21\x11\0\x10\xc0\0\x02\x01\xc0\0\x02\x02\x0f\xa0\x01\xbb\x04\0\x01\0"),
        version_2(&[b"\x21\x21\0\x24", &[1; 36][..]].concat()),
    ]
}

pub(crate) fn proxy(data: &[u8]) -> Option<()> {
    let read = |input: &mut &[u8]| ok_or_format(block_on(proxy_protocol::read_header(input)));
    let mut rest = data;
    let forwarded = read(&mut rest)?;
    let header = &data[..data.len() - rest.len()];
    assert!(proxy_protocol::begins_header(header));
    // It consumed the header, and no byte of what follows.
    assert_eq!(read(&mut &header[..]), Some(forwarded));
    assert_eq!(read(&mut &header[..header.len() - 1]), None);
    Some(())
}

pub(crate) fn rest_seeds() -> Seeds {
    let (lease, key) = (format!("/v1/leases/{:032x}-7", 1), "ab".repeat(32));
    let borrow = format!(
        r#"{{"product":"cad","count":2,"version":"3.1","also":[{{"product":"solver"}}],"ttl":60.0,
        "wait":5,"holder":"h","user":"u","machine":"m","project":"p","release_date":"2026-01-31",
        "borrow":3600,"nonce":"{key}","proof_format":2,"release_lock":"{key}","pid":1}}"#
    );
    let requests = [
        ["POST", "/v1/leases", "job-1", &borrow],
        ["POST", "/v1/leases", "job-2", r#"{"product":"a","alternatives":[{"product":"b"}]}"#],
        ["POST", &format!("{lease}/renew"), "k", r#"{"hold_ended":true,"idle":30}"#],
        ["DELETE", &lease, &key, ""],
        ["POST", "/v1/products/cad/consume", "k", r#"{"units":3,"user":"u"}"#],
        ["GET", "/v1/products/cad/holders?user=a%20b&machine=m", "k", ""],
        ["GET", "/v1/products", "k", ""],
    ];
    requests.map(|parts| parts.map(str::as_bytes).join(SEPARATOR)).into()
}

/// The input is a method, a path, the value of the key headers, and a body.
pub(crate) fn rest(data: &[u8]) -> Option<()> {
    static ROUTER: LazyLock<Router> = LazyLock::new(|| rest::router(Granting));
    let [method, path, key, json] = split(data, SEPARATOR)[..] else { return None };
    let request = Request::builder().method(method).uri(path);
    let request = request.header("Idempotency-Key", key).header("Release-Key", key);
    let request = request.header("Content-Type", "application/json");
    let request = request.body(Body::from(json.to_vec())).ok()?;
    let Ok(response) = block_on(ROUTER.clone().oneshot(request));
    let status = response.status();
    assert_ne!(status, 500);
    let body = block_on(body::to_bytes(response.into_body(), usize::MAX)).unwrap();
    assert!(body.is_empty() || serde_json::from_slice::<serde::de::IgnoredAny>(&body).is_ok());
    status.is_success().then_some(())
}

/// Grants everything, and checks that the ledger's types accept what the routes validated.
struct Granting;

impl Backend for Granting {
    const IS_AGENT: bool = true;

    async fn acquire(&self, _: &Extensions, order: SeatOrder) -> Result<Vec<Lease>, Problem> {
        let request = order.request;
        Ttl::from_millis(request.ttl_ms).unwrap();
        HolderName::parse(&request.holder).unwrap();
        for item in request.items.iter().chain(&request.alternatives) {
            ProductName::parse(&item.product).unwrap();
            assert!((1..=ledger::limits::COUNT_MAX).contains(&item.count));
        }
        Ok(vec![Default::default(); request.items.len()])
    }

    async fn renew(&self, _: &Extensions, _: Renew) -> Result<Renewal, Problem> {
        Ok(Renewal::default())
    }

    async fn release(&self, _: &Extensions, _: Release) -> Result<(), Problem> {
        Ok(())
    }

    async fn consume(&self, _: &Extensions, request: Consume) -> Result<u64, Problem> {
        ProductName::parse(&request.product).unwrap();
        Ok(request.units)
    }

    async fn products(&self, _: &Extensions) -> Result<Vec<wire::v2::Product>, Problem> {
        Ok(Vec::new())
    }

    async fn holders(
        &self,
        _: &Extensions,
        request: wire::v2::HoldersRequest,
    ) -> Result<wire::v2::HoldersReply, Problem> {
        ProductName::parse(&request.product).unwrap();
        Ok(Default::default())
    }
}

pub(crate) fn join_seeds() -> Seeds {
    let body = [7; 48];
    let digits = hex::encode([&body, &crate::support::digest_of(&body)[..2]].concat());
    [format!("lic-1/{digits}"), format!("Run: trine join “[fd00::1],lic-2:7/{digits}”.\r\n")]
        .map(Vec::from)
        .into()
}

pub(crate) fn join(data: &[u8]) -> Option<()> {
    use trine_client::join::Code;
    let code = ok_or_format(Code::parse(&String::from_utf8_lossy(data)))?;
    // The printed form has every port, so it can be over the size limit.
    let text = Some(code.to_string()).filter(|it| it.len() <= 8_192)?;
    assert!(Code::parse(&text).is_ok_and(|it| it == code), "{text}");
    Some(())
}

pub(crate) fn url_seeds() -> Seeds {
    ["proxy:3128", "http://ann:p%40ss@[fd00::1]:8080/", "HTTP://ann@10.0.0.1:80"]
        .map(Vec::from)
        .into()
}

pub(crate) fn url(data: &[u8]) -> Option<()> {
    let proxy = trine_activation::proxy::Proxy::parse(&String::from_utf8_lossy(data)).ok()?;
    let (host, port) = proxy.address();
    assert!(!host.is_empty() && port != 0);
    assert!(proxy.url.username().is_empty() && proxy.url.password().is_none());
    assert!(!(host + &proxy.authorization.unwrap_or_default()).contains(char::is_control));
    Some(())
}
