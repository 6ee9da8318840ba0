//! The flags with which a site limits its sync, and the notice that says what is sent.

use clap::Args;
use common::sync::{ReportKind, SyncSettings};
use wire::v2::ListFirmsReply;

/// Which reports the operator allows.
#[derive(Debug, Clone, Default, Args)]
pub struct ReportArgs {
    /// The daily reports to send: billed (those of licenses that are billed by use), usage (all
    /// totals of seats and units), production (all counts of devices) or none [default: the
    /// server's setting, at first billed]
    #[arg(long, value_name = "KINDS", value_delimiter = ',', num_args = 0..=1, default_missing_value = "usage,production")]
    pub(super) send_reports: Option<Vec<ReportKind>>,
    /// Whether to report up to this moment, without waiting for the end of the UTC day.
    #[arg(skip)]
    pub until_now: bool,
}

impl ReportArgs {
    /// The flag that allows the same reports, or nothing.
    pub fn flag(&self) -> String {
        let kinds: Vec<_> = self.send_reports.iter().flatten().map(ToString::to_string).collect();
        if kinds.is_empty() { String::new() } else { format!("--send-reports={}", kinds.join(",")) }
    }
}

/// The flags that change a server's settings.
#[derive(Debug, Clone, Default, Args)]
pub struct SyncArgs {
    /// Do not contact the portals at which tickets were activated; --no-sync=false undoes it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_sync: Option<bool>,
    #[command(flatten)]
    reports: ReportArgs,
}

impl SyncArgs {
    /// Replaces the settings for which a flag was given.
    pub fn applied_to(&self, old: SyncSettings) -> SyncSettings {
        SyncSettings {
            enabled: self.no_sync.map_or(old.enabled, |is_off| !is_off),
            send_reports: self.reports.send_reports.clone().unwrap_or(old.send_reports),
        }
    }
}

/// The settings of the server that answered. One that states none does not sync by itself.
pub fn settings_of(listed: &ListFirmsReply) -> SyncSettings {
    let Some(stated) = &listed.sync else {
        return SyncSettings { enabled: false, ..SyncSettings::default() };
    };
    let send_reports = stated.send_reports.iter().filter_map(|it| it.parse().ok()).collect();
    SyncSettings { enabled: stated.enabled, send_reports }
}

/// Says what the server sends to which portals. `None` if it contacts none.
pub fn notice(listed: &ListFirmsReply) -> Option<String> {
    let SyncSettings { enabled, send_reports } = settings_of(listed);
    let mut urls: Vec<_> =
        listed.firms.iter().flat_map(|it| &it.portal).map(|it| &it.url).collect();
    urls.sort();
    urls.dedup();
    let totals = send_reports.iter().filter_map(|kind| match kind {
        ReportKind::Billed => Some("licenses that are billed by use (a royalty or an overdraft)"),
        ReportKind::Usage => Some("all seats and units"),
        ReportKind::Production => Some("all licensed devices"),
        ReportKind::None => None,
    });
    let usage = match totals.collect::<Vec<_>>().join(" and of ").as_str() {
        "" => "but no usage reports".to_owned(),
        totals => format!("and daily totals of {totals}, which name no user or machine"),
    };
    (enabled && !urls.is_empty()).then(|| {
        format!(
            "The server fetches renewals from {} by itself. It sends its license request and \
             receipts, {usage}. docs/operate/activation.md says how to change that.",
            crate::summary::some_of(&urls)
        )
    })
}
