//! [`Client`], the entry point of the API.

use std::sync::Arc;
use std::time::Duration;

use wire::v2::catalog_client::CatalogClient;
use wire::{v1, v2};

use super::acquire::Acquire;
use super::operator::Operator;
use crate::keeper::units::Consume;
use crate::sources::server::{self, Server, pending_releases, try_each_server};
use crate::sources::source::{label, no_server};
use crate::sources::{BehindAgent, Sources};
use crate::transport::connection::{Lane, origin};
use crate::transport::options::Options;
use crate::transport::rpc::RpcClient;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{CallError, Failure, OptionsError, Outcome, Reason};
use crate::types::lease::{LeaseId, Renewal, Ticket};
use crate::types::proof::ReleaseSecret;
use crate::types::protocol::{self, Answer, Call};
use crate::types::request::validate_product;

/// The largest encoded seat call that a node accepts.
const CALL_BYTES_MAX: usize = 32_768;

/// A client that gets seats from license servers and from this machine's own licenses.
///
/// Cloning is cheap, and clones share their connections.
#[derive(Clone)]
pub struct Client {
    /// The first server, which operators and proxies use.
    pub(crate) rpc: Arc<RpcClient>,
    sources: Arc<Sources>,
}

impl Client {
    /// Creates a client. It opens connections on demand, so this succeeds even if no server is
    /// reachable.
    ///
    /// Seats are renewed on the Tokio runtime that calls this function. Keep that runtime running.
    ///
    /// # Errors
    /// The options are invalid, or there is no Tokio runtime.
    pub async fn connect(options: Options) -> Result<Self, OptionsError> {
        let (local, borrowed) = (options.local.clone(), options.borrowed.clone());
        let (mut rpcs, mut secret, mut agent) = (Vec::new(), options.release_secret, None);
        for options in options.for_each_cluster()? {
            let may_be_agent = rpcs.is_empty() && !options.vendor_roots.is_empty();
            let first = may_be_agent.then(|| options.clone());
            let rpc = RpcClient::new(Options { release_secret: secret, ..options })?;
            secret = rpc.context.proofs.as_ref().map(|proofs| proofs.secret);
            agent = agent
                .or(first.map(|it| BehindAgent::new(Options { release_secret: secret, ..it })));
            rpcs.push(Arc::new(rpc));
        }
        let sources = Sources { agent, ..Sources::new(rpcs.into(), local, borrowed) };
        sources.deliver_releases();
        Ok(Self::of(sources))
    }

    fn of(sources: Sources) -> Self {
        Self { rpc: Arc::clone(&sources.rpc), sources: sources.into() }
    }

    /// Returns a client for each server that may have `product`. The list is never empty.
    pub(crate) async fn servers_of(&self, product: &str) -> Vec<Self> {
        let rpcs = self.sources.complete().await.rpcs_of(product).into_iter();
        rpcs.map(|rpc| Self::of(Sources::new([rpc].into(), None, None))).collect()
    }

    /// Fails if `rpc` is one of several servers, and lacks the pinned vendor's product.
    pub(crate) async fn require_vendor(
        &self,
        rpc: &Arc<RpcClient>,
        product: &str,
        deadline: RetryDeadline,
    ) -> Result<(), CallError> {
        if rpc.context.roots.is_empty() || !(self.sources.rpcs.len() > 1 || rpc.is_additional) {
            return Ok(());
        }
        Box::pin(Server::new(Arc::clone(rpc), true).require(product, deadline)).await
    }

    /// Returns the first server's [`wire::CLUSTER_HEADER`], for an agent to pass on.
    #[doc(hidden)]
    pub async fn cluster_header(&self) -> Option<String> {
        self.cluster_time_ms().await.ok()?;
        self.rpc.cluster().map(|(id, level)| format!("{id} {level}"))
    }

    /// Returns a separate client for each server, with a short name that is stable across restarts.
    #[doc(hidden)]
    pub fn each_server(&self) -> Vec<(String, Self)> {
        let rpcs = self.sources.rpcs.iter().filter(|rpc| rpc.has_server);
        rpcs.map(|rpc| (label(&rpc.name), Self::of(Sources::only(rpc)))).collect()
    }

    /// Returns the directories of the node-locked licenses.
    #[doc(hidden)]
    pub fn local_dirs(&self) -> Vec<String> {
        let dirs = self.sources.local.iter().flat_map(crate::stores::local::Store::dirs);
        dirs.filter_map(|dir| Some(dir.to_str()?.to_owned())).collect()
    }

