//! Signs and posts an event as the Standard Webhooks specification describes.

use std::sync::OnceLock;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use reqwest::{Client, StatusCode, header};
use ring::hmac;
use url::Url;

use super::Undelivered;

const SECRET_PREFIX: &str = "whsec_";
const TIMEOUT: Duration = Duration::from_secs(15);
const URL_BYTES_MAX: usize = 2_000;

/// A random signing secret.
pub fn new_secret() -> Result<String, getrandom::Error> {
    let mut key = [0; 32];
    getrandom::fill(&mut key)?;
    Ok(format!("{SECRET_PREFIX}{}", BASE64_STANDARD.encode(key)))
}

/// Whether `text` can sign events.
pub fn is_secret(text: &str) -> bool {
    sign(text, "").is_ok()
}

/// Parses a receiver's address.
pub fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(web::is_private);
    let url = url.ok_or("Enter an https:// address. Plain HTTP is allowed only on loopback.")?;
    if url.as_str().len() > URL_BYTES_MAX {
        return Err("Use at most 2000 characters.");
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("Remove the user name and password. The receiver checks the signature.");
    }
    Ok(url)
}

/// Signs with each of `secrets`. `id` stays the same when an event is sent again.
///
/// With `quotes`, a refusal includes the start of the reply. A portal does not ask for that, so
/// that its webhooks cannot be used to read other servers.
pub async fn post(
    url: &str,
    secrets: &[String],
    (id, unix_seconds): (&str, i64),
    body: &str,
    quotes: bool,
) -> Result<(), Undelivered> {
    let signed = format!("{id}.{unix_seconds}.{body}");
    let signatures: Result<Vec<_>, _> = secrets.iter().map(|it| sign(it, &signed)).collect();
    let signatures = signatures.map_err(|error| Undelivered::temporary(&error))?;
    let mut request = client(url.starts_with("https:"))?
        .post(url)
        .header(header::CONTENT_TYPE, "application/json")
        .header("webhook-id", id)
        .header("webhook-timestamp", unix_seconds)
        .body(body.to_owned());
    if !signatures.is_empty() {
        request = request.header("webhook-signature", signatures.join(" "));
    }
    let mut reply = request.send().await.map_err(|it| Undelivered::temporary(&it.without_url()))?;
    let status = reply.status();
    if status.is_success() {
        return Ok(());
    }
    let seconds = reply.headers().get(header::RETRY_AFTER);
    let seconds = seconds.and_then(|it| it.to_str().ok()?.parse().ok()).unwrap_or(0);
    let retry_after = (status != StatusCode::GONE).then_some(Duration::from_secs(seconds));
    let mut reason = format!("the receiver answered {status}");
    if quotes && let Ok(Some(start)) = reply.chunk().await {
        let start = String::from_utf8_lossy(&start).replace(char::is_control, " ");
        // A receiver may repeat its address, which is a secret.
        let secret = Url::parse(url)
            .map(|it| it[url::Position::BeforePath..].to_owned())
            .unwrap_or_default();
        let words = start.split_whitespace().filter(|word| {
            !secret.split(['/', '?', '&', '=']).any(|part| part.len() > 4 && word.contains(part))
        });
        reason = words.fold(reason + ":", |reason, word| reason + " " + word);
    }
    Err(Undelivered::new(reason, retry_after))
}

fn sign(secret: &str, content: &str) -> Result<String, base64::DecodeError> {
    let key = BASE64_STANDARD.decode(secret.strip_prefix(SECRET_PREFIX).unwrap_or(secret))?;
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), content.as_bytes());
    Ok(format!("v1,{}", BASE64_STANDARD.encode(tag)))
}

/// Kept, because loading the system's certificates is slow.
fn client(is_https: bool) -> Result<&'static Client, Undelivered> {
    static CLIENTS: [OnceLock<reqwest::Result<Client>>; 2] = [OnceLock::new(), OnceLock::new()];
    let client = CLIENTS[usize::from(is_https)].get_or_init(|| {
        super::install_crypto_provider();
        let client = Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("trine/", env!("CARGO_PKG_VERSION")))
            .timeout(TIMEOUT);
        if is_https { client.build() } else { client.no_proxy().tls_certs_only([]).build() }
    });
    client.as_ref().map_err(|error| Undelivered::temporary(error))
}
