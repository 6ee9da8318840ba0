//! The bench's own cluster: real processes, TLS, a real disk, removed at the end.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::call::Call;
use admin::connection::interrupted;
use admin::context::{Purpose, Target};
use admin::terminal::Console;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use devcluster::{DevCluster, PRODUCT, Plan, Ports, Server};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use tempfile::TempDir;
use trine_client::Endpoint;

use super::cost::Teller;
use super::plan::{Mode, Step, product_name, products_parser};

/// How long the cluster may take to come up.
pub(super) const START_MAX: Duration = Duration::from_secs(60);

/// The flags of a scenario's cluster.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    /// Parent directory for the cluster's data [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The storage engine: embedded, or rocksdb in builds that have it
    #[arg(long, value_parser = devcluster::engine)]
    engine: Option<String>,
    /// License this many products, and spread the clients over them
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = products_parser())]
    pub(super) products: u32,
}

impl ClusterArgs {
    /// Runs `measure` on a new cluster with so many seats, and removes the cluster.
    pub(super) async fn measure<T>(
        &self,
        call: &Call,
        seats: u32,
        measure: impl AsyncFnOnce(&mut Spawned) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut spawned = Spawned::prepare(self.dir.as_deref(), false, self.engine.clone(), call)?;
        let measuring = async {
            spawned.cluster.bring_up(START_MAX).await?;
            spawned.cluster.ensure_license(PRODUCT, Some(seats), seats).await?;
            spawned.add_products(self.products, seats, call.console).await?;
            measure(&mut spawned).await
        };
        let measured = tokio::select! {
            biased;
            signal = interrupted() => {
                return Err(Failure::signalled(signal?, "interrupted; the temporary cluster was removed"));
            }
            measured = measuring => measured,
        };
        spawned.end(measured, call.console).await
    }
}

/// Five servers that run for the bench alone.
pub(super) struct Spawned {
    pub(super) cluster: DevCluster,
    dir: TempDir,
    in_memory: bool,
}

impl Spawned {
    /// Makes it in a new folder, below `parent` if one is named.
    pub(super) fn prepare(
        parent: Option<&Path>,
        single: bool,
        engine: Option<String>,
        call: &Call,
    ) -> Result<Self, Failure> {
        let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
        let dir = tempfile::Builder::new().prefix("trine-bench-").tempdir_in(&parent);
        let dir = dir.map_err(|error| Failure::writing("directory", &parent, &error))?;
        let in_memory = statfs(dir.path()).is_ok_and(|fs| fs.filesystem_type() == TMPFS_MAGIC);
        if in_memory {
            call.console.progress(format_args!(
                "{} is in memory, where a sync costs nothing; name a folder on a disk with --dir",
                parent.display()
            ));
        }
        let program = std::env::current_exe().map_err(|error| {
            Failure::failed(format!("cannot find this program's file: {error}"))
        })?;
        let plan =
            Plan { dir: dir.path().join("cluster"), program, ports: Some(Ports::free()?), engine };
        let cluster = DevCluster::prepare(plan, call.world)?;
        if single {
            call.console.progress("Starting a single server");
            return Ok(Self { cluster: cluster.into_single(), dir, in_memory });
        }
        let engine = cluster.engine();
        call.console.progress(format_args!("Starting 3 nodes ({engine} engine) and 2 balancers"));
        Ok(Self { cluster, dir, in_memory })
    }

    /// Starts it, and licenses what the steps need.
    pub(super) async fn start(&mut self, steps: &[Step], console: Console) -> Result<(), Failure> {
        self.cluster.bring_up(START_MAX).await?;
        let mut licensed = Vec::new();
        let (of_units, steps): (Vec<_>, Vec<_>) =
            steps.iter().partition(|step| step.mode == Mode::Consume);
        for Step { product, .. } in &steps {
            if licensed.contains(&product) {
                continue;
            }
            let of_it = steps.iter().filter(|step| step.product == *product);
            let seats = of_it.map(|step| step.need().seats()).max().unwrap_or(1);
            self.cluster.ensure_license(product, Some(seats), seats).await?;
            licensed.push(product);
        }
        if let Some(Step { product, clients, .. }) = of_units.iter().max_by_key(|step| step.clients)
        {
            self.cluster
                .license_products(std::slice::from_ref(product), *clients, Some(1 << 40))
                .await?;
        }
        let Some(largest) = steps.iter().max_by_key(|step| step.clients) else { return Ok(()) };
        self.add_products(largest.products, largest.clients, console).await
    }

    /// Licenses the products after the first, up to `count`.
    async fn add_products(&self, count: u32, seats: u32, console: Console) -> Result<(), Failure> {
        if count == 1 {
            return Ok(());
        }
        console.progress(format_args!("Licensing {count} products"));
        let products: Vec<_> = (1..count).map(|number| product_name(PRODUCT, number)).collect();
        self.cluster.license_products(&products, seats, None).await
    }

    pub(super) fn target(&self, purpose: Purpose) -> Target {
        self.cluster.target(purpose)
    }

    pub(super) fn vendor_root(&self) -> Result<license::trust::VendorRoot, Failure> {
        admin::roots::read_root(&self.cluster.layout().vendor_root())
    }

    pub(super) fn engine(&self) -> &str {
        self.cluster.engine()
    }

    /// Whether its data is on no disk at all.
    pub(super) fn is_in_memory(&self) -> bool {
        self.in_memory
    }

    /// Its servers, each of which tells what it uses.
    pub(super) fn tellers(&self) -> Vec<Teller> {
        let teller = |server: Server| Teller {
            name: if self.cluster.is_single() { "server".to_owned() } else { server.to_string() },
            health: Endpoint::new("127.0.0.1", self.cluster.ports().health(server)),
        };
        self.cluster.layout().servers().map(teller).collect()
    }

    /// Stops and removes it. Where something failed its logs stay, and are named.
    pub(super) async fn end<T>(
        mut self,
        measured: Result<T, Failure>,
        console: Console,
    ) -> Result<T, Failure> {
        let death = self.cluster.deaths().into_iter().next();
        let failed = match death {
            Some(death) => Err(death.into_failure(self.cluster.layout())),
            None => measured,
        };
        let stopped = self.cluster.stop_all().await;
        let ended = failed.and_then(|measured| stopped.map(|()| measured));
        if ended.as_ref().is_err_and(|failure| failure.exit() == Exit::Failed) {
            let kept = self.dir.keep();
            console.note(format_args!("The servers' logs are in {}", kept.display()));
        }
        ended
    }
}
