//! Waits for installed licenses to serve.

use std::collections::BTreeMap;
use std::time::Duration;

use common::failure::Failure;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use wire::v1;
use wire::v2::Validity;

use crate::call::Call;
use crate::connection::{Connection, SERVING_MAX};
use crate::progress::Progress;
use crate::{doctor, terms, validity};

const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Of a larger installation, only the doctor checks the remaining token pools.
const WARNED_MAX: usize = 16;

/// `trine license install --json`
#[derive(Debug, Serialize)]
pub struct Installed {
    /// Whether two shares of it serve already.
    pub serving: bool,
    /// FIRM:PRODUCT:TMR
    pub license: String,
    /// Which update.
    pub serial: u64,
    /// By its dates: not-yet-active, active or expired; null if the leader does not say.
    phase: Option<&'static str>,
    /// Why it does not serve, or null.
    pub reason: Option<String>,
    /// Empty if it is not listed.
    #[serde(skip)]
    pub product: String,
    /// Whether it may start to serve within moments.
    #[serde(skip)]
    is_awaited: bool,
    /// The seats held and sold, if more are held.
    #[serde(skip)]
    surplus: Option<(u64, u64)>,
}

impl Installed {
    /// Waits for each revision, a license id with a serial, to serve, unless its dates rule that
    /// out. Warns if a license now has fewer seats than are held.
    pub async fn await_all(
        call: &Call,
        connection: &Connection,
        revisions: &[(String, u64)],
    ) -> Result<Vec<Self>, Failure> {
        let operator = match revisions {
            [] => return Ok(Vec::new()),
            [(license, _)] => connection.operator().only(license),
            _ => connection.operator(),
        };
        let look = async || {
            let unread = |error| connection.unread(&error);
            let validities = validity::fetch(&operator).await.map_err(unread)?;
            let validities = validity::by_license(&validities);
            let licenses = operator.status().await.map_err(unread)?.licenses;
            let licenses: BTreeMap<_, _> = licenses.iter().map(|it| (&it.id, it)).collect();
            let judge = |(id, serial): &(String, u64)| {
                Self::of(
                    id,
                    *serial,
                    licenses.get(id).copied(),
                    validities.get(id.as_str()).copied(),
                )
            };
            let all: Vec<Self> = revisions.iter().map(judge).collect();
            let awaited = all.iter().filter(|it| it.is_awaited).count();
            Ok((all, awaited))
        };
        let step = ("Waiting for shares", revisions.len());
        let (all, _) = settle(call, step, SERVING_MAX, look).await?;
        for (product, (held, seats)) in all.iter().filter_map(|it| Some((&it.product, it.surplus?)))
        {
            call.console.progress(format_args!(
                "warning: {held} seats are held and the license has {seats}; the newest holders of {product} lose theirs unless another license has free seats"
            ));
        }
        for installed in all.iter().take(WARNED_MAX).filter(|it| !it.product.is_empty()) {
            let pool = terms::fetch(&connection.operator().only(&installed.product)).await;
            let findings = doctor::tokens::check(&pool.unwrap_or_default());
            for it in findings.iter().filter(|_| installed.serving) {
                call.console
                    .progress(format_args!("warning: {}: {}; {}", it.about, it.what, it.advice));
            }
        }
        Ok(all)
    }

    fn of(id: &str, serial: u64, listed: Option<&v1::License>, dates: Option<&Validity>) -> Self {
        let (current, pending) = dates.map_or((None, None), |it| (it.current, it.pending));
        let revision = current.into_iter().chain(pending).find(|it| it.serial == serial);
        let starts_soon = revision.and_then(|revision| {
            let millis = revision.activation_ms?.checked_sub(dates?.date_ms?)?;
            Some(u128::try_from(millis).ok()? < SERVING_MAX.as_millis())
        });
        let inactive = revision.as_ref().and_then(validity::why_inactive);
        let inactive = inactive.filter(|_| starts_soon != Some(true));
        let other = listed.map(|it| it.serial).filter(|in_force| *in_force != serial);
        let reason = match (&inactive, other, listed) {
            (Some(why), Some(other), _) => {
                Some(format!("it {why}; serial {other} is still in effect"))
            }
            (Some(why), None, _) => Some(format!("it {why}")),
            (None, Some(other), _) => Some(format!("serial {other} is still in effect")),
            (None, None, Some(listed)) => Some(listed.reason.clone()).filter(|_| !listed.serving),
            (None, None, None) => Some("it is not listed".to_owned()),
        };
        let serving = reason.is_none();
        Self {
            serving,
            license: id.to_owned(),
            serial,
            phase: if serving {
                Some("active")
            } else {
                revision.as_ref().map(validity::phase_name)
            },
            reason,
            product: listed.map(|it| it.product.clone()).unwrap_or_default(),
            is_awaited: !serving && inactive.is_none(),
            surplus: listed
                .map(|it| (it.seats_held, it.seats))
                .filter(|it| (1..it.0).contains(&it.1)),
        }
    }
}

/// Repeats `look` until it counts no license that is still waiting, or until that count has
/// not fallen for `patience`. Returns its last result.
pub async fn settle<T>(
    call: &Call,
    (step, total): (&'static str, usize),
    patience: Duration,
    look: impl AsyncFn() -> Result<(T, usize), Failure>,
) -> Result<(T, usize), Failure> {
    let (mut fewest, mut deadline) = (total, Instant::now() + patience);
    let progress = (total > 1).then(|| Progress::new(call));
    loop {
        let began = Instant::now();
        let (seen, waiting) = look().await?;
        if waiting < fewest {
            (fewest, deadline) = (waiting, Instant::now() + patience);
        }
        if waiting == 0 || began >= deadline {
            return Ok((seen, waiting));
        }
        if let Some(progress) = &progress {
            progress.set(step, total.saturating_sub(waiting) as u64, total as u64);
        }
        // Listing takes the leader's time, so it is left alone twice as long.
        sleep(PAUSE_MIN.max(began.elapsed() * 2)).await;
    }
}
