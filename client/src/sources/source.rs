//! The interface to all sources of seats: node-locked licenses, borrowed seats and servers.
//!
//! A source never falls back to another: `keeper::order` and `keeper::plan` choose between them.
//! Only a borrow uses another source: it calls the servers for content keys, proofs and its return.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::detail::Detail;
use license::content::ContentKey;
use license::terms::Feature;
use sha2::{Digest as _, Sha256};
use wire::seats::SeatRequest;
use wire::v2;

use crate::sources::check::Answers;
use crate::sources::server::pending_releases::ReleaseNote;
use crate::transport::rpc::RpcClient;
use crate::types::clock::Moment;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{AcquireError, CallError, Failure, Outcome, Reason};
use crate::types::hold::Hold;
use crate::types::lease::{Consumed, Grant, LeaseId, Place};
use crate::types::proof::{Claim, Terms, Verified};
use crate::types::task::Boxed;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Local,
    Borrowed,
    /// A server at the customer's site, or one that the vendor hosts.
    Server,
}

pub(crate) trait Source: Send + Sync {
    fn kind(&self) -> Kind;

    /// Returns a name that is unique among this machine's sources, and stable across restarts.
    fn name(&self) -> String;

    /// Returns `None` unless the source is a server.
    fn rpc(&self) -> Option<&Arc<RpcClient>> {
        None
    }

    /// Returns `false` if the source is known, without a network call, not to have the product.
    fn may_have(&self, product: &str) -> bool;

    /// Returns whether the last call failed with an outage. Such a source is asked last.
    fn is_down(&self) -> bool {
        false
    }

    /// Returns whether the source is a guessed host name that does not resolve. Its error is then
    /// not useful to the user.
    fn is_wrong_guess(&self) -> bool {
        false
    }

    /// Checks in the background whether the source is down, after another has answered first.
    fn probe(&self) {}

    /// Reports whether the source would grant a request for one product now, and if not, why. It
    /// takes no seat.
    fn check<'a>(&'a self, params: &'a AcquireParams) -> Boxed<'a, Vec<v2::SourceAnswer>>;

    /// Returns the seats that this machine could grant now for one product, and the reason for each
    /// license that cannot serve. It takes no seat. A server makes no offers and must be asked.
    fn offers(&self, _: &Arc<SeatRequest>) -> Boxed<'_, Vec<Result<Offer, Failure>>> {
        Box::pin(async { Vec::new() })
    }

    /// Takes one lease for each product of the request, or none.
    fn take(&self, params: AcquireParams) -> Boxed<'_, Result<Vec<Held>, AcquireError>>;

    /// Takes over an existing lease at this source, if the source supports that.
    fn resume(&self, _: &Arc<SeatRequest>, _: Grant, _: Hold) -> Option<Held> {
        None
    }

    /// Fetches the vendor's updates for these products. `_units` is the number of units that were
    /// just refused, or 0. Returns `true` if the vendor answered.
    fn sync(&self, _products: Vec<String>, _units: u64) -> Boxed<'_, bool> {
        Box::pin(async { false })
    }

    /// Charges all of the units or none. A repeated id is charged once.
    fn consume<'a>(&'a self, charge: &'a Charge) -> Boxed<'a, Result<Charged, CallError>> {
        Box::pin(async { Err(unknown_product(&charge.product).into()) })
    }

    /// Lists the product with this name, or all products if the name is empty.
    fn products<'a>(&'a self, _name: &'a str) -> Boxed<'a, Result<Vec<v2::Product>, CallError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Lists the holders on this machine. Returns `None` if it has no license of the product.
    fn holders<'a>(&'a self, _product: &'a str) -> Boxed<'a, Option<Vec<v2::ProductHolder>>> {
        Box::pin(async { None })
    }
}

/// The seats of one product at one source. Dropping the lease releases them, unless they are
/// borrowed or the application chose the id.
pub(crate) trait Lease: Send + Sync {
    /// Renews the lease once. `Ok(None)` means that `held` is unchanged.
    fn renew(
        self: Arc<Self>,
        held: Held,
        idle: Duration,
    ) -> Boxed<'static, Result<Option<Held>, Failure>>;

    /// Stops using the seats, and releases them in the background if `must_release`.
    fn end(&self, must_release: bool);

