//! This machine's node-locked licenses as a source of seats and units.

pub(crate) mod lease;
mod units;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::detail::Detail;
use license::local::Keys;
use license::product::{FirmCode, LicenseId};
use license::sort::sort_by_key;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use wire::seats::SeatRequest;
use wire::v2::{Product, ProductHolder, SourceAnswer};

use self::lease::{LocalLease, claim};
use super::source::{
    AcquireParams, Charge, Charged, Held, Kind, Offer, Source, answer, covers_count, label,
    other_root,
};
use crate::stores::local::installation::State;
use crate::stores::local::instances::{Instances, shortage};
use crate::stores::local::store::Save;
use crate::stores::local::{Portal, Store};
use crate::types::clock::Moment;
use crate::types::context::Context;
use crate::types::error::{AcquireError, CallError, Failure};
use crate::types::lease::{Consumed, LogPlace};
use crate::types::lock;
use crate::types::proof::Terms;
use crate::types::task::{Boxed, blocking};

/// Delays a repeated sync, so that it does not compete with the program's startup.
const SYNC_DELAY: Duration = Duration::from_secs(1);
/// The longest pause after a sync that did not help.
const SYNC_PAUSE_MAX: Duration = Duration::from_secs(15 * 60);

type StartedSync = (Moment, AbortOnDropHandle<()>);

#[derive(Clone)]
pub(crate) struct Licenses {
    pub(super) store: Store,
    pub(super) context: Arc<Context>,
    /// The last background sync of each file.
    syncs: Arc<Mutex<BTreeMap<PathBuf, StartedSync>>>,
    /// One token for each sync that the next request waits for. It is canceled when the sync ends.
    awaited: Arc<Mutex<Vec<CancellationToken>>>,
}

/// A license that covers a request, if it has enough seats free.
struct Candidate {
    path: PathBuf,
    terms: Terms,
    seats: u32,
    /// The count and the user of each running instance.
    instances: Vec<(u32, String)>,
    /// The key under which instances are counted. It is equal for one license in two files.
    counter: String,
    /// Taking a seat would start the license's usage period.
    is_unused: bool,
}

impl Candidate {
    fn free(&self) -> u32 {
        self.instances.iter().fold(self.seats, |free, (count, _)| free.saturating_sub(*count))
    }

    /// Returns whether this license can contribute to `offer`. A seat has one feature set, so it
    /// can span only licenses with the same features.
    fn is_part_of(&self, offer: &Offer) -> bool {
        self.terms.feature == offer.feature && (offer.is_trial || !self.terms.model().trial)
    }
}

impl Licenses {
    pub(crate) fn new(store: Store, context: Arc<Context>) -> Self {
        let store = context.roots.iter().cloned().fold(store, Store::vendor_root);
        Self { store, context, syncs: Arc::default(), awaited: Arc::default() }
    }

    /// Returns the licenses that cover the request, the preferred first, and why the others do not.
    fn usable(&self, request: &SeatRequest) -> (Vec<Candidate>, Vec<Failure>) {
        let (mut usable, mut causes) = (Vec::<Candidate>::new(), Vec::new());
        for path in self.store.files_with(&request.items[0].product) {
            let found = path.and_then(|path| {
                let list =
                    |state: &mut _, keys: &_| Ok(self.candidates_in(request, &path, state, keys));
                self.store.edit(&path, Save::IfPossible, list)
            });
            for license in found.unwrap_or_else(|failure| vec![Err(failure)]) {
                match license {
                    Ok(license) if usable.iter().any(|it| it.counter == license.counter) => {}
                    Ok(license) => usable.push(license),
                    Err(cause) => causes.push(cause),
                }
            }
        }
        let product = &request.items[0].product;
        if usable.is_empty() && causes.is_empty() && self.store.has_under_other_root(product) {
            causes.push(other_root(product));
        }
        sort_by_key(&mut usable, |license| (license.terms.model().trial, license.is_unused));
        (usable, causes)
    }

