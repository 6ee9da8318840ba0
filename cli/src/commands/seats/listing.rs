//! The holders and waiters that `trine seats` prints.

use std::collections::BTreeMap;

use admin::terminal::{Cell, Page, Tone};
use common::dates::show_millis;
use serde::Serialize;
use trine_client::{CallError, Operator};
use wire::{v1, v2};

/// `trine seats --json`
#[derive(Debug, Default, Serialize)]
pub(super) struct Listed {
    /// Cluster time of the listing, in milliseconds.
    as_of_ms: u64,
    /// Seats that are held.
    seats: Vec<Seat>,
    /// Requests in the queues.
    waiting: Vec<Waiter>,
    /// Whether the leader applied the filters by user and machine.
    #[serde(skip)]
    pub(super) filters_names: bool,
}

#[derive(Debug, Serialize)]
struct Seat {
    /// The seat's number: its fencing token.
    seat: u64,
    /// The product.
    product: String,
    /// The holder's word for itself.
    holder: String,
    /// Who it is, as its certificate or token proved.
    subject: String,
    /// When it was granted, in cluster time (milliseconds).
    since_ms: u64,
    /// Until when without renewal, in cluster time (milliseconds).
    until_ms: u64,
    /// The license it is charged to.
    license: String,
    /// Who revoked it, or null.
    revoked_by: Option<String>,
    #[serde(flatten)]
    checkout: Checkout,
    overdraft: bool,
    emergency: bool,
    /// Released, and kept for its user and machine.
    lingering: bool,
    /// Its last activity in cluster time (milliseconds), or null unless it is idle.
    idle_since_ms: Option<u64>,
    /// Its holder was told to give it up, because it is idle.
    reclaiming: bool,
}

#[derive(Debug, Serialize)]
struct Waiter {
    /// The product.
    product: String,
    /// 1 is the head.
    position: u32,
    /// Its word for itself.
    holder: String,
    /// Who it is.
    subject: String,
    /// Since when, in cluster time (milliseconds).
    since_ms: u64,
    /// Until when at most, in cluster time (milliseconds).
    until_ms: u64,
    #[serde(flatten)]
    checkout: Checkout,
}

/// What was requested, and for whom. Unknown names are null.
#[derive(Debug, Serialize)]
struct Checkout {
    count: u32,
    user: Option<String>,
    user_authenticated: bool,
    machine: Option<String>,
    machine_authenticated: bool,
    address: Option<String>,
    borrowed: bool,
    project: Option<String>,
    /// In a token pool, the product that the seats pay for.
    #[serde(skip_serializing_if = "Option::is_none")]
    paid_for: Option<String>,
    /// Elsewhere, the tokens that a holder takes from each pool.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tokens: BTreeMap<String, u32>,
}

