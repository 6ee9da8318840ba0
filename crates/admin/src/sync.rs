//! Installs a portal's updates, and sends it receipts and reports.

mod item_change;
mod refills;
mod removal;
mod reports;
mod schedule;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::exit::Exit;
use common::failure::Failure;
use common::sync::ReportKind;
use license::product::{LicenseId, ProductName, WallTime};
use license::terms::Terms;
use serde::Serialize;
use trine_activation::{Contact, File, Offer, Portal, printable};
use wire::v2::Validity;

pub use self::removal::report_before_removal;
pub use self::schedule::Schedule;
pub use self::settings::{ReportArgs, SyncArgs, notice, settings_of};
use crate::activation::{self, Root};
use crate::call::Call;
use crate::connection::Connection;
use crate::installed::Installed;
use crate::progress::Progress;
use crate::receipts::Signer;
use crate::validity;

/// The longest pause after a round in which the portal or the cluster did not answer.
pub const RETRY_AFTER: Duration = Duration::from_mins(5);
/// After this many licenses in a row got no answer, the others are not tried.
const OUTAGES_MAX: usize = 10;
/// The most receipts in one round for licenses that the portal does not know.
const UNKNOWN_RECEIPTS_MAX: usize = 64;
/// A portal's license ids end in at least this number.
pub const PORTAL_TMR_MIN: u32 = 1_000_000_000;

/// `trine license sync --json`
#[derive(Debug, Default, Serialize)]
pub struct Outcome {
    /// The installed licenses that the portal manages.
    pub licenses: Vec<Synced>,
    /// The vendor's other licenses.
    pub unknown: Vec<Unknown>,
    /// That of the first license that has one.
    #[serde(skip)]
    pub failure: Option<Failure>,
}

/// One license in `trine license sync --json`.
#[derive(Debug, Default, Serialize)]
pub struct Synced {
    /// FIRM:PRODUCT:TMR
    pub license: String,
    /// The product's name.
    pub product: String,
    /// The revision in force.
    pub serial: u64,
    /// current, updated, pending, revoked or failed.
    pub status: &'static str,
    /// How many reports were sent.
    pub reports: u32,
    /// Why it has failed.
    pub error: Option<String>,
}

/// A license under the portal's root for which it has no ticket.
#[derive(Debug, Serialize)]
pub struct Unknown {
    /// FIRM:PRODUCT:TMR
    pub license: String,
    /// The product's name.
    pub product: String,
}

/// One installed license that the portal manages.
struct Task<'a> {
    own: &'a Validity,
    offer: &'a Offer,
    /// The terms of the offered revision, once it is verified.
    offered: Option<Terms>,
    /// Whether the portal lacks the newest installed revision.
    is_behind: bool,
    /// Whether the offered revision was installed in this round.
    is_new: bool,
    synced: Synced,
    failure: Option<Failure>,
}

/// One contact with the portal.
struct Round<'a> {
    call: &'a Call,
    portal: &'a Portal,
    allowed: Vec<ReportKind>,
    /// Whether to report up to this moment.
    until_now: bool,
    connection: &'a Connection,
    signer: Signer<'a>,
    root: Root,
    cluster: String,
    /// The cluster date.
    now: WallTime,
    /// The products whose usage was reported in this round.
    reported: BTreeSet<String>,
    /// The times at which usage reports must end.
    boundaries: BTreeSet<WallTime>,
    /// The licenses that are revoked only because their tickets have another item.
    replaced: &'a [String],
    /// Why a license of such an item could not be installed.
    not_added: Option<Failure>,
    /// Whether a receipt has told the portal something that may change its offers.
    has_informed: bool,
}

/// Syncs with each portal that the cluster has recorded. `None` if there is none.
pub async fn sync_all(
    call: &Call,
    connection: &Connection,
    allowed: &ReportArgs,
) -> Result<Option<Outcome>, Failure> {
    let firms = connection.operator().list_firms().await;
    let firms = firms.map_err(|error| connection.unread(&error))?.firms;
    let recorded = firms.into_iter().filter_map(|it| it.portal).map(|it| (it.url, it.ca));
    let mut all = None::<Outcome>;
    for (url, ca) in BTreeSet::from_iter(recorded) {
        let synced = async { sync(call, connection, &open_portal(&url, &ca)?, allowed).await };
        let failed = |failure| Outcome { failure: Some(failure), ..Outcome::default() };
        let (one, all) = (synced.await.unwrap_or_else(failed), all.get_or_insert_default());
        all.licenses.extend(one.licenses);
        all.unknown.extend(one.unknown);
        all.failure = all.failure.take().or(one.failure);
    }
    Ok(all)
}

