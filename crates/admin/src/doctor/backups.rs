//! Backups that are overdue.

use std::time::Duration;

use common::dates::show_date;
use license::product::WallTime;
use wire::v2::GetLastBackupReply;

use super::finding::Finding;
use crate::connection::Connection;

const DAY_MILLIS: u64 = 24 * 60 * 60 * 1_000;
const ANSWER_MAX: Duration = Duration::from_secs(4);

/// Asks the leader. Other findings explain why it may not answer.
pub async fn findings(connection: &Connection) -> Vec<Finding> {
    if connection.target.development.is_some() {
        return Vec::new();
    }
    let last = tokio::time::timeout(ANSWER_MAX, connection.operator().last_backup()).await;
    last.ok().and_then(Result::ok).as_ref().and_then(overdue).into_iter().collect()
}

/// A new cluster has a day for its first backup. A daily backup may be missed once.
fn overdue(last: &GetLastBackupReply) -> Option<Finding> {
    let days = last.age_ms / DAY_MILLIS;
    match last.taken_ms {
        None if last.tracked && days >= 1 => Some(Finding::warning(
            "BACKUP_NONE",
            "backups",
            "no backup is recorded",
            "set up the backup timer: see docs/operate/backup.md",
        )),
        Some(taken) if days >= 2 => Some(Finding::warning(
            "BACKUP_OLD",
            "backups",
            format_args!("the last backup is {days} days old ({})", show_date(WallTime(taken))),
            "find out why the timer fails (`journalctl -u trine-backup -u trine-server-backup`), and take a backup now",
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_backup_is_reported_after_one_day_and_an_old_one_after_two() {
        let code = |tracked, taken_ms, age_ms| {
            overdue(&GetLastBackupReply { tracked, taken_ms, age_ms }).map(|found| found.code)
        };
        assert_eq!(code(true, None, DAY_MILLIS - 1), None);
        assert_eq!(code(true, None, DAY_MILLIS), Some("BACKUP_NONE"));
        assert_eq!(code(false, None, 9 * DAY_MILLIS), None);
        assert_eq!(code(true, Some(0), 2 * DAY_MILLIS - 1), None);
        assert_eq!(code(true, Some(0), 2 * DAY_MILLIS), Some("BACKUP_OLD"));
    }
}
