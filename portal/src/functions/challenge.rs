//! Challenges. One is stored only when a valid proof answers it, so asking for them costs
//! the portal no memory, and any of its processes can check one.

use license::product::WallTime;
use ring::hmac;
use serde_json::json;

use crate::db::Tx;
use crate::error::{Error, Result};

const VALID_MS: i64 = 120_000;
/// How far the clocks of the portal's processes may differ, or be set back.
const SKEW_MS: i64 = 3_600_000;

/// END.RANDOM.TAG
pub(super) fn new(secret: &str, now: WallTime) -> String {
    let text = format!("{}.{}", now.0 + VALID_MS, web::secret::random());
    format!("{text}.{}", tag(secret, &text))
}

/// Returns the challenge's end.
pub(super) fn check(secret: &str, challenge: &str, now: WallTime) -> Result<WallTime> {
    let signed =
        challenge.rsplit_once('.').filter(|it| web::secret::equal(it.1, &tag(secret, it.0)));
    let end = signed.and_then(|it| it.0.split_once('.')?.0.parse().ok()).map(WallTime);
    end.filter(|end| now < *end).ok_or_else(|| {
        Error::Forbidden("The challenge has expired, or is not this portal's. Call again.".into())
    })
}

fn tag(secret: &str, text: &str) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), text.as_bytes()))
}

impl Tx {
    pub(super) async fn require_unused(&mut self, challenge: &str) -> Result<()> {
        let sql = "SELECT id FROM used_challenges WHERE challenge = $1";
        let used = "This proof was already used. Each call needs a new challenge and proof.";
        let row = self.number(sql, json!([challenge])).await?;
        row.map_or(Ok(()), |_| Err(Error::Forbidden(used.into())))
    }

    pub(super) async fn use_challenge(&mut self, challenge: &str, end: WallTime) -> Result<()> {
        self.require_unused(challenge).await?;
        let sql = "DELETE FROM used_challenges WHERE ends_ms < $1";
        self.execute(sql, json!([self.now.0 - SKEW_MS])).await?;
        let row = json!({"challenge": challenge, "ends_ms": end.0});
        self.insert("used_challenges", row).await.map(drop)
    }
}
