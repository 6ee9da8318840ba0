//! The cluster of the crash test: three node processes, each on its own lossy disk, and two
//! balancer processes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use admin::context::{Credential, Purpose};
use admin::world::World;
use anyhow::Context as _;
use devcluster::{Death, DevCluster, Plan, Ports, Process, Server, health};
use nix::sys::signal::Signal;
use node::base::config::Snapshots;
use node::store::sim_disk::Platter;
use node::store::{Limit, Writes};
use rand::rngs::StdRng;
use trine_client::observe::Observer;
use trine_client::{Client, Options};

use super::disk::{Loss, LossyDisk};

/// How long servers may take to come up.
const START_MAX: Duration = Duration::from_secs(60);
/// The sync latency, which is long enough for a kill to fall between a write and its sync.
const SYNC_TIME: Duration = Duration::from_millis(3);
/// How long a crash waits for one of its targets to be in the middle of a sync.
const SYNC_WAIT_MAX: Duration = Duration::from_millis(300);

/// The nodes take snapshots often but never purge their logs, because the final check reads
/// each log from its first entry.
pub(crate) const SNAPSHOTS: Snapshots = Snapshots { every: 500, log_kept: 1_000_000 };

/// The cluster and its disks.
pub struct TestCluster {
    /// Declared first, so dropped first: a disk in use cannot be unmounted.
    cluster: DevCluster,
    disks: BTreeMap<Server, LossyDisk>,
    program: PathBuf,
}

impl TestCluster {
    /// Starts a cluster in `dir` with a license of `seats` seats of `product`.
    ///
    /// `program` is a binary that runs the servers as `trine` does.
    ///
    /// # Errors
    /// If the cluster does not start. If this machine cannot mount a lossy disk, the error chain
    /// contains a [`super::disk::Unavailable`].
    pub async fn start(
        dir: &Path,
        program: PathBuf,
        (engine, single): (&str, bool),
        product: &str,
        seats: u32,
        world: World,
    ) -> anyhow::Result<Self> {
        let plan = Plan {
            dir: dir.to_owned(),
            program: program.clone(),
            ports: Some(Ports::free()?),
            engine: Some(engine.to_owned()),
        };
        let cluster = DevCluster::prepare(plan, world)?;
        let cluster = if single { cluster.into_single() } else { cluster };
        let mut disks = BTreeMap::new();
        for server in cluster.layout().servers().filter(|it| Server::NODES.contains(it)) {
            let mountpoint = cluster.layout().data(server);
            std::fs::create_dir_all(&mountpoint)?;
            disks.insert(server, LossyDisk::mount(&mountpoint, SYNC_TIME)?);
            if single {
                let settings = mountpoint.join("settings.toml");
                std::fs::write(&settings, "[storage]\n")?;
                keep_whole_logs(&settings)?;
                std::fs::File::open(settings)?.sync_all()?;
            } else {
                keep_whole_logs(&cluster.layout().config(server))?;
            }
        }
        let mut this = Self { cluster, disks, program };
        this.cluster.bring_up(START_MAX).await?;
        this.cluster.ensure_license(product, Some(seats), seats).await?;
        Ok(this)
    }

    /// Connects a client. An application uses both balancers, and an operator uses the nodes.
    ///
    /// # Errors
    /// Its credentials cannot be read.
    pub async fn client(
        &self,
        purpose: Purpose,
        observer: Arc<dyn Observer>,
        random: Arc<dyn trine_client::random::Random>,
    ) -> anyhow::Result<Client> {
        let target = self.cluster.target(purpose);
        let Credential::Certificate(pair) = target.credential else {
            anyhow::bail!("a development cluster's clients have certificates");
        };
        // Operators go to the nodes: a listing must not depend on a balancer that was just killed.
        let hosts = match purpose {
            Purpose::Application => target.hosts,
            Purpose::Operator => target.nodes,
        };
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let text = |path: &Path| Some(path.to_string_lossy().into_owned());
        let options = Options::from_vars(|name| match name {
            "TRINE_HOST" => Some(hosts.join(",")),
            "TRINE_CA" => text(&target.ca),
            "TRINE_CERT" => text(&pair.cert),
            "TRINE_KEY" => text(&pair.key),
            _ => None,
        })?;
        Ok(Client::connect(options.observer(observer).random(random)).await?)
    }

    /// Returns whether this is a single server, which runs as the first node on one disk.
    pub fn is_single(&self) -> bool {
        self.cluster.is_single()
    }

    /// Returns the client endpoint of a node.
    pub fn endpoint(&self, node: Server) -> trine_client::Endpoint {
        trine_client::Endpoint::new("127.0.0.1", self.cluster.ports().client(node))
    }

    /// Makes every disk report success for syncs without performing them.
    pub fn ignore_syncs(&self) {
        self.disks.values().for_each(|disk| disk.ignore_syncs(true));
    }

    /// Returns the number of syncs requested so far, over all disks.
    pub fn syncs(&self) -> u64 {
        self.disks.values().map(LossyDisk::syncs).sum()
    }

    /// Waits briefly for one of `victims` to be in the middle of a sync.
    pub async fn wait_for_sync(&self, victims: &[Server]) {
        let deadline = tokio::time::Instant::now() + SYNC_WAIT_MAX;
        let disks: Vec<_> = victims.iter().filter_map(|victim| self.disks.get(victim)).collect();
        while !disks.iter().any(|disk| disk.is_syncing())
            && !disks.is_empty()
            && tokio::time::Instant::now() < deadline
        {
            tokio::task::yield_now().await;
        }
    }

