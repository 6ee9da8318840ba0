//! Licenses that do not serve or end soon, and shares that are missing.

use std::collections::BTreeSet;

use common::dates::show_end;
use license::product::WallTime;
use wire::v2::revision::Phase;
use wire::{v1, v2};

use super::super::finding::Finding;
use super::super::observations::{Observations, name};
use crate::doctor::lost_share::{SHARES_MISSING_ADVICE, WITHOUT_SHARE, lost_place};
use crate::doctor::settling::{has_new_leader, has_new_members};
use crate::summary;
use crate::validity::{self, why_inactive};

/// How long before its end a license gets a warning, as in the alert `TrineLicenseExpiring`.
const EXPIRY_WARNING_MILLIS: i64 = 28 * 24 * 3_600_000;

/// What the cluster calls a share that an operator withdrew.
const WITHDRAWN: &str = "withdrawn";

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let Ok(status) = &seen.cluster else { return Vec::new() };
    if status.licenses.is_empty() {
        let advice = "install one (docs/operate/licenses.md); if it had licenses, check that it \
            runs with its own data, or restore a backup";
        let what = "no license is installed, so no program can get a seat";
        return vec![Finding::warning("LICENSE_NONE", "cluster", what, advice)];
    }
    let validities = validity::by_license(&seen.validity);
    let faults = status.licenses.iter().filter_map(|license| {
        let validity = validities.get(license.id.as_str());
        if validity.is_some_and(|validity| !validity.required) {
            return None;
        }
        let current = validity.and_then(|validity| validity.current.as_ref());
        Some((&license.id, of_license(seen, status, license, current)?))
    });
    // The dates of a hosted license are its customer's concern.
    let all = || seen.validity.iter().filter(|it| crate::accounts::of(&it.product).is_none());
    let needed: BTreeSet<_> = all().filter(|it| it.required).map(|it| &it.product).collect();
    let early = all().filter(|it| !needed.contains(&it.product));
    summarize(
        faults
            .chain(all().filter_map(|it| Some((&it.license, expiring(it)?))))
            .chain(all().filter_map(|it| Some((&it.license, units_expiring(it)?))))
            .chain(all().filter_map(|it| Some((&it.license, users_without_place(it)?))))
            .chain(early.filter_map(|it| Some((&it.license, not_active(it)?)))),
    )
}

/// Makes one finding of many that need the same action. Each comes with its license id.
fn summarize<'a>(findings: impl Iterator<Item = (&'a String, Finding)>) -> Vec<Finding> {
    let keyed = findings.map(|(id, it)| ((it.code, it.advice.replace(id, "LICENSE")), it));
    let mut summarized = Vec::new();
    for ((_, advice), mut group) in summary::groups(keyed) {
        if group.len() > summary::ROWS_MAX {
            let (others, is_alike) =
                (group.len() - 1, group.iter().all(|it| it.what == group[0].what));
            group.truncate(1);
            let first = &mut group[0];
            first.about = format!("{} and {others} more licenses", first.about);
            if !is_alike {
                first.what += "; see `trine license list` for the others";
            }
            first.advice = advice
                .replace("repair LICENSE", "repair --all")
                .replace("withdraw-share LICENSE", "withdraw-share --all");
        }
        summarized.extend(group);
    }
    summarized
}

/// Whether a finding is about what the vendor granted, and so no fault of the servers.
pub fn is_about_terms(seen: &Observations, finding: &Finding) -> bool {
    let has_ended = |it: &v2::Validity| {
        it.current.is_some_and(|current| current.phase() == Phase::Expired)
            && finding.about.starts_with(&format!("{} ({})", it.product, it.license))
    };
    matches!(finding.code, "LICENSE_EXPIRING" | "LICENSE_NOT_ACTIVE" | "LICENSE_NONE")
        || matches!(finding.code, "UNITS_EXPIRING" | "USERS_WITHOUT_PLACE")
        || (finding.code.starts_with("LICENSE_") && seen.validity.iter().any(has_ended))
}

/// Returns the last valid moment of a license that ends soon.
fn near_end(validity: &v2::Validity) -> Option<String> {
    let (end, date) = validity.end_ms.zip(validity.date_ms)?;
    (1..=EXPIRY_WARNING_MILLIS).contains(&end.saturating_sub(date)).then(|| show_end(WallTime(end)))
}

/// A successor replaces a license's seats, but not its units.
fn units_expiring(validity: &v2::Validity) -> Option<Finding> {
    let v2::Validity { product, license, units_unused, .. } = validity;
    let end = near_end(validity).filter(|_| *units_unused > 0)?;
    let what = format!("{units_unused} unused units expire after {end}");
    let advice = "use them by then, or ask the vendor to extend this license";
    Some(Finding::warning("UNITS_EXPIRING", format!("{product} ({license})"), what, advice))
}

fn users_without_place(validity: &v2::Validity) -> Option<Finding> {
    let v2::Validity { product, license, first_users_without_place: names, .. } = validity;
    let mut what = format!("its successor has no place for the named users {}", names.join(", "));
    if let more @ 1.. = (validity.users_without_place as usize).saturating_sub(names.len()) {
        what = format!("{what} and {more} more");
    }
    let advice = format!(
        "buy more names, or run `trine license users remove {license} USER` for those who need none"
    );
    let about = format!("{product} ({license})");
    (!names.is_empty()).then(|| Finding::warning("USERS_WITHOUT_PLACE", about, what, advice))
}

