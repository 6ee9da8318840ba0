//! Finds the licenses and leases that were live where a segment of the history begins.
//!
//! A segment normally restates them in its first pages. At feature level 1, and with very
//! many leases, it does not. They are then found by reading on: each either ends, is
//! restated by a later segment, or is still live.

use std::collections::BTreeMap;
use std::ops::Range;

use common::failure::Failure;
use ledger::command::Token;
use ledger::name::Name;
use ledger::usage::Fact;
use ledger::usage::detail::Detail;
use ledger::view::Payment;
use license::product::{LicenseId, ProductName};

use crate::history::{self, History, Lease, Period};

#[derive(Default)]
pub(crate) struct Opening {
    pub(crate) licenses: Vec<(Fact, Option<Detail>)>,
    pub(crate) leases: BTreeMap<Token, Lease>,
    /// Segments begun so far.
    segments: u64,
    /// The last token given out before the first segment.
    last_token: Option<Token>,
    /// The license that a lease had before its first move.
    moved: BTreeMap<Token, LicenseId>,
    /// How many leases there are to find, if the first segment says so.
    expected: Option<u64>,
    /// Leases left in a restatement.
    left: Option<u64>,
    /// The project of the lease in the next record.
    project: Option<(Token, Name)>,
    /// What it pays for.
    paid_for: Option<(Token, ProductName)>,
    /// The first tokens that each lease is seen with.
    payments: BTreeMap<Token, Vec<Payment>>,
}

impl Opening {
    /// The opening of the segment at the start of `rest`, which ends with the history.
    pub(crate) async fn find(
        history: &mut impl History,
        mut rest: Range<u64>,
    ) -> Result<Self, Failure> {
        let mut opening = Self::default();
        if rest.start == 0 || opening.search(history, &mut rest).await? {
            return Ok(opening);
        }
        let now = history.extent(Period::default(), true).await?;
        opening.search(history, &mut (rest.start..now.kept.end)).await?;
        now.leases.into_iter().for_each(|lease| opening.add(lease));
        Ok(opening)
    }

    /// Whether all leases were found in `range`.
    async fn search(
        &mut self,
        history: &mut impl History,
        range: &mut Range<u64>,
    ) -> Result<bool, Failure> {
        let first = range.start;
        while range.start < range.end {
            for bytes in history::take(history, range).await? {
                for (record, detail) in history::decode(&bytes)?.entries() {
                    self.read(record.map(|record| &record.fact), detail);
                    if self.left == Some(0) || self.expected == Some(self.leases.len() as u64) {
                        return Ok(true);
                    }
                }
            }
            history.progress(range.start - first, range.end - first);
        }
        Ok(false)
    }

    fn read(&mut self, fact: Option<&Fact>, detail: Option<&Detail>) {
        match (fact, detail) {
            (Some(Fact::PartBegun { last_token, .. }), _) => {
                self.segments += 1;
                self.last_token.get_or_insert(*last_token);
            }
            (Some(fact @ Fact::Licensed(licensed)), _) if licensed.again && self.segments == 1 => {
                self.licenses.push((fact.clone(), detail.cloned()));
            }
            (Some(Fact::Moved { seat, .. }), _) if Some(seat.token) <= self.last_token => {
                self.moved.entry(seat.token).or_insert(seat.license);
            }
            (Some(Fact::Ended { seat, since, .. }), _) => {
                self.add(Lease::new(seat.clone(), *since, detail));
            }
            (_, Some(Detail::Reduced { seat, since, from, .. })) => {
                let mut lease = Lease::new(seat.clone(), *since, detail);
                lease.detail.count = *from;
                self.add(lease);
            }
            (_, Some(Detail::Project { seat, project })) => {
                self.project = Some((seat.token, project.clone()));
            }
            (_, Some(Detail::Priced { seat, priced })) => {
                self.paid_for = Some((*seat, priced.product.clone()));
            }
            (_, Some(Detail::Paid { seat, payments })) if Some(*seat) <= self.last_token => {
                self.payments.entry(*seat).or_insert_with(|| payments.clone());
            }
            (_, Some(Detail::Opening { leases, restated })) => {
                self.left = restated.then_some(*leases);
                if self.segments == 1 {
                    self.expected = Some(*leases);
                }
            }
            (_, Some(Detail::Carried { seat, since, .. })) => {
                self.add(Lease::new(seat.clone(), *since, detail));
                self.left = self.left.map(|left| left.saturating_sub(1));
            }
            _ => {}
        }
    }

    fn add(&mut self, mut lease: Lease) {
        let token = lease.seat.token;
        if Some(token) > self.last_token {
            return;
        }
        if let Some(license) = self.moved.remove(&token) {
            lease.seat.license = license;
            lease.detail.spill.clear();
        }
        lease.project = self.project.take_if(|(of, _)| *of == token).map(|(_, name)| name);
        lease.paid_for =
            self.paid_for.take_if(|it| it.0 == token).map(|it| it.1).or(lease.paid_for);
        if let Some(payments) = self.payments.remove(&token) {
            lease.payments = payments;
        }
        self.leases.entry(token).or_insert(lease);
    }
}