    /// Sends the return of an expired borrow to the servers that have not confirmed it. Returns
    /// whether one of them confirms it now.
    fn deliver_return(&self) -> Boxed<'_, bool> {
        Box::pin(async { false })
    }

    /// Releases the seats, and waits for the confirmation.
    fn release(&self) -> Boxed<'_, Result<(), CallError>> {
        Box::pin(async {
            self.end(true);
            Ok(())
        })
    }

    fn content_key(self: Arc<Self>, hold: Hold) -> Boxed<'static, Result<ContentKey, CallError>>;

    /// Returns a proof of the lease for a nonce that a third party chose.
    fn prove(
        self: Arc<Self>,
        nonce: [u8; 32],
        hold: Hold,
        idle: Duration,
    ) -> Boxed<'static, Result<Vec<u8>, CallError>>;

    /// Returns `None` if the end of the process frees the lease.
    fn release_note(&self) -> Option<ReleaseNote> {
        None
    }

    /// Returns whether the vendor has moved the account to a cluster that may not have the lease.
    fn has_moved(&self) -> bool {
        false
    }
}

/// Seats that a source on this machine can grant now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Offer {
    /// At most the requested count. Only a borrow or a remainder (`is_rest`) has fewer.
    pub(crate) count: u32,
    pub(crate) feature: Feature,
    pub(crate) is_trial: bool,
    /// The time until a borrow ends.
    pub(crate) remaining: Option<Duration>,
    /// The offer covers only the seats that a partial borrow lacks.
    pub(crate) is_rest: bool,
}

impl Offer {
    /// Returns whether the offer has these features. A seat reports the features of its part that
    /// is not borrowed, so the borrowed part must have them too.
    pub(crate) fn has_features(&self, map: u32, text: &str) -> bool {
        map & !self.feature.map == 0 && text == self.feature.text
    }
}

/// A seat request, with its deadlines and callbacks.
#[derive(Clone)]
pub(crate) struct AcquireParams {
    /// The request, still without lease ids and cluster times.
    pub(crate) request: Arc<SeatRequest>,
    /// For a source that makes offers: the one to take.
    pub(crate) offer: Option<Offer>,
    pub(crate) wait: Duration,
    pub(crate) patience: Duration,
    /// Added to the retry deadline, `patience`, while the cluster is overloaded.
    pub(crate) extension: Duration,
    pub(crate) fail_fast: bool,
    /// The id that the application chose.
    pub(crate) lease: Option<LeaseId>,
    pub(crate) not_after_ms: Option<u64>,
    pub(crate) on_place: Option<Arc<dyn Fn(Place) + Send + Sync>>,
    /// Called with every reply that queues the request.
    pub(crate) on_freeze: Option<Arc<dyn Fn(Freeze) + Send + Sync>>,
    /// Present if the client has several servers.
    pub(crate) servers: Option<Arc<AskedServers>>,
    /// Present in a dry run, which takes no seat and collects what the sources answer.
    pub(crate) answers: Option<Arc<Answers>>,
}

impl AcquireParams {
    pub(crate) fn deadline_from(&self, now: Moment) -> RetryDeadline {
        RetryDeadline::until(now + self.patience)
            .extensible(self.extension)
            .fail_fast(self.fail_fast)
    }
}

/// Shared state that keeps a request from queuing at one server under two credentials.
pub(crate) struct AskedServers {
    /// The server that has permanently ended the program's lease.
    pub(crate) excluded: Option<Arc<RpcClient>>,
    /// The servers that have the request, or have no free seat for it.
    pub(crate) active: Mutex<Vec<Arc<RpcClient>>>,
}

/// The state of the grant freeze, as a server reports it when it queues a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freeze {
    Active,
    Over,
    /// The server's release or feature level is too old to report it.
    Unknown,
}

/// A request for units.
#[derive(Clone)]
pub(crate) struct Charge {
    pub(crate) product: String,
    pub(crate) units: u64,
    pub(crate) requester: v2::Requester,
    pub(crate) project: String,
    pub(crate) id: LeaseId,
    /// The application chose the id, and so may repeat it.
    pub(crate) is_chosen: bool,
    /// The id must be unique only for one subject, so it is hashed with the subject.
    pub(crate) is_scoped: bool,
    /// This source may have charged it already.
    pub(crate) is_repeat: bool,
    pub(crate) patience: Duration,
    pub(crate) pin: VendorPin,
}

