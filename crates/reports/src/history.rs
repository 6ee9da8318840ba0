//! The input of a report: pages from a cluster, a node's disk or a file.

use std::ops::Range;

use common::failure::Failure;
use ledger::Ledger;
use ledger::name::Name;
use ledger::time::ClusterTime;
use ledger::usage::Held;
use ledger::usage::detail::{Detail, DetailedPage, SeatDetail};
use ledger::view::{Filter, Payment, SeatView};
use license::product::{ProductName, WallTime};

/// A source of history pages.
pub trait History: Send {
    /// How far the history reaches now; with the live leases if `leases` is set.
    fn extent(
        &mut self,
        period: Period,
        leases: bool,
    ) -> impl Future<Output = Result<Extent, Failure>> + Send;

    /// The first pages of `range`, which is not empty. None if the first is no longer kept.
    fn pages(
        &mut self,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Vec<Vec<u8>>, Failure>> + Send;

    /// Called with the number of pages read, and the number to read.
    fn progress(&mut self, _read: u64, _total: u64) {}
}

/// A range of cluster dates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Period {
    /// The start; `None` for the start of the history.
    pub from: Option<WallTime>,
    /// The end, exclusive; `None` for now.
    pub to: Option<WallTime>,
}

impl Period {
    /// A page without a date is older than all dates.
    pub(crate) fn contains(self, date: Option<WallTime>) -> bool {
        date >= self.from && (self.to.is_none() || date < self.to)
    }
}

/// A history at one moment.
#[derive(Debug, Clone)]
pub struct Extent {
    /// The pages that are kept.
    pub kept: Range<u64>,
    /// The whole segments that may have records of the period.
    pub dated: Range<u64>,
    /// The cluster time.
    pub time: ClusterTime,
    /// The live leases, if they were asked for.
    pub leases: Vec<Lease>,
}

impl Extent {
    /// The extent of a ledger's history.
    pub fn of(ledger: &Ledger, period: Period, with_leases: bool) -> Self {
        let (mut leases, mut next) = (Vec::new(), with_leases.then_some(0));
        while let Some(cursor) = next {
            let page = ledger.holders(&Filter { cursor, limit: 1_000, ..Filter::default() });
            next = page.next;
            leases.extend(page.items.into_iter().map(|view| {
                let SeatView { token, product, license, subject, holder, granted, .. } = view.seat;
                let seat = Held { token, product, license, subject, holder };
                let mut lease = Lease::new(seat, granted, None);
                (lease.detail.count, lease.detail.requester) = (view.count, view.requester);
                lease.paid_for = view.priced.map(|it| it.product);
                lease.payments = view.payments;
                lease
            }));
        }
        let (reach, dated) = (ledger.history(), ledger.pages_dated(period.from, period.to));
        Self { kept: reach.kept..reach.pages, dated, time: ledger.clock(), leases }
    }
}

/// A lease, as the history describes it.
#[derive(Debug, Clone)]
pub struct Lease {
    pub(crate) seat: Held,
    pub(crate) since: ClusterTime,
    pub(crate) detail: SeatDetail,
    pub(crate) project: Option<Name>,
    /// What it pays for, in a token pool.
    pub(crate) paid_for: Option<ProductName>,
    /// The tokens that pay for it, in its product.
    pub(crate) payments: Vec<Payment>,
}

impl Lease {
    /// Without a detail, as at feature level 1, a lease has one seat and no user.
    pub fn new(seat: Held, since: ClusterTime, detail: Option<&Detail>) -> Self {
        let mut detail = match detail {
            Some(Detail::Seat(detail) | Detail::Carried { detail, .. }) => detail.clone(),
            Some(Detail::Reduced { detail, .. }) => detail.clone(),
            _ => SeatDetail::default(),
        };
        detail.count = detail.count.max(1);
        Self { seat, since, detail, project: None, paid_for: None, payments: Vec::new() }
    }
}

/// Decodes a page of either feature level.
pub fn decode(bytes: &[u8]) -> Result<DetailedPage, Failure> {
    DetailedPage::decode(bytes).map_err(|error| {
        Failure::unsound("ALTERED", error).next("see `trine usage verify` for which page it is")
    })
}

/// Takes the first pages off `range`.
pub(crate) async fn take(
    history: &mut impl History,
    range: &mut Range<u64>,
) -> Result<Vec<Vec<u8>>, Failure> {
    let pages = history.pages(range.clone()).await?;
    if pages.is_empty() {
        let gone = format!("page {} of the history is no longer kept", range.start);
        return Err(Failure::refused("NOT_KEPT", gone).next("try again"));
    }
    range.start = range.start.saturating_add(pages.len() as u64);
    Ok(pages)
}
