//! Queries for leases and queued requests, singly or in pages.

use std::collections::BTreeMap;

use license::account::AccountName;
use license::product::{ProductName, WallTime};
use serde::{Deserialize, Serialize};

use crate::command::{Grant, LeaseId, Outcome, Requester, Standing, Token};
use crate::ledger::Ledger;
use crate::name::Name;
use crate::policy::fold;
use crate::seats::checkout::Demand;
use crate::seats::lease::granted_outcome;
use crate::seats::pool::Pool;
use crate::seats::requests::{Lease, WantedSeats};
use crate::time::ClusterTime;
use crate::view::{Payment, Priced, SeatView, WaiterView};

/// How a lease is held. Part of the history's format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flags {
    /// It lasts until its deadline without renewal.
    pub borrowed: bool,
    /// It was granted beyond the licensed seats.
    pub overdraft: bool,
    /// Its license is in emergency mode.
    pub emergency: bool,
    /// Its license is a trial.
    pub trial: bool,
    /// Its holder has stopped, and the seat is kept for the same user and machine.
    pub lingering: bool,
}

/// What a holder is told about a live lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseDetails {
    /// Its seats.
    pub count: u32,
    /// How it is held.
    pub flags: Flags,
    /// The product's name as the vendor spells it.
    pub display_name: String,
    /// The earliest effective end of its licenses.
    pub end: Option<WallTime>,
    /// How long the holder may keep running while it cannot renew: the shortest outage tolerance of
    /// its licenses.
    pub outage_tolerance_ms: u64,
    /// The idle time from which it may be reclaimed.
    pub idle_timeout_ms: Option<u64>,
    /// Its first license.
    pub license: license::product::LicenseId,
    /// The features that this license currently enables.
    pub feature: license::terms::Feature,
    /// Whether the site would extend it beyond its TTL.
    pub is_extendable: bool,
    /// The customer's name in that license.
    pub licensee: String,
    /// Its custom fields.
    pub fields: BTreeMap<String, String>,
}

/// Selects a page of holders or waiters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// `None` for all products.
    pub product: Option<ProductName>,
    /// Text that the user, machine, holder or subject must contain, ignoring case.
    pub search: String,
    /// Only borrowed leases and requests to borrow.
    pub borrowed_only: bool,
    /// The user, under any of the site's spellings and ignoring case; empty for any.
    pub user: String,
    /// The machine, ignoring case; empty for any.
    pub machine: String,
    /// The beginning of the user or of the machine, ignoring case.
    pub prefix: String,
    /// The account; `None` for any.
    pub account: Option<AccountName>,
    /// 0, or `next` of the previous page.
    pub cursor: u64,
    /// The page size; 0 means 100.
    pub limit: usize,
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paged<T> {
    /// The entries.
    pub items: Vec<T>,
    /// The cursor of the next page, if there is one.
    pub next: Option<u64>,
}

/// A live lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderView {
    /// Its fencing token, product and times.
    pub seat: SeatView,
    /// The user and machine.
    pub requester: Requester,
    /// Its seats.
    pub count: u32,
    /// How it is held.
    pub flags: Flags,
    /// The project that it is charged to.
    pub project: Option<Name>,
    /// Its last activity, if it is idle.
    pub idle_since: Option<ClusterTime>,
    /// Whether its holder was told to give it up, because it is idle.
    pub reclaiming: bool,
    /// The user, machine or credential whose leases share their seats.
    pub station: Option<Name>,
    /// What its seats pay for, if it is listed under a token pool.
    pub priced: Option<Priced>,
    /// The tokens that pay for its seats, if it is listed under its product.
    pub payments: Vec<Payment>,
}

/// A queued request. One for several products appears in each of their queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedView {
    /// Its product, position and times.
    pub waiter: WaiterView,
    /// The user and machine.
    pub requester: Requester,
    /// The seats that it wants.
    pub count: u32,
    /// Whether it wants to borrow them.
    pub borrowed: bool,
    /// The product that it waits for, if it is listed under a token pool.
    pub priced: Option<Priced>,
    /// The project that the seats will be charged to.
    pub project: Option<Name>,
}

