//! Leases on node-locked licenses. They have proofs, like the leases of a server.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::detail::Detail;
use license::content::ContentKey;
use license::local::Keys;
use license::product::LicenseId;
use wire::seats::SeatRequest;

use super::Licenses;
use crate::sources::source::{Held, Lease};
use crate::stores::local::entry::{Entry, SYNC, wall};
use crate::stores::local::installation::State;
use crate::stores::local::instances::{Instance, Instances};
use crate::stores::local::store::Save;
use crate::types::clock::Moment;
use crate::types::context::Context;
use crate::types::error::{CallError, Failure, Reason, refused};
use crate::types::hold::Hold;
use crate::types::lease::LeaseId;
use crate::types::lock;
use crate::types::proof::{Checkout, Claim, ProofError, Terms, Verified, covers, exchange};
use crate::types::task::{Boxed, blocking};
use crate::types::time::millis;

/// The longest time that a seat outlasts its license, whatever the TTL.
pub(crate) const GRACE_MAX: Duration = Duration::from_secs(5 * 60);
const HOLD_MAX: Duration = Duration::from_hours(366 * 24);

/// The seats of one product, on one or more licenses with the same features.
pub(super) struct LocalLease {
    licenses: Licenses,
    request: Arc<SeatRequest>,
    id: LeaseId,
    token: u64,
    parts: Vec<Part>,
}

/// The seats on one license.
struct Part {
    path: PathBuf,
    license: LicenseId,
    count: u32,
    /// `None` before the grant and after the release.
    instance: Mutex<Option<Instance>>,
    /// The last check: its time by the boot clock, its date, and the license's saved date.
    checked: Mutex<Option<(Moment, u64, u64)>>,
}

/// The result of checking one part.
struct Checked {
    terms: Terms,
    claim: Claim,
    proof: Option<Verified>,
    /// How long the license serves from now.
    remaining: Duration,
}

impl LocalLease {
    /// Takes the given number of seats from each license, or none at all.
    pub(super) fn take(
        licenses: &Licenses,
        request: Arc<SeatRequest>,
        allocations: Vec<(PathBuf, LicenseId, u32)>,
    ) -> Result<Held, Failure> {
        let id_and_token = (licenses.context.mint(), licenses.store.clock.date_ms());
        Self::take_as(id_and_token, licenses, request, allocations)
    }

    /// Moves from a trial to a license that was bought meanwhile.
    fn upgrade(&self) -> Option<Held> {
        let allocation = self.licenses.bought(&self.request, self.parts[0].license.firm)?;
        let held = Self::take_as(
            (self.id, self.token),
            &self.licenses,
            Arc::clone(&self.request),
            vec![allocation],
        );
        held.ok().inspect(|_| self.end(true))
    }

    fn take_as(
        (id, token): (LeaseId, u64),
        licenses: &Licenses,
        request: Arc<SeatRequest>,
        allocations: Vec<(PathBuf, LicenseId, u32)>,
    ) -> Result<Held, Failure> {
        let part = |(path, license, count)| Part {
            path,
            license,
            count,
            instance: Mutex::default(),
            checked: Mutex::default(),
        };

        let parts = allocations.into_iter().map(part).collect();
        let lease = Arc::new(Self { licenses: licenses.clone(), request, id, token, parts });
        lease.held(|part| lease.grant(part))
    }

    /// Checks every part, and builds the grant. The hold lasts as long as the licenses do, so a
    /// machine that resumes from suspend still has its seat.
    fn held(
        self: &Arc<Self>,
        check: impl Fn(&Part) -> Result<Checked, Failure>,
    ) -> Result<Held, Failure> {
        let checked = self.parts.iter().map(check).collect::<Result<Vec<_>, _>>()?;
        if checked.iter().any(|it| it.terms.feature != checked[0].terms.feature) {
            let why = "the node-locked licenses of this seat no longer have the same features";
            return Err(refused(Reason::LicenseGone, Detail::NodeLocked.tag(why)));
        }
        let remaining = checked.iter().map(|it| it.remaining).fold(HOLD_MAX, Duration::min);
        let first = checked.into_iter().min_by_key(|it| (!it.terms.model().trial, it.remaining));
        let Checked { terms, claim, proof, .. } = first.expect("a lease has a part");
        let grace = Duration::from_millis(self.request.ttl_ms).min(GRACE_MAX);
        let hold = Hold::usable_for(self.licenses.context.now(), remaining + grace);
        Ok(Held::signed(Arc::clone(self) as _, (&terms, &claim, proof), hold))
    }

