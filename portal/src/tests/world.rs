//! The real vendors, clusters and computers, beside the model. Each starts when it is first needed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::call::Call;
use admin::sync::ReportArgs;
use clap::Parser;
use ledger::cluster::backup::Backup;
use license::traits::{Trait, TraitKind};
use serde_json::{Value, json};
use tempfile::TempDir;
use trine_activation::File;
use trine_client::{Client, Options, borrow, local, sign_in};

use super::books::Books;
use super::cluster::Cluster;
use super::exemptions::Exemption;
use super::model::{ACCOUNTS, Model, SERVERS};
use super::time::Time;
use super::vendor::{STAFF, Vendor};

pub(super) const FIRM: u32 = 6_000_010;
/// How many copies of a machine the step `CloneMachine` makes.
pub(super) const CLONES: usize = 2;

/// Ends the run with the name of a broken promise. Unlike a panic, it prints nothing.
macro_rules! promise {
    ($name:ident, $holds:expr, $($what:tt)+) => {
        if !$holds {
            let what = format!("{}: {}", stringify!($name), format_args!($($what)+));
            std::panic::resume_unwind(Box::new(what));
        }
    };
}
pub(super) use promise;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    global: admin::global::Global,
    #[command(flatten)]
    reports: ReportArgs,
}

pub(super) struct World {
    pub model: Model,
    pub time: Arc<Time>,
    pub dir: TempDir,
    pub call: Call,
    pub reports: ReportArgs,
    /// By sale.
    pub books: BTreeMap<usize, Books>,
    /// Each sale and its rows, as they were when its invoice was last compared with its license.
    pub compared: BTreeMap<usize, Value>,
    /// The request of a cluster that no step uses.
    pub new_cluster: Option<Vec<u8>>,
    /// A day, and the reports up to it as they were on the next.
    pub past: Option<(i64, Vec<Value>)>,
    /// The shop's API keys. All but the last are deleted.
    pub shop_keys: Vec<Value>,
    /// The model's use when the portal (`None`) or a server was backed up.
    pub saved_use: BTreeMap<Option<usize>, BTreeMap<(usize, usize), u64>>,
    /// The customer of each place when the portal was backed up.
    pub saved_customers: BTreeMap<(usize, usize), usize>,
    pub syncs_by_itself: bool,
    pub vendors: BTreeMap<usize, Vendor>,
    /// By site.
    pub servers: BTreeMap<usize, Cluster>,
    pub server_backups: BTreeMap<usize, Backup>,
    /// The vendor's own clusters, by their id in the portal.
    pub hosting: BTreeMap<i64, Cluster>,
    /// Each sale's ticket, as the vendor's staff last saw it.
    pub tickets: Vec<Value>,
    /// The sale of each license that has granted a seat.
    pub licenses: BTreeMap<String, usize>,
    /// Why the last count of seats ended.
    pub refusal: String,
    /// The name in the license of its seats.
    pub licensee: String,
    pub was_transferred: bool,
    pub user_ids: BTreeMap<(usize, usize), i64>,
    /// The stores of the model's borrows that are not returned, and the clients that made them.
    pub borrowed: Vec<(Client, borrow::Store)>,
    /// For each cloned machine, the days on which its copies have synced.
    pub clones: BTreeMap<usize, Vec<i64>>,
    /// How many sales the portal's backup has.
    pub backup: Option<usize>,
}

impl World {
    pub(super) async fn new() -> Self {
        let Flags { global, reports } = Flags::parse_from(["trine", "--json"]);
        let (console, world) = (
            admin::terminal::Console::of_process(true),
            admin::world::World {
                wall: || std::time::UNIX_EPOCH,
                monotonic: || tokio::time::Instant::now().into_std(),
            },
        );
        let mut world = Self {
            model: Model { prices: [[100, 0, 0, 30]; 2], ..Model::default() },
            time: Arc::new(Time::new()),
            // A disk's syncs would take most of the time.
            dir: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            call: Call { global, console, world },
            reports,
            books: BTreeMap::new(),
            compared: BTreeMap::new(),
            new_cluster: None,
            past: None,
            shop_keys: Vec::new(),
            saved_use: BTreeMap::new(),
            saved_customers: BTreeMap::new(),
            syncs_by_itself: false,
            vendors: BTreeMap::new(),
            servers: BTreeMap::new(),
            server_backups: BTreeMap::new(),
            hosting: BTreeMap::new(),
            tickets: Vec::new(),
            licenses: BTreeMap::new(),
            refusal: String::new(),
            licensee: String::new(),
            was_transferred: false,
            user_ids: BTreeMap::new(),
            borrowed: Vec::new(),
            clones: BTreeMap::new(),
            backup: None,
        };
        world.start_vendor(0).await;
        world
    }