impl WantedSeats {
    fn is_listed_under(&self, product: &ProductName) -> bool {
        self.asked().0 == product || self.pools().any(|it| it == product)
    }
}

impl Filter {
    /// Returns the filter with its names normalized as the ledger stores them.
    fn normalized(&self, ledger: &Ledger) -> Self {
        Self {
            user: ledger.normalize_user_name(&self.user),
            machine: fold(&self.machine),
            prefix: ledger.index.policy.normalize_user(&self.prefix),
            ..self.clone()
        }
    }

    fn matches_names(&self, requester: &Requester) -> bool {
        let folded = |name: &Option<Name>| fold(name.as_ref().map_or("", Name::as_str));
        let is = |wanted: &str, name| wanted.is_empty() || folded(name) == wanted;
        let begins = |name| self.prefix.is_empty() || folded(name).starts_with(&self.prefix);
        let Requester { user, machine, .. } = requester;
        is(&self.user, user) && is(&self.machine, machine) && (begins(user) || begins(machine))
    }

    /// Returns the name to look up in the index, and whether it is a prefix.
    fn lookup(&self) -> Option<(&str, bool)> {
        let names = [(&self.user, false), (&self.machine, false), (&self.prefix, true)];
        names.into_iter().map(|(name, it)| (name.as_str(), it)).find(|(name, _)| !name.is_empty())
    }

    /// Converts an entry's product and count to those of the product or token pool being listed.
    fn convert_to_listed(
        &self,
        wanted: &WantedSeats,
        (priced, product, count): (&mut Option<Priced>, &mut ProductName, &mut u32),
    ) {
        let listed = self.product.as_ref();
        if let Some(own) = priced.take_if(|it| listed == Some(&it.product)) {
            (*product, *count) = (own.product, own.count);
        } else if let Some(payment) = wanted.payments().iter().find(|it| listed == Some(&it.pool)) {
            *priced = Some(Priced { product: wanted.product.clone(), count: payment.seats });
            (*product, *count) = (payment.pool.clone(), payment.tokens());
        }
    }

    fn matcher(&self) -> impl Fn(Demand<'_>) -> bool + '_ {
        let search = self.search.to_lowercase();
        move |demand| {
            let Requester { user, machine, .. } = &demand.checkout().requester;
            let names = user.iter().chain(machine).map(Name::as_str);
            let mut texts = names.chain([demand.wanted.holder.as_str(), demand.subject.as_str()]);
            (!self.borrowed_only || demand.checkout().borrow_ms.is_some())
                && self.product.as_ref().is_none_or(|it| demand.wanted.is_listed_under(it))
                && self.matches_names(demand.requester())
                && self
                    .account
                    .as_ref()
                    .is_none_or(|it| demand.subject.account() == Some(it.as_str()))
                && (search.is_empty() || texts.any(|text| text.to_lowercase().contains(&search)))
        }
    }

    /// Takes one page from `found`, which yields each entry with its cursor.
    fn page<T>(&self, mut found: impl Iterator<Item = (u64, T)>) -> Paged<T> {
        let limit = if self.limit == 0 { 100 } else { self.limit };
        let items = found.by_ref().take(limit).map(|(_, item)| item).collect();
        Paged { items, next: found.next().map(|(cursor, _)| cursor) }
    }
}

impl Ledger {
    /// Returns the deadline (`not_after`) of a remembered acquire.
    pub fn not_after(&self, id: LeaseId) -> Option<ClusterTime> {
        self.state.requests.get(&id).map(|request| request.not_after)
    }

    /// Returns the grant and status of a live or remembered lease.
    pub fn grant(&self, id: LeaseId) -> Option<(Box<Grant>, Standing)> {
        match granted_outcome(id, self.state.requests.get(&id)?) {
            Outcome::Granted(grant, standing) => Some((grant, standing)),
            _ => None,
        }
    }

