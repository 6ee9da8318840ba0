//! `trine policy check` and `apply`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use common::failure::Failure;
use common::text::visible;
use policy::Problem;
use serde_json::json;

use super::{Call, connect, read, size, uploader};

/// How long `check` waits for a cluster that it can do without.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Check a policy file without applying it
///
/// Errors name their line and exit with code 2. If a cluster is reachable, this also warns
/// about unknown products and licenses, and reservations beyond capacity.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine policy check policy.toml
  trine policy check policy.toml --offline")]
pub(super) struct Check {
    /// The policy file
    file: PathBuf,
    /// Do not contact a cluster
    #[arg(long)]
    offline: bool,
}

/// Show how a policy file differs from the policy in force, and apply it
///
/// The change is atomic and needs no restart. Current holders keep their seats. On a
/// terminal it asks first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine policy apply policy.toml
  trine policy apply policy.toml --dry-run       only show the difference
  trine policy apply policy.toml --revision 7    fail if someone else changed it
  trine policy apply /dev/null --yes             remove all rules")]
pub(super) struct Apply {
    /// The policy file
    file: PathBuf,
    /// Change nothing
    #[arg(long)]
    dry_run: bool,
    /// Replace only this revision, as printed by `trine policy show`
    #[arg(long, value_name = "N", conflicts_with = "dry_run")]
    revision: Option<u64>,
    /// Do not ask for confirmation; scripts need it only to remove all rules
    #[arg(long)]
    yes: bool,
}

impl Check {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let (policy, licenses) = read(&self.file)?;
        let compare = async {
            admin::policy::warnings(&connect(call).await?.operator(), &policy, &licenses).await
        };
        let mut warnings = None;
        if !self.offline {
            let compared = tokio::time::timeout(CHECK_TIMEOUT, compare).await;
            match compared.unwrap_or_else(|_| Err(Failure::failed("the cluster did not answer"))) {
                Ok(found) => warnings = Some(found),
                Err(why) => call
                    .console
                    .progress(format_args!("Products were not checked: {}", why.message())),
            }
        }
        let (products_checked, warnings) = (warnings.is_some(), warnings.unwrap_or_default());
        warn(call, &self.file, &warnings);
        let result = json!({
            "rules": policy.rules.len(),
            "groups": policy.named_groups().len(),
            "products_checked": products_checked,
            "warnings": warnings,
        });
        call.console.result(&result, |page| {
            page.line(format_args!("{} is valid: {}", self.file.display(), size(&policy)));
        })
    }
}

impl Apply {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let (policy, licenses) = read(&self.file)?;
        let connection = connect(call).await?;
        let current = admin::policy::current(&connection.operator()).await?;
        let warnings = admin::policy::warnings(&connection.operator(), &policy, &licenses).await?;
        let diff = policy::diff(&current.policy.source, &policy.source);
        if !call.console.json() {
            // A closed pipe must not look like a successful apply.
            let _ = call.console.raw(visible(&diff).as_bytes());
        }
        warn(call, &self.file, &warnings);
        let (mut revision, applied) = (current.revision, !self.dry_run && !diff.is_empty());
        if applied {
            self.confirm(call, policy.rules.is_empty() && !current.policy.rules.is_empty())?;
            let (connection, expected) =
                (uploader(connection.target).await?, self.revision.unwrap_or(revision));
            let reply = connection.operator().apply_policy(&policy.source, expected).await;
            revision = reply.map_err(|error| connection.failed(&error))?.revision;
        }
        let result =
            json!({ "revision": revision, "applied": applied, "diff": diff, "warnings": warnings });
        call.console.result(&result, |page| match applied {
            true => page.line(format_args!("Applied revision {revision}: {}", size(&policy))),
            false => {
                page.line(format_args!("Nothing was changed; revision {revision} is in force"))
            }
        })
    }

    fn confirm(&self, call: &Call, removes_all_rules: bool) -> Result<(), Failure> {
        if self.yes {
            Ok(())
        } else if removes_all_rules {
            call.console
                .confirm("This file has no rules. Remove all rules?", "add --yes to confirm")
        } else if !call.console.json() && call.console.ask_whether("Apply?") == Some(false) {
            Err(Failure::usage("not confirmed; nothing was done"))
        } else {
            Ok(())
        }
    }
}

fn warn(call: &Call, file: &Path, warnings: &[Problem]) {
    for warning in warnings {
        call.console.progress(format_args!("warning: {}: {warning}", file.display()));
    }
}