    /// Returns `false` if the first server is a sign-in at a vendor whose root is not in `roots`.
    #[doc(hidden)]
    pub fn may_be_of_vendor(&self, roots: &[Vec<u8>]) -> bool {
        self.rpc.hosted.as_ref().is_none_or(|hosted| hosted.has_root(roots))
    }

    /// Returns a client that uses only the first server.
    #[doc(hidden)]
    pub fn first_server(&self) -> Self {
        Self::of(Sources::new([Arc::clone(&self.rpc)].into(), None, None))
    }

    /// Starts to build a request for a seat of `product`. Call [`send`](Acquire::send) to send it.
    pub fn acquire(&self, product: &str) -> Acquire {
        Acquire::new(Arc::clone(&self.sources), product)
    }

    /// Builds a request from one that a proxy has received. Its ids and times are ignored.
    #[doc(hidden)]
    pub fn acquire_as(&self, request: wire::seats::SeatRequest) -> Acquire {
        Acquire::of(Arc::clone(&self.sources), request)
    }

    /// Returns whether a seat of `product` may come from another source than the first server.
    /// An empty name matches any product.
    #[doc(hidden)]
    pub fn has_choice(&self, product: &str) -> bool {
        let has = |store: &crate::stores::local::Store| {
            if product.is_empty() { store.has_licenses() } else { store.has(product) }
        };
        self.sources.rpcs.len() > 1 || self.sources.local.as_ref().is_some_and(has)
    }

    /// Starts to build a request to consume `units` of a pay-per-use product. Call
    /// [`send`](Consume::send) to send it.
    pub fn consume(&self, product: &str, units: u64) -> Consume {
        Consume::new(Arc::clone(&self.sources), product, units)
    }

    /// Forwards a `trine.v2` call to the first server, with failover and retries. It is meant for
    /// proxies, and verifies no proofs. A failure is returned as an error, never as the `Failure`
    /// variant of the answer.
    ///
    /// If 100 long polls are already open, a queued acquire returns at once. Pause before you
    /// repeat it.
    ///
    /// # Errors
    /// The call was refused or not done, or its outcome is unknown.
    pub async fn relay(
        &self,
        call: v2::session_request::Call,
    ) -> Result<v2::session_reply::Answer, CallError> {
        let (rpc, mut call) = (&self.rpc, call);
        if call.encoded_len() > CALL_BYTES_MAX {
            let message = format!("the request is longer than {CALL_BYTES_MAX} bytes, the limit");
            return Err(Failure::new(Outcome::NotDone, Reason::Invalid, message).into());
        }
        if !rpc.has_server {
            return Err(match call {
                Call::Acquire(call) => {
                    no_server(&wire::seats::SeatRequest::from(call).items[0].product)
                }
                _ => Failure::new(Outcome::Refused, Reason::NoSuchLease, "no server is configured"),
            }
            .into());
        }
        let hold_open = Duration::from_millis(protocol::hold_open_ms(&call).into());
        let permit =
            (!hold_open.is_zero()).then(|| rpc.long_poll_permits.try_acquire().ok()).flatten();
        if let (None, Call::Acquire(acquire)) = (&permit, &mut call) {
            acquire.request.get_or_insert_default().hold_open_ms = 0;
        }
        let (lane, extra) = if permit.is_some() {
            (Lane::Waiting, hold_open)
        } else {
            (Lane::Short, Duration::ZERO)
        };
        let call = &call;
        let is_short_poll = lane == Lane::Short && !hold_open.is_zero();
        let once = |endpoint, within| async move {
            let _permit =
                if is_short_poll { rpc.short_poll_permits.acquire().await.ok() } else { None };
            rpc.send(None, call, &endpoint, lane, within + extra).await
        };
        Ok(rpc.with_retries(rpc.default_deadline(), once).await?.reply)
    }

    /// Returns the extra latency that the server last reported for its slow disks.
    #[doc(hidden)]
    pub fn delay(&self) -> Duration {
        self.rpc.delay()
    }

    /// Like [`relay`](Self::relay), for a content key request, which is not a session call.
    ///
    /// # Errors
    /// As for [`relay`](Self::relay).
    pub async fn relay_content_key(
        &self,
        request: v2::ContentKeyRequest,
    ) -> Result<v2::ContentKeyReply, CallError> {
        server::key_parts(&self.rpc, || request.clone()).await
    }