    /// Returns the details of a live lease, unless it is only lingering.
    pub fn lease_details(&self, id: LeaseId) -> Option<LeaseDetails> {
        let (lease, _) = self.state.lease(id).filter(|(lease, _)| lease.lingering().is_none())?;
        let rules = lease.parts().filter_map(|(id, _)| self.rules(id));
        let terms = self.known_license(lease.charged)?.current.license.terms();
        Some(LeaseDetails {
            license: lease.charged,
            feature: terms.feature.clone(),
            is_extendable: self.extended_renewal_ms(lease).is_some(),
            count: lease.wanted.asked().1,
            flags: self.flags(lease),
            display_name: match lease.wanted.asked().0 {
                own if terms.is_in(own) => terms.display_name(),
                listed => listed.bare().to_string(),
            },
            licensee: terms.licensee(),
            fields: terms.fields(),
            end: self.lease_end(lease),
            outage_tolerance_ms: rules.map(|rules| rules.model.outage_tolerance_ms).min()?,
            idle_timeout_ms: self.idle_timeout_ms(lease, true),
        })
    }

    pub(crate) fn lease_end(&self, lease: &Lease) -> Option<WallTime> {
        let licenses = lease.parts().filter_map(|(id, _)| self.known_license(id));
        licenses.filter_map(|known| self.state.end_of(known.current.license.terms())).min()
    }

    pub(crate) fn flags(&self, lease: &Lease) -> Flags {
        Flags {
            borrowed: lease.is_borrowed(),
            overdraft: lease.wanted.checkout().overdraft,
            emergency: lease.parts().any(|(id, _)| self.state.emergency_end(id).is_some()),
            trial: lease
                .parts()
                .any(|(id, _)| self.rules(id).is_some_and(|rules| rules.model.trial)),
            lingering: lease.lingering().is_some(),
        }
    }

    /// Returns a page of live leases, ordered by fencing token. Without `search` and
    /// `borrowed_only`, it reads only that page, or the leases of the named users or machines.
    pub fn holders(&self, filter: &Filter) -> Paged<HolderView> {
        let filter = &filter.normalized(self);
        let (start, matches) = (Token(filter.cursor), filter.matcher());
        let pools = self.selected_pools(filter);
        let view = |id: &LeaseId| {
            let (lease, _) = self
                .state
                .lease(*id)
                .filter(|(lease, subject)| matches(lease.wanted.by(subject)))?;
            let mut view = self.holder_view(*id)?;
            filter.convert_to_listed(
                &lease.wanted,
                (&mut view.priced, &mut view.seat.product, &mut view.count),
            );
            view.payments.retain(|_| view.priced.is_none());
            Some((lease.grant.token.0, view))
        };
        let one_pool = filter.product.as_ref().filter(|it| !self.has_priced_leases(it));
        if let Some((name, is_prefix)) = filter.lookup() {
            let leases = match one_pool {
                Some(product) => self.index.pools.get(product).map(|pool| &pool.leases),
                None => Some(&self.index.seats),
            };
            let tokens = self.index.names.find(name, is_prefix, start);
            filter.page(tokens.filter_map(|token| view(leases?.get(&token)?)))
        } else if filter.borrowed_only {
            let fixed_deadlines = pools.flat_map(|pool| pool.fixed_deadlines.keys());
            let tokens = fixed_deadlines
                .filter_map(|(_, id)| Some((self.state.lease(*id)?.0.grant.token, id)));
            let mut tokens: Vec<_> = tokens.filter(|(token, _)| *token >= start).collect();
            tokens.sort_unstable();
            tokens.dedup();
            filter.page(tokens.into_iter().filter_map(|(_, id)| view(id)))
        } else if let Some(product) = one_pool {
            let leases = self.index.pools.get(product).map(|pool| pool.leases.range(start..));
            filter.page(leases.into_iter().flatten().filter_map(|(_, id)| view(id)))
        } else if filter.product.is_some() || filter.account.is_some() {
            let mut tokens: Vec<_> = pools.flat_map(|pool| pool.leases.range(start..)).collect();
            tokens.sort_unstable();
            tokens.dedup();
            filter.page(tokens.into_iter().filter_map(|(_, id)| view(id)))
        } else {
            filter.page(self.index.seats.range(start..).filter_map(|(_, id)| view(id)))
        }
    }