    pub(super) async fn start_vendor(&mut self, number: usize) {
        if !self.vendors.contains_key(&number) {
            let dir = self.dir.path().join(format!("vendor-{number}"));
            self.vendors.insert(number, Vendor::start(dir, FIRM + number as u32, &self.time).await);
        }
    }

    pub(super) async fn add_hosting_cluster(&mut self) {
        self.register(Cluster::form(&self.time).await).await;
        self.work(true).await;
    }

    pub(super) async fn register(&mut self, cluster: Cluster) {
        let (address, credentials) = cluster.listen().await;
        let (address, credentials) = (address.to_string(), File(credentials.into()));
        let body = json!({"name": address, "address": address, "credentials": credentials});
        let id = self.vendor().must("POST clusters", body).await["id"].as_i64().unwrap();
        self.hosting.insert(id, cluster);
    }

    pub(super) fn vendor(&self) -> &Vendor {
        &self.vendors[&0]
    }

    pub(super) fn seller(&self, sale: usize) -> &Vendor {
        &self.vendors[&self.model.sales[sale].vendor()]
    }

    pub(super) fn address(&self, sale: usize) -> local::Portal {
        local::Portal::new(&self.seller(sale).url)
    }

    /// `copy` 0 is the machine itself.
    pub(super) fn home(&self, machine: usize, copy: usize) -> PathBuf {
        self.dir.path().join(format!("machine-{machine}-{copy}"))
    }

    /// The operating system's id changes with each installation, so no test relies on it.
    pub(super) fn traits(machine: usize) -> Vec<Trait> {
        let kinds = [TraitKind::Board, TraitKind::Disk, TraitKind::Network];
        kinds.map(|kind| Trait::new(kind, "serial", format!("{kind:?} of {machine}"))).into()
    }

    pub(super) fn store(&self, machine: usize, copy: usize) -> local::Store {
        let store =
            local::Store::at(self.home(machine, copy).join("local")).clock(self.time.clone());
        store.host(&format!("machine-{machine}"), Self::traits(machine))
    }

    pub(super) fn copy_store(&self, machine: usize, copy: &Path) {
        for file in self.home(machine, 0).join("local").read_dir().unwrap().flatten() {
            let _ = std::fs::copy(file.path(), copy.join(file.file_name()));
        }
    }

    pub(super) fn sign_ins(&self, machine: usize) -> sign_in::Store {
        let store = sign_in::Store::at(self.home(machine, 0).join("sign-ins"));
        store.host(&format!("machine-{machine}"), Self::traits(machine))
    }

    /// A vendor's application with only these options' source of seats.
    pub(super) async fn application(&self, vendor: usize, options: Options) -> Client {
        let roots = self.vendors[&vendor].roots.iter().map(|it| it.0.clone());
        let options = roots.fold(options, Options::vendor_root).clock(self.time.clone());
        let options = options
            .auto_sync(self.syncs_by_itself)
            .borrowed_seats(None)
            .patience(Duration::from_secs(2));
        Client::connect(options).await.unwrap()
    }

    /// The application for a ticket at a machine or server; for a hosted one, on a signed-in machine.
    pub(super) async fn client(&self, sale: usize, site: usize) -> Client {
        self.client_at(sale, site, self.model.sales[sale].is_hosted()).await
    }