    /// Returns an estimate of cluster time in milliseconds. It calls the server only if there is
    /// no recent reply to estimate from. Without a server, it returns this machine's Unix time.
    ///
    /// # Errors
    /// The server did not answer before the retry deadline.
    pub async fn cluster_time_ms(&self) -> Result<u64, CallError> {
        if !self.rpc.has_server {
            return Ok(self.rpc.context.clock.date_ms());
        }
        self.rpc.cluster_time(self.rpc.default_deadline()).await
    }

    /// Generates a random request id, which the caller can save before it passes the id to
    /// [`Acquire::id`] or [`Consume::id`].
    pub fn mint(&self) -> LeaseId {
        self.rpc.context.mint()
    }

    /// Returns the secret that another process needs to take over this client's proved seats.
    /// Returns `None` unless a vendor root or a secret was set in the [`Options`].
    pub fn release_secret(&self) -> Option<ReleaseSecret> {
        self.rpc.context.proofs.as_ref().map(|proofs| proofs.secret)
    }

    /// Renews a lease manually, and reports its seat as in use. Most applications do not need this:
    /// a [`Seat`](crate::Seat) renews itself, and also reports when it is not in use.
    ///
    /// With a pinned vendor root, the proof is verified. Its product, version and TTL are not
    /// checked, because a [`Ticket`] does not contain them. A `Seat` checks those too.
    ///
    /// # Errors
    /// The lease was not renewed, or the outcome is unknown.
    pub async fn renew(&self, ticket: Ticket) -> Result<Renewal, CallError> {
        let call = &Call::Renew(ticket.to_wire(false).into());
        let sources = self.sources.complete().await;
        let answered =
            try_each_server(&sources.rpcs, |rpc| rpc.seat_call(call, rpc.default_deadline()))
                .await?;
        let Answer::Renew(v2::RenewReply {
            reply: Some(v1::RenewReply { envelope: Some(envelope), deadline_ms }),
            ..
        }) = answered.reply
        else {
            return Err(Failure::bad_answer("the reply belongs to another call").into());
        };
        let lasts = Duration::from_millis(deadline_ms.saturating_sub(envelope.stamp_ms));
        Ok(Renewal { at: (&envelope).into(), deadline_ms, lasts })
    }

    /// Releases a seat manually. The call is idempotent.
    ///
    /// # Errors
    /// The seat was not released, or the outcome is unknown.
    pub async fn release(&self, ticket: Ticket) -> Result<(), CallError> {
        try_each_server(&self.sources.complete().await.rpcs, |rpc| server::release(rpc, ticket))
            .await
    }

    /// Cancels a request in any state. A queued request leaves the queue, and a granted one is
    /// released. A request that has not arrived yet is refused when it does.
    ///
    /// # Errors
    /// The request was not canceled at every server, or the outcome is unknown.
    pub async fn cancel(&self, lease: LeaseId) -> Result<(), CallError> {
        let call = Call::Cancel(v1::CancelRequest { lease: lease.to_wire() });
        // A cluster also cancels an id that it has not seen, so success at one proves nothing.
        let mut result = Ok(());
        for rpc in self.sources.complete().await.rpcs.iter() {
            result = result.and(rpc.seat_call(&call, rpc.default_deadline()).await.map(drop));
        }
        result
    }

    /// Returns the cluster time in milliseconds, and the subject as which the server authenticates
    /// this client.
    ///
    /// # Errors
    /// The server did not answer before the retry deadline.
    pub async fn whoami(&self) -> Result<v1::ClockReply, CallError> {
        self.rpc.whoami(self.rpc.default_deadline()).await
    }

    /// Lists every licensed product with its seats and terms, sorted by name. While the server is
    /// unreachable, a machine with node-locked licenses lists only those.
    ///
    /// # Errors
    /// The server did not answer before the retry deadline.
    pub async fn products(&self) -> Result<Vec<crate::Product>, CallError> {
        self.products_named("").await
    }

    /// Like [`Client::products`], but lists only the product `name`, unless `name` is empty.
    #[doc(hidden)]
    pub async fn products_named(&self, name: &str) -> Result<Vec<crate::Product>, CallError> {
        Ok(self.sources.complete().await.products(name, &[]).await?.0)
    }

    /// Like [`Client::products`], but also returns the error of a server that could not be listed.
    #[doc(hidden)]
    pub async fn products_so_far(
        &self,
    ) -> Result<(Vec<crate::Product>, Option<CallError>), CallError> {
        self.sources.products("", &[]).await
    }