    /// Returns a lease, or `None` if it is not live.
    pub fn holder_view(&self, id: LeaseId) -> Option<HolderView> {
        let (lease, subject) = self.state.lease(id)?;
        let checkout = lease.wanted.checkout();
        Some(HolderView {
            station: self.sharing(lease.charged, lease.wanted.by(subject)).station().cloned(),
            seat: self.seat(id)?,
            priced: lease.wanted.priced.as_deref().cloned(),
            payments: lease.wanted.payments().to_vec(),
            requester: checkout.requester.clone(),
            count: checkout.count,
            flags: self.flags(lease),
            project: lease.wanted.project().cloned(),
            idle_since: lease.idle().map(|idle| idle.since),
            reclaiming: lease.reclaiming_seats() > 0,
        })
    }

    /// Returns the pools that a listing has to read.
    fn selected_pools<'a>(&'a self, filter: &Filter) -> Box<dyn Iterator<Item = &'a Pool> + 'a> {
        match (&filter.product, &filter.account) {
            (Some(product), _) => Box::new(self.pools_for(product)),
            (None, Some(account)) => {
                Box::new(self.pools_in(Some(account.as_str()), None).map(|(_, pool)| pool))
            }
            (None, None) => Box::new(self.index.pools.values()),
        }
    }

    /// Returns a product's own pool, and the token pools that list it.
    pub(crate) fn pools_for(&self, product: &ProductName) -> impl Iterator<Item = &Pool> + use<'_> {
        let others =
            self.index.prices.pools(product).into_iter().filter_map(|it| self.index.pools.get(it));
        self.index.pools.get(product).into_iter().chain(others)
    }

    /// Returns whether a product has leases from level 4, which are indexed only in a token pool.
    fn has_priced_leases(&self, product: &ProductName) -> bool {
        self.pools_for(product).any(|pool| pool.priced.get(product).seats > 0)
    }

    /// Returns the number of a product's live leases, or `None` if the product is unknown.
    pub fn lease_count(&self, product: &ProductName) -> Option<u64> {
        self.pools_for(product).next()?;
        let own = self.index.pools.get(product).map_or(0, |pool| pool.leases.len());
        let pools = self.pools_for(product).filter(|pool| pool.priced.get(product).seats > 0);
        let rows = pools
            .flat_map(|pool| pool.leases.values())
            .filter_map(|id| self.state.tagged.priced.get(id));
        Some((own + rows.filter(|it| it.product == *product).count()) as u64)
    }

    /// Returns a page of queued requests, ordered by product and position.
    pub fn queue(&self, filter: &Filter) -> Paged<QueuedView> {
        let filter = &filter.normalized(self);
        let matches = filter.matcher();
        let pools = self.selected_pools(filter);
        let queued = pools.flat_map(|pool| {
            let is_listed = filter.product.as_ref() == Some(&pool.name);
            pool.queue.iter().zip(1..).filter(move |(it, _)| is_listed || it.paid_for.is_none())
        });
        let queued = queued.zip(0..);
        let rest = queued.skip_while(|(_, cursor)| *cursor < filter.cursor);
        filter.page(rest.filter_map(|((queued, position), cursor)| {
            let demand = self.state.demand(queued.lease).filter(|demand| matches(*demand))?;
            let checkout = demand.checkout();
            let mut view = QueuedView {
                priced: demand.wanted.priced.as_deref().cloned(),
                waiter: self.waiter(queued.lease, position)?,
                requester: checkout.requester.clone(),
                count: checkout.count,
                borrowed: checkout.borrow_ms.is_some(),
                project: demand.wanted.project().cloned(),
            };
            filter.convert_to_listed(
                demand.wanted,
                (&mut view.priced, &mut view.waiter.product, &mut view.count),
            );
            Some((cursor, view))
        }))
    }
}
