//! A request for seats: its options, and sending it. `trine acquire` and `trine why` use it too.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use admin::connection::Connection;
use admin::terminal::Console;
use admin::terms::license_until;
use admin::world::World;
use clap::Args;
use common::dates::{parse_date, parse_short_duration};
use common::exit::Exit;
use common::failure::Failure;
use license::product::WallTime;
use trine_client::{
    AcquireError, Client, Details, Item, LeaseId, Place, Reason, Seat, Served, Verdict,
};

use crate::checkout::{Product, Requester, parse_count, parse_map};
use crate::connect::Pinned;
use crate::waiting::Waiting;

/// What makes a request the same when it is sent again.
#[derive(Debug, Default, Args)]
pub struct Name {
    /// Lease id to use: 32 hexadecimal digits, random and never reused
    #[arg(long, value_name = "HEX")]
    pub id: Option<LeaseId>,
    /// Cluster time in milliseconds after which the request must have no effect
    #[arg(long, value_name = "MS", requires = "id")]
    not_after: Option<u64>,
}

/// How a seat is wanted; `trine run` takes the same flags.
#[derive(Debug, Clone, Args)]
pub struct Wish {
    /// Up to 64 products, each as NAME[@VERSION][:COUNT]
    #[arg(required = true, value_name = "PRODUCT")]
    pub products: Vec<Product>,
    /// Take this product if none before it is free; up to 7 times
    #[arg(long = "or", value_name = "PRODUCT")]
    pub alternatives: Vec<Product>,
    /// What the use is charged to in reports [default: TRINE_PROJECT]
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
    /// Seats of each product that has no :COUNT
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_count)]
    count: u32,
    #[command(flatten)]
    requester: Requester,
    /// When the program was released, for licenses with a maintenance period
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    release_date: Option<WallTime>,
    /// How long the lease lasts without renewal: 1s to 24h, unless the site caps it
    /// [default: 60s]
    #[arg(long, value_parser = parse_short_duration)]
    pub(crate) ttl: Option<Duration>,
    /// Wait this long for a free seat or for the cluster to come back: up to a day
    #[arg(long, value_name = "TIME", value_parser = parse_short_duration)]
    pub(crate) wait: Option<Duration>,
    /// Holder name shown to operators [default: user@host]
    #[arg(long, value_name = "NAME")]
    pub holder: Option<String>,
    /// The version that will run, for products without @VERSION; only MAJOR.MINOR counts
    #[arg(long, value_name = "VERSION")]
    version: Option<String>,
    /// Feature bits that each product's license must have, decimal or 0x…
    #[arg(long, value_name = "MASK", default_value_t = 0, value_parser = parse_map)]
    pub(crate) features: u32,
    /// The vendor roots that the seats must be proved under.
    #[command(flatten)]
    pub pinned: Pinned,
    /// For a running job: the grants whose features it has read, and needs again.
    #[arg(skip)]
    pub(crate) read: Option<Vec<trine_client::Grant>>,
    /// The gravest failure that the wait outlasts, instead of only outages.
    #[arg(skip)]
    pub(crate) outlasts: Option<Verdict>,
    /// The licenses that a paused job has used, and the clock by which a trial ends.
    #[arg(skip)]
    pub(crate) served: Option<(Vec<Served>, World)>,
    /// Present if the request is for a paused job.
    #[arg(skip)]
    pub(crate) waiting: Option<Arc<Waiting>>,
    /// The lowest fencing token of that job's last leases.
    #[arg(skip)]
    pub(crate) former_token: u64,
}

impl Wish {
    pub(crate) fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(Duration::from_secs(60))
    }

    /// The count, version and feature bits that a product needs.
    pub fn needs(&self, product: &Product) -> (u32, String, u32) {
        let read =
            self.read.iter().flatten().find(|it| it.product.eq_ignore_ascii_case(&product.name));
        let in_use = read.map_or(0, |it| it.feature_map);
        let version = product.version.clone().or(self.version.clone());
        (product.count.unwrap_or(self.count), version.unwrap_or_default(), self.features | in_use)
    }

    /// The request for one of the products or alternatives.
    pub fn request_for(&self, client: &Client, product: &Product) -> trine_client::Acquire {
        let (count, version, features) = self.needs(product);
        let mut request = client.acquire(&product.name).ttl(self.ttl());
        request = request.count(count).version(version).features(features);
        if let Some(project) = &self.project {
            request = request.project(project);
        }
        if let Some(user) = &self.requester.user {
            request = request.user(user);
        }
        if let Some(machine) = &self.requester.machine {
            request = request.machine(machine);
        }
        if let Some(WallTime(millis)) = self.release_date {
            request = request
                .release_date(UNIX_EPOCH + Duration::from_millis(millis.try_into().unwrap_or(0)));
        }
        request
    }

    /// The same without alternatives, once `product` was granted.
    pub(crate) fn settled_on(&self, product: &str) -> Self {
        let granted = self.alternatives.iter().find(|it| it.name.eq_ignore_ascii_case(product));
        let products = granted.map_or_else(|| self.products.clone(), |it| vec![it.clone()]);
        Self { products, alternatives: Vec::new(), ..self.clone() }
    }
}