    /// Checks the licenses in one file. The latest activation comes first, because an upgrade is
    /// activated after the license that it replaces.
    fn candidates_in(
        &self,
        request: &SeatRequest,
        path: &Path,
        state: &mut State,
        keys: &Keys,
    ) -> Vec<Result<Candidate, Failure>> {
        self.sync_if_due(path, state);
        let (now_ms, candidates) =
            (self.store.clock.date_ms(), state.candidates(&request.items[0].product));
        let check_license = |(index, terms): (usize, Terms)| {
            state.entries[index].observe(&terms, now_ms, 0);
            let entry = &state.entries[index];
            claim(request, entry, &terms, entry.check(&terms, now_ms)?)?;
            let counted = Instances::of(path, state, keys, terms.license)?;
            let (instances, counter) = (counted.running(), counted.prefix.clone());
            let (is_unused, seats) =
                (entry.is_unused(&terms), entry.seats(&terms, now_ms).unwrap_or(u32::MAX));
            Ok(Candidate { path: path.to_owned(), terms, seats, instances, counter, is_unused })
        };
        candidates.into_iter().rev().map(check_license).collect()
    }

    fn list_offers(&self, request: &SeatRequest) -> Vec<Result<Offer, Failure>> {
        let ((usable, causes), count) = (self.usable(request), request.items[0].count);
        let offer = |Candidate { terms, .. }: &Candidate| {
            let (feature, is_trial) = (terms.feature.clone(), terms.model().trial);
            let offer = Offer { count, feature, is_trial, remaining: None, is_rest: false };
            allocations(&usable, &offer, request).map(|_| offer)
        };
        usable.iter().map(offer).chain(causes.into_iter().map(Err)).collect()
    }

    /// Finds a bought license of this firm that has enough free seats for the request.
    pub(super) fn bought(
        &self,
        request: &SeatRequest,
        firm: FirmCode,
    ) -> Option<(PathBuf, LicenseId, u32)> {
        let (usable, count) = (self.usable(request).0, request.items[0].count);
        let fits = |it: &Candidate| {
            it.terms.license.firm == firm && !it.terms.model().trial && it.free() >= count
        };
        usable.into_iter().find(fits).map(|it| (it.path, it.terms.license, count))
    }

    /// Starts a sync in the background if a license in this file needs one.
    pub(super) fn sync_if_due(&self, path: &Path, state: &State) {
        let now_ms = self.store.clock.date_ms();
        let interval = state.entries.iter().filter_map(|entry| entry.sync_due(now_ms)).min();
        let Some((portal, interval)) = self.portal(state).zip(interval) else { return };
        let (mut syncs, now) = (lock(&self.syncs), self.context.now());
        let pause = SYNC_PAUSE_MAX.min(interval / 4).max(4 * SYNC_DELAY);
        if syncs.get(path).is_some_and(|(at, last)| now < *at + pause || !last.is_finished()) {
            return;
        }
        let (store, file) = (self.store.clone(), path.to_owned());
        let is_first = self.note_attempt(path, now_ms, interval);
        let ended =
            is_first.then(|| lock(&self.awaited).push_mut(CancellationToken::new()).clone());
        let ended = ended.map(CancellationToken::drop_guard);
        let sync = self.context.spawn(async move {
            if ended.is_none() {
                tokio::time::sleep(SYNC_DELAY).await;
            }
            check_in(&store, &file, &portal, BTreeMap::new()).await;
        });
        syncs.insert(path.to_owned(), (now, sync));
    }

    /// Records the attempt and returns `true`, if this user has not tried to sync the file within
    /// `interval`. The caller waits for that first attempt, because a program may exit before a
    /// background sync ends.
    fn note_attempt(&self, path: &Path, now_ms: u64, interval: Duration) -> bool {
        let dir = self.store.own_dir.join("syncs");
        let attempt_file = dir.join(label(&path.to_string_lossy()));
        let last_ms = input::read_text(&attempt_file, 32).ok().and_then(|text| text.parse().ok());
        let is_recent = |last_ms: u64| Duration::from_millis(now_ms.abs_diff(last_ms)) < interval;
        let write = || {
            trine_os::fs::create_client_dir(&dir)?;
            std::fs::write(&attempt_file, now_ms.to_string())
        };
        !last_ms.is_some_and(is_recent) && write().is_ok()
    }

