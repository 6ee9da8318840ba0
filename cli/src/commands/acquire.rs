//! `trine acquire`: seats by hand.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use admin::connection::{self, Connection};
use admin::terminal::{Console, Page, Tone};
use admin::terms::{license_end, license_until};
use clap::Args;
use common::dates::{parse_date, parse_short_duration, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use serde::Serialize;
use trine_client::proof::ReleaseSecret;
use trine_client::{AcquireError, Client, Details, Item, LeaseId, Place, Reason, Seat};

use super::Call;
use super::checkout::{Product, Requester, parse_count, parse_map};
use super::proof::{Pinned, Proved};
use super::run::waiting::Waiting;

/// Acquire a seat
///
/// Prints the lease id and token needed to renew and release the seat. The lease
/// expires after its TTL unless renewed; `trine run` renews automatically. With --wait,
/// the request joins a fair queue when all seats are taken. Its position is shown on
/// stderr and survives a failover. Ctrl-C cancels the request.
///
/// Several products are granted all or none, each with its own lease. With --or, the
/// first product that is free is granted.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine acquire cad-pro
  trine acquire cad-pro --ttl 10m --holder \"night build\"
  trine acquire cad-pro --wait 30s
  trine acquire solver --count 8 --user alice
  trine acquire cad-pro@3.1 solver:8
  trine acquire cad-pro --or cad-basic --project bridge
  trine acquire cad-pro --vendor-root vendor.root --save-proof seat.proof
  trine --json acquire cad-pro | jq -r '.lease, .token'

To retry a request whose response was lost, repeat all arguments, including --id
and --not-after; this returns the same grant. A request with --wait cannot be
retried: cancel it with `trine release` without a token.")]
pub struct Acquire {
    #[command(flatten)]
    wish: Wish,
    #[command(flatten)]
    name: Name,
    /// Write the proof to this file, replacing it, for `trine proof verify`
    #[arg(long, value_name = "FILE", requires = "vendor_root")]
    save_proof: Option<PathBuf>,
    /// Secret that releases the proved seat: 32 hexadecimal digits; required with --id
    /// [default: random]
    #[arg(long, value_name = "HEX", requires = "vendor_root")]
    release_secret: Option<ReleaseSecret>,
}

/// What makes a request the same when it is sent again.
#[derive(Debug, Default, Args)]
pub(super) struct Name {
    /// Lease id to use: 32 hexadecimal digits, random and never reused
    #[arg(long, value_name = "HEX")]
    id: Option<LeaseId>,
    /// Cluster time in milliseconds after which the request must have no effect
    #[arg(long, value_name = "MS", requires = "id")]
    not_after: Option<u64>,
}

/// How a seat is wanted; `trine run` takes the same flags.
#[derive(Debug, Clone, Args)]
pub(super) struct Wish {
    /// Up to 64 products, each as NAME[@VERSION][:COUNT]
    #[arg(required = true, value_name = "PRODUCT")]
    pub(super) products: Vec<Product>,
    /// Take this product if none before it is free; up to 7 times
    #[arg(long = "or", value_name = "PRODUCT")]
    pub(super) alternatives: Vec<Product>,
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
    pub(super) ttl: Option<Duration>,
    /// Wait this long for a free seat or for the cluster to come back: up to a day
    #[arg(long, value_name = "TIME", value_parser = parse_short_duration)]
    pub(super) wait: Option<Duration>,
    /// Holder name shown to operators [default: user@host]
    #[arg(long, value_name = "NAME")]
    pub(super) holder: Option<String>,
    /// The version that will run, for products without @VERSION; only MAJOR.MINOR counts
    #[arg(long, value_name = "VERSION")]
    version: Option<String>,
    /// Feature bits that each product's license must have, decimal or 0x…
    #[arg(long, value_name = "MASK", default_value_t = 0, value_parser = parse_map)]
    pub(super) features: u32,
    #[command(flatten)]
    pub(super) pinned: Pinned,
    /// Further feature bits that a running job needs, by product.
    #[arg(skip)]
    pub(super) in_use: BTreeMap<String, u32>,
    /// Which failures the wait outlasts, instead of only outages.
    #[arg(skip)]
    pub(super) may_pass: Option<fn(&Failure) -> bool>,
    /// Present if the request is for a paused job.
    #[arg(skip)]
    pub(super) waiting: Option<Arc<Waiting>>,
}

impl Wish {
    pub(super) fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(Duration::from_secs(60))
    }

    /// The count, version and feature bits that a product needs.
    pub(super) fn needs(&self, product: &Product) -> (u32, String, u32) {
        let in_use = self.in_use.get(&product.name.to_ascii_lowercase()).unwrap_or(&0);
        let version = product.version.clone().or(self.version.clone());
        (product.count.unwrap_or(self.count), version.unwrap_or_default(), self.features | in_use)
    }

    /// The request for one of the products or alternatives.
    pub(super) fn request_for(&self, client: &Client, product: &Product) -> trine_client::Acquire {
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
    pub(super) fn settled_on(&self, product: &str) -> Self {
        let granted = self.alternatives.iter().find(|it| it.name.eq_ignore_ascii_case(product));
        let products = granted.map_or_else(|| self.products.clone(), |it| vec![it.clone()]);
        Self { products, alternatives: Vec::new(), ..self.clone() }
    }
}

/// `trine acquire --json`
#[derive(Debug, Serialize)]
struct Acquired {
    /// The lease: 32 hexadecimal digits. Keep it to yourself.
    lease: String,
    /// The fencing token; names the seat to operators.
    token: u64,
    /// The product.
    product: String,
    /// The license it was charged to: FIRM:PRODUCT:TMR
    license: String,
    /// How long it lived from the grant on, in milliseconds.
    ttl_ms: u64,
    /// Until when, in cluster time (milliseconds).
    deadline_ms: u64,
    /// Where in history it was granted: EPOCH.INDEX.POSITION
    log_id: String,
    /// What the license switches on: 32 bits.
    feature_map: u32,
    /// What else it tells the application.
    feature_text: String,
    /// Seats held by the lease.
    count: u32,
    /// The product's name as the vendor spells it.
    display_name: String,
    /// When the license or its usage period ends (RFC 3339), or null.
    license_end: Option<String>,
    /// Its last valid day in UTC, or null.
    valid_through: Option<String>,
    licensee: String,
    fields: BTreeMap<String, String>,
    trial: bool,
    overdraft: bool,
    emergency: bool,
    outage_tolerance_ms: u128,
    /// The leases of the further products.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    also: Vec<Acquired>,
    /// With --vendor-root: what the proof states.
    #[serde(skip_serializing_if = "Option::is_none")]
    proof: Option<Proved>,
    /// With --vendor-root: needed to release the seat.
    #[serde(skip_serializing_if = "Option::is_none")]
    release_secret: Option<String>,
}

impl Acquire {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.save_proof.is_some() && self.wish.products.len() > 1 {
            return Err(Failure::usage("--save-proof takes a request for one product"));
        }
        connection::runtime()?.block_on(async {
            let connection = self.wish.pinned.connect(call, self.release_secret).await?;
            let secret = connection.client.release_secret();
            if self.name.id.is_some() && secret != self.release_secret {
                return Err(Failure::usage("--id with --vendor-root needs --release-secret")
                    .next("a retry must repeat the secret; make one with `openssl rand -hex 16`"));
            }
            let holder = self.wish.holder.clone().unwrap_or_else(default_holder);
            let mut seats = take(
                &connection,
                call.console,
                &self.wish,
                &holder,
                &self.name,
                connection::interrupted(),
            )
            .await?;
            if let Some((path, proof)) = self.save_proof.as_ref().zip(seats[0].proof())
                && let Err(failure) =
                    files::write("proof", path, proof.as_bytes(), Access::Shared, Existing::Replace)
            {
                // If this fails too, the seat ends with its TTL.
                let _ = seats.remove(0).release().await;
                return Err(failure);
            }
            let mut acquired = Acquired::of(&seats[0], secret);
            acquired.also = seats[1..].iter().map(|seat| Acquired::of(seat, secret)).collect();
            for seat in seats {
                notices(&seat.details()).for_each(|notice| call.console.progress(notice));
                // It outlives this process: that is what `acquire` is for.
                seat.detach();
            }
            call.console.result(&acquired, |page| acquired.show(page))?;
            Ok(Exit::Done)
        })
    }
}

