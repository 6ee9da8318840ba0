//! Sends plain-text mail through an SMTP server.

use std::time::Duration;

pub use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport, Message, Tokio1Executor};
use url::Url;

use super::Undelivered;

/// For the whole exchange. lettre limits only the time to connect.
const TIMEOUT: Duration = Duration::from_secs(30);
const URL_FORMS: &str = "the mail server must be smtp://USER:PASSWORD@HOST for STARTTLS, \
    smtps://USER:PASSWORD@HOST for TLS, or smtp://HOST?tls=none without a password";

/// A mail server and a sender.
pub struct Smtp {
    transport: AsyncSmtpTransport<Tokio1Executor>,
    from: Mailbox,
}

/// Parses a recipient's address.
pub fn parse_address(text: &str) -> Result<Address, &'static str> {
    text.parse().map_err(|_| "Enter an address such as name@example.com.")
}

impl Smtp {
    /// Connects only to send. An error never repeats `url`, which can hold a password.
    pub fn new(url: &str, from: Mailbox) -> Result<Self, String> {
        let mut url = Url::parse(url).map_err(|_| URL_FORMS)?;
        // lettre's default for smtp:// is no encryption.
        match (url.scheme(), url.query(), url.username(), url.password()) {
            (_, _, user, password) if user.is_empty() != password.is_none() => {
                return Err(URL_FORMS.into());
            }
            ("smtps", None, ..) => {}
            ("smtp", None | Some("tls=required"), ..) => url.set_query(Some("tls=required")),
            ("smtp", Some("tls=none"), _, None) => url.set_query(None),
            _ => return Err(URL_FORMS.into()),
        }
        // The path is the name in EHLO. Some servers refuse the default, [127.0.0.1].
        if url.path().len() <= 1 {
            url.set_path(from.email.domain());
        }
        super::install_crypto_provider();
        let transport = AsyncSmtpTransport::<Tokio1Executor>::from_url(url.as_str());
        let transport = transport.map_err(|error| format!("cannot set up mail: {error}"))?;
        Ok(Self { transport: transport.build(), from })
    }

    /// `id` stays the same when a mail is sent again.
    pub async fn send(
        &self,
        id: &str,
        to: &str,
        subject: &str,
        text: &str,
    ) -> Result<(), Undelivered> {
        let to = parse_address(to).map_err(|_| Undelivered::new("the address is invalid", None))?;
        let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
        let message = Message::builder()
            .message_id(Some(format!("<{id}@{}>", self.from.email.domain())))
            .from(self.from.clone())
            .to(Mailbox::new(None, to))
            .subject(subject)
            .raw_header(HeaderValue::new(automatic, "auto-generated".into()))
            .raw_header(HeaderValue::new(
                HeaderName::new_from_ascii_str("MIME-Version"),
                "1.0".into(),
            ))
            .header(ContentType::TEXT_PLAIN)
            .body(text.to_owned())
            .map_err(|error| Undelivered::new(error, None))?;
        let sent = tokio::time::timeout(TIMEOUT, self.transport.send(message)).await;
        let sent = sent.map_err(|_| Undelivered::new("no reply in 30 s", Some(Duration::ZERO)))?;
        sent.map(drop).map_err(|error| {
            // 53x refuses the login, not this mail. The operator can correct that.
            let is_login = error.status().is_some_and(|code| code.to_string().starts_with("53"));
            Undelivered::new(&error, (is_login || !error.is_permanent()).then_some(Duration::ZERO))
        })
    }
}