    /// Returns one page of the products, for a caller that pins the roots with these digests.
    #[doc(hidden)]
    pub async fn product_page(
        &self,
        page: v2::Page,
        roots: &[Vec<u8>],
    ) -> Result<v2::ProductsReply, CallError> {
        if !self.rpc.has_server || self.has_choice("") {
            let (products, _) = self.sources.complete().await.products(&page.name, roots).await?;
            return Ok(v2::ProductsReply { products, next: String::new() });
        }
        server::page(&self.rpc, page, self.rpc.default_deadline()).await
    }

    /// Lists the holders of `product`: first those of this machine's node-locked seats, and then
    /// those of the oldest 1,000 leases in the cluster, oldest first.
    ///
    /// # Errors
    /// [`Reason::PolicyDenied`] unless the site policy lets this caller see holders.
    pub async fn holders(&self, product: &str) -> Result<Vec<crate::Holder>, CallError> {
        Ok(self.holders_for(product, None).await?.holders)
    }

    /// Like [`Client::holders`], with the total count. `requester` defaults to the client's own.
    #[doc(hidden)]
    pub async fn holders_for(
        &self,
        product: &str,
        requester: Option<v2::Requester>,
    ) -> Result<v2::HoldersReply, CallError> {
        let product = product.to_ascii_lowercase();
        validate_product(&product).map_err(Failure::invalid)?;
        let mut local = None;
        for source in &self.sources.all {
            local = local.or(source.holders(&product).await);
        }
        let listed = self.holders_at_server(product, requester, local.is_some()).await;
        let Some(mut holders) = local else { return listed };
        let (total, listed) = (holders.len() as u64, listed.unwrap_or_default());
        holders.extend(listed.holders);
        Ok(v2::HoldersReply { holders, total: total + listed.total })
    }

    async fn holders_at_server(
        &self,
        product: String,
        requester: Option<v2::Requester>,
        is_brief: bool,
    ) -> Result<v2::HoldersReply, CallError> {
        if !self.rpc.has_server {
            return Err(no_server(&product).into());
        }
        let rpcs = self.sources.rpcs_of(&product);
        let requester = requester.or_else(|| Some(self.rpc.context.requester.clone()));
        let request = &v2::HoldersRequest { product, requester };
        let call = |connection| async move {
            CatalogClient::with_origin(connection, origin()).holders(request.clone()).await
        };
        let deadline = self.rpc.default_deadline();
        try_each_server(&rpcs, |rpc| async move {
            let deadline = if is_brief { deadline.once() } else { rpc.default_deadline() };
            self.require_vendor(rpc, &request.product, deadline).await?;
            rpc.call(deadline, call).await
        })
        .await
    }

    /// Returns the administrative API of the first server.
    pub fn operator(&self) -> Operator {
        Operator::new(Arc::clone(&self.rpc))
    }

    /// Waits up to `limit` for the background releases of dropped seats and abandoned requests.
    /// Returns `true` if none is still running. Call it before the process exits.
    pub async fn settle(&self, limit: Duration) -> bool {
        let deadline = tokio::time::Instant::now().checked_add(limit);
        let mut is_settled = true;
        for rpc in self.all_rpcs() {
            let left = deadline.map_or(limit, |end| end - tokio::time::Instant::now());
            is_settled &= rpc.settle(left).await;
        }
        is_settled
    }

    /// Returns whether a pending release is saved on this machine, for a later process to deliver.
    #[doc(hidden)]
    pub fn owes_releases(&self) -> bool {
        self.all_rpcs().any(|rpc| pending_releases::files(rpc).next().is_some())
    }

    /// Sends these releases and the saved ones, and waits until that is done or no longer needed.
    #[doc(hidden)]
    pub async fn deliver_releases(&self, notes: &[pending_releases::ReleaseNote]) {
        self.sources.complete().await;
        let mut tasks = tokio::task::JoinSet::new();
        for rpc in self.all_rpcs() {
            notes.iter().for_each(|note| note.send(rpc));
            let rpc = Arc::clone(rpc);
            tasks.spawn(async move { pending_releases::deliver_all(&rpc).await });
        }
        tasks.join_all().await;
        self.settle(Duration::MAX).await;
    }

    fn all_rpcs(&self) -> impl Iterator<Item = &Arc<RpcClient>> {
        let behind_agent = self.sources.completed().into_iter().flat_map(|it| it.rpcs.iter());
        self.sources.rpcs.iter().chain(behind_agent)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