fn expiring(validity: &v2::Validity) -> Option<Finding> {
    let end = near_end(validity).filter(|_| validity.successors.is_empty())?;
    let mut what = format!("it expires after {end}");
    if let Some(why) = validity.pending.as_ref().and_then(why_inactive) {
        what = format!("{what}; its installed update {why}");
    }
    let about = format!("{} ({})", validity.product, validity.license);
    let advice = "run `trine license request` and ask the vendor for a renewal that starts by then";
    Some(Finding::warning("LICENSE_EXPIRING", about, what, advice))
}

/// A license installed ahead of time, for a product that has no other.
fn not_active(validity: &v2::Validity) -> Option<Finding> {
    let current = validity.current.filter(|current| current.phase() == Phase::NotYetActive)?;
    let about = format!("{} ({})", validity.product, validity.license);
    let what = format!("the product is unavailable until this license {}", why_inactive(&current)?);
    let advice = "if that date has passed, check the date in `trine cluster status`";
    Some(Finding::warning("LICENSE_NOT_ACTIVE", about, what, advice))
}

fn of_license(
    seen: &Observations,
    status: &v1::StatusReply,
    license: &v1::License,
    current: Option<&v2::Revision>,
) -> Option<Finding> {
    let about = format!("{} ({})", license.product, license.id);
    if current.is_some_and(validity::is_revoked) {
        let what = format!("it was {}", validity::REVOKED);
        let advice = format!(
            "ask the vendor for a new license, or run `trine license remove {}` once the vendor has its receipt",
            license.id
        );
        return Some(Finding::error("LICENSE_REVOKED", about, what, advice));
    }
    let expired = current.filter(|it| it.phase() == Phase::Expired && !license.serving);
    if let Some(why) = expired.and_then(why_inactive) {
        let advice = "if the date in `trine cluster status` is correct, run `trine license request` and ask the vendor for a renewal";
        return Some(Finding::error("LICENSE_NOT_SERVING", about, format!("it {why}"), advice));
    }
    if !license.serving {
        let reason = match license.reason.as_str() {
            "" => "no reason is given",
            reason => reason,
        };
        let is_live = |share: &&v1::Share| share.state == "live";
        let live = license.shares.iter().filter(is_live).count();
        let is_due = if live < 2 {
            has_new_members(status)
        } else {
            !license.signed && (has_new_members(status) || has_new_leader(status))
        };
        if is_due {
            return Some(Finding::not_known_yet(
                "NOT_SERVING_YET",
                about,
                format!(
                    "it does not serve yet, which is normal just after a start or an election: {reason}"
                ),
            ));
        }
        let advice = if live < 2 {
            SHARES_MISSING_ADVICE
        } else if !license.signed {
            "two nodes must sign for each new leader: fix the findings about nodes; if there are none, read the leader's log"
        } else {
            "its shares are live. If it is expired or not yet active, and the date in `trine cluster status` is correct, have the vendor reissue it (`trine license request`)"
        };
        let what = format!("it does not serve: {reason}");
        return Some(Finding::error("LICENSE_NOT_SERVING", about, what, advice));
    }
    // A silent node has a finding of its own.
    let answers = |id: u64| seen.answering().any(|node| node.id == id);
    let missing: Vec<&v1::Share> = license
        .shares
        .iter()
        .filter(|share| share.state != "live" && (share.state != "silent" || answers(share.node)))
        .collect();
    if missing.is_empty() {
        return None;
    }
    let lost = lost_place(status, license);
    let each = missing.iter().map(|share| {
        let of = |place: &v1::Place| format!(" (the share of {} is lost)", name(place.node));
        let whose = lost.filter(|_| share.state == WITHOUT_SHARE).map(of).unwrap_or_default();
        format!("{} is {}{whose}", name(share.node), share.state)
    });
    let mut each: Vec<String> = each.collect();
    let withdrawn: Vec<String> = license
        .places
        .iter()
        .filter(|place| place.withdrawn)
        .map(|place| format!("the share of {} was withdrawn", name(place.node)))
        .collect();
    let advice = advice(license, &missing, lost, !withdrawn.is_empty());
    each.extend(withdrawn);
    let what = format!("not all shares are live: {}", each.join(", "));
    Some(Finding::warning("SHARE_MISSING", about, what, advice))
}

/// What each way of missing asks for. A share that is silent is on its node and
/// comes back with it: nothing of it is to be withdrawn.
fn advice(
    license: &v1::License,
    missing: &[&v1::Share],
    lost: Option<&v1::Place>,
    is_withdrawn: bool,
) -> String {
    let is = |state: &str| missing.iter().any(|share| share.state == state);
    let id = &license.id;
    let mut advice =
        vec!["two shares are enough, but another failure would stop the license".to_owned()];
    if is_withdrawn || is(WITHDRAWN) {
        advice.push(
            "a withdrawn share cannot be repaired: run `trine license request` and have the vendor reissue the license"
                .to_owned(),
        );
    } else if is(WITHOUT_SHARE) {
        let with = lost.map_or_else(|| "N".to_owned(), |place| place.node.to_string());
        advice.push(format!(
            "`trine license repair {id}` rebuilds a lost share; if its disk may be compromised, run `trine license withdraw-share {id} --node {with}` and have the vendor reissue the license"
        ));
    }
    if is("silent") {
        advice.push(
            "a silent share returns when its node's heartbeats reach the leader again".to_owned(),
        );
    }
    if is("not proved") {
        advice.push(
            "a node proves its share within seconds of its start: if it does not, read its log"
                .to_owned(),
        );
    }
    advice.join("; ")
}