    /// Takes the seats of one part, and starts its usage period, which only a grant does. If the
    /// start cannot be saved, the period counts from the license's issue date, so that a read-only
    /// store does not make a trial endless.
    fn grant(&self, part: &Part) -> Result<Checked, Failure> {
        let grant = |save| {
            self.with_entry(part, save, |state, keys, index| {
                let (mut entry, now_ms) = (state.entries[index].clone(), self.date_ms());
                let terms = entry.terms()?;
                let start_ms = match save {
                    Save::Shared => entry.check(&terms, now_ms)?,
                    _ => terms.issued.0.unsigned_abs(),
                };
                entry.start(&terms, start_ms);
                let checked = self.check(part, keys, &mut entry)?;
                let instances = Instances::of(&part.path, state, keys, part.license)?;
                let limit = (&*entry.product, entry.seats(&terms, now_ms));
                *lock(&part.instance) = Some(instances.add(limit, part.count, self.id)?);
                state.entries[index] = entry;
                Ok(checked)
            })
        };
        grant(Save::Shared).or_else(|failure| {
            lock(&part.instance).take();
            if failure.reason == Reason::LocalStore {
                grant(Save::IfPossible)
            } else {
                Err(failure)
            }
        })
    }

    /// Checks the license again, which may have been updated or removed.
    fn renew_part(&self, part: &Part) -> Result<Checked, Failure> {
        // The clock's reading is saved even if the license refuses.
        self.with_entry(part, Save::IfPossible, |state, keys, index| {
            self.licenses.sync_if_due(&part.path, state);
            let checked = self.check(part, keys, &mut state.entries[index]);
            let mut instance = lock(&part.instance);
            if checked.is_ok() && instance.take_if(|it| !it.touch(self.date_ms())).is_some() {
                let entry = &state.entries[index];
                let limit = (&*entry.product, entry.seats(&entry.terms()?, self.date_ms()));
                let instances = Instances::of(&part.path, state, keys, part.license)?;
                *instance = Some(instances.add(limit, part.count, self.id)?);
            }
            Ok(checked)
        })?
    }

    fn check(&self, part: &Part, keys: &Keys, entry: &mut Entry) -> Result<Checked, Failure> {
        let (context, terms) = (&self.licenses.context, entry.terms()?);
        // The time that a program has run counts, whatever happens to the wall clock. Only the
        // vendor can turn the saved date back.
        let (now, mut last) = (context.now(), lock(&part.checked));
        let run_until = last.filter(|(.., seen_ms)| entry.seen_ms >= *seen_ms);
        let floor_ms =
            run_until.map_or(0, |(at, date_ms, _)| date_ms.saturating_add(millis(now.since(at))));
        entry.observe(&terms, self.date_ms(), floor_ms);
        let date_ms = entry.check(&terms, self.date_ms())?.max(floor_ms);
        *last = Some((now, date_ms, entry.seen_ms));
        let claim = claim(&self.request, entry, &terms, date_ms)?;
        let claim = Claim {
            lease: self.id.0.to_be_bytes(),
            token: self.token,
            nonce: context.nonce(),
            ..claim
        };
        let remaining =
            entry.limit_ms(&terms).map_or(u64::MAX, |limit| limit.saturating_sub(date_ms));
        let proof = prove(context, keys, entry, &claim)?;
        Ok(Checked { terms, claim, proof, remaining: Duration::from_millis(remaining) })
    }

    fn with_entry<T>(
        &self,
        part: &Part,
        save: Save,
        serve: impl FnOnce(&mut State, &Keys, usize) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let gone = || gone(&self.request.items[0].product, &part.path);
        if !part.path.exists() {
            return Err(gone());
        }
        self.licenses.store.edit(&part.path, save, |state, keys| {
            let index = state.entries.iter().position(|entry| entry.license == part.license);
            serve(state, keys, index.ok_or_else(gone)?)
        })
    }

    /// Runs `serve` for the first license, if it still serves.
    fn with_first<T: Send + 'static>(
        self: Arc<Self>,
        serve: impl FnOnce(&Entry, &State, &Keys, Claim) -> Result<T, Failure> + Send + 'static,
    ) -> Boxed<'static, Result<T, CallError>> {
        Box::pin(blocking(move || {
            let served = self.with_entry(&self.parts[0], Save::IfPossible, |state, keys, index| {
                let claim = self.check(&self.parts[0], keys, &mut state.entries[index])?.claim;
                serve(&state.entries[index], state, keys, claim)
            });
            Ok(served?)
        }))
    }

    fn date_ms(&self) -> u64 {
        self.licenses.store.clock.date_ms()
    }
}

