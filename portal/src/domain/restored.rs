//! What no site can tell a restored portal: which access was removed, and which prices changed.

use common::dates::{parse_date, show_date};
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Filter, Key, Role, keys};
use crate::db::Tx;
use crate::error::Result;

/// The actor of what a restored portal learns from its sites.
pub(crate) const RECOVERY: &str = "recovery";

/// For so long after a restore, the portal searches its clusters for what it has lost.
const SEARCH_MS: i64 = 30 * 24 * 3_600_000;

#[derive(Serialize)]
pub(crate) struct RestoredAccess {
    pub keys: Vec<Key>,
    pub users: Vec<RestoredUser>,
}

/// A user who was enabled at the time of the backup.
#[derive(Serialize)]
pub(crate) struct RestoredUser {
    id: i64,
    pub email: String,
    pub role: Role,
    pub suspended: bool,
}

impl Tx {
    /// `backup` is the time as of which the portal was restored.
    pub(crate) async fn record_restore(&mut self, backup: &str) -> Result<()> {
        let row = json!({"backup_ms": parse_date(backup).unwrap_or(WallTime(0)), "restored_ms": self.now});
        self.insert("restores", row).await.map(drop)
    }

    pub(crate) async fn was_restored_since(&mut self, time: WallTime) -> Result<bool> {
        Ok(self.number("SELECT MAX(restored_ms) FROM restores", json!([])).await? > Some(time.0))
    }

    /// The time of the backup, if the portal was restored lately.
    pub(crate) async fn lost_since(&mut self) -> Result<Option<WallTime>> {
        let sql = "SELECT MIN(backup_ms) FROM restores WHERE restored_ms > $1";
        Ok(self.number(sql, json!([self.now.0 - SEARCH_MS])).await?.map(WallTime))
    }

    /// A warning for each restore that has lost a part of this period.
    pub(crate) async fn restore_notes(
        &mut self,
        period: (WallTime, WallTime),
    ) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Restore {
            backup_ms: WallTime,
            restored_ms: WallTime,
        }
        let sql = "SELECT * FROM restores WHERE restored_ms >= $1 AND backup_ms < $2 ORDER BY id";
        let note = |it: Restore| {
            format!(
                "A restore lost the records from {} to {}. Sales, cancellations, prices and all else \
                 that no site reports again are missing, unless they were entered again.",
                show_date(it.backup_ms),
                show_date(it.restored_ms)
            )
        };
        let mut notes = Vec::from_iter(self.all(sql, json!(period)).await?.into_iter().map(note));
        let sql = "SELECT CAST(SUM(units) AS TEXT) || ' units of ' || product || ' in the account ' \
                   || account || ' are not billed, because their license has no ticket.' AS note \
                   FROM unassigned_usage WHERE to_ms > $1 AND from_ms < $2 AND units > 0 \
                   GROUP BY account, product ORDER BY account, product LIMIT 100";
        if self.actor.is_vendor() {
            notes.extend(self.column::<String>(sql, json!(period)).await?);
        }
        Ok(notes)
    }

    /// With `suspends`, no key works, and sellers and users with rights are disabled. Customers'
    /// other users stay, because their hosted seats would stop.
    pub(crate) async fn restored_access(&mut self, suspends: bool) -> Result<RestoredAccess> {
        self.actor.require_admin()?;
        if suspends {
            self.execute("UPDATE api_keys SET suspended_flag = 1", json!([])).await?;
        }
        let keys = self.all(&format!("{} ORDER BY t.id", keys::SELECT), json!([])).await?;
        let mut users = Vec::new();
        let mut filter = Filter { limit: Some(1000), ..Filter::default() };
        loop {
            let page = self.users(&filter).await?;
            for user in page.items.into_iter().filter(|it| !it.disabled) {
                let suspended = suspends && user.is_privileged();
                if suspended {
                    self.save("user", Some(user.id), json!({"disabled": true})).await?;
                    self.withdraw_links(user.id).await?;
                }
                users.push(RestoredUser {
                    id: user.id,
                    email: user.email,
                    role: user.role,
                    suspended,
                });
            }
            filter.after = page.next;
            if page.next.is_none() {
                return Ok(RestoredAccess { keys, users });
            }
        }
    }
}
