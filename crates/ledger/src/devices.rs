//! Device quotas: a counter and a set of ids for each license that sells devices.
//!
//! A device is counted first. Two nodes then sign its batch. The signature is committed before it
//! is returned, so each device has only one license. These records survive updates and removal of
//! the license.
//!
//! These modules use the following terms:
//!
//! - A *device* is a manufactured product that gets a license of its own.
//! - A *batch* is a list of devices that were counted together and share one signature.
//! - A *station* is a factory computer that licenses devices offline. It is unrelated to the
//!   stations of seat counting.
//! - A *draw* is a block of the quota that is allocated to one station. Its *delegation* is the two
//!   nodes' signature that lets the station license those devices.
//! - A *line* is an application, such as a production line, that may spend a quota.
//! - A *chain* is the vendor's certificate and the signed quota of one license revision.

mod draws;
mod query;
mod reports;
pub(crate) mod store;

use std::collections::BTreeSet;

use license::device::{BATCH_MAX, Chain, DeviceId, GroupSignature};
use license::package::Package;
use license::product::{LicenseId, LicenseSerial, ProductName, WallTime};
use license::report::DeviceCounts;
use serde::{Deserialize, Serialize};

pub use self::draws::StationDraw;
pub use self::query::{Device, Stock};
use self::store::Run;
use crate::bound::check_table;
use crate::choice::suits::keep_most_useful;
use crate::command::{DeviceCommand, DeviceItem, DeviceOrder, DeviceRefusal, Refusal, Requester};
use crate::ledger::{Entry, Ledger};
use crate::limits::{DENIED_DEVICES_MAX, LINES_MAX};
use crate::name::Subject;

/// The device counter of one license. It is unrelated to the accounts of customers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The product.
    pub product: ProductName,
    /// Whether this is a development quota, whose devices are not invoiced. This never changes.
    pub development: bool,
    /// Whether offline stations may draw from the quota.
    pub stations: bool,
    /// The totals.
    pub counts: DeviceCounts,
    /// The number of the latest report.
    pub reports: u32,
    /// The start of the period that is not reported yet.
    since: WallTime,
    /// The remaining devices right after the latest refill.
    refilled_to: u32,
    /// The number of the latest draw.
    draws: u16,
    /// The number of the latest stored certificate chain.
    chains: u16,
}

impl Ledger {
    pub(crate) fn change_devices(
        &mut self,
        command: &DeviceCommand,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        match command {
            DeviceCommand::Count { order, ids } => self.count_devices(order, ids, entry),
            DeviceCommand::Sign { license, revision, item, signature } => {
                self.store_signature(*license, *revision, *item, *signature)
            }
            DeviceCommand::Draw { order, station, key, count } => {
                self.draw_devices(order, station, *key, *count, entry)
            }
            DeviceCommand::Reconcile { license, draw, entries, close } => {
                self.reconcile(*license, *draw, entries, *close)
            }
            DeviceCommand::Report { license, number } => self.end_period(*license, *number),
            DeviceCommand::Deny { product, ids, denied } => {
                self.deny_devices(product, ids, *denied)
            }
            DeviceCommand::Allow { product, line, allowed } => {
                self.allow_line(product, line, *allowed)
            }
        }
    }

    /// Applies the device quota of a license revision that has taken effect.
    pub(crate) fn refill_devices(&mut self, license: LicenseId) {
        let Some(terms) = self.terms(license) else { return };
        let Some(quota) = terms.model().devices else { return };
        let mut account = self.device_account(license).cloned().unwrap_or_else(|_| Account {
            product: terms.name.clone(),
            development: quota.development,
            stations: quota.stations,
            counts: DeviceCounts::default(),
            reports: 0,
            since: terms.issued,
            refilled_to: 0,
            draws: 0,
            chains: 0,
        });
        account.stations = quota.stations;
        if account.counts.granted != quota.total {
            account.counts.granted = quota.total;
            account.refilled_to = account.counts.remaining();
        }
        self.state.tagged.device_accounts.insert(license, account);
    }

    fn count_devices(
        &mut self,
        order: &DeviceOrder,
        ids: &[DeviceId],
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        check_table("devices in one request", ids.len() as u64, BATCH_MAX as u64)?;
        let (stock, product) = (self.device_stock(order)?, order.product.clone());
        if let Some(&id) = ids.iter().find(|id| self.is_device_denied(&product, **id)) {
            return Err(DeviceRefusal::Denied { product, id }.into());
        }
        let (mut new, mut seen) = (ids.to_vec(), BTreeSet::new());
        new.retain(|id| seen.insert(*id) && !self.knows_device(&stock, *id));
        if new.is_empty() {
            return Ok(());
        }
        let balances = self.device_balances(order, &stock.licenses)?;
        let (wanted, left) = (new.len() as u32, balances.iter().map(|(_, left)| left).sum());
        if wanted > left {
            return Err(DeviceRefusal::Exhausted { product, wanted, left }.into());
        }
        for (license, left) in balances {
            let batch: Vec<_> = new.drain(..new.len().min(left as usize)).collect();
            if !batch.is_empty() {
                self.note_use(license, &Requester::default(), None, entry);
                self.append_devices(license, &batch, Run::Unsigned { count: batch.len() as u16 });
            }
        }
        Ok(())
    }

