//! License dates and pending updates, as operator commands report them.

use std::collections::BTreeMap;

use common::dates::{show_date, show_end};
use common::terms::end_in_words;
use license::product::WallTime;
use serde::Serialize;
use trine_client::{CallError, Operator};
use wire::v2::revision::Phase;
use wire::v2::{Revision, Validity};

use crate::terminal::Page;
use crate::{report, summary};

/// How every tool names a revocation.
pub const REVOKED: &str = "revoked by the vendor";
/// The same for one that the vendor may lift.
pub const SUSPENDED: &str = "suspended by the vendor";

/// The validity of each license.
pub async fn fetch(operator: &Operator) -> Result<Vec<Validity>, CallError> {
    Ok(operator.list_validity().await?.licenses)
}

/// The validities by license id.
pub fn by_license(all: &[Validity]) -> BTreeMap<&str, &Validity> {
    all.iter().map(|it| (it.license.as_str(), it)).collect()
}

/// The revision in force of the license with this id.
pub fn current<'a>(all: &'a [Validity], license: &str) -> Option<&'a Revision> {
    all.iter().find(|it| it.license == license)?.current.as_ref()
}

/// The exclusive end. A revision with an expiration is never reported as permanent.
pub fn end(revision: &Revision) -> Option<WallTime> {
    revision.end_ms.or(revision.expiration_ms).map(WallTime)
}

/// Whether a revocation has ended the license. Emergency mode can outlast one.
pub fn is_revoked(revision: &Revision) -> bool {
    revision.revoked && revision.phase() == Phase::Expired
}

/// The last valid day and time, or what else ends the revision.
pub fn until(revision: &Revision) -> String {
    if is_revoked(revision) {
        return REVOKED.to_owned();
    }
    end_in_words(end(revision), revision.unstarted_period_ms)
}

/// Completes "it …"; `None` for an active revision.
pub fn why_inactive(revision: &Revision) -> Option<String> {
    match revision.phase() {
        Phase::Expired if revision.revoked => Some(format!("was {REVOKED}")),
        Phase::Expired => Some(format!("expired after {}", show_end(end(revision)?))),
        Phase::NotYetActive => Some(format!("becomes active on {}", date(revision.activation_ms)?)),
        Phase::Active | Phase::Unspecified => None,
    }
}

/// The revision's phase in JSON output: `not-yet-active`, `active` or `expired`.
pub fn phase_name(revision: &Revision) -> &'static str {
    match revision.phase() {
        Phase::NotYetActive => "not-yet-active",
        Phase::Active => "active",
        Phase::Expired => "expired",
        Phase::Unspecified => "unknown",
    }
}

fn date(millis: Option<i64>) -> Option<String> {
    millis.map(|millis| show_date(WallTime(millis)))
}

/// An installed update that has not taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PendingUpdate {
    /// FIRM:PRODUCT:TMR
    pub license: String,
    product: String,
    serial: u64,
    /// 0 when counting is unlimited.
    seats: u64,
    #[serde(skip)]
    unlimited: bool,
    activation: Option<String>,
    expiration: Option<String>,
    #[serde(skip)]
    until: String,
    phase: &'static str,
    /// Why it has not taken effect.
    reason: String,
}

impl PendingUpdate {
    /// The pending updates of all licenses.
    pub fn list(all: &[Validity]) -> Vec<Self> {
        all.iter().filter_map(Self::of).collect()
    }

    fn of(validity: &Validity) -> Option<Self> {
        let update = validity.pending?;
        Some(Self {
            license: validity.license.clone(),
            product: validity.product.clone(),
            serial: update.serial,
            seats: update.seats,
            unlimited: update.unlimited,
            activation: date(update.activation_ms),
            expiration: date(update.expiration_ms),
            until: until(&update),
            phase: phase_name(&update),
            reason: why_inactive(&update)
                .unwrap_or_else(|| "is waiting for two shares to sign".to_owned()),
        })
    }

    /// Writes one line about each, or one about many that wait for the same reason.
    pub fn show_all(all: &[Self], page: &mut Page) {
        for (reason, updates) in summary::groups(all.iter().map(|it| (&it.reason, it))) {
            if updates.len() > summary::ROWS_MAX {
                let products: Vec<_> = updates.iter().map(|it| &it.product).collect();
                let products = summary::some_of(&products);
                page.line(format_args!("{products}: the installed update {reason}"));
            } else {
                updates.iter().for_each(|update| update.show(page));
            }
        }
    }

    /// Writes one line about it.
    pub fn show(&self, page: &mut Page) {
        let Self { license, product, serial, until, reason, .. } = self;
        let seats = match self.seats {
            0 if self.unlimited => "unlimited seats".to_owned(),
            seats => report::seats(seats),
        };
        page.line(format_args!(
            "{product} ({license}): the installed update (serial {serial}, {seats}, until: {until}) {reason}"
        ));
    }
}
