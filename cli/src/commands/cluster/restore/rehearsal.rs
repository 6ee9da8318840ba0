//! `--rehearse`: a restore into three nodes in memory, and a report on each license.

use std::time::Duration;

use admin::connection::catch;
use admin::summary;
use admin::terminal::{Page, Tone};
use common::exit::Exit;
use common::failure::Failure;
use ledger::Ledger;
use ledger::command::ShareState;
use ledger::view::{LicenseView, Service};
use license::container::Container;
use license::hosting::Hosting;
use license::product::{NodeId, WallTime};
use node::base::config::SingleServer;
use node::server::host::{Local, single};
use pki::{Authority, Pem};
use plan::PlanDir;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use trine_os::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::super::backup::contents::Opened;
use super::planned::Planned;
use super::{ANSWER_MAX, Call, Restore};

/// How long to wait when no further license begins to serve.
const STALL_MAX: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// `trine cluster restore --rehearse --json`
#[derive(Serialize)]
struct Report {
    /// Whether some license would serve, and none is lost.
    would_serve: bool,
    /// 32 hexadecimal digits.
    cluster: String,
    /// When the backup was taken, RFC 3339.
    taken: String,
    /// How many nodes would have their old container.
    containers: usize,
    /// Where the tested plan is from, if there is one: `directory` or `backup`.
    plan: Option<&'static str>,
    /// Whether the usage history would be restored.
    history: bool,
    licenses: Vec<License>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct License {
    id: String,
    product: String,
    would_serve: bool,
    /// Whether it would not serve, for another reason than its dates at the time of the backup.
    lost: bool,
    /// Why it would not serve, or what it lacks.
    reason: Option<&'static str>,
    /// The same in words, with the remedy.
    message: Option<&'static str>,
    /// Whether it may still begin to serve.
    #[serde(skip)]
    is_pending: bool,
}

/// What a backup is restored into.
struct Nodes {
    hosting: Hosting,
    containers: [(NodeId, Option<Container>); 3],
    plan: Option<&'static str>,
    warnings: Vec<String>,
}

pub(super) fn of_cluster(restore: &Restore, flags: &Planned, call: &Call) -> Result<Exit, Failure> {
    call.console.progress("Verifying the backup");
    let (opened, mut containers) = flags.read(restore, call)?;
    run(restore, opened, call, |opened| {
        let plan = match &flags.dir {
            Some(dir) if PlanDir(dir).exists() => Some("directory"),
            None if opened.secrets.plan.is_none() => None,
            _ => Some("backup"),
        };
        let (ids, to_sign) = match plan {
            Some(_) => flags.rehearse(restore, opened, call)?,
            None => (members(opened), Vec::new()),
        };
        let mut warnings = Vec::new();
        if !to_sign.is_empty() {
            let names = to_sign.join(", ");
            warnings.push(format!("a restore would wait for your CA to sign requests for {names}"));
        }
        if opened.keys.portable().is_some() {
            warnings.push("this is a single server's backup; use `trine serve restore`".into());
        }
        let containers = ids.map(|id| (NodeId(id), containers.take(id)));
        Ok(Nodes { hosting: Hosting::Cluster, containers, plan, warnings })
    })
}

pub(crate) fn of_server(restore: &Restore, call: &Call) -> Result<Exit, Failure> {
    call.console.progress("Verifying the backup");
    run(restore, restore.read(call)?, call, |opened| {
        let (keys, mut warnings) = (&opened.keys, Vec::new());
        if keys.portable().is_none() {
            warnings.push("this backup lacks a single server's CA and containers; for a cluster's backup, use `trine cluster restore`".into());
        } else {
            let pem = |name| Pem::new(name, keys.file(name).unwrap_or_default());
            Authority::from_pem(pem("pki/ca.pem"), pem("pki/ca.key")).map_err(|error| {
                Failure::refused("BACKUP_REFUSED", error).during("the backup's CA is unusable")
            })?;
        }
        if keys.portable().is_some_and(|count| count < 2) {
            warnings.push("containers that open only on the server's own machine, or with its key file, were not tested".into());
        }
        if keys.file(SingleServer::SETTINGS).is_some() {
            warnings
                .push("settings.toml was not tested; a restore needs the files it names".into());
        }
        let container = |id| Container::decode(keys.container(id)?).ok();
        let containers = members(opened).map(|id| (NodeId(id), container(id)));
        Ok(Nodes { hosting: Hosting::Server, containers, plan: None, warnings })
    })
}

fn members(opened: &Opened) -> [u64; 3] {
    std::array::from_fn(|index| opened.charter().members[index].node.0)
}

fn run(
    restore: &Restore,
    mut opened: Opened,
    call: &Call,
    prepare: impl FnOnce(&Opened) -> Result<Nodes, Failure>,
) -> Result<Exit, Failure> {
    let report = server::process::runtime()?.block_on(async {
        // A signal waits until `prepare` has deleted its files. After that nothing needs cleanup.
        let (mut signals, console) = (catch(&[SIGINT, SIGTERM, SIGHUP, SIGQUIT])?, call.console);
        let nodes = prepare(&opened)?;
        tokio::spawn(async move {
            let failure = Failure::signalled(signals.recv().await, "the rehearsal was interrupted");
            console.failure(&failure);
            std::process::exit(failure.exit().code().into());
        });
        // The whole history was verified, but only its latest part is sure to fit into memory.
        let latest = opened.backup.ledger.pages_dated(Some(WallTime(i64::MAX)), None).start;
        if opened.history.as_ref().is_some_and(|reach| reach.kept < latest) {
            opened.history = opened.backup.supply_history(latest);
        }
        let report = Box::pin(rehearse(restore, &opened, nodes, call)).await;
        report.map_err(|failure| failure.during("in the rehearsal"))
    })?;
    call.console.result(&report, |page| report.show(page))?;
    Ok(if report.would_serve { Exit::Done } else { Exit::Refused })
}

async fn rehearse(
    restore: &Restore,
    opened: &Opened,
    Nodes { hosting, containers, plan, warnings }: Nodes,
    call: &Call,
) -> Result<Report, Failure> {
    call.console.progress("Restoring into three nodes in memory");
    let found = containers.iter().filter(|(_, container)| container.is_some()).count();
    let started =
        single::isolated(containers, opened.charter().act, hosting, server::serve::machine());
    let (nodes, running) = started.map_err(Failure::failed)?;
    let restoring = async {
        // On a busy machine the first election may time out. An operator would run it again.
        let connection = server::local::connect(&nodes, "rehearsal", ANSWER_MAX).await?;
        let apply = async || restore.apply_over(call, &connection, opened).await;
        let waiting = |why: &str| call.console.progress(format_args!("waiting: {why}"));
        let restored = plan::retry(2 * STALL_MAX, apply, waiting).await?;
        let licenses = settled(&nodes, &opened.backup.ledger, hosting, call).await?;
        Ok(Report {
            would_serve: licenses.iter().any(|it| it.would_serve)
                && !licenses.iter().any(|it| it.lost),
            cluster: restored.cluster,
            taken: restored.taken,
            containers: found,
            plan,
            history: restored.history,
            licenses,
            warnings,
        })
    };
    tokio::select! {
        report = restoring => report,
        Err(error) = running => Err(Failure::failed(error)),
    }
}

/// Waits until the nodes have proved their shares and signed the term, and judges each license.
async fn settled(
    nodes: &Local,
    backup: &Ledger,
    hosting: Hosting,
    call: &Call,
) -> Result<Vec<License>, Failure> {
    let (mut fewest, mut progressed, mut told) = (usize::MAX, Instant::now(), Instant::now());
    loop {
        // Until every node has sent a heartbeat, the ledger has the backup's date.
        let is_dated = |it: &Ledger| it.members().iter().filter_map(|it| it.heard).count() == 3;
        let views = nodes.look(|ledger| is_dated(ledger).then(|| ledger.licenses())).flatten();
        if let Some(views) = views {
            let licenses: Vec<_> = views.iter().map(|it| judge(it, backup, hosting)).collect();
            let pending = licenses.iter().filter(|it| it.is_pending).count();
            if pending < fewest {
                (fewest, progressed) = (pending, Instant::now());
            }
            if pending == 0 || progressed.elapsed() > STALL_MAX {
                return Ok(licenses);
            }
            if told.elapsed() > PROGRESS_INTERVAL {
                call.console
                    .progress(format_args!("waiting for {pending} of {} licenses", views.len()));
                told = Instant::now();
            }
        } else if progressed.elapsed() > 2 * STALL_MAX {
            return Err(Failure::failed("the nodes send no heartbeats")
                .next("try again on a less busy machine"));
        }
        sleep(Duration::from_millis(100 + backup.license_count() / 50)).await;
    }
}

fn judge(view: &LicenseView, backup: &Ledger, hosting: Hosting) -> License {
    let count = |state| view.shares.iter().filter(|share| share.state == state).count();
    let shares = 3 - count(ShareState::Missing) - count(ShareState::Withdrawn);
    let before = backup.license(view.terms.license);
    let had_expired = before.is_some_and(|it| it.service == Service::Expired);
    let (lost, problem) = match view.service {
        Service::Serving if count(ShareState::Missing) > 0 => (false, Some(TWO_SHARES)),
        Service::Serving => (false, None),
        Service::Expired if had_expired => (false, Some(HAD_EXPIRED)),
        Service::Expired => (true, Some(EXPIRED)),
        _ if !view.terms.hosting().allows(hosting) => (true, Some(NEEDS_CLUSTER)),
        _ if shares < 2 => (true, Some(SHARES_MISSING)),
        Service::NotYetActive => (false, Some(NOT_YET_ACTIVE)),
        Service::SharesMissing | Service::TermUnsigned => (true, Some(UNSIGNED)),
    };
    let would_serve = view.service == Service::Serving;
    License {
        id: view.terms.license.to_string(),
        product: view.terms.pool().to_string(),
        would_serve,
        lost,
        reason: problem.map(|(reason, _)| reason),
        message: problem.map(|(_, message)| message),
        is_pending: problem == Some(UNSIGNED) || (!would_serve && view.update.is_some()),
    }
}

/// A stable reason, and a message with the remedy.
type Problem = (&'static str, &'static str);

const TWO_SHARES: Problem =
    ("SHARES_MISSING", "would serve with two shares; after a restore, run `trine license repair`");
const SHARES_MISSING: Problem = (
    "SHARES_MISSING",
    "fewer than two of its shares are in the backup, so on new hosts the vendor must reissue it; \
     take a backup with containers (docs/operate/backup.md), or for a cluster add --containers-from",
);
const HAD_EXPIRED: Problem =
    ("LICENSE_EXPIRED", "it had ended before the backup; renew or remove it");
const EXPIRED: Problem = (
    "LICENSE_EXPIRED",
    "by this machine's clock it has expired since the backup; renew it and take a new backup",
);
const NOT_YET_ACTIVE: Problem = ("NOT_YET_ACTIVE", "its activation date has not come");
const NEEDS_CLUSTER: Problem = (
    "HOSTING_MISMATCH",
    "it is for a cluster; restore into one, or ask the vendor to issue it with `--hosting server`",
);
const UNSIGNED: Problem = (
    "TERM_UNSIGNED",
    "two of its shares did not sign in time; try again, and then ask the vendor to reissue it",
);

impl Report {
    fn show(&self, page: &mut Page) {
        let title = match self.would_serve {
            true => page.tone(Tone::Good, "The rehearsal passed; nothing was changed"),
            false => page.tone(Tone::Bad, "The rehearsal failed; nothing was changed"),
        };
        page.line(title);
        let serving = self.licenses.iter().filter(|it| it.would_serve).count();
        page.facts(&[
            ("cluster", self.cluster.clone()),
            ("as of", self.taken.clone()),
            ("containers", format!("{} of 3", self.containers)),
            ("plan", self.plan.map_or("none".into(), |it| format!("usable, from the {it}"))),
            ("usage history", if self.history { "would be restored" } else { "none" }.to_owned()),
            ("licenses", format!("{serving} of {} would serve", self.licenses.len())),
        ]);
        let line = |it: &License| {
            let text = match (it.would_serve, it.message) {
                (false, Some(message)) => format!("would not serve: {message}"),
                (_, message) => message.unwrap_or("would serve").to_owned(),
            };
            (text, format!("{} ({})", it.product, it.id))
        };
        for (text, names) in summary::groups(self.licenses.iter().map(line)) {
            page.line(format_args!("{}:", summary::some_of(&names)));
            page.line(format_args!("  {text}"));
        }
        for warning in &self.warnings {
            let line = page.tone(Tone::Warning, &format!("Warning: {warning}"));
            page.line(line);
        }
    }
}
