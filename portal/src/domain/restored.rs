//! The access that a restore brings back. No site knows which of it was removed after the backup.

use serde::Serialize;
use serde_json::json;

use super::{Filter, Key, Role, keys};
use crate::db::Tx;
use crate::error::Result;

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