impl Listed {
    /// Reads all pages. Seats may change between two of them.
    pub(super) async fn fetch(
        operator: &Operator,
        filter: &v2::ListSeatsRequest,
    ) -> Result<Self, CallError> {
        let mut listed = Self::default();
        let page_at = |cursor| v2::ListSeatsRequest { cursor, ..filter.clone() };
        // Holders come last, so that a request granted meanwhile is not missed.
        let mut next = Some(0);
        while let Some(cursor) = next {
            let page = operator.list_waiters(&page_at(cursor)).await?;
            listed.waiting.extend(page.waiters.into_iter().map(Waiter::from));
            next = page.next;
        }
        next = Some(0);
        while let Some(cursor) = next {
            let page = operator.list_holders(&page_at(cursor)).await?;
            listed.filters_names = page.filters_names;
            listed.seats.extend(page.holders.into_iter().map(Seat::from));
            (listed.as_of_ms, next) = (page.as_of.unwrap_or_default().stamp_ms, page.next);
        }
        Ok(listed)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.seats.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn show(&self, page: &mut Page, if_none: &str) {
        let span = |from: u64, to: u64| show_millis(to.saturating_sub(from) / 1_000 * 1_000);
        let ago = |ms| format!("{} ago", span(ms, self.as_of_ms));
        let ahead = |ms| format!("in {}", span(self.as_of_ms, ms));
        let waiters = self.waiting.iter().map(|waiter| &waiter.checkout);
        let mut all = self.seats.iter().map(|seat| &seat.checkout).chain(waiters);
        let columns = if all.any(|checkout| checkout.project.is_some()) { 4 } else { 3 };
        if self.seats.is_empty() {
            page.line(if_none);
        } else {
            let rows = self.seats.iter().map(|seat| {
                let until =
                    match seat.notes(seat.idle_since_ms.map(|ms| span(ms, self.as_of_ms))).as_str()
                    {
                        "" => ahead(seat.until_ms).into(),
                        notes => {
                            Cell::toned(Tone::Warning, format!("{}, {notes}", ahead(seat.until_ms)))
                        }
                    };
                let mut row = vec![
                    Cell::from(seat.seat.to_string()),
                    seat.product.clone().into(),
                    seat.holder.clone().into(),
                    seat.subject.clone().into(),
                    ago(seat.since_ms).into(),
                    until,
                    seat.license.clone().into(),
                ];
                row.extend(seat.checkout.cells().into_iter().take(columns).map(Cell::from));
                row
            });
            let head =
                ["seat", "product", "holder", "subject", "since", "ends unless renewed", "license"];
            page.table(&[&head[..], &Checkout::HEAD[..columns]].concat(), rows);
        }
        if !self.waiting.is_empty() {
            let rows = self.waiting.iter().map(|waiter| {
                let mut row = vec![
                    waiter.product.clone(),
                    waiter.position.to_string(),
                    waiter.holder.clone(),
                    waiter.subject.clone(),
                    ago(waiter.since_ms),
                    ahead(waiter.until_ms),
                ];
                row.extend(waiter.checkout.cells().into_iter().take(columns));
                row
            });
            page.line("");
            let head = ["waits for", "place", "holder", "subject", "since", "times out"];
            page.table(&[&head[..], &Checkout::HEAD[..columns]].concat(), rows);
        }
    }
}

impl Seat {
    fn notes(&self, idle: Option<String>) -> String {
        let idle = idle.map(|span| format!("idle for {span}"));
        let revoked = self.revoked_by.as_ref().map(|by| format!("revoked by {by}"));
        let notes = [
            self.checkout.borrowed.then_some("borrowed"),
            self.overdraft.then_some("overdraft"),
            self.emergency.then_some("emergency"),
            self.lingering.then_some("lingering"),
            idle.as_deref(),
            self.reclaiming.then_some("being reclaimed"),
            revoked.as_deref(),
        ];
        notes.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

impl Checkout {
    const HEAD: [&str; 4] = ["count", "user", "machine", "project"];

    fn cells(&self) -> [String; 4] {
        let name = |name: &Option<String>| name.as_deref().unwrap_or("-").to_owned();
        let paid_for = self.paid_for.as_ref().map(|it| format!(" for {it}")).unwrap_or_default();
        let tokens =
            String::from_iter(self.tokens.iter().map(|(pool, it)| format!(" ({it} of {pool})")));
        [
            format!("{}{paid_for}{tokens}", self.count),
            name(&self.user),
            name(&self.machine),
            name(&self.project),
        ]
    }
}

impl From<v2::Holder> for Seat {
    fn from(holder: v2::Holder) -> Self {
        let seat = holder.seat.unwrap_or_default();
        Self {
            seat: seat.seat,
            product: seat.product,
            holder: seat.holder,
            subject: seat.subject,
            since_ms: seat.since_ms,
            until_ms: seat.until_ms,
            license: seat.license,
            revoked_by: non_empty(seat.revoked_by),
            checkout: holder.checkout.unwrap_or_default().into(),
            overdraft: holder.overdraft,
            emergency: holder.emergency,
            lingering: holder.lingering,
            idle_since_ms: holder.idle_since_ms,
            reclaiming: holder.reclaiming,
        }
    }
}

impl From<v2::QueuedRequest> for Waiter {
    fn from(queued: v2::QueuedRequest) -> Self {
        let v1::Waiter { product, position, holder, subject, since_ms, until_ms } =
            queued.waiter.unwrap_or_default();
        let checkout = queued.checkout.unwrap_or_default().into();
        Self { product, position, holder, subject, since_ms, until_ms, checkout }
    }
}

impl From<v2::Checkout> for Checkout {
    fn from(checkout: v2::Checkout) -> Self {
        Self {
            count: checkout.count.max(1),
            user: non_empty(checkout.user),
            user_authenticated: checkout.user_authenticated,
            machine: non_empty(checkout.machine),
            machine_authenticated: checkout.machine_authenticated,
            address: non_empty(checkout.address),
            borrowed: checkout.borrowed,
            project: non_empty(checkout.project),
            paid_for: non_empty(checkout.paid_for),
            tokens: checkout.tokens.into_iter().collect(),
        }
    }
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}
