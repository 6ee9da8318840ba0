//! `trine cluster doctor`: what is wrong, with which node, and what to do.

mod advice;

use admin::connection::Connection;
use admin::context::Target;
use admin::doctor::diagnose::{Thresholds, diagnose};
use admin::doctor::finding::{Finding, Severity};
use admin::doctor::observations::Seen;
use admin::doctor::{gather, queries, syncing};
use admin::terminal::{Cell, Page, Tone};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;
use trine_client::Endpoint;

use super::Call;

/// Diagnose cluster problems and suggest fixes
///
/// Queries every node, every server in the context and the given balancer health
/// listeners. Checks clocks, disks, certificates, builds, the feature level, shares,
/// ledgers, replication, LDAP groups, backups, the virtual IP and connectivity.
/// Client ports are tested directly, and
/// each node reports the peer ports it cannot reach. The nodes' health ports are probed only
/// by the balancers and your monitoring. Also works when a node is down or there is no
/// quorum.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster doctor
  trine cluster doctor --balancer 10.0.0.5:22453 --balancer 10.0.0.6:22453
  trine --host node1.acme.example cluster doctor --json

Exit codes:
  0  healthy
  7  warnings only, or it is too early to tell (verdict not_known_yet;
     retry in a few seconds)
  8  errors were found; 2, 4 or 5 if the checks could not run")]
pub(super) struct Doctor {
    /// A balancer's health listener, to check which nodes it reaches
    #[arg(long, value_name = "HOST:PORT")]
    balancer: Vec<Endpoint>,
    /// Warn when a node has less free disk space than this; below a quarter of it is an error
    #[arg(long, value_name = "MIB", default_value_t = 2048)]
    disk_free: u64,
}

/// `trine cluster doctor --json`
#[derive(Debug, Serialize)]
struct Report {
    /// healthy, warnings or errors; not_known_yet when nothing is wrong as far as
    /// can be told, and not all can be.
    verdict: &'static str,
    /// How many nodes answered.
    nodes_answering: usize,
    /// Whether it is a single server, which answers as one node.
    single_server: bool,
    /// The worst first.
    findings: Vec<Finding>,
    /// What the server sends to portals by itself, if anything.
    sync: Option<String>,
}

impl Doctor {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let seeds = super::nodes(&target, call);
        let connection = Connection::to(target).await?;
        let seen = gather::gather(&connection, &seeds, &self.balancer).await;
        seen.require_admitted()?;
        if seen.is_nobody_there() {
            let asked: Vec<&str> =
                seen.nodes.iter().chain(&seen.doors).map(Seen::address).collect();
            let what = format!("no server accepts connections at {}", asked.join(", "));
            return Err(Failure::unreachable("UNREACHABLE", what)
                .next("check the addresses (--host, TRINE_HOST, the context); if they are correct, the servers are down or a firewall blocks them. If this is a virtual IP, check keepalived on the balancers, and name a node with --host"));
        }
        let thresholds = Thresholds { disk_free: self.disk_free.saturating_mul(1 << 20) };
        let now = call.world.wall_time();
        let mut findings = diagnose(&seen, &thresholds, now);
        findings.extend(queries::findings(&connection, &seen, now).await);
        let site = advice::Site::of(&call.global, &connection.target);
        for finding in &mut findings {
            finding.what = site.complete_commands(&finding.what);
            finding.advice = site.adapt(&finding.advice);
        }
        findings.sort_by_key(|finding| finding.severity);
        let (verdict, exit) = match findings.first().map(|finding| finding.severity) {
            None => ("healthy", Exit::Done),
            Some(Severity::Warning) => ("warnings", Exit::Warnings),
            Some(Severity::NotKnownYet) => ("not_known_yet", Exit::Warnings),
            Some(Severity::Error) => ("errors", Exit::Broken),
        };
        let single_server = admin::doctor::single_server::is_seen(&seen);
        let sync = syncing::notice(&connection, &seen).await;
        let nodes_answering = seen.answering().count();
        let report = Report { verdict, nodes_answering, single_server, findings, sync };
        call.console.result(&report, |page| {
            report.show(page);
            report.sync.iter().for_each(|notice| page.line(notice));
        })?;
        Ok(exit)
    }
}

impl Report {
    fn show(&self, page: &mut Page) {
        let nodes = self.nodes_answering;
        if self.findings.is_empty() {
            let what = if self.single_server {
                "a single server".to_owned()
            } else {
                format!("{nodes} nodes")
            };
            let line = page.tone(Tone::Good, &format!("Healthy: {what}, nothing to do"));
            return page.line(line);
        }
        for finding in &self.findings {
            let (tone, word) = match finding.severity {
                Severity::Warning => (Tone::Warning, "warning"),
                Severity::Error => (Tone::Bad, "error"),
                Severity::NotKnownYet => (Tone::Warning, "not known yet"),
            };
            let word = page.tone(tone, word);
            page.line(format_args!("{word}  {}: {}", finding.about, finding.what));
            let advice = page.tone(Tone::Quiet, &format!("    -> {}", finding.advice));
            page.line(advice);
        }
        let count = |severity| self.findings.iter().filter(|f| f.severity == severity).count();
        page.line("");
        page.table(
            &["errors", "warnings", "not known yet", "nodes answering"],
            [vec![
                Cell::from(count(Severity::Error).to_string()),
                count(Severity::Warning).to_string().into(),
                count(Severity::NotKnownYet).to_string().into(),
                nodes.to_string().into(),
            ]],
        );
    }
}
