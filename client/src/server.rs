//! A site's or a hosted server as a source of seats.

pub mod attempt;
mod check;
mod lease;
pub(crate) mod owed;
mod sending;
mod waiting;
mod withdrawal;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use sha2::{Digest as _, Sha256};
use wire::seats::{NOT_AFTER_AHEAD_MS, SeatRequest};
use wire::v2::catalog_client::CatalogClient;
use wire::v2::{self, Page, Product, ProductsReply, ProductsRequest};

use self::lease::ServerLease;
pub(crate) use self::lease::{content_key, key_parts, prove, release};
pub(crate) use self::sending::Sending;
use crate::connection::origin;
use crate::core::Core;
use crate::error::{AcquireError, CallError, Failure, Reason};
use crate::hold::Hold;
use crate::lease::{Consumed, Grant};
use crate::paging::{self, REPLY_BYTES_MAX};
use crate::patience::Patience;
use crate::protocol::{Answer, Call};
use crate::source::{Ask, Charge, Held, Kind, Source, unknown_product};
use crate::task::Boxed;
use crate::{lock, retry};

pub(crate) struct Server {
    core: Arc<Core>,
    /// The client has other servers, or has not named this one.
    is_one_of_many: bool,
    /// Products that this server has from a pinned vendor.
    of_vendor: Mutex<BTreeSet<String>>,
    /// Whom the server takes this client for.
    subject: OnceLock<String>,
    /// The last listing waited for this server in vain.
    has_missed_listing: AtomicBool,
}

impl Server {
    pub(crate) fn new(core: Arc<Core>, is_one_of_many: bool) -> Self {
        Self {
            core,
            is_one_of_many,
            of_vendor: Mutex::default(),
            subject: OnceLock::new(),
            has_missed_listing: AtomicBool::new(false),
        }
    }

    /// A sign-in may be at any vendor unless one is pinned, so its cluster hears only of the
    /// products that its portal lists.
    async fn may_hear_of(&self, product: &str) -> bool {
        match &self.core.home {
            Some(home) if self.is_one_of_many && self.core.roots.is_empty() => {
                home.lists(product) || home.has_added(product, self.core.answer_within).await
            }
            _ => true,
        }
    }

    /// Keeps a pinned client from using another vendor's product of the same name.
    async fn is_of_vendor(&self, product: &str, patience: Patience) -> Result<bool, CallError> {
        let known = || lock(&self.of_vendor);
        if self.core.roots.is_empty() || self.core.home.is_some() || known().contains(product) {
            return Ok(true);
        }
        let listed = match self.list(product, patience).await {
            Ok(listed) => listed,
            Err(error) if error.reason().is_outage() => {
                return Err(CallError::NotDone(error.failure().clone()));
            }
            // The call itself will be refused in the same way, unless the server is too old to list.
            Err(_) => return Ok(true),
        };
        known().extend(listed.iter().map(|product| product.name.clone()));
        Ok(!listed.is_empty())
    }

    async fn list(&self, name: &str, patience: Patience) -> Result<Vec<Product>, CallError> {
        let mut products = paging::all(name, |it| page(&self.core, it, patience)).await?.products;
        let pinned: Vec<_> =
            self.core.roots.iter().map(|root| root.key.digest().to_vec()).collect();
        // Release 0.1.1 sends all products, and release 0.1.2 names no roots.
        products.retain(|Product { name: listed, vendor_roots: roots, .. }| {
            (name.is_empty() || listed.eq_ignore_ascii_case(name))
                && (pinned.is_empty()
                    || roots.is_empty()
                    || roots.iter().any(|it| pinned.contains(it)))
        });
        Ok(products)
    }

    /// A server refuses an id that another identity has used.
    async fn id_of(&self, charge: &Charge, patience: Patience) -> Result<Vec<u8>, CallError> {
        if !charge.is_scoped {
            return Ok(charge.id.to_wire());
        }
        let subject = match self.subject.get() {
            Some(subject) => subject,
            None => {
                let subject = self.core.whoami(patience).await?.subject;
                self.subject.get_or_init(|| subject)
            }
        };
        let id = Sha256::new().chain_update(charge.id.to_wire()).chain_update(subject);
        Ok(id.finalize()[..16].to_vec())
    }

    async fn charge(&self, charge: &Charge) -> Result<Consumed, CallError> {
        let patience = Patience::until(self.core.now() + charge.patience);
        let not_done = |error: CallError| CallError::NotDone(error.failure().clone());
        let id = self.id_of(charge, patience).await.map_err(not_done)?;
        let now_ms = self.core.cluster_time(patience).await.map_err(not_done)?;
        let call = Call::Consume(v2::ConsumeRequest {
            id,
            product: charge.product.clone(),
            units: charge.units,
            not_after_ms: now_ms.saturating_add(NOT_AFTER_AHEAD_MS),
            requester: Some(charge.requester.clone()),
            project: charge.project.clone(),
        });
        match self.core.ask(&call, patience).await?.reply {
            Answer::Consume(v2::ConsumeReply { envelope: Some(envelope), remaining }) => {
                Ok(Consumed { remaining, at: (&envelope).into() })
            }
            _ => Err(Failure::bad_answer("the reply belongs to another call").into()),
        }
    }
}

