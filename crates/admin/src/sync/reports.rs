//! The signed reports that a sync sends.

use common::failure::Failure;
use common::sync::ReportKind;
use ledger::limits::DEVICE_REPORTS_KEPT;
use license::product::WallTime;
use license::terms::{Counting, Terms};
use trine_activation::{Offer, periods, printable};

use super::{Round, Synced};

const DAY_MS: i64 = 86_400_000;
/// Most reports of one kind for one license in a round. The next round sends more.
const REPORTS_MAX: usize = 64;

impl Round<'_> {
    /// Sends the reports that the operator allows and the portal lacks.
    pub(super) async fn send_reports(
        &mut self,
        terms: &Terms,
        offer: &Offer,
        synced: &mut Synced,
    ) -> Result<(), Failure> {
        let model = terms.model();
        // Only the portal knows of a royalty.
        let is_billed = offer.is_billed.unwrap_or(model.overdraft > 0)
            && self.allowed.contains(&ReportKind::Billed);
        let [production, usage] = [ReportKind::Production, ReportKind::Usage]
            .map(|kind| is_billed || self.allowed.contains(&kind));
        if production && model.devices.is_some() {
            self.send_production(terms, offer, synced).await?;
        }
        let has_usage =
            terms.seats > 0 || terms.counting == Counting::Unlimited || model.units.is_some();
        if usage
            && has_usage
            && is_open(terms, offer.usage_from_ms)
            && self.reported.insert(synced.product.clone())
        {
            let (from, until) = (offer.usage_from_ms, self.due_until());
            let inner = self.boundaries.iter().copied().filter(|it| from < *it && *it < until);
            let ends: Vec<_> = [from].into_iter().chain(inner).chain([until]).collect();
            for period in ends.windows(2).flat_map(|it| periods(it[0], it[1])).take(REPORTS_MAX) {
                let report = self
                    .signer
                    .report(&synced.product, &synced.license, period, &|_, _| ())
                    .await?;
                self.upload(report, synced).await?;
            }
        }
        Ok(())
    }

    async fn send_production(
        &self,
        terms: &Terms,
        offer: &Offer,
        synced: &mut Synced,
    ) -> Result<(), Failure> {
        let (operator, failed) =
            (self.connection.operator(), |error| self.connection.failed(&error));
        let quotas = operator.device_quotas(Some(&synced.product)).await.map_err(failed)?;
        let Some(quota) = quotas.iter().find(|it| it.license == synced.license) else {
            return Ok(());
        };
        let is_due = offer
            .production_until_ms
            .is_none_or(|until| until < self.due_until() && is_open(terms, until));
        // A restored cluster may have fewer reports than the portal.
        let sent = offer
            .production_reports
            .clamp(quota.reports.saturating_sub(DEVICE_REPORTS_KEPT), quota.reports);
        // While uploads fail, no further period is closed.
        let last = quota.reports + u32::from(self.until_now || (is_due && sent == quota.reports));
        let mut file = Vec::new();
        for number in (sent + 1..=last).take(REPORTS_MAX) {
            file.extend(operator.device_report(&synced.license, number).await.map_err(failed)?);
        }
        if file.is_empty() { Ok(()) } else { self.upload(file, synced).await }
    }

    async fn upload(&self, report: Vec<u8>, synced: &mut Synced) -> Result<(), Failure> {
        let uploaded = self.portal.upload(report).await?;
        for finding in uploaded.findings {
            self.call.console.progress(format_args!("warning: {}", printable(&finding)));
        }
        synced.reports = synced.reports.saturating_add(uploaded.reports);
        Ok(())
    }

    fn due_until(&self) -> WallTime {
        let WallTime(now) = self.now;
        WallTime(if self.until_now { (now / 1_000 + 1) * 1_000 } else { now / DAY_MS * DAY_MS })
    }
}

/// Whether there may be use to report after `date`. Held seats, emergency mode and offline
/// stations can outlast a license.
fn is_open(terms: &Terms, date: WallTime) -> bool {
    terms.expiration.is_none_or(|end| date < end.plus_millis(31 * DAY_MS))
}