/// Which vendors' licenses may be charged for units, and which proof is required.
#[derive(Clone, Default)]
pub(crate) struct VendorPin {
    /// The digests of the vendor roots; empty for any vendor.
    pub(crate) roots: Vec<Vec<u8>>,
    pub(crate) requires_proof: bool,
    /// Set by an agent, whose caller verifies the proof itself.
    pub(crate) nonce: Vec<u8>,
    /// That caller's id of the request.
    pub(crate) proof_id: Vec<u8>,
}

/// Consumed units, and the server's proof if it sent one.
pub(crate) type Charged = (Consumed, Vec<u8>);

/// A lease, with the result of its grant or its latest renewal.
#[derive(Clone)]
pub(crate) struct Held {
    pub(crate) lease: Arc<dyn Lease>,
    pub(crate) grant: Arc<Grant>,
    pub(crate) hold: Hold,
    /// The server's restore epoch at the grant or the latest renewal.
    pub(crate) epoch: u64,
    pub(crate) details: Option<v2::Details>,
    /// `None` unless a vendor root is pinned.
    pub(crate) proof: Option<Arc<Verified>>,
}

impl Held {
    /// Builds the grant of a node-locked or borrowed seat from its terms and claim.
    pub(crate) fn signed(
        lease: Arc<dyn Lease>,
        (terms, claim, proof): (&Terms, &Claim, Option<Verified>),
        hold: Hold,
    ) -> Self {
        let (grant, details) = (Grant::signed(terms, claim), signed_details(terms, claim));
        Self {
            lease,
            grant: grant.into(),
            hold,
            epoch: 0,
            details: Some(details),
            proof: proof.map(Arc::new),
        }
    }

    pub(crate) fn is_trial(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.trial)
    }
}

pub(crate) fn signed_details(terms: &Terms, claim: &Claim) -> v2::Details {
    let (checkout, model) = (&claim.checkout, terms.model());
    v2::Details {
        count: claim.granted(terms).1,
        display_name: claim.display_name(terms),
        end_ms: checkout.end.map(|end| end.0),
        trial: model.trial,
        overdraft: checkout.overdraft,
        emergency: checkout.emergency,
        outage_tolerance_ms: model.outage_tolerance_ms,
        borrowed: checkout.borrowed,
        idle_timeout_ms: 0,
        extendable: false,
        license: Some(v2::LeaseLicense {
            id: terms.license.to_string(),
            feature_map: terms.feature.map,
            feature_text: terms.feature.text.clone(),
            licensee: terms.licensee(),
            fields: terms.fields(),
        }),
    }
}

/// Ranks a failure by how far the source was from serving. The failure with the lowest rank is the
/// most useful one to report.
pub(crate) fn failure_rank(reason: Reason) -> u8 {
    match reason {
        _ if reason.is_busy() => 0,
        Reason::UnitsExhausted | Reason::CountTooHigh => 1,
        Reason::VersionTooHigh | Reason::FeatureMissing => 1,
        _ if reason.is_outage() => 3,
        Reason::ProofRefused | Reason::OtherMachine => 4,
        Reason::LocalDamaged => 5,
        Reason::UnknownProduct => 6,
        _ => 2,
    }
}

/// Returns whether a license is valid, but for a product edition that does not cover the request.
pub(crate) fn is_other_edition(reason: Reason) -> bool {
    use Reason::{BorrowRefused, CountTooHigh, FeatureMissing};
    use Reason::{MaintenanceExpired, NoUnitCounter, VersionTooHigh};
    [FeatureMissing, VersionTooHigh, MaintenanceExpired, CountTooHigh, BorrowRefused, NoUnitCounter]
        .contains(&reason)
}

/// Returns the [`failure_rank`] of one of several servers. If any server has an outage, the outage
/// ranks before a wrong edition, because that server may have the right one.
pub(crate) fn failure_rank_among(failure: &Failure, has_outage: bool) -> u8 {
    match failure.reason {
        reason if has_outage && is_other_edition(reason) => failure_rank(Reason::ProofRefused),
        _ if is_other_root(failure) => failure_rank(Reason::ProofRefused),
        reason => failure_rank(reason),
    }
}

