//! Obtaining licenses from the cluster, a station, or the cluster with a station as fallback.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use admin::connection::Connection;
use common::exit::Exit;
use common::failure::Failure;
use common::text::parse_product;
use license::device::{DeviceId, read_unverified};
use tokio::time::{Instant, timeout};
use trine_client::{CallError, Reason};

use crate::station::{Station, Stock};

pub(crate) const EXHAUSTED: &str = "DEVICES_EXHAUSTED";
pub(crate) const DENIED: &str = "DEVICE_DENIED";
pub(crate) const KNOWN: &str = "DEVICE_KNOWN";
pub(crate) const NO_QUOTA: &str = "NO_DEVICE_QUOTA";

/// How long the cluster may take before the station answers. Covers a leader election.
const FALLBACK_AFTER: Duration = Duration::from_secs(3);
/// How long an availability check may take. Covers the fallback.
const PROBE_WITHIN: Duration = Duration::from_secs(5);
/// How long the station then answers first.
const OFFLINE_PERIOD: Duration = Duration::from_secs(30);

/// For checks that concern no particular device.
pub(crate) const PROBE_ID: DeviceId = DeviceId([0xfe; 16]);

/// A source of device licenses.
#[derive(Debug)]
pub struct Issuer {
    source: Source,
    pub(crate) development: bool,
    pub(crate) new_only: bool,
    failed_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
enum Source {
    Cluster(Connection),
    Station(Station),
    Both(Connection, Station),
}

/// One device's license.
#[derive(Debug, Clone)]
pub struct Issued {
    /// The raw license.
    pub license: Vec<u8>,
    /// Whether the id was unknown. May be false if the request was retried during a failover.
    pub new: bool,
    /// The stock of the cluster or station that answered.
    pub remaining: u64,
    /// Whether the station answered.
    pub offline: bool,
    /// Whether it is a development license.
    pub development: bool,
}

/// One batch's attempts at the cluster.
struct Attempts {
    new_only: bool,
    /// How many of them may have counted the batch without a reply.
    unsettled: AtomicU32,
}

impl Attempts {
    fn may_have_counted(&self) -> bool {
        self.unsettled.load(Ordering::Relaxed) > 0
    }
}

/// What issuing would do, with one flag for each id.
pub(crate) struct Check {
    pub(crate) known: Vec<bool>,
    pub(crate) denied: Vec<bool>,
    pub(crate) remaining: u64,
    pub(crate) development: bool,
}

impl Issuer {
    /// Issues from the cluster, and from `fallback` while the cluster is unavailable or empty.
    pub fn online(cluster: Connection, fallback: Option<Station>) -> Self {
        Self::new(match fallback {
            Some(station) => Source::Both(cluster, station),
            None => Source::Cluster(cluster),
        })
    }

    /// Issues from a station only.
    pub fn offline(station: Station) -> Self {
        Self::new(Source::Station(station))
    }

    fn new(source: Source) -> Self {
        Self { source, development: false, new_only: false, failed_at: Mutex::default() }
    }

    /// Selects the development quota.
    pub fn development(self, development: bool) -> Self {
        Self { development, ..self }
    }

    /// Refuses ids that were counted before.
    pub fn new_only(self, new_only: bool) -> Self {
        Self { new_only, ..self }
    }

    /// Returns the device's license, and counts the device if it is new. Safe to repeat.
    pub async fn issue(&self, product: &str, id: &DeviceId) -> Result<Issued, Failure> {
        Ok(self.issue_batch(product, &[*id]).await?.remove(0))
    }

    /// Fails if [`Self::issue`] would refuse the device now. Counts nothing.
    pub async fn check(&self, product: &str, id: &DeviceId) -> Result<(), Failure> {
        let check = self.check_batch(product, &[*id]).await?;
        if check.denied.contains(&true) {
            Err(Failure::refused(DENIED, format!("{id} is on the deny list")))
        } else if self.new_only && check.known.contains(&true) {
            Err(already_counted(id))
        } else if check.remaining == 0 && !check.known.contains(&true) {
            Err(Failure::refused(EXHAUSTED, format!("no {} are left", self.stock(product)?)))
        } else {
            Ok(())
        }
    }

    /// Whether the cluster or the station can answer now, even with a refusal.
    pub(crate) async fn is_available(&self, product: &str) -> bool {
        let check = timeout(PROBE_WITHIN, self.check_batch(product, &[PROBE_ID])).await;
        check.is_ok_and(|check| !check.is_err_and(|failure| is_outage(&failure)))
    }

    /// Issues all or none of at most `BATCH_MAX` distinct ids.
    pub(crate) async fn issue_batch(
        &self,
        product: &str,
        ids: &[DeviceId],
    ) -> Result<Vec<Issued>, Failure> {
        let stock = &self.stock(product)?;
        let attempts = &Attempts { new_only: self.new_only, unsettled: AtomicU32::new(0) };
        let issued = match &self.source {
            Source::Cluster(cluster) => issue_online(cluster, stock, ids, attempts).await,
            Source::Station(station) => station.issue(stock, ids).await,
            Source::Both(cluster, station) => {
                let online = || issue_unless_at_station(cluster, station, stock, ids, attempts);
                self.with_fallback(online, station.issue(stock, ids)).await
            }
        }?;
        // A known id costs nothing, and a check before issuing could miss a concurrent request.
        match ids.iter().zip(&issued).find(|(_, issued)| self.new_only && !issued.new) {
            Some((id, _)) => Err(already_counted(id)),
            None => Ok(issued),
        }
    }

