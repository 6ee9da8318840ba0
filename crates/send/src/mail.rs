//! Sends plain-text mail through an SMTP server.

use std::time::Duration;

pub use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport, Message, Tokio1Executor};
use url::Url;

use super::Undelivered;

/// For the greeting and login. lettre limits only the time to connect.
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
/// RFC 5321, 4.5.3.2.6. A server that scans the mail has it already, so a retry would double it.
const MAIL_TIMEOUT: Duration = Duration::from_mins(10);
/// The longest time that one attempt takes.
pub const ATTEMPT_MAX: Duration = MAIL_TIMEOUT.saturating_add(GREETING_TIMEOUT);
/// The enhanced status codes for the recipient or the content (RFC 3463, RFC 7505).
const FINAL_CODES: [&str; 8] =
    ["5.1.1", "5.1.2", "5.1.3", "5.1.6", "5.1.10", "5.2.1", "5.2.3", "5.3.4"];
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
        // lettre refuses a fragment, which earlier releases ignored.
        url.set_fragment(None);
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
            .header(ContentType::TEXT_PLAIN)
            .body(text.to_owned())
            .map_err(|error| Undelivered::new(error, None))?;
        // lettre does not say how far it got, so a silent server is found out first.
        let greeted = within(GREETING_TIMEOUT, self.transport.test_connection()).await?;
        greeted.map_err(|error| Undelivered::new(error, Some(Duration::ZERO)))?;
        within(MAIL_TIMEOUT, self.transport.send(message)).await?.map(drop).map_err(|error| {
            let is_final =
                error.status().is_some_and(|code| is_final(code.into(), &error.to_string()));
            Undelivered::new(&error, (!is_final).then_some(Duration::ZERO))
        })
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, Undelivered> {
    let silent =
        |_| Undelivered::new(format!("no reply in {} s", limit.as_secs()), Some(Duration::ZERO));
    tokio::time::timeout(limit, work).await.map_err(silent)
}

/// Whether a reply refuses this recipient or content. The operator can correct a refusal of the
/// sender, the login or the day's volume.
fn is_final(code: u16, text: &str) -> bool {
    let is_enhanced = |word: &&str| word.starts_with("5.") && word.split('.').count() == 3;
    match text.split_whitespace().find(is_enhanced) {
        Some(enhanced) => FINAL_CODES.contains(&enhanced) || enhanced.starts_with("5.6."),
        None => (550..=553).contains(&code),
    }
}

#[cfg(test)]
mod tests {
    /// lettre 0.11.27 refuses this domain.
    #[test]
    fn settings_that_earlier_releases_accepted_stay_valid() {
        let from = "Trine <trine@lic_1.example.com>".parse().unwrap();
        assert_eq!(super::Smtp::new("smtp://localhost?tls=none#relay", from).err(), None);
        assert!(super::parse_address("ops@lic_1.example.com").is_ok());
    }

    #[test]
    fn only_a_refused_recipient_or_content_is_final() {
        for (code, text, is_final) in [
            (550, "5.1.1 No such user", true),
            (550, "No such user", true),
            (552, "5.3.4 Too large", true),
            (550, "5.7.30 Basic authentication is not supported", false),
            (550, "5.4.5 Daily sending limit exceeded", false),
            (553, "5.1.8 Bad sender", false),
            (535, "Wrong password", false),
            (451, "4.1.1 Later", false),
        ] {
            assert_eq!(
                super::is_final(code, &format!("error ({code}): {text}")),
                is_final,
                "{text}"
            );
        }
    }
}
