//! The leases and denials of a period, one by one, for the reporting API.

use std::collections::BTreeMap;
use std::ops::Range;

use common::failure::Failure;
use ledger::command::Token;
use ledger::name::Subject;
use ledger::reason::Reason;
use ledger::time::ClusterTime;
use ledger::usage::Fact;
use ledger::usage::detail::Detail;
use license::product::{LicenseId, ProductName, WallTime};

use crate::history::{History, Lease, Period};
use crate::query::user_name;
use crate::scan::{Moment, Reader, is_shortage, label, scan};

/// A lease that was held in the period, or a request that was denied in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    /// The product.
    pub product: ProductName,
    /// For a denial, the product's most recent license, if it has one.
    pub license: Option<LicenseId>,
    /// The license's feature map; level-1 history lacks it.
    pub feature_map: Option<u32>,
    /// See [`user_name`].
    pub user: String,
    /// The credential that asked.
    pub subject: Option<Subject>,
    /// What became of the request.
    pub outcome: Outcome,
    /// How many equal requests this stands for.
    pub times: u64,
    /// The date of the grant or denial.
    pub date: WallTime,
    /// The end of the lease, if that is in the period.
    pub ended: Option<WallTime>,
    /// How long the lease was held within the period.
    pub held_ms: u64,
}

/// What became of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It got a lease.
    Granted,
    /// No seat was free.
    NoSeat,
    /// The license or the site policy did not allow it.
    NotAllowed,
}

/// Passes each access to `take`, in no particular order, until that returns false. Returns
/// the date before which the period lacks records, if it does.
pub async fn accesses(
    history: &mut impl History,
    period: Period,
    take: &mut (dyn FnMut(Access) -> bool + Send),
) -> Result<Option<WallTime>, Failure> {
    let (licenses, features, live) = Default::default();
    let mut list = List { take, done: false, observed_ms: 0, licenses, features, live };
    let coverage = scan(history, period, 0, &mut list).await?;
    while let Some((_, open)) = list.live.pop_first() {
        list.end(open, Moment::default());
    }
    Ok(coverage.incomplete_before)
}

struct List<'a> {
    take: &'a mut (dyn FnMut(Access) -> bool + Send),
    done: bool,
    observed_ms: u64,
    licenses: BTreeMap<ProductName, LicenseId>,
    features: BTreeMap<LicenseId, u32>,
    live: BTreeMap<Token, Open>,
}

struct Open {
    access: Access,
    /// The list's clock at the grant.
    observed_ms: u64,
    granted_within: bool,
}

impl List<'_> {
    fn access(&self, at: Moment, product: ProductName, license: Option<LicenseId>) -> Access {
        Access {
            product,
            license,
            feature_map: license.and_then(|license| self.features.get(&license).copied()),
            user: String::new(),
            subject: None,
            outcome: Outcome::Granted,
            times: 1,
            date: at.date.unwrap_or(WallTime(0)),
            ended: None,
            held_ms: 0,
        }
    }

    fn end(&mut self, open: Open, at: Moment) {
        let (held_ms, ended) = (self.observed_ms - open.observed_ms, at.date.filter(|_| at.within));
        if held_ms > 0 || open.granted_within || at.within {
            self.emit(Access { held_ms, ended, ..open.access });
        }
    }

    fn emit(&mut self, access: Access) {
        self.done = self.done || !(self.take)(access);
    }
}

impl Reader for List<'_> {
    fn carried(&mut self, at: Moment, Lease { seat, since, detail, .. }: Lease) {
        let user = detail.requester.user.as_ref();
        let mut access = self.access(at, seat.product, Some(seat.license));
        access.user = user_name(user, Some(&seat.holder), Some(&seat.subject)).to_owned();
        access.subject = Some(seat.subject);
        access.date.0 = access.date.0.saturating_sub_unsigned(at.time.millis_since(since));
        let open = Open { access, observed_ms: self.observed_ms, granted_within: at.within };
        self.live.insert(seat.token, open);
    }

    fn elapse(&mut self, dates: Range<i64>, _: ClusterTime) {
        self.observed_ms += dates.end.abs_diff(dates.start);
    }

    fn record(&mut self, at: Moment, fact: Option<&Fact>, detail: Option<&Detail>) {
        let Some(fact) = fact else { return };
        let (reason, times) = match fact {
            Fact::Denied(denied) if at.within => (denied.denial.reason, denied.times),
            Fact::GaveUp { reason, .. } if at.within && *reason != Reason::Withdrawn => {
                (*reason, 1)
            }
            Fact::Licensed(licensed) => {
                self.licenses.insert(licensed.product.clone(), licensed.license);
                if let Some(Detail::License(detail)) = detail {
                    self.features.insert(licensed.license, detail.feature_map);
                }
                return;
            }
            Fact::Granted { seat, .. } => {
                return self.carried(at, Lease::new(seat.clone(), at.time, detail));
            }
            Fact::Ended { seat, .. } => {
                if let Some(open) = self.live.remove(&seat.token) {
                    self.end(open, at);
                }
                return;
            }
            _ => return,
        };
        let Some(product) = fact.product() else { return };
        let user = match detail {
            Some(Detail::Request(request)) => request.user.as_ref(),
            _ => None,
        };
        let user = user_name(user, fact.holder(), fact.subject()).to_owned();
        let outcome =
            if is_shortage(label(reason, detail)) { Outcome::NoSeat } else { Outcome::NotAllowed };
        let access = self.access(at, product.clone(), self.licenses.get(product).copied());
        self.emit(Access { user, subject: fact.subject().cloned(), outcome, times, ..access });
    }

    fn is_done(&self) -> bool {
        self.done
    }
}
