//! `trine cluster rotate-ca`

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use plan::{NewCa, PlanDir, Planned, if_unreachable, retry};
use serde::Serialize;

use super::Call;
use super::plan::{install_line, quoted, show_requests};

/// Move a planned cluster to a new CA
///
/// Trusts a new CA beside the old one, and rewrites the credentials files and the nodes'
/// bundles. Hand out the credentials files first, then install the bundles. The command waits
/// for that, enrolls the containers again and removes the old CA. Clients keep their seats.
/// If interrupted, run it again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster rotate-ca
  trine cluster rotate-ca --ca new-chain.pem
  trine cluster rotate-ca --from new-pki")]
pub(super) struct RotateCa {
    /// The directory from `trine cluster plan`
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Certificates of your own new CA; writes signing requests instead of creating a CA
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Take the CA of this `trine pki` directory, as after `trine trust rotate`
    #[arg(long, value_name = "DIR", conflicts_with = "ca")]
    from: Option<PathBuf>,
    /// Begin a rotation although one has finished within the last seven days
    #[arg(long, conflicts_with_all = ["ca", "from"])]
    again: bool,
    /// How long to wait for the bundles to be installed
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = common::dates::parse_duration)]
    wait: Duration,
}

/// `trine cluster rotate-ca --json`
#[derive(Debug, Serialize)]
struct Rotated {
    /// Whether this run removed the old CA.
    changed: bool,
    #[serde(flatten)]
    planned: Planned,
}

impl RotateCa {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let (plan, now) = (PlanDir(&self.dir), || call.world.wall_time());
        let ca = match (&self.ca, &self.from) {
            (Some(file), _) => NewCa::External(file),
            (_, Some(dir)) => NewCa::Directory(dir),
            _ => NewCa::Own { again: self.again },
        };
        let mut planned = plan.begin_rotation(ca, now()).await?;
        let changed = planned.requests.is_empty() && plan.is_rotating();
        if changed {
            call.console.progress(self.instructions(&planned).await?);
            let waiting = |why: &str| call.console.progress(format_args!("waiting: {why}"));
            let finish = async || {
                // Unknown while a node restarts.
                let (callers, _) = plan.old_callers().await.unwrap_or_default();
                plan.finish_rotation(now()).await.map_err(|failure| match failure.exit() {
                    Exit::Unreachable if !callers.is_empty() => {
                        let message = format!(
                            "{}, and by these callers, who need their new files first: {}",
                            failure.message(),
                            callers.join(", ")
                        );
                        Failure::unreachable(failure.reason(), message)
                    }
                    _ => failure,
                })
            };
            let next = format!(
                "hand out {0}/*.credentials, install {0}/node-*.bundle, and run this again",
                quoted(&self.dir)
            );
            planned = retry(self.wait, finish, waiting).await.map_err(if_unreachable(next))?;
        }
        let rotated = Rotated { changed, planned };
        call.console.result(&rotated, |page| {
            if !rotated.planned.requests.is_empty() {
                return show_requests(page, &rotated.planned.requests);
            }
            if !changed {
                return page.line("The CA is rotated already. To begin another rotation, add --again or name another CA.");
            }
            page.line("The new CA has replaced the old one. Next:");
            page.line(format_args!("- delete the old CA in {}/pki.retired-*", quoted(&self.dir)));
            page.line("- take a backup, and send your vendor the new CA's fingerprint with the next request");
            page.line("- if the old CA's key was stolen, hand out the credentials files again: they no longer trust it");
        })?;
        Ok(Exit::Done)
    }

    async fn instructions(&self, planned: &Planned) -> Result<String, Failure> {
        let plan = PlanDir(&self.dir);
        let mut lines = vec![
            "The cluster trusts both CAs. From another terminal:".to_owned(),
            "1. Hand out these files. A client with an old one loses the cluster in step 2.".into(),
        ];
        lines.extend(planned.all_credentials.iter().map(|file| format!("  {}", quoted(file))));
        lines.push(format!(
            "  Other clients need {} as TRINE_CA, and their new certificate and key beside it.",
            quoted(&plan.target()?.ca)
        ));
        let (_, tokens) = plan.old_callers().await.unwrap_or_default();
        if !tokens.is_empty() {
            lines.push(format!(
                "  These tokens' holders need only that CA file: {}",
                tokens.join(", ")
            ));
        }
        lines.push(
            "  Joined machines need nothing. Join codes from before now end in step 2.".into(),
        );
        lines.push(
            "2. Install these bundles, one at a time, each after `trine cluster may-stop NODE`."
                .into(),
        );
        let nodes = planned.bundles.iter().filter(|one| one.server.starts_with("node-"));
        lines.extend(nodes.map(|one| format!("  {}", install_line(one))));
        Ok(lines.join("\n"))
    }
}
