//! `trine lmstat`: the cluster's status for scripts written against FlexNet.

mod layout;
mod servers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::connection::{Connection, block_on};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde_json::json;
use trine_client::{CallError, Operator, Reason};
use wire::v2;

use self::layout::Layout;
use super::Call;

/// Print license use in the layout of FlexNet's lmstat
///
/// For existing monitoring and scheduler scripts. An application identity gets the totals;
/// an operator also gets the nodes, holders, reservations and queue. As in FlexNet, reserved
/// seats count as in use. A link to trine that is named lmstat runs this command.
/// New scripts should use `trine products --json`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine lmstat -a
  trine lmstat -f cad-pro -c 22450@licenses.example.com")]
pub struct Lmstat {
    /// Show every feature
    #[arg(short = 'a')]
    all: bool,
    /// Show the features that are in use
    #[arg(short = 'A')]
    active: bool,
    /// Show this feature
    #[arg(short = 'f', value_name = "FEATURE", num_args = 0..=1, default_missing_value = "")]
    feature: Option<String>,
    /// List the version, count and last valid day of every license, or of this feature's
    #[arg(short = 'i', value_name = "FEATURE", num_args = 0..=1, default_missing_value = "")]
    inventory: Option<String>,
    /// Servers, like --host; a license file with SERVER lines; or a file for --context
    #[arg(short = 'c', value_name = "PORT@HOST|FILE")]
    servers: Option<String>,
    /// Like -a; the vendor daemon's name is ignored
    #[arg(short = 'S', value_name = "VENDOR", num_args = 0..=1, default_missing_value = "")]
    vendor: Option<String>,
    /// Show the servers, as without a flag; the name is ignored
    #[arg(short = 's', value_name = "SERVER", num_args = 0..=1, default_missing_value = "")]
    _server: Option<String>,
    /// How long to wait for an answer
    #[arg(short = 't', value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    timeout: u64,
    /// Show only the totals of each feature
    #[arg(long)]
    no_user_info: bool,
    /// Print the version
    #[arg(short = 'v')]
    release: bool,
}

/// What only operators may see of a product.
#[derive(Default)]
struct Users {
    /// The cluster time of the listing.
    as_of_ms: u64,
    holders: Vec<v2::Holder>,
    reservations: Vec<v2::Reservation>,
    waiters: Vec<v2::QueuedRequest>,
}

impl Lmstat {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let lines = match self.release {
            true => vec![layout::version()],
            false => block_on(self.report(call)).inspect_err(|failure| {
                // Scripts look for this on stdout, and rarely at the exit code.
                let line = match failure.reason() {
                    "UNKNOWN_PRODUCT" => layout::NO_SUCH_FEATURE,
                    _ => layout::UNREACHABLE,
                };
                if !call.console.json() {
                    let _ = call.console.raw(line.as_bytes());
                }
            })?,
        };
        let result = json!({ "lines": lines });
        call.console.result(&result, |page| lines.iter().for_each(|line| page.line(line)))?;
        Ok(Exit::Done)
    }

    async fn report(&self, call: &Call) -> Result<Vec<String>, Failure> {
        let target = servers::target(&call.global, self.servers.as_deref())?;
        let timeout = Duration::from_secs(self.timeout);
        let connection = Connection::configured(target, |it| it.patience(timeout)).await?;
        let unread = |error| connection.unread(&error);
        let (client, operator) = (&connection.client, connection.operator());
        let nodes = match operator.status_without_licenses().await {
            Err(error) if error.failure().reason == Reason::WrongRole => None,
            status => Some(status.map_err(unread)?.nodes),
        };
        let shows_usage =
            self.all || self.active || self.vendor.is_some() || self.feature.is_some();
        let feature = self.feature.as_deref().unwrap_or_default();
        // Without a listing, this only shows that an application reaches the cluster.
        let products = match (shows_usage, self.inventory.as_deref()) {
            (false, None) => {
                client.product_page(Default::default(), &[]).await.map(|it| it.products)
            }
            (true, None) => client.products_named(feature).await,
            (false, Some(feature)) => client.products_named(feature).await,
            (true, Some(_)) => client.products().await,
        };
        let (products, is_operator) = (products.map_err(unread)?, nodes.is_some());
        let mut layout = Layout::new(&connection.target.hosts[0], call.world.wall_time());
        layout.status(&match nodes {
            Some(nodes) => servers::of_nodes(nodes),
            None => servers::probe(&connection.target).await,
        });
        if shows_usage {
            layout.usage_heading();
            let selected = select(&products, feature)?;
            let shows_users = is_operator && !self.no_user_info;
            let mut users = match shows_users {
                true => users(&operator, &feature.to_ascii_lowercase()).await.map_err(unread)?,
                false => BTreeMap::new(),
            };
            let pools = BTreeSet::from_iter(products.iter().flat_map(|it| it.pools.keys()));
            for product in selected {
                // The listing of all products has a lease under its product or its token pool, not both.
                if feature.is_empty()
                    && shows_users
                    && (!product.pools.is_empty() || pools.contains(&product.name))
                    && (product.used > 0 || product.queue > 0)
                {
                    users.extend(self::users(&operator, &product.name).await.map_err(unread)?);
                }
                let is_active = product.used + product.reserved > 0 || product.queue > 0;
                if is_active || !self.active {
                    let users = users.remove(&product.name).filter(|_| is_active);
                    layout.usage(product, shows_users.then_some(&users.unwrap_or_default()));
                }
            }
        }
        if let Some(feature) = &self.inventory {
            layout.inventory(&select(&products, feature)?);
        }
        Ok(layout.lines)
    }
}

