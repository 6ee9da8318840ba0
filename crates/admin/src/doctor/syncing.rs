//! What the server sends to portals, and licenses that will end because nothing syncs.

use std::time::Duration;

use common::dates::show_date;
use license::product::WallTime;
use wire::v2::{Firm, ListFirmsReply, Validity};

use super::finding::Finding;
use super::observations::Observations;
use crate::connection::Connection;
use crate::sync::settings_of;

const ANSWER_MAX: Duration = Duration::from_secs(4);
/// Outlasts a weekend's outage of a portal.
const SILENCE_MS_MAX: i64 = 3 * 24 * 3_600_000;
/// A server syncs within an hour of an activation.
const FIRST_SYNC_MS_MAX: i64 = 2 * 3_600_000;

/// Asks the leader. Other findings explain why it may not answer.
async fn firms(connection: &Connection) -> ListFirmsReply {
    let listed = tokio::time::timeout(ANSWER_MAX, connection.operator().list_firms()).await;
    listed.ok().and_then(Result::ok).unwrap_or_default()
}

/// Says what the server sends to portals by itself, if anything.
pub async fn notice(connection: &Connection, seen: &Observations) -> Option<String> {
    seen.cluster.as_ref().ok()?;
    crate::sync::notice(&firms(connection).await)
}

pub(super) async fn findings(connection: &Connection, seen: &Observations) -> Vec<Finding> {
    let listed = firms(connection).await;
    let (now_ms, syncs) = (listed.date_ms.unwrap_or(0), settings_of(&listed).enabled);
    listed.firms.iter().filter_map(|it| unsynced(it, &seen.validity, now_ms, syncs)).collect()
}

fn unsynced(firm: &Firm, licenses: &[Validity], now_ms: i64, syncs: bool) -> Option<Finding> {
    let (portal, contact_ms) = (firm.portal.as_ref()?, firm.contact_ms?);
    let own = licenses.iter().filter(|it| it.license.starts_with(&format!("{}:", firm.firm)));
    let ends = own.filter_map(|it| Some((it.current?.expiration_ms?, &it.product)));
    let (end_ms, product) = ends.filter(|(end_ms, _)| *end_ms > now_ms).min()?;
    let silence_ms_max = if portal.synced { SILENCE_MS_MAX } else { FIRST_SYNC_MS_MAX };
    if (portal.synced || syncs) && now_ms - contact_ms < silence_ms_max {
        return None;
    }
    let (url, since, end) = (&portal.url, WallTime(contact_ms), WallTime(end_ms));
    let what = format!(
        "nothing has synced with {url} since {}, so {product} gets no renewal and ends at {}",
        show_date(since),
        show_date(end)
    );
    let advice = match syncs {
        true => {
            "the leader's log says why; let the servers reach the portal, if needed with HTTPS_PROXY"
        }
        false => {
            "turn the server's sync on, or run `sudo trine license sync --install-service` on a machine that reaches the portal"
        }
    };
    Some(Finding::warning("NOT_SYNCED", format!("firm {}", firm.firm), what, advice))
}

#[cfg(test)]
mod tests {
    use wire::v2::{RecordPortalRequest, Revision};

    use super::*;

    #[test]
    fn a_dated_license_is_reported_until_something_syncs_and_after_three_silent_days() {
        let warns = |synced, syncs, now_ms, expiration_ms| {
            let portal = Some(RecordPortalRequest { synced, ..Default::default() });
            let firm = Firm { firm: 7, portal, contact_ms: Some(0), ..Default::default() };
            let current = Some(Revision { expiration_ms, ..Default::default() });
            let license = Validity { license: "7:1:1".into(), current, ..Default::default() };
            unsynced(&firm, &[license], now_ms, syncs).is_some()
        };
        let end = Some(9 * SILENCE_MS_MAX);
        assert!(warns(false, false, 1, end));
        assert!(!warns(false, true, 1, end));
        assert!(warns(false, true, FIRST_SYNC_MS_MAX, end));
        assert!(!warns(true, false, SILENCE_MS_MAX - 1, end));
        assert!(warns(true, true, SILENCE_MS_MAX, end));
        assert!(!warns(false, false, 1, None));
    }
}
