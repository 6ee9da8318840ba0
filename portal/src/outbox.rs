//! Sends the stored messages, outside any transaction.
//!
//! Each destination has its own task, so a slow one delays only its own messages.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::domain::{Actor, Claimed, Destination};
use crate::error::Result;
use crate::portal::Portal;
use send::{Undelivered, webhook};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Mail providers allow a client as few as three connections.
const MAILS_AT_ONCE: usize = 2;
const EVENTS_AT_ONCE: usize = 8;

impl Portal {
    pub(crate) async fn keep_sending(&self) -> Infallible {
        let mut tasks = BTreeMap::<Destination, JoinHandle<()>>::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            tasks.retain(|_, task| !task.is_finished());
            let due = async { self.read(&Actor::portal()).await?.due_destinations().await };
            // A failure is already logged, and the next round retries.
            for destination in due.await.unwrap_or_default() {
                let portal = self.clone();
                let send =
                    async move { while let Ok(true) = portal.send_batch(destination).await {} };
                tasks.entry(destination).or_insert_with(|| tokio::spawn(send));
            }
        }
    }

    /// Returns whether any message arrived.
    async fn send_batch(&self, destination: Destination) -> Result<bool> {
        let mut tx = self.write(&Actor::portal()).await?;
        let (batch, receiver) = match destination {
            Destination::Mail => (tx.claim_messages(destination, MAILS_AT_ONCE).await?, None),
            Destination::Webhook(id) => {
                let Some(receiver) = tx.receiver(id).await? else { return Ok(false) };
                (tx.claim_messages(destination, EVENTS_AT_ONCE).await?, Some(receiver))
            }
        };
        if batch.is_empty() {
            return Ok(false);
        }
        tx.commit().await?;
        let outcomes = join_all(batch.iter().map(|it| self.send(it, receiver.as_ref()))).await;
        let mut tx = self.write(&Actor::portal()).await?;
        for (message, outcome) in batch.iter().zip(&outcomes) {
            tx.settle_message(message, outcome).await?;
        }
        tx.commit().await?;
        Ok(outcomes.iter().any(Result::is_ok))
    }

    async fn send(
        &self,
        message: &Claimed,
        receiver: Option<&(String, Vec<String>)>,
    ) -> Result<(), Undelivered> {
        let Claimed { uid, recipient, title, content, .. } = message;
        if let Some((url, secrets)) = receiver {
            return webhook::post(url, secrets, (uid, self.now().0 / 1_000), content, false).await;
        }
        let mailer = self.mailer.as_ref().expect("mail is due only with a mail server");
        mailer.smtp.send(uid, recipient.as_deref().unwrap_or_default(), title, content).await
    }
}
