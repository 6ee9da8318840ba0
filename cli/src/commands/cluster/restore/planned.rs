//! `trine cluster restore --dir`: from a backup to bundles to a restored cluster.

use std::env::temp_dir;
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::connection::Connection;
use admin::report::hex;
use clap::Args;
use common::dates::parse_duration;
use common::exit::Exit;
use common::failure::Failure;
use futures_util::future::join_all;
use plan::{Forming, PlanDir, if_unreachable, not_ready, retry};
use trine_client::Reason;

use super::super::backup::contents::Opened;
use super::super::backup::unpack::Containers;
use super::super::plan::{install_line, quoted};
use super::{Call, Restore, Restored, is_restored};

/// How long an old node may take to say that it still runs.
const PROBE_MAX: Duration = Duration::from_secs(4);

/// The flags for a planned cluster.
#[derive(Debug, Args)]
pub(super) struct Planned {
    /// The plan's directory; if it does not exist, it is created from the backup
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Three new hosts, in the order of the nodes' ids [default: the plan's]
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', requires = "unpacks")]
    nodes: Option<Vec<String>>,
    /// Also take containers and the plan from this earlier backup
    #[arg(long, value_name = "FILE", requires = "unpacks")]
    containers_from: Option<PathBuf>,
    /// Go on with fewer than two containers in the backup; hosts keep their own, if they have any
    #[arg(long, requires = "dir")]
    without_containers: bool,
    /// How long to wait for the nodes [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "dir")]
    wait: Option<Duration>,
}

impl Planned {
    pub(super) async fn run(
        &self,
        dir: &Path,
        restore: &Restore,
        call: &Call,
    ) -> Result<Restored, Failure> {
        if call.global.host.is_some() {
            return Err(Failure::usage("--dir and --host exclude each other")
                .next("name new hosts with --nodes"));
        }
        let (opened, containers) = self.read(restore, call)?;
        let plan = PlanDir(dir);
        if !plan.exists() {
            recreate(plan, dir, restore, &opened, |draft| {
                self.check(draft, &opened, &containers).map(drop)
            })?;
            call.console.progress(format_args!(
                "The plan is recreated in {}, as of the last installed bundles. For each \
                 application added since, run `trine cluster credentials NAME` afterwards.",
                quoted(dir)
            ));
        }

        let connection = Connection::patient(plan.target()?, PROBE_MAX).await?;
        let backup = hex(&opened.header.digest);
        let is_begun = plan.restore_under_way(&backup)?.is_some();
        let running = running(&connection, is_begun).await;
        if running.is_empty() {
            self.prepare(plan, &opened, &containers, is_begun, call).await?;
        } else if running.len() < 2 || !is_restored(&connection, &opened.backup).await {
            let message = format!("the cluster's nodes still run at {}", running.join(", "));
            return Err(Failure::refused("ALREADY_FORMED", message).next(
                "if two nodes run, use `trine cluster replace`; otherwise stop every old node",
            ));
        }
        let restored = restore.apply(call, plan.target()?, &opened).await?;
        plan.end_restore()?;
        Ok(restored)
    }

    /// Reads the backup, and decrypts its containers and those of `--containers-from`.
    pub(super) fn read(
        &self,
        restore: &Restore,
        call: &Call,
    ) -> Result<(Opened, Containers), Failure> {
        let mut opened = restore.read(call)?;
        if let Some(file) = &self.containers_from {
            let earlier = Opened::read(file, restore.opening.key()?)?;
            if earlier.header.cluster != opened.header.cluster {
                let message = format!("{} is a backup of another cluster", file.display());
                return Err(Failure::refused("OTHER_CLUSTER", message));
            }
            opened.secrets.containers.extend(earlier.secrets.containers);
            opened.secrets.plan = opened.secrets.plan.take().or(earlier.secrets.plan);
        }
        let containers = opened.containers(restore.opening.recovery_key().as_ref())?;
        Ok((opened, containers))
    }

    /// Writes the bundles from a copy of the plan, and deletes that. Gives the ids of the nodes
    /// to restore, and what an external CA would have to sign.
    pub(super) fn rehearse(
        &self,
        restore: &Restore,
        opened: &Opened,
        call: &Call,
    ) -> Result<([u64; 3], Vec<String>), Failure> {
        // The copy has the CA's key, so it stays in memory where the system allows that.
        let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let scratch = scratch.map_err(|it| Failure::writing("directory", &temp_dir(), &it))?;
        let path = scratch.path().join("plan");
        let (copy, charter, now) = (PlanDir(&path), opened.charter(), call.world.wall_time());
        let dir = self.dir.as_deref().unwrap_or(Path::new("PLAN"));
        if self.dir.is_some() && PlanDir(dir).exists() {
            PlanDir(dir).check_against(charter)?;
            PlanDir(dir).copy_to(copy)?;
        } else {
            recreate(copy, dir, restore, opened, |draft| draft.check_against(charter))?;
        }
        let mut ids = copy.restored_ids(charter)?;
        ids.sort_unstable();
        let planned = copy.relocate(ids, charter.act.0, self.nodes.as_deref(), now);
        let requests = planned.and_then(|planned| match planned.requests.is_empty() {
            true => admin::enroll::open_enroller(&copy.pki(), now).map(|_| Vec::new()),
            false => Ok(planned.requests),
        });
        let requests = requests.map_err(|failure| {
            let why = failure.to_string().replace(&*path.to_string_lossy(), &dir.to_string_lossy());
            Failure::refused(Reason::RestoreRefused.as_str(), why).during("the plan is unusable")
        })?;
        let names = requests.iter().filter_map(|it| it.request.file_stem());
        Ok((ids, names.map(|name| name.display().to_string()).collect()))
    }

