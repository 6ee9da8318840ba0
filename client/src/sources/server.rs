//! A site's or a hosted server as a source of seats.

mod acquisition;
pub mod attempt;
mod cancel_guard;
mod check;
mod lease;
pub(crate) mod pending_releases;
mod units;
mod waiting;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use wire::seats::SeatRequest;
use wire::v2::catalog_client::CatalogClient;
use wire::v2::{self, Page, Product, ProductsReply, ProductsRequest};

pub(crate) use self::acquisition::Acquisition;
use self::acquisition::not_sent;
use self::lease::ServerLease;
pub(crate) use self::lease::{content_key, key_parts, prove, release};
use super::source::{
    AcquireParams, AskedServers, Charge, Charged, Held, Kind, Source, other_root, unknown_product,
};
use crate::sources::check::dry_run;
use crate::transport::connection::origin;
use crate::transport::paging::{self, REPLY_BYTES_MAX};
use crate::transport::rpc::RpcClient;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{AcquireError, CallError, Failure, Reason};
use crate::types::hold::Hold;
use crate::types::lease::Grant;
use crate::types::lock;
use crate::types::task::Boxed;

pub(crate) struct Server {
    rpc: Arc<RpcClient>,
    /// The client has other servers, or this server is in addition to the configured one.
    is_one_of_many: bool,
    /// A cache of the vendor roots of each product that this server has under a pinned root.
    of_vendor: Mutex<BTreeMap<String, Vec<Vec<u8>>>>,
    /// The subject that the server has authenticated this client as.
    subject: OnceLock<String>,
    /// The last listing of products failed with an outage.
    has_missed_listing: AtomicBool,
}

impl Server {
    pub(crate) fn new(rpc: Arc<RpcClient>, is_one_of_many: bool) -> Self {
        Self {
            rpc,
            is_one_of_many,
            of_vendor: Mutex::default(),
            subject: OnceLock::new(),
            has_missed_listing: AtomicBool::new(false),
        }
    }

    /// Returns whether the product's name may be sent to this server. Unless a root is pinned, a
    /// sign-in may belong to any vendor, so its cluster is asked only for products that its portal
    /// lists.
    async fn may_disclose(&self, product: &str) -> bool {
        match &self.rpc.hosted {
            Some(hosted) if self.is_one_of_many && self.rpc.context.roots.is_empty() => {
                hosted.lists(product)
                    || hosted.has_added(product, self.rpc.context.answer_within).await
            }
            _ => true,
        }
    }

    /// Fails unless the server may be asked for the product. This keeps a pinned client from using
    /// another vendor's product of the same name.
    pub(crate) async fn require(
        &self,
        product: &str,
        deadline: RetryDeadline,
    ) -> Result<(), CallError> {
        self.require_under(&self.rpc.context.root_digests(), product, deadline).await
    }

    /// Like [`Self::require`], for these roots. An agent passes those of its caller.
    async fn require_under(
        &self,
        roots: &[Vec<u8>],
        product: &str,
        deadline: RetryDeadline,
    ) -> Result<(), CallError> {
        let known = || lock(&self.of_vendor);
        if !self.may_disclose(product).await {
            return Err(unknown_product(product).into());
        }
        // A client that pins roots uses only the sign-ins of those vendors.
        let is_own_sign_in = self.rpc.hosted.is_some() && !self.rpc.context.roots.is_empty();
        let is_known =
            known().get(product).is_some_and(|product_roots| is_pinned(roots, product_roots));
        if roots.is_empty() || is_own_sign_in || is_known {
            return Ok(());
        }
        match self.list_of_any_vendor(product, deadline).await {
            Ok(listed) if listed.is_empty() => Err(unknown_product(product).into()),
            Ok(listed) => {
                let mut product_roots = listed.into_iter().map(|it| it.vendor_roots);
                let product_roots = product_roots
                    .find(|it| is_pinned(roots, it))
                    .ok_or_else(|| other_root(product))?;
                known().insert(product.to_owned(), product_roots);
                Ok(())
            }
            Err(error) if error.reason().is_outage() => {
                Err(CallError::NotDone(error.failure().clone()))
            }
            // The call itself will be refused too, with the same reason.
            Err(_) => Ok(()),
        }
    }

