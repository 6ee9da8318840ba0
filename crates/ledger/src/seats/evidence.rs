//! The facts that a node reads from its own ledger before it signs a proof of a lease.

use license::product::WallTime;
use license::terms::Terms;

use crate::command::{LeaseId, Requester, Token};
use crate::ledger::Ledger;
use crate::name::Subject;
use crate::seats::prices::Priced;
use crate::time::ClusterTime;

/// A live lease that is neither revoked nor lingering, on licenses that serve.
#[derive(Debug, Clone)]
pub struct Evidence<'a> {
    /// The authenticated holder.
    pub subject: &'a Subject,
    /// Its fencing token.
    pub token: Token,
    /// Its current deadline.
    pub deadline: ClusterTime,
    /// The terms it is counted under. They may come from a restored backup, so
    /// compare them with the signed package.
    pub terms: &'a Terms,
    /// Its user and machine; `None` for a request without options.
    pub requester: Option<&'a Requester>,
    /// Its seats, or its tokens if `priced` is set.
    pub count: u32,
    /// The product that the tokens pay for, if `count` is in tokens.
    pub priced: Option<Priced>,
    /// Its seats on each license, beginning with that of `terms`.
    pub split: Vec<(&'a Terms, u32)>,
    /// Whether it is borrowed until its deadline.
    pub borrowed: bool,
    /// Whether it was granted beyond the licensed seats.
    pub overdraft: bool,
    /// The earliest end of emergency mode among its licenses.
    pub emergency_end: Option<WallTime>,
    /// The earliest effective end of its licenses.
    pub end: Option<WallTime>,
}

impl Ledger {
    /// Returns the lease, if a node may sign a proof of it now.
    pub fn evidence(&self, id: LeaseId) -> Option<Evidence<'_>> {
        let (lease, subject) = self.state.lease(id)?;
        if lease.revoked.is_some() || lease.lingering().is_some() || lease.deadline <= self.clock()
        {
            return None;
        }
        let serving = |(license, seats)| {
            let terms = self.terms(license)?;
            let is_own = terms.license == license && lease.wanted.pools().any(|it| terms.is_in(it));
            (is_own && self.serves(license, terms).is_ok()).then_some((terms, seats))
        };
        // Clients expect a proof under a token pool's terms to state all seats in its tokens.
        let (seats, payments) = (lease.wanted.checkout().count, lease.wanted.payments());
        let first = payments.first().filter(|_| lease.wanted.own_seats() == 0);
        let priced = first.map(|_| Priced { product: lease.wanted.product.clone(), count: seats });
        Some(Evidence {
            subject,
            token: lease.grant.token,
            deadline: lease.deadline,
            terms: self.terms(lease.charged)?,
            requester: lease.wanted.row.as_ref().map(|row| &row.requester),
            count: seats.saturating_mul(lease.wanted.stated_price()),
            priced: priced.or_else(|| lease.wanted.priced.as_deref().cloned()),
            split: lease.parts().map(serving).collect::<Option<_>>()?,
            borrowed: lease.is_borrowed(),
            overdraft: lease.wanted.checkout().overdraft,
            emergency_end: lease.parts().filter_map(|(id, _)| self.state.emergency_end(id)).min(),
            end: self.lease_end(lease),
        })
    }
}
