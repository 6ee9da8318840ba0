//! A cluster and an exported file as the sources of a report.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use common::failure::Failure;
use ledger::command::{Requester, Token};
use ledger::name::{HolderName, Name, Subject};
use ledger::policy::Who;
use ledger::time::ClusterTime;
use ledger::usage::Held;
use ledger::usage::audit::Charged;
use license::product::{LicenseId, ProductName, WallTime};
use reports::{Extent, History, Lease, Period, PoolUsage, Query, Report};
use tokio::time::Instant;
use trine_client::Operator;
use wire::v1;

use super::file::Reader;
use crate::policy::unread;

/// Log entries a second from which a cluster counts as busy.
const BUSY_RATE: f64 = 100.0;
/// While the cluster is busy, a reader rests this many times as long as it worked.
const REST_FACTOR: u32 = 3;

/// Receives the number of pages read, and the number to read.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// A report on the cluster's history, with the groups of its current site policy.
pub async fn report(
    operator: &Operator,
    query: &Query,
    progress: Progress<'_>,
) -> Result<Report, Failure> {
    let policy = crate::policy::current(operator).await?.compile();
    let groups = |subject: &Subject, requester: &Requester| {
        policy.groups_of(&Who {
            subject: subject.as_str(),
            user: requester.user.as_ref().map(Name::as_str),
            machine: requester.machine.as_ref().map(Name::as_str),
            address: requester.address,
            user_authenticated: requester.user_authenticated,
            machine_authenticated: requester.machine_authenticated,
        })
    };
    reports::report(&mut Cluster { operator, progress, last: None }, query, &groups).await
}

/// The use of each pool and its licenses, in a period that ends no later than the cluster date.
pub async fn usage_by_license(
    operator: &Operator,
    from: WallTime,
    to: WallTime,
) -> Result<BTreeMap<ProductName, PoolUsage>, Failure> {
    reports::usage_by_pool(&mut history_of(operator), from, to).await
}

/// A cluster's history, for the functions of [`reports`].
pub fn history_of(operator: &Operator) -> impl History {
    Cluster { operator, progress: &|_, _| {}, last: None }
}

/// A report on a file from `trine usage export`. It has no groups, and is not verified here.
pub async fn report_file(
    path: &Path,
    query: &Query,
    progress: Progress<'_>,
) -> Result<Report, Failure> {
    let reader = Reader::open(path)?;
    let mut file = File { path, next: reader.ends.first, reader, progress };
    reports::report(&mut file, query, &|_, _| Vec::new()).await
}

struct Cluster<'a> {
    operator: &'a Operator,
    progress: Progress<'a>,
    last: Option<Step>,
}

/// One request for pages.
#[derive(Clone, Copy)]
struct Step {
    began: Instant,
    index: u64,
    is_busy: bool,
}

impl History for Cluster<'_> {
    async fn extent(&mut self, period: Period, seats: bool) -> Result<Extent, Failure> {
        let (from_ms, to_ms) = (period.from.map(|date| date.0), period.to.map(|date| date.0));
        let request = v1::UsagePagesRequest { from_ms, to_ms, seats, ..Default::default() };
        let reply = self.operator.usage_pages(request).await.map_err(unread)?;
        let leases = reply.seats.iter().map(lease).collect();
        let (Some(reach), Some(as_of), Some(leases)) = (reply.reach, reply.as_of, leases) else {
            return Err(Failure::failed("the response does not include the history's range"));
        };
        let (kept, dated) = (reach.kept..reach.pages, reply.first_page..reply.until_page);
        Ok(Extent { kept, dated, time: ClusterTime(as_of.stamp_ms), leases })
    }

    async fn pages(&mut self, range: Range<u64>) -> Result<Vec<Vec<u8>>, Failure> {
        if let Some(last) = self.last.filter(|last| last.is_busy) {
            tokio::time::sleep(last.began.elapsed() * REST_FACTOR).await;
        }
        let (began, from_page, until_page) = (Instant::now(), Some(range.start), Some(range.end));
        let request = v1::UsagePagesRequest { from_page, until_page, ..Default::default() };
        let reply = self.operator.usage_pages(request).await.map_err(unread)?;
        let index = reply.as_of.map_or(0, |as_of| as_of.index);
        let is_busy = self.last.is_some_and(|last| {
            index.saturating_sub(last.index) as f64 > BUSY_RATE * (began - last.began).as_secs_f64()
        });
        self.last = Some(Step { began, index, is_busy });
        Ok(if reply.first_page == range.start { reply.pages } else { Vec::new() })
    }

    fn progress(&mut self, read: u64, total: u64) {
        (self.progress)(read, total);
    }
}

fn lease(seat: &v1::Seat) -> Option<Lease> {
    let held = Held {
        token: Token(seat.seat),
        product: ProductName::parse_pool(&seat.product).ok()?,
        license: LicenseId::parse(&seat.license).ok()?,
        subject: Subject::parse(&seat.subject).ok()?,
        holder: HolderName::parse(&seat.holder).ok()?,
    };
    Some(Lease::new(held, ClusterTime(seat.since_ms), None))
}

struct File<'a> {
    path: &'a Path,
    reader: Reader,
    /// The number of the reader's next page.
    next: u64,
    progress: Progress<'a>,
}

impl History for File<'_> {
    async fn extent(&mut self, _: Period, leases: bool) -> Result<Extent, Failure> {
        let (ends, holder) = (&self.reader.ends, HolderName::parse("").map_err(Failure::failed)?);
        let leases = ends.live.iter().take_while(|_| leases).map(|(token, charged)| {
            let Charged { product, license, subject } = charged.clone();
            let held = Held { token: *token, product, license, subject, holder: holder.clone() };
            Lease::new(held, ClusterTime(0), None)
        });
        let kept = ends.first..ends.pages;
        Ok(Extent { dated: kept.clone(), kept, time: ends.time, leases: leases.collect() })
    }

    async fn pages(&mut self, range: Range<u64>) -> Result<Vec<Vec<u8>>, Failure> {
        if range.start < self.next {
            self.reader = Reader::open(self.path)?;
            self.next = self.reader.ends.first;
        }
        while let Some(page) = self.reader.page()? {
            self.next += 1;
            if self.next > range.start {
                return Ok(vec![page]);
            }
        }
        Ok(Vec::new())
    }

    fn progress(&mut self, read: u64, total: u64) {
        (self.progress)(read, total);
    }
}
