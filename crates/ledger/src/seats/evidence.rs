//! What a node checks in its own ledger before it vouches for a lease.

use license::terms::Terms;

use crate::command::{LeaseId, Token};
use crate::ledger::Ledger;
use crate::name::Subject;
use crate::seats::requests::RequestState;
use crate::time::ClusterTime;

/// A live lease that is not revoked, on a license that serves.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Evidence<'a> {
    /// Who holds it.
    pub subject: &'a Subject,
    /// Its fencing token.
    pub token: Token,
    /// Its current deadline.
    pub deadline: ClusterTime,
    /// The terms it is counted under. They may come from a restored backup, so
    /// compare them with the signed package.
    pub terms: &'a Terms,
}

impl Ledger {
    /// The lease, if a node may vouch for it now.
    pub fn evidence(&self, id: LeaseId) -> Option<Evidence<'_>> {
        let request = self.state.requests.get(&id)?;
        let RequestState::Live(lease) = &request.state else { return None };
        let terms = self.terms(lease.charged)?;
        let counts = lease.revoked.is_none()
            && lease.deadline > self.clock()
            && (terms.license, &terms.name) == (lease.charged, &lease.wanted.product)
            && self.serves(lease.charged, terms).is_ok();
        let (token, deadline) = (lease.grant.token, lease.deadline);
        counts.then_some(Evidence { subject: &request.subject, token, deadline, terms })
    }
}