impl Source for Server {
    fn kind(&self) -> Kind {
        Kind::Server
    }

    fn name(&self) -> String {
        self.core.name.clone()
    }

    fn may_have(&self, product: &str) -> bool {
        self.core.home.as_ref().is_none_or(|home| home.lists(product))
    }

    fn is_down(&self) -> bool {
        self.core.is_down()
    }

    fn is_wrong_guess(&self) -> bool {
        self.core.is_wrong_guess()
    }

    fn probe(&self) {
        self.core.probe();
    }

    fn check<'a>(&'a self, request: &'a Arc<SeatRequest>) -> Boxed<'a, Vec<v2::SourceAnswer>> {
        Box::pin(self.answers(request))
    }

    fn take(&self, mut ask: Ask) -> Boxed<'_, Result<Vec<Held>, AcquireError>> {
        Box::pin(async move {
            // With one server, the proof of the grant is the only check.
            if self.is_one_of_many {
                let patience = Patience::until(self.core.now() + ask.patience);
                let (request, mut known) = (Arc::make_mut(&mut ask.request), Vec::new());
                let (first, needed) = (request.items[0].product.clone(), request.items.len());
                for item in request.items.drain(..).chain(request.alternatives.drain(..)) {
                    let is_known = self.may_hear_of(&item.product).await
                        && Box::pin(self.is_of_vendor(&item.product, patience))
                            .await
                            .map_err(|error| AcquireError::NotDone(error.failure().clone()))?;
                    known.extend(is_known.then_some(item));
                }
                if known.len() < needed {
                    return Err(AcquireError::Refused(unknown_product(&first)));
                }
                (request.alternatives, request.items) = (known.split_off(needed), known);
            }
            Sending { core: &self.core, ask }.seats().await
        })
    }

    fn resume(&self, request: &Arc<SeatRequest>, grant: Grant, hold: Hold) -> Option<Held> {
        let lease = Arc::new(ServerLease::new(&self.core, Arc::clone(request), &grant, false));
        Some(Held {
            lease,
            epoch: grant.at.epoch,
            grant: grant.into(),
            hold,
            details: None,
            proof: None,
        })
    }

    fn consume<'a>(&'a self, charge: &'a Charge) -> Boxed<'a, Result<Consumed, CallError>> {
        Box::pin(async move {
            let patience = Patience::until(self.core.now() + charge.patience);
            let product = &charge.product;
            if !(charge.is_repeat
                || self.may_hear_of(product).await && self.is_of_vendor(product, patience).await?)
            {
                return Err(unknown_product(product).into());
            }
            match self.charge(charge).await {
                Err(error) if retry::is_wrong_time(error.reason()) => {
                    self.core.forget_time();
                    let in_doubt = matches!(error, CallError::Unknown(_));
                    self.charge(charge).await.map_err(|next| if in_doubt { error } else { next })
                }
                result => result,
            }
        })
    }

    fn products<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<Vec<Product>, CallError>> {
        Box::pin(async move {
            if !name.is_empty() && !self.may_hear_of(name).await {
                return Ok(Vec::new());
            }
            let missed = &self.has_missed_listing;
            // A dead server is still asked, so that its products are listed once it is back.
            let is_dead = self.is_one_of_many && missed.load(Ordering::Relaxed) && self.is_down();
            let patience = if is_dead { self.core.answer_within / 4 } else { self.core.patience };
            let listed = self.list(name, Patience::until(self.core.now() + patience)).await;
            let is_outage = listed.as_ref().is_err_and(|error| error.reason().is_outage());
            missed.store(is_outage, Ordering::Relaxed);
            listed
        })
    }
}

pub(crate) async fn page(
    core: &Core,
    page: Page,
    patience: Patience,
) -> Result<ProductsReply, CallError> {
    let request = &ProductsRequest { page: Some(page) };
    core.call(patience, |connection| async move {
        let mut catalog = CatalogClient::with_origin(connection, origin())
            .max_decoding_message_size(REPLY_BYTES_MAX);
        catalog.products(request.clone()).await
    })
    .await
}

/// Makes a call at the first server that knows its lease or product. There must be a server.
pub(crate) async fn at_any<'a, T, F>(
    cores: &'a [Arc<Core>],
    call: impl Fn(&'a Arc<Core>) -> F,
) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut result = call(&cores[0]).await;
    for core in &cores[1..] {
        let Err(error) = &result else { break };
        let is_elsewhere = matches!(error.reason(), Reason::NoSuchLease | Reason::UnknownProduct);
        match call(core).await {
            Err(_) if !is_elsewhere => {}
            next => result = next,
        }
    }
    result
}