fn open_portal(url: &str, ca: &str) -> Result<Portal, Failure> {
    Portal::new(url, Some(ca).filter(|it| !it.is_empty()), None)
}

/// Syncs with one portal. A restored portal learns from the receipts, and is then asked again.
pub async fn sync(
    call: &Call,
    connection: &Connection,
    portal: &Portal,
    allowed: &ReportArgs,
) -> Result<Outcome, Failure> {
    let (first, has_informed) = round(call, connection, portal, allowed, false).await?;
    if !has_informed {
        return Ok(first);
    }
    let (mut second, _) = round(call, connection, portal, allowed, true).await?;
    let updated = first.licenses.iter().filter(|it| it.status == "updated");
    let updated: BTreeSet<_> = updated.map(|it| &it.license).collect();
    for synced in &mut second.licenses {
        if synced.status == "current" && updated.contains(&synced.license) {
            synced.status = "updated";
        }
    }
    Ok(second)
}

async fn round(
    call: &Call,
    connection: &Connection,
    portal: &Portal,
    allowed: &ReportArgs,
    is_last: bool,
) -> Result<(Outcome, bool), Failure> {
    let (operator, unread) = (connection.operator(), |error| connection.unread(&error));
    let root = activation::root(connection, portal, None).await?;
    let status = operator.status_without_licenses().await.map_err(unread)?;
    let request = match status.nodes.iter().all(|node| node.alive) {
        true => operator.request_license().await.ok().map(|reply| File(reply.request)),
        false => None,
    };
    let containers = status.nodes.into_iter().map(|node| node.container).collect();
    let contact = Contact { cluster: status.cluster_id, containers, request };
    let page = portal.sync(&contact, &root.fingerprint).await?;
    let offers: BTreeMap<_, _> = page.licenses.iter().map(|it| (&it.license, it)).collect();
    let mut installed = site_licenses(connection).await?;
    let mut signer = Signer::new(connection);
    signer.by_license = page.boundaries_ms.is_some();
    let mut round = Round {
        call,
        portal,
        allowed: allowed.send_reports.clone().unwrap_or(settings_of(&root.listed).send_reports),
        until_now: allowed.until_now,
        connection,
        signer,
        root,
        cluster: contact.cluster,
        now: WallTime(status.wall_floor_ms.unwrap_or(0)),
        reported: BTreeSet::new(),
        boundaries: page.boundaries_ms.iter().flatten().copied().collect(),
        replaced: &page.replaced,
        not_added: None,
        has_informed: false,
    };
    let missing = page.added.iter().filter(|id| installed.iter().all(|own| own.license != **id));
    let missing: Vec<_> = missing.filter_map(|id| offers.get(id).copied()).collect();
    if !missing.is_empty() {
        round.add(&missing).await?;
        installed = site_licenses(connection).await?;
    }

    // A license that the operator removed stays removed.
    let managed =
        installed.iter().filter_map(|own| Some(Task::new(own, offers.get(&own.license)?)));
    let mut tasks: Vec<Task<'_>> = managed.collect();
    for task in &mut tasks {
        task.is_new = missing.iter().any(|it| it.license == task.own.license);
    }
    each(call, "Checking licenses", &mut tasks, async |task| round.install(task).await).await;
    round.await_updates(&mut tasks).await?;
    let roots = operator.list_license_roots().await.map_err(unread)?.roots;
    let fingerprints: Vec<_> = round.root.all.iter().map(|it| it.fingerprint()).collect();
    let under_root = roots.iter().filter(|it| fingerprints.contains(&it.fingerprint));
    let under_root: BTreeSet<_> = under_root.map(|it| &it.license).collect();
    each(call, "Sending receipts", &mut tasks, async |task| {
        round.confirm(task, under_root.contains(&task.own.license)).await
    })
    .await;
    let unknown: Vec<_> = installed
        .iter()
        .filter(|own| under_root.contains(&own.license) && !offers.contains_key(&own.license))
        .map(|own| Unknown { license: own.license.clone(), product: own.product.clone() })
        .collect();
    if !is_last {
        round.announce(&unknown).await;
        round.ask_for_refills(&page.refill_below, &mut tasks).await?;
    }
    if is_last || !round.has_informed {
        each(call, "Sending reports", &mut tasks, async |task| round.finish(task).await).await;
    }
    // The firm code of a ticket that was given back may be another vendor's.
    let kept = tasks.iter().filter(|it| !it.own.returned);
    let firms = kept.filter_map(|it| Some(it.offered.as_ref()?.license.firm));
    for firm in BTreeSet::from_iter(firms) {
        activation::record(&operator, portal, firm, true).await;
    }

    let failure = tasks.iter().find_map(|it| Some(it.failure.clone()?.during(&it.own.product)));
    let failure = failure.or(round.not_added).map(|failure| {
        // The command line is not at fault, so a service must keep running.
        let exit = Some(failure.exit()).filter(|exit| *exit != Exit::Usage);
        failure.with_exit(exit.unwrap_or(Exit::Failed))
    });
    let licenses = tasks.into_iter().map(|task| task.synced).collect();
    Ok((Outcome { licenses, unknown, failure }, round.has_informed))
}