impl Lease for LocalLease {
    fn renew(
        self: Arc<Self>,
        held: Held,
        _: Duration,
    ) -> Boxed<'static, Result<Option<Held>, Failure>> {
        Box::pin(blocking(move || match self.held(|part| self.renew_part(part)) {
            _ if held.is_trial()
                && let Some(bought) = self.upgrade() =>
            {
                Ok(Some(bought))
            }
            // The hold ends by the boot clock, so a corrected wall clock need not stop the program.
            Err(why)
                if why.reason == Reason::ClockSetBack
                    && held.hold.is_safe(self.licenses.context.now()) =>
            {
                Ok(None)
            }
            // Emergency mode lifted the seat limit, so the instances must be counted again.
            Ok(renewed) if is_emergency(&held) && !is_emergency(&renewed) => {
                Err(refused(Reason::LicenseGone, "emergency mode has ended"))
            }
            // A program that named no features relies on those of its grant.
            Ok(renewed)
                if self.request.items[0].features == 0
                    && held.grant.feature_map & !renewed.grant.feature_map != 0 =>
            {
                Err(refused(Reason::FeatureMissing, "an update has removed features of this seat"))
            }
            renewed => renewed.map(Some),
        }))
    }

    fn end(&self, _: bool) {
        self.parts.iter().for_each(|part| drop(lock(&part.instance).take()));
    }

    fn content_key(self: Arc<Self>, _: Hold) -> Boxed<'static, Result<ContentKey, CallError>> {
        self.with_first(|entry, state, keys, _| {
            let license = keys.verify(&entry.package, std::slice::from_ref(&state.root)).ok();
            let why = "has no content key; ask the vendor for an update";
            let key = license.and_then(|license| keys.content_key(&entry.package, &license));
            key.ok_or_else(|| entry.refusal(Reason::NoContentKey, why))
        })
    }

    fn prove(
        self: Arc<Self>,
        nonce: [u8; 32],
        _: Hold,
        _: Duration,
    ) -> Boxed<'static, Result<Vec<u8>, CallError>> {
        self.with_first(move |entry, _, keys, claim| {
            Ok(keys.prove(&entry.package, Claim { nonce, ..claim }))
        })
    }
}

/// Builds the [`Claim`] that a proof of this request would sign, still without a lease. Fails if
/// the license does not cover the request.
pub(super) fn claim(
    request: &SeatRequest,
    entry: &Entry,
    terms: &Terms,
    date_ms: u64,
) -> Result<Claim, Failure> {
    let claim = Claim {
        subject: "node-locked".to_owned(),
        deadline_ms: date_ms.saturating_add(request.ttl_ms),
        checkout: Checkout {
            count: request.items[0].count,
            user: request.requester.user.clone(),
            machine: request.requester.machine.clone(),
            end: entry.end_ms(terms).map(|end| {
                wall(end.max(entry.emergency.end_ms).saturating_sub(entry.lag.latest_ms))
            }),
            emergency: entry.is_in_emergency(terms, date_ms),
            ..Checkout::default()
        },
        ..no_seats(date_ms)
    };
    let (reason, why) = match covers::item(request, 0, terms, &claim) {
        Ok(()) => return Ok(claim),
        Err(ProofError::VersionTooHigh { asked, highest }) => {
            (Reason::VersionTooHigh, format!("covers versions up to {highest}, not {asked}"))
        }
        Err(ProofError::FeatureMissing { missing }) => {
            (Reason::FeatureMissing, format!("lacks the features {missing:#x}"))
        }
        Err(_) => (Reason::MaintenanceExpired, "does not cover this program's release date".into()),
    };
    Err(entry.refusal(reason, &format!("{why}; ask the vendor for an update, then {SYNC}")))
}

/// Returns a claim for no seats. Its proof shows only that the vendor issued the license for this
/// machine.
pub(super) fn no_seats(date_ms: u64) -> Claim {
    Claim {
        lease: [0; 16],
        token: 0,
        subject: String::new(),
        stamp_ms: date_ms,
        deadline_ms: date_ms,
        release_lock: [0; 32],
        nonce: [0; 32],
        date: wall(date_ms),
        checkout: Checkout::default(),
    }
}

/// Signs a claim and verifies it under the pinned roots, if there are any. The root in the store
/// is not trusted, because the machine's owner chose it.
pub(super) fn prove(
    context: &Context,
    keys: &Keys,
    entry: &Entry,
    claim: &Claim,
) -> Result<Option<Verified>, Failure> {
    let Some(verifier) = context.verifier() else { return Ok(None) };
    let proof = keys.prove(&entry.package, claim.clone());
    let verified = lock(verifier).verify(&proof);
    verified.map(Some).map_err(exchange::refused)
}

fn is_emergency(held: &Held) -> bool {
    held.details.as_ref().is_some_and(|details| details.emergency)
}

fn gone(product: &str, path: &Path) -> Failure {
    let message =
        format!("the node-locked license of {product} is no longer at {}", path.display());
    refused(Reason::LicenseGone, Detail::NodeLocked.tag(message))
}