    async fn list_of_any_vendor(
        &self,
        name: &str,
        deadline: RetryDeadline,
    ) -> Result<Vec<Product>, CallError> {
        let mut products = paging::all(name, |it| page(&self.rpc, it, deadline)).await?.products;
        // Never take another product's entry for this one's, whatever the server sends.
        products.retain(|product| name.is_empty() || product.name.eq_ignore_ascii_case(name));
        Ok(products)
    }

    async fn list(&self, name: &str, deadline: RetryDeadline) -> Result<Vec<Product>, CallError> {
        let mut products = self.list_of_any_vendor(name, deadline).await?;
        let roots = self.rpc.context.root_digests();
        // A server that sends neither field does not know the roots of its products.
        let has_unknown_root = |it: &Product| it.vendor_roots.is_empty() && it.freeze_ms.is_none();
        if !roots.is_empty() && products.iter().any(has_unknown_root) {
            return Err(Failure::too_old("the server does not list its products' vendors").into());
        }
        products.retain(|product| is_pinned(&roots, &product.vendor_roots));
        Ok(products)
    }

    /// Takes seats, but does not queue if the same server has the request under another credential.
    /// A request thus has one queue position there, and counts as one denial.
    async fn take_once(
        &self,
        params: AcquireParams,
        servers: &AskedServers,
    ) -> Result<Vec<Held>, AcquireError> {
        let rpc = &self.rpc;
        // The reply identifies the cluster, which `is_same_server` needs.
        rpc.cluster_time(params.deadline_from(rpc.now())).await.map_err(not_sent)?;
        let is_same =
            |other: &Arc<RpcClient>| !Arc::ptr_eq(rpc, other) && rpc.is_same_server(other);
        if servers.excluded.as_ref().is_some_and(is_same) {
            return Err(AcquireError::Refused(unknown_product(&params.request.items[0].product)));
        }
        let is_second = {
            let mut active = lock(&servers.active);
            active.retain(|other| !Arc::ptr_eq(rpc, other));
            let is_second = active.iter().any(is_same);
            active.extend((!is_second).then(|| Arc::clone(rpc)));
            is_second
        };
        if is_second {
            // The policy may reserve a seat for this credential.
            dry_run(self, &params, None).await?;
        }
        let wait = if is_second { Duration::ZERO } else { params.wait };
        let taken = Acquisition { rpc, params: AcquireParams { wait, ..params } }.seats().await;
        // The other credential takes over, unless this refusal is about the seats or the license.
        let holds_for_any_credential = |error: &AcquireError| {
            let reason = error.reason();
            let is_about_credential = reason.is_not_allowed() || reason == Reason::PolicyDenied;
            reason.is_busy() || (matches!(error, AcquireError::Refused(_)) && !is_about_credential)
        };
        if taken.as_ref().is_err_and(|error| !holds_for_any_credential(error)) {
            lock(&servers.active).retain(|other| !Arc::ptr_eq(rpc, other));
        }
        taken
    }
}

impl Source for Server {
    fn kind(&self) -> Kind {
        Kind::Server
    }

    fn name(&self) -> String {
        self.rpc.name.clone()
    }

    fn rpc(&self) -> Option<&Arc<RpcClient>> {
        Some(&self.rpc)
    }

    fn may_have(&self, product: &str) -> bool {
        self.rpc.hosted.as_ref().is_none_or(|hosted| hosted.lists(product))
    }

    fn is_down(&self) -> bool {
        self.rpc.is_down()
    }

    fn is_wrong_guess(&self) -> bool {
        self.rpc.is_wrong_guess()
    }

    fn probe(&self) {
        self.rpc.probe();
    }

    fn check<'a>(&'a self, params: &'a AcquireParams) -> Boxed<'a, Vec<v2::SourceAnswer>> {
        Box::pin(self.answers(params))
    }

