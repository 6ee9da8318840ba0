//! Queries of device quotas.

use license::device::{Batch, DeviceId, Entry, Source};
use license::product::{FirmCode, LicenseId, LicenseSerial, ProductName, WallTime};

use super::Account;
use super::store::Run;
use crate::command::{DeviceItem, DeviceOrder, DeviceRefusal, Refusal};
use crate::ledger::Ledger;
use crate::name::Subject;
use crate::view::Service;

/// The totals of a product's invoiced quotas or of its development quotas. They share one set of
/// ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stock {
    /// The licenses, including removed ones.
    pub licenses: Vec<LicenseId>,
    /// Whether these are development quotas, whose devices are not invoiced.
    pub development: bool,
    /// Devices sold.
    pub granted: u64,
    /// Devices licensed.
    pub issued: u64,
    /// Devices left on the licenses that are installed and within their dates.
    pub remaining: u32,
    /// Whether at most a tenth remains of the balance after the latest refill.
    pub low: bool,
}

/// One counted device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Device {
    /// Its id.
    pub id: DeviceId,
    /// The start of the UTC day on which it was counted.
    pub day: WallTime,
    /// The draw, if a station licensed it.
    pub draw: Option<u16>,
}

impl Ledger {
    /// Returns every installed or removed license that has a device quota, with its counter.
    pub fn device_accounts(&self) -> impl Iterator<Item = (LicenseId, &Account)> {
        self.state.tagged.device_accounts.iter().map(|(id, account)| (*id, account))
    }

    /// Returns the device counter of one license.
    ///
    /// # Errors
    /// The license never had a device quota.
    pub fn device_account(&self, license: LicenseId) -> Result<&Account, Refusal> {
        self.state.tagged.device_accounts.get(&license).ok_or(Refusal::UnknownLicense { license })
    }

    /// Returns the current revision of a license, or `None` if it is not installed.
    pub fn revision(&self, license: LicenseId) -> Option<LicenseSerial> {
        self.terms(license).map(|terms| terms.serial)
    }

    /// Returns the quotas that serve an order. An exhausted or removed invoiced quota never falls
    /// back to a development one.
    ///
    /// # Errors
    /// There are none, or the caller may not use them.
    pub fn device_stock(&self, order: &DeviceOrder) -> Result<Stock, Refusal> {
        let accounts = self.device_accounts().filter(|(_, it)| it.product == order.product);
        // Prefer an installed license, because another firm may have used the product name before.
        let owner = accounts.max_by_key(|(id, _)| self.terms(*id).is_some());
        let firm = owner.ok_or_else(|| order.no_quota())?.0.firm;
        self.check_line(&order.product, order.line.as_ref())?;
        let mut stocks = [order.development, true]
            .into_iter()
            .map(|kind| self.stock_of(firm, &order.product, kind));
        stocks.find(|stock| !stock.licenses.is_empty()).ok_or_else(|| order.no_quota())
    }

    /// Returns a firm's invoiced or development quotas of one product.
    pub fn stock_of(&self, firm: FirmCode, product: &ProductName, development: bool) -> Stock {
        let (mut stock, mut refilled_to) = (Stock { development, ..Stock::default() }, None);
        for (id, account) in self.device_accounts() {
            if (id.firm, &account.product, account.development) != (firm, product, development) {
                continue;
            }
            stock.licenses.push(id);
            stock.granted += u64::from(account.counts.granted);
            stock.issued += u64::from(account.counts.issued);
            let Some(status) = self.index.status.get(&id) else { continue };
            let left = match status.service {
                Service::Expired | Service::NotYetActive => 0,
                _ => account.counts.remaining(),
            };
            stock.remaining = stock.remaining.saturating_add(left);
            refilled_to = refilled_to.max(Some(if left > 0 { account.refilled_to } else { 0 }));
        }
        stock.low = refilled_to.is_some_and(|refilled_to| stock.remaining <= refilled_to / 10);
        stock
    }

    /// Checks that an application may license a product's devices. `None` is an operator.
    ///
    /// # Errors
    /// No operator has allowed it.
    pub fn check_line(&self, product: &ProductName, line: Option<&Subject>) -> Result<(), Refusal> {
        let key = line.map(|line| (product.clone(), line.clone()));
        match key.filter(|key| self.state.tagged.device_lines.get(key).is_none()) {
            Some((product, line)) => Err(DeviceRefusal::NotAllowed { product, line }.into()),
            None => Ok(()),
        }
    }

    /// Returns the applications that may license a product's devices.
    pub fn device_lines(&self, product: &ProductName) -> impl Iterator<Item = &Subject> {
        let lines = self.state.tagged.device_lines.iter();
        lines.filter(move |(key, ())| key.0 == *product).map(|(key, ())| &key.1)
    }

    /// Returns a product's deny list, in ascending order.
    pub fn denied_devices(&self, product: &ProductName) -> impl Iterator<Item = DeviceId> {
        let denied = self.state.tagged.denied_devices.iter();
        denied.filter(move |(key, ())| key.0 == *product).map(|(key, ())| key.1)
    }

    /// Returns whether a device is on a product's deny list.
    pub fn is_device_denied(&self, product: &ProductName, id: DeviceId) -> bool {
        self.state.tagged.denied_devices.get(&(product.clone(), id)).is_some()
    }

    /// Returns whether a device has been counted on any license of `stock`.
    pub fn knows_device(&self, stock: &Stock, id: DeviceId) -> bool {
        self.find_device(stock, id).is_some()
    }

    fn find_device(&self, stock: &Stock, id: DeviceId) -> Option<(LicenseId, u32)> {
        stock.licenses.iter().find_map(|it| Some((*it, self.device_position(*it, id)?)))
    }

    /// Returns the device at a position, counted from 1.
    pub fn device_at(&self, license: LicenseId, position: u32) -> Option<Device> {
        let found = self.locate(license, position)?;
        let draw = if let Run::Station { draw, .. } = found.run { Some(draw) } else { None };
        Some(Device { id: found.id, day: found.day, draw })
    }

    /// Returns the batch of a device that is counted but not signed yet.
    pub fn unsigned_batch(&self, stock: &Stock, id: DeviceId) -> Option<(LicenseId, DeviceItem)> {
        let (license, position) = self.find_device(stock, id)?;
        let found = self.locate(license, position)?;
        matches!(found.run, Run::Unsigned { .. })
            .then_some((license, DeviceItem::Batch(found.first)))
    }

    /// Returns the counted batch that starts at position `first`.
    pub fn device_batch(&self, license: LicenseId, first: u32) -> Option<Batch> {
        let found = self.locate(license, first).filter(|found| found.first == first)?;
        Batch::new(first, found.ids)
    }

    /// Returns the data from which a device's license is built, once it is signed.
    pub fn device_source(&self, stock: &Stock, id: DeviceId) -> Option<Source> {
        let (license, position) = self.find_device(stock, id)?;
        let found = self.locate(license, position)?;
        Some(match found.run {
            Run::Unsigned { .. } => return None,
            Run::Signed { chain, signature, .. } => Source::Cluster {
                chain: self.state.tagged.device_chains.get(&(license, chain))?.clone(),
                signature,
                batch: Batch::new(found.first, found.ids)?,
                index: (position - found.first) as usize,
            },
            Run::Station { draw, serial, signature } => {
                Source::Station(self.delegation(license, draw)?, Entry { id, serial, signature })
            }
        })
    }
}