/// The named product, or all if `feature` is empty.
fn select<'a>(products: &'a [v2::Product], feature: &str) -> Result<Vec<&'a v2::Product>, Failure> {
    match products.iter().find(|product| product.name.eq_ignore_ascii_case(feature)) {
        Some(product) => Ok(vec![product]),
        None if feature.is_empty() => Ok(products.iter().collect()),
        None => {
            Err(Failure::refused("UNKNOWN_PRODUCT", format!("no such feature exists: {feature:?}"))
                .next("list the features with `trine lmstat -a`"))
        }
    }
}

fn page(product: &str, cursor: u64) -> v2::ListSeatsRequest {
    v2::ListSeatsRequest { product: product.to_owned(), limit: 1_000, cursor, ..Default::default() }
}

/// The cluster time, and the leases whose counts add up to the seats in use: of those that share
/// seats, only the first of the largest.
pub(super) async fn counted_holders(
    operator: &Operator,
    product: &str,
) -> Result<(u64, Vec<v2::Holder>), CallError> {
    let (mut as_of_ms, mut holders, mut stations) = (0, Vec::<v2::Holder>::new(), BTreeMap::new());
    let count = |holder: &v2::Holder| holder.checkout.as_ref().map(|it| it.count);
    let mut next = Some(0);
    while let Some(cursor) = next {
        let reply = operator.list_holders(&page(product, cursor)).await?;
        (as_of_ms, next) = (reply.as_of.unwrap_or_default().stamp_ms, reply.next);
        for holder in reply.holders {
            let shared = holder.seat.as_ref().filter(|_| !holder.station.is_empty());
            let row = shared.map(|it| {
                *stations
                    .entry((it.license.clone(), holder.station.clone()))
                    .or_insert(holders.len())
            });
            match row.and_then(|row| holders.get_mut(row)) {
                Some(listed) if count(listed) < count(&holder) => *listed = holder,
                Some(_) => {}
                None => holders.push(holder),
            }
        }
    }
    Ok((as_of_ms, holders))
}

/// The users of `product`, or of all products if it is empty, by product.
async fn users(operator: &Operator, product: &str) -> Result<BTreeMap<String, Users>, CallError> {
    let mut all = BTreeMap::<String, Users>::new();
    for reservation in operator.list_reservations(product).await? {
        all.entry(reservation.product.clone()).or_default().reservations.push(reservation);
    }
    let (as_of_ms, holders) = counted_holders(operator, product).await?;
    for holder in holders {
        let product = holder.seat.as_ref().map(|seat| seat.product.clone());
        let users = all.entry(product.unwrap_or_default()).or_default();
        users.as_of_ms = as_of_ms;
        users.holders.push(holder);
    }
    let mut next = Some(0);
    while let Some(cursor) = next {
        let reply = operator.list_waiters(&page(product, cursor)).await?;
        for queued in reply.waiters {
            let product = queued.waiter.as_ref().map(|waiter| waiter.product.clone());
            all.entry(product.unwrap_or_default()).or_default().waiters.push(queued);
        }
        next = reply.next;
    }
    Ok(all)
}