/// What a user should know about an unusual grant.
pub fn notices(details: &Details) -> impl Iterator<Item = String> {
    let until = license_until(details).map(|end| format!(" until {end}")).unwrap_or_default();
    let notices = [
        details.trial.then(|| format!("is licensed as a trial{until}")),
        details.overdraft.then(|| "was granted as overdraft, beyond the licensed seats".into()),
        details.emergency.then(|| "is in emergency mode".into()),
    ];
    notices.into_iter().flatten().map(|notice| format!("trine: {} {notice}", details.display_name))
}

/// Acquires a seat of each product, showing the queue position. Withdraws the request when `cancel`
/// returns a signal number.
pub async fn take(
    connection: &Connection,
    console: Console,
    wish: &Wish,
    holder: &str,
    name: &Name,
    cancel: impl Future<Output = Result<i32, Failure>>,
) -> Result<Vec<Seat>, Failure> {
    let given_up = tokio::select! {
        taken = request(connection, console, wish, holder, name) => {
            return match taken {
                Ok(seats) => Ok(seats),
                Err(error) => {
                    // It may be being withdrawn; give that a chance.
                    connection.client.settle(SETTLE_MAX).await;
                    Err(connection.not_acquired(&error))
                }
            };
        }
        signal = cancel => signal?,
    };
    let withdrawn = match name.id {
        // The library leaves a request alone that it did not name.
        Some(id) => {
            let cancelling = connection.client.cancel(id);
            matches!(tokio::time::timeout(SETTLE_MAX, cancelling).await, Ok(Ok(())))
        }
        None => connection.client.settle(SETTLE_MAX).await,
    };
    Err(Failure::signalled(
        given_up,
        if withdrawn {
            "canceled: the request is withdrawn and no seat is held"
        } else {
            "canceled, but the cluster did not confirm it; a seat may be held until its TTL expires"
        },
    ))
}

/// Sends the request. Until `--wait` has passed, it goes on after the failures that `wish` allows.
async fn request(
    connection: &Connection,
    console: Console,
    wish: &Wish,
    holder: &str,
    name: &Name,
) -> Result<Vec<Seat>, AcquireError> {
    let item = |it: &Product| {
        let (count, version, features) = wish.needs(it);
        Item::new(&it.name).count(count).version(version).features(features)
    };
    let (first, more) = (&wish.products[0], &wish.products[1..]);
    let mut request = wish.request_for(&connection.client, first).holder(holder);
    request = request
        .wait(wish.wait.unwrap_or_default())
        .on_place(move |place| show_place(console, place));
    request = wish.alternatives.iter().map(item).fold(request, trine_client::Acquire::or);
    if wish.read.is_some() {
        request = request.replacing();
    }
    if let Some(waiting) = wish.waiting.clone() {
        request = request.paused(wish.former_token, move |is_frozen| waiting.queued(is_frozen));
    }
    if let Some(id) = name.id {
        request = request.id(id);
    }
    if let Some(not_after) = name.not_after {
        request = request.not_after_ms(not_after);
    }
    let connection =
        Connection { target: connection.target.clone(), client: connection.client.clone() };
    let (has_id, outlasts, last_reason) =
        (name.id.is_some(), wish.outlasts, Mutex::new(String::new()));
    let (waiting, served) = (wish.waiting.clone(), wish.served.clone());
    let retry = move |error: &AcquireError| {
        let failure = connection.not_acquired(error);
        let verdict = served.as_ref().zip(error.failure()).and_then(|((served, world), why)| {
            served.iter().map(|it| it.after_request(why, (world.wall)())).max()
        });
        let verdict = verdict.unwrap_or(Verdict::Pause);
        if let Some(waiting) = &waiting {
            waiting.failed(failure.clone(), verdict);
            waiting.note_freeze(false);
        }
        let goes_on = outlasts.map_or(error.may_be_outlasted(has_id), |most| verdict <= most);
        let is_new = |mut last: MutexGuard<'_, _>| {
            std::mem::replace(&mut *last, failure.reason().to_owned()) != *last
        };
        if goes_on && last_reason.lock().is_ok_and(is_new) {
            let note = format_args!("trine: {}; retrying", failure.message());
            if outlasts.is_some() { console.note(note) } else { console.progress(note) }
        }
        goes_on
    };
    request.retry(retry).and_all(more.iter().map(item)).send().await
}

/// Whether the cluster is down, or is starting and does not serve yet.
pub(crate) fn is_outage(failure: &Failure) -> bool {
    let starting = [Reason::SharesMissing, Reason::NotFormed, Reason::Restoring, Reason::Restored];
    failure.exit() == Exit::Unreachable
        || starting.iter().any(|reason| reason.as_str() == failure.reason())
}

/// How long a command waits at its end for releases and withdrawals in the background.
pub(crate) const SETTLE_MAX: Duration = Duration::from_secs(5);

fn show_place(console: Console, place: Place) {
    if console.json() {
        let (position, length) = (place.position, place.length);
        console.note(serde_json::json!({ "waiting": { "position": position, "length": length } }));
    } else {
        console.note(format_args!("Waiting: place {} of {}", place.position, place.length));
    }
}

/// `user@host`, as far as they are known.
pub fn default_holder() -> String {
    let user = admin::context::environment(trine_os::user::NAME_VARIABLE)
        .map(|user| user.to_string_lossy().into_owned());
    let host = trine_os::host_name();
    format!("{}@{}", user.as_deref().unwrap_or("someone"), host.as_deref().unwrap_or("somewhere"))
}
