//! The last reports of licenses that are about to be removed.

use std::collections::BTreeSet;

use common::failure::Failure;
use common::sync::ReportKind;
use license::product::LicenseId;

use super::{PORTAL_TMR_MIN, ReportArgs, open_portal, settings_of, sync};
use crate::call::Call;
use crate::connection::Connection;

/// Reports the use up to now, if the server sends reports. A removed license cannot sign one.
///
/// # Errors
/// The use of a license that may be billed by use is not reported.
pub async fn report_before_removal(
    call: &Call,
    connection: &Connection,
    licenses: &[LicenseId],
) -> Result<(), Failure> {
    let (operator, unread) = (connection.operator(), |error| connection.unread(&error));
    let listed = operator.list_firms().await.map_err(unread)?;
    let settings = settings_of(&listed);
    if !settings.enabled || settings.send_reports.iter().all(|it| *it == ReportKind::None) {
        return Ok(());
    }
    for firm in &listed.firms {
        let own = licenses.iter().filter(|it| it.firm.0 == firm.firm && it.tmr.0 >= PORTAL_TMR_MIN);
        let mut own: BTreeSet<_> = own.map(LicenseId::to_string).collect();
        let Some(portal) = firm.portal.as_ref().filter(|_| !own.is_empty()) else { continue };
        let reports = ReportArgs { until_now: true, ..ReportArgs::default() };
        let synced = async {
            sync(call, connection, &open_portal(&portal.url, &portal.ca)?, &reports).await
        };
        let failure = match synced.await {
            Ok(outcome) => {
                let failed = outcome.licenses.iter().filter(|it| it.error.is_some());
                own = failed.filter_map(|it| own.take(&it.license)).collect();
                outcome.failure
            }
            Err(failure) => Some(failure),
        };
        let Some(failure) = failure else { continue };
        // Only the portal knows of a royalty.
        let terms = operator.list_terms().await.map_err(unread)?.licenses;
        let metered = terms.into_iter().filter(|it| it.overdraft > 0 || it.units.is_some());
        let quotas = operator.device_quotas(None).await.map_err(unread)?;
        let mut billed =
            metered.map(|it| it.license).chain(quotas.into_iter().map(|it| it.license));
        if let Some(license) = billed.find(|it| own.contains(it)) {
            let what =
                format!("nothing is removed, because the last use of {license} is unreported");
            return Err(failure.during(&what).or("run `trine license remove --without-report`"));
        }
    }
    Ok(())
}
