//! From five running servers to a cluster that grants seats: formed, licensed.

use std::time::Duration;

use admin::authority;
use admin::connection::{Connection, SERVING_MAX};
use admin::context::Purpose;
use common::failure::Failure;
use common::files::Existing;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use license::keyfile::Cost;
use license::product::{FirmCode, LicenseId, LicenseSerial, ProductCode, ProductName};
use license::request::ClusterRequest;
use license::terms::{Counting, Feature, Terms};
use node::base::config::Config;
use tokio::time::{Instant, sleep};
use trine_client::{CallError, Endpoint, Reason};
use vendor::directory::{self, VendorDir};
use wire::v1;

use super::{DevCluster, FIRM, PASSPHRASE, Server};

/// How long one answer may take while a cluster forms and elects.
const FORMING_MAX: Duration = Duration::from_secs(15);

/// Licenses that are installed at a time.
const INSTALLS_AT_ONCE: usize = 32;

/// A license that is in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installed {
    /// FIRM:PRODUCT:TMR
    pub license: String,
    /// Which update.
    pub serial: u64,
    /// The product.
    pub product: String,
    /// Its seats.
    pub seats: u64,
}

impl DevCluster {
    /// A connection to the nodes themselves, which does not need the balancers.
    pub async fn operate(&self) -> Result<Connection, Failure> {
        let mut target = self.target(Purpose::Operator);
        target.hosts = target.nodes.clone();
        Connection::patient(target, FORMING_MAX).await
    }

    /// Starts all five servers, forms the cluster unless it is formed, and waits until the
    /// balancers are ready. Gives its virtual container. `patience` is for each wait.
    pub async fn bring_up(&mut self, patience: Duration) -> Result<String, Failure> {
        self.start_all()?;
        if self.is_single() {
            // It forms itself, and trusts no vendor yet.
            self.until_healthy(&[Server::Node(1)], "/readyz", patience).await?;
            let connection = self.operate().await?;
            Self::trust(&connection, &VendorDir::new(self.layout().vendor())).await?;
            let status = connection.operator().status().await;
            return Ok(status.map_err(|error| connection.unread(&error))?.virtual_container);
        }
        self.until_healthy(&Server::NODES, "/livez", patience).await?;
        let container = self.ensure_formed().await?;
        self.until_healthy(&Server::BALANCERS, "/readyz", patience).await?;
        Ok(container)
    }

    /// Forms the cluster unless it is formed. Gives its virtual container.
    ///
    /// The nodes must be up.
    pub async fn ensure_formed(&self) -> Result<String, Failure> {
        self.ensure_enrolled().await?;
        let connection = self.operate().await?;
        let first = Endpoint::new("127.0.0.1", self.ports().client(Server::Node(1)));
        let node = connection.operator().at(first);
        match node.init().await {
            Ok(formed) => return Ok(formed.virtual_container),
            Err(CallError::Refused(what) | CallError::NotDone(what))
                if what.reason == Reason::AlreadyFormed => {}
            Err(error) => return Err(connection.failed(&error)),
        }
        let status = connection.operator().status().await;
        status.map(|status| status.virtual_container).map_err(|error| connection.unread(&error))
    }

    /// Has the CA certify the nodes' containers, which they made when they started.
    async fn ensure_enrolled(&self) -> Result<(), Failure> {
        let pki = self.layout().pki();
        let authority = authority::open_authority(&pki)?;
        for server in Server::NODES {
            let config = Config::load(&self.layout().config(server)).map_err(Failure::usage)?;
            if !config.tls.container.exists() {
                let request = server::node::ask(&config).await?;
                authority::certify(&authority, &pki, &request, Existing::Replace, &self.world)?;
            }
        }
        Ok(())
    }

    /// Sees to it that `product` is licensed: leaves what is installed unless
    /// `seats` asks for another number, and issues `otherwise` seats when
    /// nothing is installed.
    pub async fn ensure_license(
        &self,
        product: &str,
        seats: Option<u32>,
        otherwise: u32,
    ) -> Result<Installed, Failure> {
        let connection = self.operate().await?;
        let listed = connection.operator().list_licenses().await;
        let licenses = listed.map_err(|error| connection.unread(&error))?.licenses;
        let installed = licenses.into_iter().find(|license| license.product == product);
        let installed = match (installed, seats) {
            (Some(license), None) => license.into(),
            (Some(license), Some(seats)) if license.seats == u64::from(seats) => license.into(),
            (_, seats) => {
                let dir = VendorDir::new(self.layout().vendor());
                self.issue(&connection, &dir, product, seats.unwrap_or(otherwise)).await?
            }
        };
        Self::until_serving(&connection, installed).await
    }