    /// Returns the remaining devices of each serving license among `licenses`.
    fn device_balances(
        &self,
        order: &DeviceOrder,
        licenses: &[LicenseId],
    ) -> Result<Vec<(LicenseId, u32)>, Refusal> {
        let (mut balances, mut refusal) = (Vec::new(), None);
        for terms in licenses.iter().filter_map(|id| self.terms(*id)) {
            let left = self.device_account(terms.license)?.counts.remaining();
            match self.serves(terms.license, terms) {
                Ok(()) => balances.push((terms.license, left)),
                // This refusal is transient, and must not be reported as an exhausted quota.
                Err(why @ Refusal::TermUnsigned { .. }) if left > 0 => return Err(why),
                Err(why) => keep_most_useful(&mut refusal, why),
            }
        }
        if balances.is_empty() {
            return Err(refusal.unwrap_or_else(|| order.no_quota()));
        }
        Ok(balances)
    }

    /// Stores a signature. Ignores it if `revision` is no longer current; the retry signs again.
    fn store_signature(
        &mut self,
        license: LicenseId,
        revision: LicenseSerial,
        item: DeviceItem,
        signature: GroupSignature,
    ) -> Result<(), Refusal> {
        let installed = self.state.licenses.get(&license).map(|installed| &installed.current);
        let Some(in_force) = installed.filter(|it| it.license.terms().serial == revision) else {
            return Ok(());
        };
        let mut chain = self.device_account(license)?.chains;
        let tables = &mut self.state.tagged;
        if tables
            .device_chains
            .get(&(license, chain))
            .is_none_or(|it| it.quota().revision != revision)
        {
            check_table("revisions of a device quota", u64::from(chain) + 1, u16::MAX.into())?;
            let package = Package::decode(&in_force.package).map_err(Refusal::Package)?;
            let new = Chain::of(&package).ok_or(Refusal::UnknownLicense { license })?;
            chain += 1;
            tables.device_chains.insert((license, chain), new);
            tables.device_accounts.update(&license, |account| account.chains = chain);
        }
        match item {
            DeviceItem::Batch(first) => self.sign_run(license, first, chain, signature),
            DeviceItem::Draw(number) => {
                tables.device_draws.update(&(license, number), |draw| {
                    draw.signed.get_or_insert((chain, signature));
                });
            }
            DeviceItem::Report(_) => {}
        }
        Ok(())
    }

    fn deny_devices(
        &mut self,
        product: &ProductName,
        ids: &[DeviceId],
        denied: bool,
    ) -> Result<(), Refusal> {
        self.device_stock(&DeviceOrder::by_operator(product, false))?;
        let changes = ids.iter().filter(|id| self.is_device_denied(product, **id) != denied);
        let keys: BTreeSet<_> = changes.map(|id| (product.clone(), *id)).collect();
        let table = &mut self.state.tagged.denied_devices;
        if denied {
            check_table("denied devices", table.len() + keys.len() as u64, DENIED_DEVICES_MAX)?;
            keys.into_iter().for_each(|key| table.insert(key, ()));
        } else {
            for key in keys {
                table.remove(&key);
            }
        }
        Ok(())
    }

    fn allow_line(
        &mut self,
        product: &ProductName,
        line: &Subject,
        allowed: bool,
    ) -> Result<(), Refusal> {
        self.device_stock(&DeviceOrder::by_operator(product, false))?;
        let (table, key) = (&mut self.state.tagged.device_lines, (product.clone(), line.clone()));
        table.remove(&key);
        if allowed {
            check_table("production lines", table.len() + 1, LINES_MAX)?;
            table.insert(key, ());
        }
        Ok(())
    }

    /// Returns the date of the license's firm, or the start of 1970 if there is no date yet.
    fn device_date(&self, license: LicenseId) -> WallTime {
        self.date_of(license.firm).unwrap_or(WallTime(0))
    }
}

impl DeviceOrder {
    /// Returns an operator's order, which needs no per-application permission.
    pub fn by_operator(product: &ProductName, development: bool) -> Self {
        Self { product: product.clone(), development, line: None }
    }

    fn no_quota(&self) -> Refusal {
        DeviceRefusal::NoQuota { product: self.product.clone(), development: self.development }
            .into()
    }
}