impl Acquired {
    fn of(seat: &Seat, secret: Option<ReleaseSecret>) -> Self {
        let (grant, details) = (seat.grant(), seat.details());
        Self {
            lease: grant.lease.to_string(),
            token: grant.token,
            product: grant.product.clone(),
            license: grant.license.clone(),
            ttl_ms: grant.deadline_ms.saturating_sub(grant.at.stamp_ms),
            deadline_ms: grant.deadline_ms,
            log_id: grant.at.to_string(),
            feature_map: grant.feature_map,
            feature_text: grant.feature_text.clone(),
            count: details.count,
            license_end: license_end(&details),
            valid_through: details.valid_through(),
            licensee: details.licensee,
            fields: details.fields,
            display_name: details.display_name,
            trial: details.trial,
            overdraft: details.overdraft,
            emergency: details.emergency,
            outage_tolerance_ms: details.outage_tolerance.as_millis(),
            also: Vec::new(),
            proof: seat.proof().as_deref().map(Proved::of),
            release_secret: secret.map(|secret| secret.to_string()),
        }
    }

    fn show(&self, page: &mut Page) {
        let Self { lease, token, product, .. } = self;
        let title = page.tone(Tone::Good, &format!("Seat {token} of {product}"));
        page.line(title);
        let mut facts = vec![
            ("lease", lease.clone()),
            ("token", token.to_string()),
            ("lives", format!("{} unless renewed", show_millis(self.ttl_ms))),
            ("license", self.license.clone()),
        ];
        facts.extend((self.count > 1).then(|| ("count", self.count.to_string())));
        page.facts(&facts);
        if let Some(proof) = &self.proof {
            page.line(format_args!("Verified: licensed by {}, signed by two nodes", proof.vendor));
        }
        let secret =
            self.release_secret.as_ref().map(|secret| format!(" --release-secret {secret}"));
        page.line(format_args!("trine renew {lease} --token {token}"));
        page.line(format_args!(
            "trine release {lease} --token {token}{}",
            secret.unwrap_or_default()
        ));
        for other in &self.also {
            page.line("");
            other.show(page);
        }
    }
}