    /// Licenses many new products (`PRODUCT` or `ACCOUNT/PRODUCT`), and waits until all serve.
    /// With `units`, each has a unit counter.
    ///
    /// They are left out of the issuance log, so call this last, on a cluster that is not kept.
    pub async fn license_products(
        &self,
        products: &[String],
        seats: u32,
        units: Option<u64>,
    ) -> Result<(), Failure> {
        let connection = &self.operate().await?;
        let request = Self::request(connection).await?;
        let dir = VendorDir::new(self.layout().vendor());
        let (vendor, entries) = (dir.open(PASSPHRASE)?, dir.log()?);
        let sign = |(product, number): (&String, u32)| -> Result<_, Failure> {
            let pool = ProductName::parse_pool(product)?;
            let name = pool.bare();
            let code = ProductCode(directory::product_code(&entries, &name).0 + number);
            // An account may have a product that is licensed outside accounts too.
            let license =
                directory::license_id(FIRM, code, 1 + u32::from(pool.account().is_some()));
            let mut terms = self.terms(&request, (license, LicenseSerial(1)), name, seats);
            let mut model = terms.model();
            model.units = units;
            terms.set_model(&model);
            terms.set_account(pool.account().map(str::parse).transpose()?.as_ref());
            Ok(directory::sign(&vendor, &request, terms, Vec::new())?.0.encode())
        };
        let install = |package| async move {
            let installed = connection.operator().install_license(package).await;
            installed.map(drop).map_err(|error| connection.failed(&error))
        };
        let packages = stream::iter(products.iter().zip(0..)).map(sign);
        packages.try_for_each_concurrent(INSTALLS_AT_ONCE, install).await?;

        // Shares are proved in the background, so the wait lasts while that makes progress.
        let (mut fewest, mut progressed) = (usize::MAX, Instant::now());
        loop {
            let status = connection.operator().status().await;
            let mut waiting = status.map_err(|error| connection.unread(&error))?.licenses;
            waiting.retain(|license| !license.serving);
            let Some(first) = waiting.first() else { return Ok(()) };
            if waiting.len() < fewest {
                (fewest, progressed) = (waiting.len(), Instant::now());
            } else if progressed.elapsed() > SERVING_MAX {
                return Err(not_serving(&first.id, &first.reason));
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Does what a dishonest customer would: trusts a root of its own and installs a
    /// license signed under it.
    pub async fn self_issue(&self, product: &str, seats: u32) -> Result<Installed, Failure> {
        let dir = VendorDir::new(self.layout().dir().join("self-issued"));
        if !dir.root_file().exists() {
            let firm = FirmCode(FIRM.0 + 1);
            dir.create(Cost::Minimal, "The customer", firm, PASSPHRASE, Existing::Replace)?;
        }
        let connection = self.operate().await?;
        Self::trust(&connection, &dir).await?;
        let installed = self.issue(&connection, &dir, product, seats).await?;
        Self::until_serving(&connection, installed).await
    }

    async fn trust(connection: &Connection, dir: &VendorDir) -> Result<(), Failure> {
        let bytes_max = license::codec::LENGTH_MAX as u64;
        let root = common::files::read("vendor root", &dir.root_file(), bytes_max)?;
        let added = connection.operator().add_trust(root).await;
        added.map(drop).map_err(|error| connection.failed(&error))
    }

    async fn until_serving(
        connection: &Connection,
        installed: Installed,
    ) -> Result<Installed, Failure> {
        let Installed { license, serial, .. } = &installed;
        match connection.serving(license, *serial, SERVING_MAX).await? {
            None => Ok(installed),
            Some(reason) => Err(not_serving(license, &reason)),
        }
    }

    async fn request(connection: &Connection) -> Result<ClusterRequest, Failure> {
        let request = connection.operator().request_license().await;
        let request = request.map_err(|error| connection.failed(&error))?.request;
        ClusterRequest::decode(&request).map_err(|error| Failure::refused("REQUEST_REFUSED", error))
    }

    async fn issue(
        &self,
        connection: &Connection,
        dir: &VendorDir,
        product: &str,
        seats: u32,
    ) -> Result<Installed, Failure> {
        let request = Self::request(connection).await?;
        let package = self.package(dir, &request, product, seats)?;
        let installed = connection.operator().install_license(package).await;
        let installed = installed.map_err(|error| connection.failed(&error))?;
        let (license, serial) = (installed.license, installed.serial);
        Ok(Installed { license, serial, product: product.to_owned(), seats: u64::from(seats) })
    }

    fn package(
        &self,
        dir: &VendorDir,
        request: &ClusterRequest,
        product: &str,
        seats: u32,
    ) -> Result<Vec<u8>, Failure> {
        let now = self.world.wall_time();
        enrollment::check_request(request, now)
            .map_err(|why| Failure::refused("REQUEST_REFUSED", why))?;
        let vendor = dir.open(PASSPHRASE)?;
        let name = ProductName::parse(product)?;
        let entries = dir.log()?;
        let license = directory::license_id(
            vendor.certificate().firm(),
            directory::product_code(&entries, &name),
            1,
        );
        let serial = directory::next_serial(&entries, license);
        let terms = self.terms(request, (license, serial), name, seats);
        Ok(dir.issue(&vendor, request, terms, Vec::new())?.encode())
    }

    fn terms(
        &self,
        request: &ClusterRequest,
        (license, serial): (LicenseId, LicenseSerial),
        name: ProductName,
        seats: u32,
    ) -> Terms {
        let mut terms = Terms {
            license,
            serial,
            act: request.act(),
            cluster: request.cluster(),
            name,
            seats,
            counting: Counting::PerInstance,
            activation: None,
            expiration: None,
            version_max: None,
            feature: Feature { map: 0, text: String::new() },
            issued: self.world.wall_time(),
            extensions: Vec::new(),
        };
        let mut placement = terms.placement();
        placement.hosting = request.hosting();
        terms.set_placement(&placement);
        terms
    }
}

fn not_serving(license: &str, reason: &str) -> Failure {
    Failure::refused("LICENSE_NOT_SERVING", format!("license {license} does not serve: {reason}"))
}

impl From<v1::License> for Installed {
    fn from(license: v1::License) -> Self {
        let v1::License { id, serial, product, seats, .. } = license;
        Self { license: id, serial, product, seats }
    }
}
