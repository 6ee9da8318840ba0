//! A message, as a mail and as a webhook's JSON.

use common::failure::Failure;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::tracker::{Change, Condition};

#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub(crate) enum Format {
    /// All fields, for your own receiver, Slack or Mattermost
    #[default]
    Json,
    /// Only the text, for Google Chat
    GoogleChat,
    /// An Adaptive Card, for a Microsoft Teams workflow
    Teams,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The same in every attempt, so that a receiver can drop a repeat.
    pub(crate) id: String,
    pub(crate) change: Change,
    /// In RFC 3339.
    pub(crate) date: String,
    pub(crate) condition: Condition,
}

impl Message {
    pub(crate) fn new(change: Change, condition: Condition, date: &str) -> Result<Self, Failure> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(Failure::failed)?;
        Ok(Self { id: hex::encode(random), change, date: date.to_owned(), condition })
    }

    pub(crate) fn test(date: &str) -> Result<Self, Failure> {
        let condition = Condition {
            code: "TEST".into(),
            about: "notifier".into(),
            severity: "warning".into(),
            what: "this is a test message from `trine notify test`".into(),
            advice: "no action is needed".into(),
            since: date.into(),
        };
        Self::new(Change::Test, condition, date)
    }

    /// For example `[Trine] Error: node down (node-2)`.
    pub(crate) fn subject(&self, site: &str) -> String {
        let Condition { code, about, severity, .. } = &self.condition;
        let kind = match self.change {
            Change::Test => return one_line(&format!("[{site}] Test message")),
            // The cluster forgets a credential some time after its end.
            Change::Ended if code == "CREDENTIAL_ENDING" => "Replaced, revoked or expired",
            Change::Ended => "Resolved",
            Change::Started if severity == "error" => "Error",
            Change::Started => "Warning",
        };
        one_line(&format!("[{site}] {kind}: {} ({about})", code.to_lowercase().replace('_', " ")))
    }

    pub(crate) fn text(&self) -> String {
        let Condition { code, about, what, advice, since, .. } = &self.condition;
        let (found, advice) = (one_line(&format!("{about}: {what}")), one_line(advice));
        match self.change {
            Change::Ended => format!(
                "This is no longer reported:\n{found}\n\nFirst seen: {since}\nEnded: {}\nCode: {code}\n",
                self.date
            ),
            _ => format!("{found}\n\nWhat to do: {advice}\n\nFirst seen: {since}\nCode: {code}\n"),
        }
    }

    pub(crate) fn json(&self, site: &str, format: Format) -> Value {
        // Chat services show `text`, and read angle brackets as links and mentions.
        let plain = format!("{}\n{}", self.subject(site), self.text());
        let text = plain.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        match format {
            Format::Json => json!({
                "type": self.change,
                "timestamp": self.date,
                "site": site,
                "text": text,
                "data": self.condition,
            }),
            Format::GoogleChat => json!({"text": plain.replace('<', "‹").replace('>', "›")}),
            Format::Teams => {
                // Unlike a TextBlock, a TextRun is not read as Markdown.
                let line = |text| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text}]});
                let body: Vec<_> = plain.lines().filter(|it| !it.is_empty()).map(line).collect();
                let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": body});
                let kind = "application/vnd.microsoft.card.adaptive";
                json!({"type": "message", "attachments": [{"contentType": kind, "content": card}]})
            }
        }
    }
}

fn one_line(text: &str) -> String {
    common::text::visible(&text.replace(char::is_control, " "))
}
