//! Queries of one account, which do not scan the other accounts.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use license::account::AccountName;
use license::product::{LicenseId, LicenseSerial, ProductName};

use crate::command::{AccountToken, LicenseUse};
use crate::ledger::Ledger;
use crate::name::Subject;
use crate::seats::pool::Pool;
use crate::time::ClusterTime;

/// What an account has in this cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccountView {
    /// Its licenses, by id.
    pub licenses: Vec<AccountLicense>,
    /// The number of its bearer tokens.
    pub tokens: u64,
    /// The number of its live leases, including revoked ones.
    pub leases: u64,
    /// The number of its queued requests.
    pub waiting: u64,
    /// The number of its borrowed seats.
    pub borrowed: u64,
    /// The latest deadline of a lease that may still be in use.
    pub held_until: Option<ClusterTime>,
}

/// A license of an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountLicense {
    /// The license.
    pub id: LicenseId,
    /// Its newest revision, which may not have taken effect.
    pub serial: LicenseSerial,
    /// The product, without the account.
    pub product: ProductName,
    /// Whether it was removed.
    pub removed: bool,
    /// The license's consumption.
    pub used: LicenseUse,
}

impl Ledger {
    /// Returns an account's summary, which is empty if it is unknown. Scans its leases and tokens.
    pub fn account(&self, name: &AccountName) -> AccountView {
        let license = |id: &LicenseId| {
            let (terms, used) =
                (self.known_license(*id)?.newest().license.terms(), self.state.used(*id));
            Some(AccountLicense {
                id: *id,
                serial: terms.serial,
                product: terms.name.clone(),
                removed: self.state.licenses.get(id).is_none(),
                used: LicenseUse {
                    units: used.units,
                    first_use: used.first,
                    emergencies: used.emergencies,
                },
            })
        };
        let account = name.as_str();
        let pools = || self.pools_in(Some(account), None).map(|(_, pool)| pool);
        let leases = pools().flat_map(|pool| {
            let all = pool.leases.values().filter_map(|id| Some(self.state.lease(*id)?.0));
            all.filter(|lease| lease.wanted.product == pool.name)
        });
        let leases = Vec::from_iter(leases);
        let borrowed = leases.iter().filter(|it| it.is_borrowed()).map(|it| it.wanted.asked().1);
        AccountView {
            licenses: self
                .index
                .accounts
                .get(account)
                .licenses
                .iter()
                .filter_map(license)
                .collect(),
            tokens: self.access_in(account, None).count() as u64,
            leases: leases.len() as u64,
            waiting: pools().flat_map(Pool::own_queue).count() as u64,
            borrowed: borrowed.map(u64::from).sum(),
            held_until: leases
                .iter()
                .filter(|it| it.lingering().is_none())
                .map(|it| it.deadline)
                .max(),
        }
    }

    /// Returns the accounts that have, or have had, a license and whose names sort after `after`.
    pub fn account_names<'a>(
        &'a self,
        after: Option<&AccountName>,
    ) -> impl Iterator<Item = AccountName> + use<'a> {
        let start = after.map_or(Unbounded, Excluded);
        let accounts = self.index.accounts.0.range::<AccountName, _>((start, Unbounded));
        accounts.filter(|(_, entries)| !entries.licenses.is_empty()).map(|(name, _)| name.clone())
    }

    /// Returns the tokens of an account whose subjects sort after `after`, in order.
    pub fn account_tokens<'a>(
        &'a self,
        name: &AccountName,
        after: Option<&Subject>,
    ) -> impl Iterator<Item = AccountToken> + use<'a> {
        self.access_in(name.as_str(), after).filter_map(|(_, access)| self.account_token(access))
    }

    /// Returns the pools of an account, or those outside accounts, that sort after `after`.
    pub fn pools_of<'a>(
        &'a self,
        account: Option<&str>,
        after: Option<&ProductName>,
    ) -> impl Iterator<Item = &'a ProductName> + use<'a> {
        self.pools_in(account, after).map(|(name, _)| name)
    }

    /// Like [`pools_of`](Self::pools_of), but returns the products on price lists.
    pub fn priced_in<'a>(
        &'a self,
        account: Option<&str>,
        after: Option<&ProductName>,
    ) -> impl Iterator<Item = &'a ProductName> + use<'a> {
        in_account(&self.index.prices.by_product, account, after).map(|(name, _)| name)
    }

    pub(crate) fn pools_in<'a>(
        &'a self,
        account: Option<&str>,
        after: Option<&ProductName>,
    ) -> impl Iterator<Item = (&'a ProductName, &'a Pool)> + use<'a> {
        in_account(&self.index.pools, account, after)
    }
}

fn in_account<'a, T>(
    all: &'a BTreeMap<ProductName, T>,
    account: Option<&str>,
    after: Option<&ProductName>,
) -> impl Iterator<Item = (&'a ProductName, &'a T)> + use<'a, T> {
    let lowest = ProductName::parse("0").expect("`0` is a valid product name").in_account(account);
    let start = after.map_or(Included(lowest.clone()), |it| Excluded(it.in_account(account)));
    let is_outside = account.is_none();
    // An account's pools are adjacent. Those outside accounts lie between them.
    all.range((start, Unbounded))
        .take_while(move |(name, _)| is_outside || name.account() == lowest.account())
        .filter(move |(name, _)| name.account().is_none() == is_outside)
}