    pub(super) async fn client_at(&self, sale: usize, site: usize, is_hosted: bool) -> Client {
        let sale = &self.model.sales[sale];
        let options = if is_hosted {
            let dir = self.home(site, 0).join("sign-ins").display().to_string();
            let variable = |name: &str| (name == "TRINE_SIGN_IN_DIR").then(|| dir.clone());
            Options::from_vars_with(variable, None).unwrap().local_licenses(None)
        } else if site < SERVERS {
            Options::without_server().local_licenses(Some(self.store(site, 0)))
        } else {
            self.servers[&site].application()
        };
        self.application(sale.vendor(), options).await
    }

    /// Repeats a user's command once if it failed and a reply was lost meanwhile.
    pub(super) async fn attempt<T, E: ToString>(
        &self,
        command: impl AsyncFn() -> Result<T, E>,
    ) -> Result<T, String> {
        let is_armed = || self.vendor().replies_until_loss.load(Ordering::Relaxed) > 0;
        let was_armed = is_armed();
        match command().await {
            Err(_) if was_armed && !is_armed() => command().await,
            outcome => outcome,
        }
        .map_err(|error| error.to_string())
    }

    pub(super) async fn work(&self, checks: bool) {
        for (number, vendor) in &self.vendors {
            let clusters = self.hosting.keys().copied().filter(|_| *number == 0);
            vendor.work(&clusters.collect::<Vec<_>>(), checks).await;
        }
    }

    pub(super) fn send_all_reports(&mut self) {
        self.reports = Flags::parse_from(["trine", "--send-reports"]).reports;
        self.model.sends_all_reports = true;
    }

    /// Does what a single server or an application does by itself.
    pub(super) async fn sync(&mut self, site: usize) {
        let here = self.model.places.iter().filter(|(key, it)| key.1 == site && it.held.is_some());
        let is_lost: Vec<_> = here.map(|(key, _)| self.model.sales[key.0].is_lost).collect();
        let synced = match self.servers.get(&site) {
            Some(server) => {
                let sync = async || {
                    let outcome =
                        admin::sync::sync_all(&self.call, &server.connection, &self.reports);
                    outcome.await?.and_then(|it| it.failure).map_or(Ok(()), Err)
                };
                self.attempt(sync).await
            }
            None if is_lost.is_empty() => return,
            None => {
                self.attempt(async || self.store(site, 0).sync(None, None).await).await.map(drop)
            }
        };
        let is_excused = Exemption::LostMachine.covers(
            is_lost.contains(&true)
                && synced.as_ref().is_err_and(|it| it.contains("knows no license")),
        );
        promise!(P1, synced.is_ok() || is_excused, "a site cannot sync: {synced:?}");
        self.model.synced(site);
        if self.clones.contains_key(&site) {
            for copy in 1..=CLONES {
                let _ = self.attempt(async || self.store(site, copy).sync(None, None).await).await;
            }
            self.clones.entry(site).or_default().push(self.model.today);
        }
    }

    /// Lets everything that is online catch up.
    pub(super) async fn settle(&mut self, checks: bool) {
        self.work(checks).await;
        for cluster in self.hosting.values() {
            cluster.await_licenses().await;
        }
        for site in 0..ACCOUNTS {
            if !self.model.offline.contains(&site) {
                self.sync(site).await;
            }
        }
        let mut was_refilled = false;
        for number in self.vendors.keys() {
            for ticket in self.vendors[number].list(STAFF, "tickets").await {
                let sale = sale_of(&ticket["terms"]["feature_map"]);
                let (known, total) = (&self.model.sales[sale], ticket["terms"]["units"].as_u64());
                if known.refills && total > known.terms.units {
                    let is_due = self.model.allows_refill(sale, total.unwrap());
                    promise!(P3, is_due, "a refill is sold without need: up to {total:?}");
                    if known.machines > 1 {
                        self.model.sales[sale].single_refills +=
                            total.unwrap() - known.terms.units.unwrap();
                    }
                    (self.model.sales[sale].terms.units, was_refilled) = (total, true);
                }
                self.tickets[sale] = ticket;
            }
        }
        // Other sites of the ticket get the refill with their next sync.
        if was_refilled {
            Box::pin(self.settle(false)).await;
        }
    }
}

/// Each sale has a feature bit of its own, so that a request can name its license.
pub(super) fn sale_of(feature_map: &Value) -> usize {
    feature_map.as_u64().unwrap().ilog2() as usize
}