/// Returns a short hash of a source's name, for use in file names.
pub(crate) fn label(name: &str) -> String {
    Sha256::digest(name)[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Builds one line of `trine why`, for a source with this name and setting.
pub(crate) fn answer(
    kind: &str,
    (name, configured): (&str, &str),
    result: Result<Option<v2::OfferedFeatures>, Failure>,
) -> v2::SourceAnswer {
    let refusal = result.as_ref().err();
    v2::SourceAnswer {
        kind: kind.to_owned(),
        name: name.to_owned(),
        configured: configured.to_owned(),
        reason: refusal.map(|it| it.reason.to_string()).unwrap_or_default(),
        message: refusal.map(|it| it.message.clone()).unwrap_or_default(),
        features: result.ok().flatten(),
    }
}

/// Returns the features of the best offer that covers the whole count, or else the failure with
/// the lowest [`failure_rank`].
pub(crate) fn covers_count(
    offers: Vec<Result<Offer, Failure>>,
    item: &v2::Item,
    if_none: String,
) -> Result<v2::OfferedFeatures, Failure> {
    let whole = offers.iter().flatten().filter(|offer| offer.count >= item.count);
    if let Some(Offer { feature, .. }) = whole.max_by_key(|it| it.feature.map.count_ones()) {
        return Ok(v2::OfferedFeatures { map: feature.map, text: feature.text.clone() });
    }
    let cause = |offer: Result<Offer, Failure>| match offer {
        Ok(Offer { count, .. }) => {
            let message = format!("it has {count} of the {} seats", item.count);
            Failure::new(Outcome::Refused, Reason::CountTooHigh, message)
        }
        Err(cause) => cause,
    };
    let closest = offers.into_iter().map(cause).min_by_key(|it| failure_rank(it.reason));
    Err(closest.unwrap_or_else(|| Failure::new(Outcome::Refused, Reason::UnknownProduct, if_none)))
}

pub(crate) fn unknown_product(product: &str) -> Failure {
    let message =
        format!("there is no license for {product}; ask your administrator or the vendor");
    Failure::new(Outcome::Refused, Reason::UnknownProduct, message)
}

/// Builds the refusal of a source that has the product only from a vendor that is not pinned.
pub(crate) fn other_root(product: &str) -> Failure {
    let message = format!(
        "the license for {product} is signed under another root than the pinned root; check that root, or install a license from the program's vendor"
    );
    Failure::new(Outcome::Refused, Reason::UnknownProduct, Detail::OtherRoot.tag(message))
}

pub(crate) fn is_other_root(failure: &Failure) -> bool {
    failure.reason == Reason::UnknownProduct && Detail::OtherRoot.is_in(&failure.message)
}

/// Builds the refusal for a client that has no server to ask.
pub(crate) fn no_server(product: &str) -> Failure {
    let message = format!(
        "this machine has no license for {product}, and no server is configured; activate a node-locked license with a ticket, or set TRINE_CREDENTIALS"
    );
    Failure::new(Outcome::Refused, Reason::UnknownProduct, Detail::NodeLocked.tag(message))
}

/// Appends to the server's failure why this machine did not serve.
///
/// The local cause replaces that failure if no server has the product. It also does so if the local
/// seats are merely in use, while the server's refusal is permanent.
pub(crate) fn add_local_cause(server: &mut Failure, causes: Vec<Failure>) {
    let Some(cause) = causes.into_iter().min_by_key(|it| failure_rank(it.reason)) else { return };
    let replaces_failure = match server.reason {
        Reason::UnknownProduct => cause.reason != Reason::UnknownProduct,
        reason => cause.reason.is_busy() && !is_transient(reason) && !reason.is_not_allowed(),
    };
    if replaces_failure {
        *server = cause;
    } else {
        let cause = common::code::untag(&cause.message);
        server.message = format!("{} (on this machine: {cause})", server.message);
    }
}

/// Returns whether a failure is transient, so that a later request may be granted.
pub(crate) fn is_transient(reason: Reason) -> bool {
    reason.is_outage()
        || reason.is_busy()
        || crate::types::retry::is_wrong_time(reason)
        || matches!(reason, Reason::Withdrawn | Reason::LeaseEnded | Reason::NoSuchLease)
}
