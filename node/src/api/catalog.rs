//! `trine.v2.Catalog`: the licensed products and their holders, for applications and operators.

use std::collections::BTreeSet;

use ledger::Ledger;
use ledger::command::Refusal;
use ledger::view::{ProductView, Service as State};
use license::product::ProductName;
use license::succession::Succession;
use tonic::{Request, Response, Status};
use wire::v2;

use super::listing::{Listing, Scope};
use super::origin::Origin;
use super::seats::visible_holders;
use super::{ErrorMapper, convert, error, validity};
use crate::base::outcome::NotAnswered;
use crate::net::identity::Caller;
use crate::raft::service::Service;

const HOLDERS_MAX: usize = 1_000;

#[derive(Clone)]
pub(super) struct Catalog {
    pub(super) service: Service,
    pub(super) errors: ErrorMapper,
}

impl Catalog {
    pub(super) async fn list(
        &self,
        caller: &Caller,
        page: Option<v2::Page>,
    ) -> Result<v2::ProductsReply, Status> {
        self.require_ready()?;
        let to_status = |error| self.errors.to_status(error);
        let mut listing = Listing::of(page).map_err(to_status)?;
        if !caller.sees_all_accounts() {
            let own = convert::account(caller.subject.account().unwrap_or_default());
            listing =
                listing.within(own.map_err(to_status)?.map_or(Scope::NoAccount, Scope::Account));
        }
        let show = |ledger: &Ledger, pool: &ProductName| {
            let name = if caller.sees_all_accounts() { pool.clone() } else { pool.bare() };
            ledger.product_named(pool).map(|product| {
                let licenses = product.licenses.iter().map(|license| license.terms.license);
                let succession = validity::succession(ledger, pool, licenses.clone());
                let next_loss =
                    (product.service != State::Expired).then(|| validity::next_loss(&succession));
                let roots: BTreeSet<_> =
                    licenses.filter_map(|id| ledger.license_root(id)).collect();
                let vendor_roots = roots.into_iter().map(Vec::from).collect();
                let pools = ledger
                    .prices_of(pool)
                    .into_iter()
                    .map(|(it, price)| (it.bare().to_string(), price))
                    .collect();
                let freeze_left_ms =
                    ledger.frozen_until(pool).map(|until| until.millis_since(ledger.clock()));
                v2::Product {
                    licenses: listed_licenses(ledger, &product, &succession),
                    vendor_roots,
                    pools,
                    next_loss,
                    freeze_ms: freeze_left_ms.or(Some(0)),
                    ..message(&name, product)
                }
            })
        };
        let (products, next) = listing.finish(&self.service, show).await;
        Ok(v2::ProductsReply { products, next })
    }

    pub(super) async fn holders(
        &self,
        origin: Origin,
        request: v2::HoldersRequest,
    ) -> Result<v2::HoldersReply, Status> {
        self.require_ready()?;
        let query = |ledger: &Ledger| {
            let product = convert::product(&request.product)?;
            let requester = origin.requester(request.requester)?;
            if ledger.lease_count(&origin.caller.subject.pool(&product)).is_none() {
                return Err(error::refused_here(&Refusal::UnknownProduct { product }));
            }
            visible_holders(ledger, (&origin.caller, &requester), &product, HOLDERS_MAX)
                .ok_or_else(|| error::holders_hidden(&product))
        };
        self.service.peek(query).map_err(|error| self.errors.to_status(error))
    }

    /// Fails unless this node is ready. Listings read the local ledger, because generic clients do
    /// not follow a redirect to the leader.
    pub(super) fn require_ready(&self) -> Result<(), Status> {
        let why = match self.service.node_status().unready {
            None => return Ok(()),
            Some(_) if self.service.is_draining() => NotAnswered::Draining,
            Some(detail) => NotAnswered::NoQuorum { detail: detail.to_owned() },
        };
        Err(self.errors.to_status(error::not_answered(&why)))
    }
}

#[tonic::async_trait]
impl v2::catalog_server::Catalog for Catalog {
    async fn products(
        &self,
        request: Request<v2::ProductsRequest>,
    ) -> Result<Response<v2::ProductsReply>, Status> {
        let caller = self.errors.caller(&request)?;
        self.list(&caller, request.into_inner().page).await.map(Response::new)
    }

    async fn holders(
        &self,
        request: Request<v2::HoldersRequest>,
    ) -> Result<Response<v2::HoldersReply>, Status> {
        let origin = self.errors.origin(request.extensions())?;
        Catalog::holders(self, origin, request.into_inner()).await.map(Response::new)
    }
}

/// Omits the licenses that others replace, because a monitor warns of every date that it is shown.
fn listed_licenses(
    ledger: &Ledger,
    product: &ProductView,
    succession: &Succession,
) -> Vec<v2::ProductLicense> {
    let replaced: BTreeSet<_> = succession.successors.iter().map(|(old, _)| *old).collect();
    let all_expired = product.licenses.iter().all(|license| license.service == State::Expired);
    let listed = product.licenses.iter().filter(|license| {
        all_expired
            || (license.service != State::Expired && !replaced.contains(&license.terms.license))
    });
    listed.flat_map(|license| validity::seat_ends(ledger, license)).collect()
}

/// Converts a product's view to its message. The caller adds the licenses, vendor roots, token
/// pools, grant freeze and next loss of seats.
fn message(name: &ProductName, product: ProductView) -> v2::Product {
    let state = match product.service {
        State::Serving => "serving",
        State::TermUnsigned => "term-unsigned",
        State::SharesMissing => "shares-missing",
        State::NotYetActive => "not-yet-active",
        State::Expired => "expired",
    };
    let start = product.licenses.iter().map(|license| license.terms.activation).min().flatten();
    let licenses = || product.licenses.iter();
    // A license with neither an end nor a usage period makes the product permanent.
    let periods: Option<Vec<u64>> = licenses()
        .filter(|license| license.end.is_none())
        .map(|license| license.model.usage_period_ms)
        .collect();
    let last = licenses().max_by_key(|license| license.end);
    let revoked =
        product.service == State::Expired && last.is_some_and(|it| it.terms.is_revocation());
    let suspended = revoked && last.is_some_and(|it| it.terms.is_suspension());
    v2::Product {
        licenses: Vec::new(),
        vendor_roots: Vec::new(),
        pools: Default::default(),
        name: name.to_string(),
        display_name: product.display_name,
        state: state.to_owned(),
        revoked,
        suspended,
        total: product.total,
        used: product.used,
        free: product.free,
        reserved: product.reserved,
        queue: product.waiting,
        starts_ms: start.map(|date| date.0),
        ends_ms: product.end.map(|date| date.0),
        version: product.version_max.map(|version| version.to_string()).unwrap_or_default(),
        feature_map: product.feature.map,
        feature_text: product.feature.text,
        scarce_features: product.scarce_bits,
        units_total: product.units_total,
        units_left: product.units_left,
        overdraft: product.overdraft,
        trial: product.trial,
        emergency: product.emergency,
        borrow_max_ms: product.borrow_max_ms,
        emergency_ends_ms: licenses()
            .filter_map(|license| Some(license.emergency_end?.0))
            .max()
            .filter(|_| product.emergency),
        emergency_used: licenses()
            .any(|license| license.emergencies_left < license.model.emergencies),
        usage_period_ms: periods.into_iter().flatten().max(),
        node_locked: String::new(),
        freeze_ms: None,
        next_loss: None,
    }
}