    /// Waits briefly for the pending first attempts to sync. Returns `true` if there were any.
    async fn await_syncs(&self) -> bool {
        let awaited = std::mem::take(&mut *lock(&self.awaited));
        let all = async {
            for ended in &awaited {
                ended.cancelled().await;
            }
        };
        // Shorter than the timeout with which a program calls an agent.
        let _ = tokio::time::timeout(self.context.answer_within * 4 / 5, all).await;
        !awaited.is_empty()
    }

    fn list_holders(&self, product: &str) -> Option<Vec<ProductHolder>> {
        let running = |state: &mut State, keys: &Keys, path: &Path| {
            let licenses = state.candidates(product).into_iter().map(|(_, terms)| terms.license);
            let counted = licenses.flat_map(|license| Instances::of(path, state, keys, license));
            Ok(Vec::from_iter(counted.map(|it| (it.prefix.clone(), it.running()))))
        };
        let files = self.store.files_with(product).flatten();
        let files = files.flat_map(|path| {
            self.store.edit(&path, Save::IfPossible, |state, keys| running(state, keys, &path))
        });
        // One license may be in two files.
        let mut licenses: Vec<_> = files.flatten().collect();
        sort_by_key(&mut licenses, |(counter, _)| counter.clone());
        licenses.dedup_by(|one, other| one.0 == other.0);
        let machine = &self.context.requester.machine;
        let holder = |(count, user)| ProductHolder {
            user,
            machine: machine.clone(),
            count,
            ..ProductHolder::default()
        };
        (!licenses.is_empty())
            .then(|| licenses.into_iter().flat_map(|it| it.1).map(holder).collect())
    }

    /// Returns the portal to sync with. Returns `None` if the licenses came from a file, or if the
    /// application has turned syncing off.
    fn portal(&self, state: &State) -> Option<Portal> {
        let portal = state.portal.clone().filter(|_| self.context.auto_sync)?;
        Some(Portal { proxy: self.context.proxy.clone(), ..portal })
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Boxed<'static, T> {
        let licenses = self.clone();
        Box::pin(blocking(move || work(&licenses)))
    }
}

/// Distributes an offer's seats over licenses. It uses a single license if one has enough free.
/// Returns the file, the license and the count of each allocation.
fn allocations(
    usable: &[Candidate],
    offer: &Offer,
    request: &SeatRequest,
) -> Result<Vec<(PathBuf, LicenseId, u32)>, Failure> {
    let parts = || usable.iter().filter(|license| license.is_part_of(offer));
    let (mut missing, mut allocations) = (offer.count, Vec::new());
    for license in parts().find(|license| license.free() >= offer.count).into_iter().chain(parts())
    {
        let allocated = license.free().min(missing);
        allocations.extend(
            (allocated > 0).then(|| (license.path.clone(), license.terms.license, allocated)),
        );
        missing -= allocated;
    }
    if missing == 0 {
        return Ok(allocations);
    }
    let seats = parts().map(|license| license.seats).fold(0, u32::saturating_add);
    let instances: Vec<_> = parts().flat_map(|license| license.instances.clone()).collect();
    Err(shortage(&request.items[0].product, offer.count, seats, &instances))
}

async fn check_in(
    store: &Store,
    path: &Path,
    portal: &Portal,
    wanted: BTreeMap<String, u64>,
) -> bool {
    let synced = store.check_in_with(path, Some(portal), None, wanted).await;
    synced
        .inspect_err(|failure| tracing::info!(%failure, "cannot sync the node-locked licenses"))
        .is_ok()
}

impl Source for Licenses {
    fn kind(&self) -> Kind {
        Kind::Local
    }

    fn name(&self) -> String {
        "local".to_owned()
    }

    /// On a machine without licenses, this directory listing is the only cost of a request.
    fn may_have(&self, _: &str) -> bool {
        !self.store.all_files().is_empty()
    }