    /// Gives the ids of the nodes to restore.
    fn check(
        &self,
        plan: PlanDir<'_>,
        opened: &Opened,
        containers: &Containers,
    ) -> Result<[u64; 3], Failure> {
        plan.check_against(opened.charter())?;
        let ids = plan.restored_ids(opened.charter())?;
        let found = ids.iter().filter(|id| containers.get(**id).is_some()).count();
        let has_licenses = opened.backup.ledger.license_ids(None).next().is_some();
        if found < 2 && has_licenses && !self.without_containers {
            let message =
                format!("the backup holds {found} of the plan's 3 containers, and licenses need 2");
            return Err(Failure::refused("SHARES_MISSING", message).next(
                "add --containers-from with a backup that has them; or add --without-containers \
                 if the hosts still have theirs, or the vendor will reissue the licenses",
            ));
        }
        Ok(ids)
    }

    /// Writes the bundles, waits for the nodes and enrolls them.
    async fn prepare(
        &self,
        plan: PlanDir<'_>,
        opened: &Opened,
        containers: &Containers,
        is_begun: bool,
        call: &Call,
    ) -> Result<(), Failure> {
        let (charter, now) = (opened.charter(), call.world.wall_time());
        // Once it has begun, the plan may have recorded new containers.
        let mut ids = match is_begun {
            true => plan.restored_ids(charter)?,
            false => self.check(plan, opened, containers)?,
        };
        ids.sort_unstable();
        let mut planned = plan.relocate(ids, charter.act.0, self.nodes.as_deref(), now)?;
        if !planned.requests.is_empty() {
            let requests: Vec<_> = planned.requests.iter().map(|it| quoted(&it.request)).collect();
            return Err(not_ready(format!("your CA must sign {}", requests.join(", ")))
                .next("save each certificate as NAME.pem beside its request, and run this again"));
        }
        let restore = plan.begin_restore(&hex(&opened.header.digest), now)?;
        for (slot, (node, host)) in plan.nodes()?.iter().zip(&mut planned.bundles).enumerate() {
            let known = containers.get(node.id).map(|it| it.identity().key().fingerprint());
            let file = containers.restore_file(restore, node.id)?;
            plan.add_restore_file((slot, host), &file, &known.unwrap_or_default())?;
        }
        let lines: Vec<String> = planned.bundles.iter().map(install_line).collect();
        call.console.progress(format_args!(
            "Install the bundles, with --replace-data on a node that has old data:\n  {}",
            lines.join("\n  ")
        ));
        let wait = self.wait.unwrap_or(Duration::from_mins(30));
        let forming = Forming { target: plan.target()?, dir: plan.0, expected: &[], wait, now };
        let waiting = |why: &str| call.console.progress(format_args!("waiting: {why}"));
        let next = format!(
            "install each node's bundle from {}, and run this again",
            quoted(&plan.0.join("restore"))
        );
        match retry(wait, async || forming.enroll().await, waiting).await {
            Err(failure) if failure.reason() == "CONTAINER_CHANGED" => Err(failure.next(next)),
            result => result.map(drop).map_err(if_unreachable(next)),
        }
    }
}

/// Creates `plan` from the backup's copy, because `missing` holds none.
fn recreate(
    plan: PlanDir<'_>,
    missing: &Path,
    restore: &Restore,
    opened: &Opened,
    check: impl FnOnce(PlanDir<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let copy = opened.secrets.plan.as_deref().ok_or_else(|| {
        Failure::usage(format!("neither {} nor the backup holds a plan", missing.display()))
            .next("name the plan with --dir, or an earlier backup with --containers-from")
    })?;
    let decrypt = |bytes: &[u8]| {
        let key = restore.opening.recovery_key();
        let plain = key.map(|key| key.decrypt(bytes)).transpose()?.flatten();
        plain.map(|plain| plain.to_vec()).ok_or_else(|| {
            Failure::refused("WRONG_KEY", "the plan in the backup has another key")
                .next("give it with --recovery-key")
        })
    };
    plan.recreate(copy, decrypt, check)
}

/// The nodes that belong to a formed cluster. Before a restore has begun, so does one that
/// refuses the plan's certificate.
async fn running(connection: &Connection, is_begun: bool) -> Vec<String> {
    let ask = async |host: &trine_client::Endpoint| {
        let node = connection.operator().at(host.clone());
        let runs = match tokio::time::timeout(PROBE_MAX, node.node_status()).await.ok()? {
            Ok(status) => status.formed,
            Err(error) => !is_begun && connection.unread(&error).exit() != Exit::Unreachable,
        };
        runs.then(|| host.to_string())
    };
    join_all(connection.target.nodes.iter().map(ask)).await.into_iter().flatten().collect()
}
