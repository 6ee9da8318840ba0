//! The destinations, and the queue of messages for each.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use admin::call::Call;
use clap::Args;
use common::dates::parse_date;
use common::failure::Failure;
use futures_util::future::join_all;
use send::mail::{Mailbox, Smtp};
use send::{Undelivered, webhook};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::message::{Format, Message};

/// The webhook's name among the mail addresses. Its URL may be a secret.
const WEBHOOK: &str = "webhook";
const RECIPIENTS_MAX: usize = 50;
const QUEUE_MAX: usize = 1_000;
/// A message that still fails at this age is dropped, so that it cannot block later ones.
const AGE_MS_MAX: i64 = 7 * 24 * 3_600_000;
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

#[derive(Debug, Args)]
#[command(next_help_heading = "Destinations")]
pub(crate) struct DestinationArgs {
    /// Mail server: smtp://USER:PASSWORD@HOST (STARTTLS), smtps://... or smtp://HOST?tls=none
    #[arg(long, value_name = "URL", env = "TRINE_NOTIFY_SMTP", hide_env_values = true)]
    #[arg(requires_all = ["mail_from", "mail_to"])]
    smtp: Option<String>,
    /// The sender, such as "Trine <trine@acme.example>"
    #[arg(long, value_name = "ADDRESS", env = "TRINE_NOTIFY_MAIL_FROM", requires = "smtp")]
    mail_from: Option<Mailbox>,
    /// The recipients, separated by commas
    #[arg(long, value_name = "ADDRESS", env = "TRINE_NOTIFY_MAIL_TO", requires = "smtp")]
    #[arg(value_delimiter = ',')]
    mail_to: Vec<String>,
    /// Post each message to this URL; HTTPS, except on loopback
    #[arg(long, value_name = "URL", env = "TRINE_NOTIFY_WEBHOOK", hide_env_values = true)]
    webhook: Option<String>,
    /// Sign the posts with this base64 secret, as Standard Webhooks specifies
    #[arg(
        long,
        value_name = "SECRET",
        env = "TRINE_NOTIFY_WEBHOOK_SECRET",
        hide_env_values = true
    )]
    #[arg(requires = "webhook")]
    webhook_secret: Option<String>,
    /// The body that the webhook's receiver expects
    #[arg(
        long,
        value_enum,
        value_name = "FORMAT",
        env = "TRINE_NOTIFY_WEBHOOK_FORMAT",
        default_value_t
    )]
    webhook_format: Format,
    /// The name that each subject line starts with
    #[arg(long, value_name = "NAME", env = "TRINE_NOTIFY_SITE", default_value = "Trine")]
    site: String,
}

pub(crate) struct Destinations {
    /// The mail addresses, and [`WEBHOOK`].
    pub(crate) names: Vec<String>,
    pub(crate) site: String,
    smtp: Option<Smtp>,
    webhook: String,
    format: Format,
    secrets: Vec<String>,
}

/// The messages that wait, by destination.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox(pub(crate) BTreeMap<String, Queue>);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// Oldest first, so that no end overtakes its start.
    pub(crate) messages: VecDeque<Message>,
    /// Why the last attempt failed.
    pub(crate) error: Option<String>,
    #[serde(skip)]
    not_before: Option<Instant>,
}

