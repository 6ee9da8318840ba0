//! `trine cluster plan`

use std::path::{Path, PathBuf};

use admin::sync::SyncArgs;
use admin::terminal::Page;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use plan::{Followed, Inputs, PlanDir, Planned, PlannedHost, Request, ServerChange};

use super::Call;

/// Plan a cluster and write one bundle for each of its servers
///
/// Also writes a CA, an operator's context, an application's credentials file and Prometheus's
/// scrape targets. A host is ADDRESS, NAME or NAME=ADDRESS. A new plan needs --nodes and
/// --vendor-root. Without --balancers and --virtual-ip, clients list the three nodes. Running it
/// again keeps the values of omitted flags and all keys that are not revoked, and takes the
/// current nodes from the running cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster plan --nodes n1,n2,n3 --vendor-root vendor.root
  trine cluster plan --nodes n1,n2,n3 --balancers b1,b2 --virtual-ip 10.0.0.100 --vendor-root vendor.root
  trine cluster plan --dir /secure/cluster")]
pub(super) struct Plan {
    /// The three nodes, comma-separated
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    nodes: Option<Vec<String>>,
    /// The two balancers, comma-separated; they may be on two of the nodes
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    balancers: Option<Vec<String>>,
    /// An unused address in the balancers' subnet, to which clients connect
    #[arg(long, value_name = "HOST[/PREFIX]")]
    virtual_ip: Option<String>,
    /// The vendor.root file from your license vendor
    #[arg(long, value_name = "FILE")]
    vendor_root: Option<PathBuf>,
    /// The plan's directory, which holds secrets
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Certificates of your own CA; writes signing requests instead of creating a CA
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// How long certificates last; shorter ones need `trine pki autorenew` [default: as long as the CA]
    #[arg(long, value_parser = admin::authority::days_parser())]
    days: Option<u32>,
    /// Another name that HTTPS clients use for the cluster; may be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    san: Option<Vec<String>>,
    /// The operator's name [default: admin]
    #[arg(long, value_name = "NAME")]
    operator: Option<String>,
    /// The first application's name [default: app]
    #[arg(long, value_name = "NAME")]
    application: Option<String>,
    /// The client port; the next three are used too, or four with shared hosts [default: 22450]
    #[arg(long)]
    port: Option<u16>,
    /// VRRP router id, unique in the subnet [default: the virtual IP's last byte]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u8).range(1..))]
    router_id: Option<u8>,
    /// Continue the single server on this machine, with its CA and vendors; see `trine cluster grow`
    #[arg(long, value_name = "DIR", conflicts_with_all = ["ca", "vendor_root"])]
    from_server: Option<Option<PathBuf>>,
    /// Stop trusting that server's address, once it has grown and is retired
    #[arg(long, conflicts_with = "from_server")]
    without_server: bool,
    /// Do not ask the cluster for its nodes and its CA
    #[arg(long)]
    offline: bool,
    #[command(flatten)]
    sync: SyncArgs,
}

impl Plan {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let server = match &self.from_server {
            Some(dir) => ServerChange::From(super::grow::origin(dir.as_deref()).await?.into()),
            None if self.without_server => ServerChange::Retired,
            None => ServerChange::None,
        };
        let inputs = Inputs {
            nodes: self.nodes,
            balancers: self.balancers,
            virtual_ip: self.virtual_ip,
            vendor_root: self.vendor_root,
            names: self.san,
            port: self.port,
            router_id: self.router_id,
            operator: self.operator,
            application: self.application,
            days: self.days,
            ca: self.ca,
            server,
            sync: self.sync,
        };
        let (plan, now) = (PlanDir(&self.dir), call.world.wall_time());
        let followed =
            if self.offline { Followed::default() } else { plan.follow_if_up(now).await? };
        let mut planned = plan.plan(inputs, now)?;
        if let Some(warning) = &followed.warning {
            call.console.progress(format_args!("warning: {warning}"));
        }
        planned.warning = followed.warning;
        tell_replaced(call, &planned);
        call.console.result(&planned, |page| {
            let (Some(context), Some(credentials)) = (&planned.context, &planned.credentials)
            else {
                return show_requests(page, &planned.requests);
            };
            let dir = quoted(&self.dir);
            let key = self.dir.join("backup.key");
            if key.exists() {
                page.line(format_args!(
                    "{} and any backup restore the cluster on any hosts. Move the key to a safe \
                     place, and set up backups (docs/operate/backup.md).",
                    quoted(&key)
                ));
            }
            if let Some(targets) = &planned.scrape_targets {
                page.line(format_args!("Prometheus's scrape targets are in {}.", quoted(targets)));
            }
            page.line(format_args!("The plan is in {dir}. Keep it secret and back it up. Next:"));
            for one in &planned.bundles {
                page.line(format_args!("  {}", install_line(one)));
            }
            if let Some((old, new)) = plan.replacing() {
                return page.line(format_args!("  trine cluster replace {old} {new} --dir {dir}"));
            }
            if plan.is_rotating() {
                return page.line(format_args!("  trine cluster rotate-ca --dir {dir}"));
            }
            if self.without_server {
                return;
            }
            if plan.growth().is_ok() {
                return page.line(format_args!("  trine cluster grow --dir {dir}"));
            }
            if followed.is_up {
                return page.line("The cluster is running, so install them one at a time, a node's after `trine cluster may-stop NODE`.");
            }
            page.line(format_args!("  trine cluster form --dir {dir}"));
            page.line(format_args!("  trine --context {} license request", quoted(context)));
            page.line(format_args!("Applications set TRINE_CREDENTIALS={}", quoted(credentials)));
        })?;
        Ok(Exit::Done)
    }
}

/// The command that installs a bundle.
pub(super) fn install_line(one: &PlannedHost) -> String {
    format!("ssh {} sudo trine cluster install - < {}", one.host, quoted(&one.bundle))
}

pub(super) fn tell_replaced(call: &Call, planned: &Planned) {
    for name in &planned.replaced_revoked {
        call.console
            .progress(format_args!("{name} was revoked, so it gets a new key and certificate."));
    }
}

pub(super) fn show_requests(page: &mut Page, requests: &[Request]) {
    page.line("Have your CA sign these requests, then run this command again.");
    let row = |one: &Request| vec![quoted(&one.request), quoted(&one.certificate)];
    page.table(&["request", "save the certificate as"], requests.iter().map(row));
    page.line("The .ext file beside each request lists the extensions it needs.");
}

/// A path as a shell word.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    shlex::try_quote(&text).map_or_else(|_| text.to_string(), String::from)
}