    pub(crate) async fn check_batch(
        &self,
        product: &str,
        ids: &[DeviceId],
    ) -> Result<Check, Failure> {
        let stock = &self.stock(product)?;
        match &self.source {
            Source::Cluster(cluster) => check_online(cluster, stock, ids).await,
            Source::Station(station) => station.check(stock, ids).await,
            Source::Both(cluster, station) => {
                let online = || check_online(cluster, stock, ids);
                let local = station.check(stock, ids).await?;
                let mut check = if local.remaining == 0 && local.known.contains(&false) {
                    online().await?
                } else {
                    self.with_fallback(online, station.check(stock, ids)).await?
                };
                check.known.iter_mut().zip(local.known).for_each(|(known, local)| *known |= local);
                // A batch is never split between the two, so their sum may not be usable.
                Ok(Check { remaining: check.remaining.max(local.remaining), ..check })
            }
        }
    }

    async fn with_fallback<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        online: impl Fn() -> F,
        offline: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if self.failed_at().is_none_or(|failed| failed.elapsed() > OFFLINE_PERIOD) {
            match timeout(FALLBACK_AFTER, online()).await {
                Ok(Err(failure)) if failure.reason() == EXHAUSTED => {}
                Ok(answer) if !answer.as_ref().is_err_and(is_outage) => return answer,
                _ => *self.failed_at() = Some(Instant::now()),
            }
        }
        match offline.await {
            Err(empty) if [EXHAUSTED, NO_QUOTA].contains(&empty.reason()) => {
                let context = format!("{}; the cluster", empty.message());
                online().await.map_err(|failure| failure.during(&context))
            }
            answer => answer,
        }
    }

    fn failed_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.failed_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stock(&self, product: &str) -> Result<Stock, Failure> {
        Ok(Stock { product: parse_product(product)?.to_string(), development: self.development })
    }
}

fn already_counted(id: &DeviceId) -> Failure {
    Failure::refused(KNOWN, format!("{id} was already counted; another device may have this id"))
        .next("if it is the same device, repeat the command without --new-only")
}

/// The last attempt may say that nothing was done although an earlier one changed the count.
pub(crate) fn count_failed(cluster: &Connection, error: &CallError) -> Failure {
    let failure = cluster.failed(error);
    if !matches!(error, CallError::Unknown(_)) || failure.exit() != Exit::Unreachable {
        return failure;
    }
    let message = "the cluster is unavailable, and it is not known whether the request was counted";
    Failure::unreachable(failure.reason(), message)
        .next("repeat it unchanged, which never counts twice; see `trine cluster doctor`")
}

fn is_outage(failure: &Failure) -> bool {
    let reasons = [Reason::SharesMissing, Reason::NotFormed].map(|reason| reason.as_str());
    failure.exit() == Exit::Unreachable || reasons.contains(&failure.reason())
}

/// An id that only the station knows keeps the station's license, unless the cluster denies it.
async fn issue_unless_at_station(
    cluster: &Connection,
    station: &Station,
    stock: &Stock,
    ids: &[DeviceId],
    attempts: &Attempts,
) -> Result<Vec<Issued>, Failure> {
    let mut licenses = station.find(stock, ids).await?;
    if licenses.iter().any(Option::is_some) {
        let Check { known, denied, .. } = check_online(cluster, stock, ids).await?;
        for ((license, known), denied) in licenses.iter_mut().zip(known).zip(denied) {
            license.take_if(|_| known || denied);
        }
    }
    let missing = ids.iter().zip(&licenses).filter(|(_, license)| license.is_none());
    let missing: Vec<_> = missing.map(|(id, _)| *id).collect();
    let mut online = issue_online(cluster, stock, &missing, attempts).await?.into_iter();
    Ok(licenses.into_iter().filter_map(|license| license.or_else(|| online.next())).collect())
}

async fn issue_online(
    cluster: &Connection,
    stock: &Stock,
    ids: &[DeviceId],
    attempts: &Attempts,
) -> Result<Vec<Issued>, Failure> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    // After a lost reply the retry finds every id known, so only this check tells which were new.
    if attempts.new_only && !attempts.may_have_counted() {
        let Check { known, .. } = check_online(cluster, stock, ids).await?;
        if let Some((id, _)) = ids.iter().zip(known).find(|(_, known)| *known) {
            return Err(already_counted(id));
        }
    }
    let (operator, Stock { product, development }) = (cluster.operator(), stock);
    let reply = operator.issue_devices_with(product, *development, ids, &attempts.unsettled).await;
    let is_own_count = attempts.new_only && attempts.may_have_counted();
    let reply = reply.map_err(|error| match count_failed(cluster, &error) {
        failure if is_own_count && failure.exit() == Exit::Unreachable => {
            failure.next("repeat it for the same devices without --new-only")
        }
        failure => failure,
    })?;
    let licensed = reply.licenses.iter().map(|it| Some(read_unverified(&it.license).ok()?.id));
    if !licensed.eq(ids.iter().copied().map(Some)) {
        return Err(Failure::failed("the server's licenses do not match the requested ids"));
    }
    let issued = reply.licenses.into_iter().map(|it| Issued {
        license: it.license,
        new: !it.known || is_own_count,
        remaining: reply.remaining.into(),
        offline: false,
        development: reply.development,
    });
    Ok(issued.collect())
}

async fn check_online(
    cluster: &Connection,
    stock: &Stock,
    ids: &[DeviceId],
) -> Result<Check, Failure> {
    let reply = cluster.operator().check_devices(&stock.product, stock.development, ids).await;
    let reply = reply.map_err(|error| cluster.unread(&error))?;
    Ok(Check {
        known: reply.known,
        denied: reply.denied,
        remaining: reply.remaining.into(),
        development: reply.development,
    })
}