/// Whether a pool belongs to a hosted account, whose licenses the portal installs itself.
fn is_hosted(pool: &str) -> bool {
    ProductName::parse_pool(pool).is_ok_and(|it| it.account().is_some())
}

/// The installed licenses, without those of hosted accounts.
async fn site_licenses(connection: &Connection) -> Result<Vec<Validity>, Failure> {
    let all = validity::fetch(&connection.operator()).await;
    let all = all.map_err(|error| connection.unread(&error))?;
    Ok(all.into_iter().filter(|it| !is_hosted(&it.product)).collect())
}

impl<'a> Task<'a> {
    fn new(own: &'a Validity, offer: &'a Offer) -> Self {
        let synced = Synced {
            license: own.license.clone(),
            product: own.product.clone(),
            serial: own.current.unwrap_or_default().serial,
            status: "failed",
            ..Synced::default()
        };
        Self { own, offer, offered: None, is_behind: false, is_new: false, synced, failure: None }
    }
}

/// Takes a step for each license that has not failed. In an outage, the rest fail at once.
async fn each<'a>(
    call: &Call,
    name: &'static str,
    tasks: &mut [Task<'a>],
    mut step: impl AsyncFnMut(&mut Task<'a>) -> Result<(), Failure>,
) {
    let (progress, total, mut outages) = (Progress::new(call), tasks.len() as u64, Vec::new());
    for (done, task) in (1..).zip(tasks).filter(|(_, task)| task.failure.is_none()) {
        task.failure = match outages.get(OUTAGES_MAX - 1) {
            Some(outage) => Some(Failure::clone(outage)),
            None => step(task).await.err(),
        };
        task.synced.error = task.failure.as_ref().map(|failure| failure.message().to_owned());
        match task.failure.as_ref().filter(|failure| failure.exit() == Exit::Unreachable) {
            Some(outage) => outages.push(outage.clone()),
            None => outages.clear(),
        }
        progress.set(name, done, total);
        // A step may only compute, and a server has other work on this thread.
        tokio::task::yield_now().await;
    }
}

impl Round<'_> {
    fn verify(&self, offer: &Offer, file: &[u8]) -> Result<Terms, Failure> {
        let terms = self.root.verify(self.portal, file)?;
        if terms.license.to_string() != offer.license || terms.cluster.to_string() != self.cluster {
            return Err(self.portal.invalid_reply("it sent another license"));
        }
        Ok(terms)
    }

    /// Installs the offered revision if it is newer.
    async fn install(&self, task: &mut Task<'_>) -> Result<(), Failure> {
        let Some(File(file)) = &task.offer.package else { return Ok(()) };
        let terms = task.offered.insert(self.verify(task.offer, file)?);
        let newest = task.own.pending.or(task.own.current).unwrap_or_default();
        let differs = (newest.seats, newest.expiration_ms.map(WallTime))
            != (u64::from(terms.seats), terms.expiration);
        task.is_behind =
            terms.serial.0 < newest.serial || (terms.serial.0 == newest.serial && differs);
        if task.is_behind {
            return Ok(());
        }
        let has_expired = terms.expiration.is_some_and(|end| end <= self.now);
        if terms.serial.0 > newest.serial && (terms.is_revocation() || !has_expired) {
            if self.postpones(terms).await? {
                task.synced.status = "pending";
                return Ok(());
            }
            let reply = self.connection.operator().install_license(file.clone()).await;
            reply.map_err(|error| self.connection.failed(&error))?;
            task.is_new = true;
        }
        task.synced.status = match task.is_new || task.own.pending.is_some() {
            _ if terms.is_revocation() => "revoked",
            true => "pending",
            false => "current",
        };
        Ok(())
    }

    /// Waits for the revisions that were just installed to take effect.
    async fn await_updates(&self, tasks: &mut [Task<'_>]) -> Result<(), Failure> {
        let new = tasks.iter_mut().filter(|task| task.is_new);
        let new: Vec<_> = new
            .filter_map(|task| Some((task.offered.as_ref()?.serial.0, &mut task.synced)))
            .collect();
        let revisions: Vec<_> =
            new.iter().map(|(serial, it)| (it.license.clone(), *serial)).collect();
        let outcomes = Installed::await_all(self.call, self.connection, &revisions).await?;
        for ((serial, synced), outcome) in new.into_iter().zip(outcomes) {
            if synced.status == "revoked" {
                synced.serial = serial;
            } else if outcome.serving {
                (synced.serial, synced.status) = (serial, "updated");
            }
        }
        Ok(())
    }

    /// Sends the receipt that the portal lacks.
    async fn confirm(&mut self, task: &Task<'_>, is_under_root: bool) -> Result<(), Failure> {
        let Task { own, offer, offered: Some(terms), synced, .. } = task else { return Ok(()) };
        if !is_under_root {
            let what = "the license in force is not under the portal's vendor root";
            return Err(
                Failure::refused("PORTAL_ROOT_DIFFERS", what).next("see `trine trust list`")
            );
        }
        if offer.confirmed < synced.serial && terms.serial.0 <= synced.serial {
            let receipt = self.signer.receipt(&own.product, &own.license).await?;
            self.has_informed |= self.portal.upload(receipt).await?.receipts > 0 && !task.is_new;
        }
        Ok(())
    }

    /// Sends receipts for licenses that this portal issued and then lost in a restore.
    async fn announce(&mut self, unknown: &[Unknown]) {
        let (url, _) = self.portal.settings();
        let is_ours = |license: &&Unknown| {
            let Ok(id) = LicenseId::parse(&license.license) else { return false };
            let firm = self.root.listed.firms.iter().find(|it| it.firm == id.firm.0);
            let portal = firm.and_then(|it| it.portal.as_ref());
            id.tmr.0 >= PORTAL_TMR_MIN && portal.is_some_and(|it| it.url == url)
        };
        for Unknown { license, product } in
            unknown.iter().filter(is_ours).take(UNKNOWN_RECEIPTS_MAX)
        {
            // If the portal cannot place it, the license stays in the list of unknown ones.
            if let Ok(receipt) = self.signer.receipt(product, license).await {
                self.has_informed |=
                    self.portal.upload(receipt).await.is_ok_and(|it| it.receipts > 0);
            }
        }
    }

    /// Sends the reports that the portal lacks, and states what it could not do.
    async fn finish(&mut self, task: &mut Task<'_>) -> Result<(), Failure> {
        if let Some(terms) = task.offered.as_ref().filter(|_| !task.own.returned) {
            self.send_reports(terms, task.offer, &mut task.synced).await?;
        }
        if task.is_behind {
            let newest = task.own.pending.or(task.own.current).unwrap_or_default().serial;
            let what = format!("the portal does not know the installed serial {newest}");
            return Err(Failure::refused("PORTAL_BEHIND", what)
                .next("sync again; if this persists, ask the vendor to update the ticket"));
        }
        let Some(problem) = &task.offer.problem else { return Ok(()) };
        task.synced.status = "failed";
        Err(Failure::refused("PORTAL_REFUSED", printable(problem)))
    }
}
