//! The holders and the queue of a product or a user.
//!
//! The cluster lists them oldest first, so the console reads one page at a time. To sort them by
//! a column, it reads them all, up to a limit.

use std::sync::Arc;
use std::time::Duration;

use common::failure::Failure;
use trine_client::{CallError, Operator};
use web::Problem;
use wire::v1;
use wire::v2::{self, ListSeatsRequest};

use crate::cache::{Cache, Loaded, Pace, TICK, pause_for};
use crate::inventory::Inventory;
use crate::pages::ROWS_MAX;
use crate::params::Params;
use crate::show::{Count, Label};
use crate::{App, table};

/// The most holders, and the most waiting requests, that are read for sorting.
pub(crate) const SORTED_MAX: u32 = 10_000;
/// The most entries that the cluster lists in one call.
const CALL_MAX: u32 = 1_000;
/// With more seats in use, a search reads every lease only on request.
const SCAN_MAX: u64 = 10_000;

pub(crate) struct Caches {
    pages: Cache<Seats>,
    /// Few, because each can be large.
    for_sorting: Cache<Seats>,
}

#[derive(Default)]
pub(crate) struct Seats {
    pub(crate) holders: Vec<Holder>,
    /// The cursor of the holders that follow.
    pub(crate) next: Option<u64>,
    pub(crate) waiters: Vec<Waiter>,
    pub(crate) has_more_waiters: bool,
    /// Empty without a product.
    pub(crate) reservations: Vec<v2::Reservation>,
    pub(crate) is_for_sorting: bool,
    /// The cluster time of the listing.
    now_ms: u64,
}

pub(crate) struct Holder {
    pub(crate) seat: v1::Seat,
    pub(crate) checkout: v2::Checkout,
    pub(crate) idle_ms: Option<u64>,
    /// At least one.
    pub(crate) states: Vec<Label>,
}

pub(crate) struct Waiter {
    pub(crate) request: v1::Waiter,
    pub(crate) checkout: v2::Checkout,
}

impl Caches {
    pub(crate) fn new() -> Self {
        let for_sorting = Cache::<Seats>::new(Pace { keys_max: 8, ..Pace::LIVE });
        let for_sorting = for_sorting.with_pause(|it| pause_for(it.holders.len()));
        Self { pages: Cache::live(), for_sorting }
    }

    pub(crate) fn expire(&self) {
        self.pages.expire();
        self.for_sorting.expire();
    }
}

/// The request for a page's search text. It matches any part of a name, but at a large site only
/// the start, for which the cluster has an index.
pub(crate) async fn search(app: &Arc<App>, params: &Params) -> Result<ListSeatsRequest, Problem> {
    let text = params.name("q")?.to_owned();
    if params.is_search() && params.get("fields") != "all" {
        let inventory = Inventory::load(app).await.value;
        if inventory.is_none_or(|it| it.totals("").seats_used > SCAN_MAX) {
            return Ok(ListSeatsRequest { name_prefix: text, ..Default::default() });
        }
    }
    Ok(ListSeatsRequest { search: text, ..Default::default() })
}

/// How often a page repeats a request. A search that reads every lease is repeated less often.
pub(crate) fn refresh_for(request: &ListSeatsRequest) -> Duration {
    if request.search.is_empty() { TICK * 2 } else { TICK * 10 }
}

impl Seats {
    pub(crate) async fn load(
        app: &Arc<App>,
        mut request: ListSeatsRequest,
        params: &Params,
    ) -> Loaded<Self> {
        let is_sorted = |id: &str| !table::sort_of(id, params).is_empty();
        let cache = if is_sorted("holders") || is_sorted("queue") {
            request.limit = CALL_MAX;
            &app.seats.for_sorting
        } else {
            request.limit = ROWS_MAX as u32;
            request.cursor = params.get("cursor").parse().unwrap_or_default();
            &app.seats.pages
        };
        cache.get(&format!("{request:?}"), |_| Self::read(app.clone(), request)).await
    }

    async fn read(app: Arc<App>, request: ListSeatsRequest) -> Result<Self, Failure> {
        let (operator, unread) = (app.connection.operator(), |it| app.connection.unread(&it));
        let (page, queue) = list(&operator, &request).await.map_err(unread)?;
        let is_by_name = !request.user.is_empty() || !request.name_prefix.is_empty();
        if is_by_name && !page.filters_names {
            let what = "the leader is too old to search by name";
            return Err(Failure::refused("UNKNOWN_CALL", what).next("upgrade the nodes"));
        }
        let reservations = match request.product.as_str() {
            "" => Vec::new(),
            product => operator.list_reservations(product).await.map_err(unread)?,
        };
        let waiter =
            |it: v2::QueuedRequest| Some(Waiter { request: it.waiter?, checkout: it.checkout? });
        Ok(Self {
            next: page.next,
            has_more_waiters: queue.next.is_some(),
            waiters: queue.waiters.into_iter().filter_map(waiter).collect(),
            reservations,
            is_for_sorting: request.limit == CALL_MAX,
            ..Self::of_holders(page.holders, page.as_of.unwrap_or_default().stamp_ms)
        })
    }

    pub(crate) fn of_holders(holders: Vec<v2::Holder>, now_ms: u64) -> Self {
        let holders = holders.into_iter().filter_map(|it| Holder::new(it, now_ms)).collect();
        Self { holders, now_ms, ..Self::default() }
    }

    /// The distance between the listing and a cluster time.
    pub(crate) fn distance(&self, time_ms: &u64) -> String {
        self.now_ms.abs_diff(*time_ms).span()
    }
}

async fn list(
    operator: &Operator,
    request: &ListSeatsRequest,
) -> Result<(v2::ListHoldersReply, v2::ListWaitersReply), CallError> {
    let head = ListSeatsRequest { cursor: 0, borrowed_only: false, ..request.clone() };
    let (mut page, mut queue) =
        tokio::try_join!(operator.list_holders(request), operator.list_waiters(&head))?;
    let calls = if request.limit == CALL_MAX { SORTED_MAX / CALL_MAX } else { 1 };
    for _ in 1..calls {
        if let Some(cursor) = page.next {
            let request = ListSeatsRequest { cursor, ..request.clone() };
            let more = operator.list_holders(&request).await?;
            page.holders.extend(more.holders);
            (page.next, page.as_of) = (more.next, more.as_of);
        }
        if let Some(cursor) = queue.next {
            let request = ListSeatsRequest { cursor, ..head.clone() };
            let more = operator.list_waiters(&request).await?;
            queue.waiters.extend(more.waiters);
            queue.next = more.next;
        }
    }
    Ok((page, queue))
}

impl Holder {
    fn new(listed: v2::Holder, now_ms: u64) -> Option<Self> {
        let (seat, checkout) = (listed.seat?, listed.checkout?);
        let idle_ms = listed.idle_since_ms.map(|since| now_ms.saturating_sub(since));
        let mut states = vec![match idle_ms {
            _ if !seat.revoked_by.is_empty() => Label::new("bad", "Revoked"),
            _ if listed.lingering => Label::new("", "Lingering"),
            _ if checkout.borrowed => Label::new("accent", "Borrowed"),
            Some(idle) => Label::new("warn", format!("Idle for {}", idle.span())),
            None => Label::new("good", "Active"),
        }];
        states.extend(listed.reclaiming.then(|| Label::new("bad", "Being reclaimed")));
        states.extend(listed.overdraft.then(|| Label::new("warn", "Overdraft")));
        states.extend(listed.emergency.then(|| Label::new("warn", "Emergency")));
        Some(Self { seat, checkout, idle_ms, states })
    }
}