    fn offers(&self, request: &Arc<SeatRequest>) -> Boxed<'_, Vec<Result<Offer, Failure>>> {
        let request = Arc::clone(request);
        let list = move |licenses: &Self| licenses.list_offers(&request);
        Box::pin(async move {
            let offers = self.run(list.clone()).await;
            if self.await_syncs().await { self.run(list).await } else { offers }
        })
    }

    fn check<'a>(
        &'a self,
        AcquireParams { request, .. }: &'a AcquireParams,
    ) -> Boxed<'a, Vec<SourceAnswer>> {
        Box::pin(async move {
            let offers = self.offers(request).await;
            let item = &request.items[0];
            let if_none = format!("there is no node-locked license of {}", item.product);
            let result = covers_count(offers, item, Detail::NodeLocked.tag(if_none));
            let dirs = Vec::from_iter(self.store.dirs.iter().map(|dir| dir.to_string_lossy()));
            let place = (&*dirs.join(", "), "TRINE_LOCAL_DIR or its default");
            vec![answer("node-locked", place, result.map(Some))]
        })
    }

    fn holders<'a>(&'a self, product: &'a str) -> Boxed<'a, Option<Vec<ProductHolder>>> {
        let product = product.to_owned();
        self.run(move |licenses| licenses.list_holders(&product))
    }

    fn take(
        &self,
        AcquireParams { request, offer, .. }: AcquireParams,
    ) -> Boxed<'_, Result<Vec<Held>, AcquireError>> {
        self.run(move |licenses| {
            let allocations = allocations(
                &licenses.usable(&request).0,
                &offer.expect("a local take has an offer"),
                &request,
            );
            let held = allocations
                .and_then(|allocations| LocalLease::take(licenses, request, allocations));
            held.map(|held| vec![held]).map_err(AcquireError::Refused)
        })
    }

    fn sync(&self, products: Vec<String>, units: u64) -> Boxed<'_, bool> {
        let mut wanted = BTreeMap::new();
        wanted.extend(products.iter().filter(|_| units > 0).map(|it| (it.clone(), units)));
        let files = move |licenses: &Self| {
            let paths = products.iter().flat_map(|product| licenses.store.files_with(product));
            let mut paths: Vec<_> = paths.flatten().collect();
            sort_by_key(&mut paths, Clone::clone);
            paths.dedup();
            let with_portal = |path: PathBuf| {
                let portal = licenses.store.update(&path, |state, _| Ok(licenses.portal(state)));
                Some((path, portal.ok()??))
            };
            Vec::from_iter(paths.into_iter().filter_map(with_portal))
        };
        Box::pin(async move {
            let mut has_answer = false;
            for (path, portal) in self.run(files).await {
                let synced = check_in(&self.store, &path, &portal, wanted.clone());
                has_answer |=
                    tokio::time::timeout(2 * self.context.answer_within, synced).await == Ok(true);
            }
            has_answer
        })
    }

    fn consume<'a>(&'a self, charge: &'a Charge) -> Boxed<'a, Result<Charged, CallError>> {
        let charge = charge.clone();
        let consumed = self.run(move |licenses| {
            let Self { store, context, .. } = licenses;
            let at = LogPlace { epoch: 0, index: 0, position: 0, stamp_ms: store.clock.date_ms() };
            let mut charged = Vec::new();
            let (remaining, proved) = store.consume(context, &charge, |path, state| {
                charged.push((path.to_owned(), state.clone()));
            })?;
            // After the charge is saved, so that the sync reports it.
            charged.iter().for_each(|(path, state)| licenses.sync_if_due(path, state));
            Ok((Consumed { remaining, at, proved }, Vec::new()))
        });
        Box::pin(async move {
            let consumed = consumed.await;
            self.await_syncs().await;
            consumed
        })
    }

    fn products<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<Vec<Product>, CallError>> {
        Box::pin(async move {
            let mut products = match self.may_have(name) {
                true => self.store.run(Store::products).await,
                false => BTreeMap::new(),
            };
            products.retain(|product, _| name.is_empty() || product.eq_ignore_ascii_case(name));
            Ok(products.into_values().collect())
        })
    }
}
