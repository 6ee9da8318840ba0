//! The *sources* of one client: its node-locked licenses, borrowed seats and servers, each of which
//! can grant seats.

mod agent;
pub(crate) mod borrowed;
pub(crate) mod check;
pub(crate) mod local;
pub(crate) mod server;
pub(crate) mod source;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio_util::task::AbortOnDropHandle;
use wire::seats::SeatRequest;
use wire::v2::Product;

pub(crate) use self::agent::BehindAgent;
use self::borrowed::Borrows;
use self::local::Licenses;
use self::server::{Server, is_pinned, pending_releases};
use self::source::{AcquireParams, Kind, Offer, Source};
use crate::stores::borrow::store as borrow;
use crate::stores::local::{Portal, Store};
use crate::transport::rpc::RpcClient;
use crate::types::context::Context;
use crate::types::error::CallError;

pub(crate) struct Sources {
    pub(crate) context: Arc<Context>,
    /// The first of `rpcs`. It exists even if no server is configured.
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) rpcs: Arc<[Arc<RpcClient>]>,
    /// Node-locked licenses, borrowed seats, then the servers in their configured order.
    pub(crate) all: Vec<Box<dyn Source>>,
    pub(crate) local: Option<Store>,
    pub(crate) agent: Option<Box<BehindAgent>>,
    /// The portal of the last remote function, whose connection the next call reuses.
    pub(crate) last_portal: Mutex<Option<(PortalChoice, Arc<trine_activation::Portal>)>>,
}

/// The cache key of a portal: the name of the seat's server, and the portal that the application
/// passed.
pub(crate) type PortalChoice = (String, Option<Portal>);

/// Returns the node-locked offers of `source` for the seats that `borrow` lacks. The request must
/// be for one product.
pub(crate) async fn offers_beyond(
    source: &dyn Source,
    request: &Arc<SeatRequest>,
    borrow: &Offer,
) -> Vec<Offer> {
    if source.kind() != Kind::Local || !source.may_have(&request.items[0].product) {
        return Vec::new();
    }
    let mut rest = Arc::clone(request);
    Arc::make_mut(&mut rest).items[0].count -= borrow.count;
    let offers = source.offers(&rest).await.into_iter().flatten();
    let fits = |offer: &Offer| borrow.has_features(offer.feature.map, &offer.feature.text);
    offers.filter(fits).map(|offer| Offer { is_rest: true, ..offer }).collect()
}

impl Sources {
    pub(crate) fn new(
        rpcs: Arc<[Arc<RpcClient>]>,
        local: Option<Store>,
        borrowed: Option<borrow::Store>,
    ) -> Self {
        let rpc = Arc::clone(&rpcs[0]);
        let context = Arc::clone(&rpc.context);
        let mut all = Vec::<Box<dyn Source>>::new();
        if let Some(store) = local.clone() {
            all.push(Box::new(Licenses::new(store, Arc::clone(&context))));
        }
        if let Some(store) = borrowed {
            all.push(Box::new(Borrows { store, rpcs: Arc::clone(&rpcs) }));
        }
        for rpc in rpcs.iter().filter(|rpc| rpc.has_server) {
            all.push(Box::new(Server::new(Arc::clone(rpc), rpcs.len() > 1 || rpc.is_additional)));
        }
        Self { context, rpc, rpcs, all, local, agent: None, last_portal: Mutex::default() }
    }

    /// Returns sources that consist of only one of a client's servers.
    pub(crate) fn only(rpc: &Arc<RpcClient>) -> Self {
        let all = vec![Box::new(Server::new(Arc::clone(rpc), true)) as _];
        Self { all, ..Self::new([Arc::clone(rpc)].into(), None, None) }
    }

    /// Sends the releases that earlier processes have left behind.
    pub(crate) fn deliver_releases(&self) {
        self.rpcs.iter().filter(|rpc| rpc.has_server).for_each(pending_releases::deliver);
    }

    /// Wraps a request with the client's retry deadline, and no wait for a free seat.
    pub(crate) fn acquire_params(&self, request: Arc<SeatRequest>) -> AcquireParams {
        let (offer, wait, fail_fast, lease, not_after_ms, on_place, on_freeze) = Default::default();
        let Context { patience, extension, .. } = *self.context;
        AcquireParams {
            request,
            offer,
            wait,
            patience,
            extension,
            fail_fast,
            lease,
            not_after_ms,
            on_place,
            on_freeze,
            servers: None,
            answers: None,
        }
    }

    /// Returns the servers that may be asked about a product: all except the sign-ins that do not
    /// list it. The result is never empty.
    pub(crate) fn rpcs_of(&self, product: &str) -> Vec<Arc<RpcClient>> {
        let may_have =
            |rpc: &&Arc<RpcClient>| rpc.hosted.as_ref().is_none_or(|it| it.lists(product));
        let rpcs: Vec<_> = self.rpcs.iter().filter(may_have).cloned().collect();
        if rpcs.is_empty() { vec![Arc::clone(&self.rpc)] } else { rpcs }
    }

    /// Lists the product `name`, or all products if it is empty. Each entry comes from the first
    /// source that serves the product, and a bought license is preferred to a trial. An agent
    /// passes the `roots` of its caller, so that another vendor's product does not hide theirs.
    ///
    /// A source that fails does not hide the products of others. Its error is returned with them.
    pub(crate) async fn products(
        self: &Arc<Self>,
        name: &str,
        roots: &[Vec<u8>],
    ) -> Result<(Vec<Product>, Option<CallError>), CallError> {
        let is_own = |product: &Product| is_pinned(roots, &product.vendor_roots);
        let serves = |product: &Product| is_own(product) && product.state == "serving";
        let rank = |product: &Product| (!is_own(product), !serves(product), product.trial);
        let (mut products, mut failed) = (BTreeMap::<String, Product>::new(), None);
        let mut has_answer = false;
        // A full listing asks all servers in parallel, so that their timeouts do not add up.
        let list = |source: usize| {
            let sources = Arc::clone(self);
            AbortOnDropHandle::new(tokio::spawn(
                async move { sources.all[source].products("").await },
            ))
        };
        let is_parallel = name.is_empty() && self.rpcs.len() > 1;
        let mut tasks =
            Vec::from_iter((0..self.all.len()).filter(|_| is_parallel).map(list)).into_iter();
        for source in &self.all {
            if !name.is_empty() && products.values().any(|it| serves(it) && !it.trial) {
                break;
            }
            let listed = match tasks.next() {
                Some(task) => task.await.ok(),
                None => None,
            };
            let listed = match listed {
                Some(listed) => listed,
                None => source.products(name).await,
            };
            match listed {
                Ok(listed) => {
                    has_answer |= source.kind() == Kind::Server && !listed.is_empty();
                    for product in listed {
                        let is_better = |known: &Product| {
                            rank(&product) < rank(known) || (is_own(&product) && !serves(known))
                        };
                        if products.get(&product.name).is_none_or(is_better) {
                            products.insert(product.name.clone(), product);
                        }
                    }
                }
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        match failed {
            Some(error) if !has_answer && !products.values().any(serves) => Err(error),
            _ => {
                failed
                    .iter()
                    .for_each(|error| tracing::info!(%error, "a server did not list its products"));
                Ok((products.into_values().collect(), failed))
            }
        }
    }
}