/// What a user should know about an unusual grant.
pub(super) fn notices(details: &Details) -> impl Iterator<Item = String> {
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
pub(super) async fn take(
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
    if let Some(waiting) = wish.waiting.clone() {
        request = request.paused(move |is_frozen| waiting.queued(is_frozen));
    }
    if let Some(id) = name.id {
        request = request.id(id);
    }
    if let Some(not_after) = name.not_after {
        request = request.not_after_ms(not_after);
    }
    let connection =
        Connection { target: connection.target.clone(), client: connection.client.clone() };
    let (has_id, may_pass, last_reason) =
        (name.id.is_some(), wish.may_pass, Mutex::new(String::new()));
    let waiting = wish.waiting.clone();
    let retry = move |error: &AcquireError| {
        let failure = connection.not_acquired(error);
        if let Some(waiting) = &waiting {
            waiting.failed(failure.clone());
            waiting.note_freeze(false);
        }
        // An id that may have reached the ledger cannot be used with another deadline.
        let goes_on = (!has_id || matches!(error, AcquireError::NotDone(_)))
            && may_pass.unwrap_or(is_outage)(&failure);
        let is_new = |mut last: MutexGuard<'_, _>| {
            std::mem::replace(&mut *last, failure.reason().to_owned()) != *last
        };
        if goes_on && last_reason.lock().is_ok_and(is_new) {
            let note = format_args!("trine: {}; retrying", failure.message());
            if may_pass.is_some() { console.note(note) } else { console.progress(note) }
        }
        goes_on
    };
    request.retry(retry).and_all(more.iter().map(item)).send().await
}

/// Whether the cluster is down, or is starting and does not serve yet.
pub(super) fn is_outage(failure: &Failure) -> bool {
    let starting = [Reason::SharesMissing, Reason::NotFormed, Reason::Restoring, Reason::Restored];
    failure.exit() == Exit::Unreachable
        || starting.iter().any(|reason| reason.as_str() == failure.reason())
}

/// How long a command waits at its end for releases and withdrawals in the background.
pub(super) const SETTLE_MAX: Duration = Duration::from_secs(5);

fn show_place(console: Console, place: Place) {
    if console.json() {
        let (position, length) = (place.position, place.length);
        console.note(serde_json::json!({ "waiting": { "position": position, "length": length } }));
    } else {
        console.note(format_args!("Waiting: place {} of {}", place.position, place.length));
    }
}

/// `user@host`, as far as they are known.
pub(super) fn default_holder() -> String {
    let user = admin::context::environment(trine_os::user::NAME_VARIABLE)
        .map(|user| user.to_string_lossy().into_owned());
    let host = trine_os::host_name();
    format!("{}@{}", user.as_deref().unwrap_or("someone"), host.as_deref().unwrap_or("somewhere"))
}