    fn take(&self, mut params: AcquireParams) -> Boxed<'_, Result<Vec<Held>, AcquireError>> {
        Box::pin(async move {
            // With one server, the proof of the grant is the only check.
            if self.is_one_of_many {
                let deadline = RetryDeadline::until(self.rpc.now() + params.patience);
                let (request, mut known) = (Arc::make_mut(&mut params.request), Vec::new());
                let (needed, mut missing) = (request.items.len(), None);
                for item in request.items.drain(..).chain(request.alternatives.drain(..)) {
                    match Box::pin(self.require(&item.product, deadline)).await {
                        Ok(()) => known.push(item),
                        Err(CallError::Refused(why)) => missing = missing.or(Some(why)),
                        Err(error) => return Err(not_sent(error)),
                    }
                }
                if let Some(why) = missing.filter(|_| known.len() < needed) {
                    return Err(AcquireError::Refused(why));
                }
                (request.alternatives, request.items) = (known.split_off(needed), known);
            }
            match params.servers.take() {
                Some(servers) => Box::pin(self.take_once(params, &servers)).await,
                None => Acquisition { rpc: &self.rpc, params }.seats().await,
            }
        })
    }

    fn resume(&self, request: &Arc<SeatRequest>, grant: Grant, hold: Hold) -> Option<Held> {
        let lease = Arc::new(ServerLease::new(&self.rpc, Arc::clone(request), &grant, false));
        Some(Held {
            lease,
            epoch: grant.at.epoch,
            grant: grant.into(),
            hold,
            details: None,
            proof: None,
        })
    }

    fn consume<'a>(&'a self, charge: &'a Charge) -> Boxed<'a, Result<Charged, CallError>> {
        Box::pin(self.consume_units(charge))
    }

    fn products<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<Vec<Product>, CallError>> {
        Box::pin(async move {
            if !name.is_empty() && !self.may_disclose(name).await {
                return Ok(Vec::new());
            }
            let missed = &self.has_missed_listing;
            // A server that is down is still asked, so that its products appear once it is back.
            let is_dead = self.is_one_of_many && missed.load(Ordering::Relaxed) && self.is_down();
            let timeout = if is_dead {
                self.rpc.context.answer_within / 4
            } else {
                self.rpc.context.patience
            };
            let listed = self.list(name, RetryDeadline::until(self.rpc.now() + timeout)).await;
            let is_outage = listed.as_ref().is_err_and(|error| error.reason().is_outage());
            missed.store(is_outage, Ordering::Relaxed);
            listed
        })
    }
}

/// Returns whether a product with `product_roots` belongs to a pinned vendor. An empty list names
/// no other vendor, so it is accepted; the proof then decides.
pub(super) fn is_pinned(pinned: &[Vec<u8>], product_roots: &[Vec<u8>]) -> bool {
    pinned.is_empty()
        || product_roots.is_empty()
        || pinned.iter().any(|root| product_roots.contains(root))
}

pub(crate) async fn page(
    rpc: &RpcClient,
    page: Page,
    deadline: RetryDeadline,
) -> Result<ProductsReply, CallError> {
    let request = &ProductsRequest { page: Some(page), vendor_roots: rpc.context.root_digests() };
    rpc.call(deadline, |connection| async move {
        let mut catalog = CatalogClient::with_origin(connection, origin())
            .max_decoding_message_size(REPLY_BYTES_MAX);
        catalog.products(request.clone()).await
    })
    .await
}

/// Makes a call at each server in turn, until one succeeds. A server's error is replaced by the
/// next one's only if it says that the lease or product is unknown. `rpcs` must not be empty.
pub(crate) async fn try_each_server<'a, T, F>(
    rpcs: &'a [Arc<RpcClient>],
    call: impl Fn(&'a Arc<RpcClient>) -> F,
) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut result = call(&rpcs[0]).await;
    for rpc in &rpcs[1..] {
        let Err(error) = &result else { break };
        let is_elsewhere = matches!(error.reason(), Reason::NoSuchLease | Reason::UnknownProduct);
        match call(rpc).await {
            Err(_) if !is_elsewhere => {}
            next => result = next,
        }
    }
    result
}