    /// Kills these servers at the same moment and cuts the power of those that have a disk.
    /// Returns a description of the lost writes.
    ///
    /// # Errors
    /// A process does not die or its disk cannot be mounted again.
    pub async fn crash(
        &mut self,
        victims: &[Server],
        loss: Loss,
        random: &mut StdRng,
    ) -> anyhow::Result<String> {
        let cut: Vec<_> = victims.iter().filter_map(|victim| self.disks.get(victim)).collect();
        cut.iter().for_each(|disk| disk.power_fails());
        for process in self.cluster.running().filter(|one| victims.contains(&one.server())) {
            process.signal(Signal::SIGKILL)?;
        }
        cut.iter().for_each(|disk| disk.power_off());
        let mut descriptions = Vec::new();
        for victim in victims {
            self.cluster.kill(*victim).await?;
            let Some(disk) = self.disks.get_mut(victim) else {
                descriptions.push(victim.to_string());
                continue;
            };
            // Blocking is safe, because the disk's FUSE threads do not depend on this thread.
            let lost = tokio::task::block_in_place(|| disk.crash(loss, random))
                .with_context(|| format!("cutting the power of {victim}"))?;
            descriptions.push(format!(
                "{victim} (lost {} writes of {} bytes, {} torn, and {} names)",
                lost.writes, lost.bytes, lost.torn, lost.names
            ));
        }
        Ok(descriptions.join(", "))
    }

    /// Starts these servers again.
    ///
    /// # Errors
    /// A process cannot be started.
    pub fn restart(&mut self, servers: &[Server]) -> anyhow::Result<()> {
        Ok(servers.iter().try_for_each(|server| self.cluster.start(*server))?)
    }

    /// Pauses these servers with SIGSTOP if `is_paused`, or else resumes them with SIGCONT.
    ///
    /// # Errors
    /// A signal cannot be sent.
    pub fn set_paused(&self, victims: &[Server], is_paused: bool) -> anyhow::Result<()> {
        let signal = if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT };
        let mut victims = self.cluster.running().filter(|one| victims.contains(&one.server()));
        Ok(victims.try_for_each(|process| process.signal(signal))?)
    }

    /// Returns a node's disk.
    ///
    /// # Panics
    /// If `node` has no disk, as a balancer does not.
    pub fn disk(&self, node: Server) -> &LossyDisk {
        &self.disks[&node]
    }

    /// Calls `tamper` on the disk of a stopped node.
    ///
    /// # Errors
    /// The server has no disk, or `tamper` fails.
    pub fn tamper<T>(
        &mut self,
        node: Server,
        tamper: impl FnOnce(&mut LossyDisk) -> io::Result<T>,
    ) -> anyhow::Result<T> {
        let disk = self.disks.get_mut(&node).context("a balancer has no disk")?;
        // Blocking is safe, because the disk's FUSE threads do not depend on this thread.
        tokio::task::block_in_place(|| tamper(disk))
            .with_context(|| format!("tampering with the disk of {node}"))
    }

    /// Returns whether a node answers `/readyz` with 200.
    pub async fn is_ready(&self, node: Server) -> bool {
        let answer = health::get(self.cluster.ports().health(node), "/readyz").await;
        answer.is_some_and(|answer| answer.status == 200)
    }

    /// Starts a second process of a running node, and returns how that process exited.
    ///
    /// # Errors
    /// The process does not start, or does not exit in time.
    pub async fn start_another(&self, node: Server) -> anyhow::Result<Death> {
        let mut other = Process::start(&self.program, self.cluster.layout(), node)?;
        let status = tokio::time::timeout(START_MAX, other.wait()).await;
        let status = status.with_context(|| format!("{node} runs twice"))??;
        let (pid, last_words) = (other.pid(), other.last_words());
        Ok(Death { server: node, pid, status, last_words })
    }

    /// Returns the servers that exited by themselves since the last call.
    pub fn deaths(&mut self) -> Vec<Death> {
        self.cluster.deaths()
    }

    /// Formats a server's exit as an error message.
    pub fn describe_exit(&self, death: Death) -> String {
        death.into_failure(self.cluster.layout()).to_string()
    }

    /// Stops the cluster with a last power cut. Returns the contents of each node's store.
    ///
    /// # Errors
    /// A process does not end, or a disk cannot be read.
    pub async fn end(mut self, random: &mut StdRng) -> anyhow::Result<Vec<Platter>> {
        self.crash(&Server::NODES, Loss::Everything, random).await?;
        self.cluster.stop_all().await?;
        let engine = self.cluster.engine().parse().map_err(anyhow::Error::msg)?;
        let mut stores = Vec::new();
        for node in Server::NODES {
            let data = match self.is_single() {
                true => self.cluster.layout().data(Server::Node(1)).join(node.to_string()),
                false => self.cluster.layout().data(node),
            };
            // Blocking is safe, because the disk's FUSE threads do not depend on this thread.
            let disk = tokio::task::block_in_place(|| node::store::open(&data, engine))?;
            let mut writes = Writes::new();
            for (key, value) in disk.scan(Vec::new()..vec![u8::MAX], Limit::NONE).await? {
                writes.put(key, value);
            }
            let copy = Platter::new();
            copy.open().commit(writes).await?;
            stores.push(copy);
        }
        Ok(stores)
    }
}

/// Puts [`SNAPSHOTS`] into a node's configuration.
fn keep_whole_logs(config: &Path) -> io::Result<()> {
    let Snapshots { every, log_kept } = SNAPSHOTS;
    let storage = "[storage]\n";
    let more = format!("{storage}snapshot_every = {every}\nlog_kept = {log_kept}\n");
    let text = std::fs::read_to_string(config)?;
    assert!(text.contains(storage), "{} has no storage table", config.display());
    std::fs::write(config, text.replace(storage, &more))
}
