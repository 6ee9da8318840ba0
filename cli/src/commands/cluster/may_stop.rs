//! `trine cluster may-stop`: whether the cluster keeps serving if one node stops now.

use std::num::ParseIntError;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::doctor::may_stop;
use admin::terminal::Tone;
use clap::Args;
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;

use super::Call;

/// Check whether a node can be stopped now without interrupting the service
///
/// It can if the other two nodes answer, reach each other and have caught up, their disks
/// work, each license keeps two live shares, no node has lost its data directory, and no
/// node is being replaced. The node itself may be down. The command changes and reserves
/// nothing, so stop only one node at a time.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster may-stop 2
  trine cluster may-stop 2 --wait 5m && ssh n2 sudo systemctl restart trine-node

Exit codes:
  0  the node may stop
  3  it may not; the reasons are listed
  4  no leader answers")]
pub(super) struct MayStop {
    /// The node's id, such as 2 or node-2
    #[arg(value_parser = parse_node)]
    node: u64,
    /// Wait up to this long until it may stop
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration, default_value = "0s")]
    wait: Duration,
}

fn parse_node(text: &str) -> Result<u64, ParseIntError> {
    text.strip_prefix("node-").unwrap_or(text).parse()
}

impl MayStop {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let seeds = super::nodes(&target, call);
        let connection = Connection::to(target).await?;
        let waiting = |why: &str| call.console.progress(format_args!("waiting: {why}"));
        let answer = may_stop::ask(&connection, &seeds, self.node, self.wait, waiting).await?;
        let (exit, tone, verdict) = match (answer.may_stop, answer.leader_answers) {
            (true, _) => (Exit::Done, Tone::Good, "may stop now"),
            (false, true) => (Exit::Refused, Tone::Bad, "may not stop now:"),
            (false, false) => (Exit::Unreachable, Tone::Bad, "may not stop now:"),
        };
        call.console.result(&answer, |page| {
            let title = page.tone(tone, &format!("node-{} {verdict}", answer.node));
            page.line(title);
            for reason in &answer.reasons {
                page.line(format_args!("- {reason}"));
            }
            if !answer.may_stop {
                page.line("Wait with --wait, or see `trine cluster doctor` for the remedy.");
            }
        })?;
        Ok(exit)
    }
}