impl DestinationArgs {
    pub(crate) fn open(self) -> Result<Destinations, Failure> {
        let invalid = |flag: &str, why: &str| Failure::usage(format!("{flag}: {why}"));
        let smtp = self.smtp.zip(self.mail_from).map(|(url, from)| Smtp::new(&url, from));
        let smtp = smtp.transpose().map_err(|why| {
            invalid("--smtp", &why).next("percent-encode / ? # and % in the password")
        })?;
        let mut names = Vec::new();
        for address in self.mail_to.iter().map(|it| it.trim()).filter(|it| !it.is_empty()) {
            send::mail::parse_address(address)
                .map_err(|why| invalid(&format!("--mail-to {address:?}"), why))?;
            names.push(address.to_owned());
        }
        names.sort();
        names.dedup();
        if names.len() > RECIPIENTS_MAX {
            return Err(invalid("--mail-to", "give at most 50 addresses, or a mailing list"));
        }
        let url = self.webhook.as_deref().map(webhook::parse_url).transpose();
        let url = url.map_err(|why| invalid("--webhook", why))?;
        names.extend(url.is_some().then(|| WEBHOOK.to_owned()));
        if names.is_empty() {
            return Err(Failure::usage("there is no destination")
                .next("set --smtp with --mail-from and --mail-to, or --webhook"));
        }
        let secrets = Vec::from_iter(self.webhook_secret);
        if secrets.iter().any(|secret| secret.is_empty() || !webhook::is_secret(secret)) {
            return Err(invalid("--webhook-secret", "it is empty or not base64")
                .next("make one with `openssl rand -base64 32`"));
        }
        if self.site.len() > 64 {
            return Err(invalid("--site", "use at most 64 bytes"));
        }
        let webhook = url.map(String::from).unwrap_or_default();
        Ok(Destinations {
            names,
            site: self.site,
            smtp,
            webhook,
            format: self.webhook_format,
            secrets,
        })
    }
}

impl Destinations {
    pub(crate) async fn send(
        &self,
        call: &Call,
        name: &str,
        message: &Message,
    ) -> Result<(), Undelivered> {
        match &self.smtp {
            Some(smtp) if name != WEBHOOK => {
                smtp.send(&message.id, name, &message.subject(&self.site), &message.text()).await
            }
            _ => {
                let (body, now) =
                    (message.json(&self.site, self.format).to_string(), call.world.wall_time());
                webhook::post(
                    &self.webhook,
                    &self.secrets,
                    (&message.id, now.0 / 1_000),
                    &body,
                    true,
                )
                .await
            }
        }
    }
}

impl Outbox {
    /// Keeps a queue for exactly these destinations.
    pub(crate) fn set_destinations(&mut self, names: &[String]) {
        let queues =
            names.iter().map(|name| (name.clone(), self.0.remove(name).unwrap_or_default()));
        self.0 = queues.collect();
    }

    pub(crate) fn push(&mut self, message: &Message) {
        for queue in self.0.values_mut() {
            if queue.messages.len() >= QUEUE_MAX {
                queue.messages.pop_front();
            }
            queue.messages.push_back(message.clone());
        }
    }

    /// Sends the first message of each queue that has not failed since `began`. False if there
    /// was none.
    pub(crate) async fn send_next(
        &mut self,
        call: &Call,
        destinations: &Destinations,
        began: Instant,
    ) -> bool {
        let due = self.0.iter_mut().filter(|(_, queue)| {
            !queue.messages.is_empty() && queue.not_before.is_none_or(|time| time < began)
        });
        let sent = join_all(due.map(|(name, queue)| queue.send_first(call, destinations, name)));
        !sent.await.is_empty()
    }
}

impl Queue {
    async fn send_first(&mut self, call: &Call, destinations: &Destinations, name: &str) {
        let Some(message) = self.messages.front() else { return };
        let Err(Undelivered { reason, retry_after }) = destinations.send(call, name, message).await
        else {
            self.messages.pop_front();
            self.error = None;
            return;
        };
        let oldest = call.world.wall_time().plus_millis(-AGE_MS_MAX);
        let is_old = parse_date(&message.date).is_ok_and(|date| date < oldest);
        let failure = Failure::failed(format!("cannot send to {name}: {reason}"));
        match retry_after.filter(|_| !is_old) {
            Some(wait) => {
                self.not_before = Some(Instant::now() + wait.min(RETRY_AFTER_MAX));
                if self.error.as_ref() != Some(&reason) {
                    call.console.failure(&failure.next("the message is kept and sent again"));
                }
            }
            None => {
                let subject = message.subject(&destinations.site);
                call.console.failure(&failure.next(format!("dropped: {subject}")));
                self.messages.pop_front();
            }
        }
        self.error = Some(reason);
    }
}
