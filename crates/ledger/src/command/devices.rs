//! Commands and refusals of device quotas (level 2).
//!
//! [`crate::devices`] defines batches, stations, draws and lines.

use license::device::{DeviceId, Entry, GroupSignature};
use license::key::PublicKey;
use license::product::{LicenseId, LicenseSerial, ProductName};
use serde::{Deserialize, Serialize};

use crate::command::{Refusal, RuleRefusal};
use crate::name::{Name, Subject};

/// A change to a device quota. Repeating one is harmless.
///
/// The ledger checks no signature here. The leader does, and accepts none of these
/// commands from a follower. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant documents its fields")]
pub enum DeviceCommand {
    /// Counts the `ids` that are not counted yet, atomically.
    Count { order: DeviceOrder, ids: Vec<DeviceId> },
    /// Stores the signature of `item` by the license's `revision`, unless `item` already has one.
    Sign {
        license: LicenseId,
        revision: LicenseSerial,
        item: DeviceItem,
        signature: GroupSignature,
    },
    /// Debits `count` devices to a station, once for each `key`.
    Draw { order: DeviceOrder, station: Name, key: PublicKey, count: u16 },
    /// Records the devices that a station licensed. `close` is the station's final count; it closes
    /// the draw and returns the unused devices to the quota.
    Reconcile { license: LicenseId, draw: u16, entries: Vec<Entry>, close: Option<u16> },
    /// Ends the period of report `number`.
    Report { license: LicenseId, number: u32 },
    /// Adds `ids` to the product's deny list, or removes them.
    Deny { product: ProductName, ids: Vec<DeviceId>, denied: bool },
    /// Grants or revokes the permission of the application `line` to spend the product's quota.
    Allow { product: ProductName, line: Subject, allowed: bool },
}

impl DeviceCommand {
    /// Returns whether the command can lower the remaining quota on a caller's request.
    pub fn spends(&self) -> bool {
        matches!(self, Self::Count { .. } | Self::Draw { .. })
    }
}

/// Which quota a request is for, and who sent it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceOrder {
    /// The product.
    pub product: ProductName,
    /// Whether to use the development quota even if the product has an invoiced one.
    pub development: bool,
    /// The calling application; `None` for an operator.
    pub line: Option<Subject>,
}

/// A batch, draw or report that two nodes sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeviceItem {
    /// The batch that starts at this position.
    Batch(u32),
    /// The draw with this number.
    Draw(u16),
    /// The report with this number. Its signature is not stored.
    Report(u32),
}

/// A refusal by a device quota. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant and fields")]
pub enum DeviceRefusal {
    #[error(
        "not enough devices of {product}: {wanted} requested, {left} left; ask the vendor for a refill"
    )]
    Exhausted { product: ProductName, wanted: u32, left: u32 },
    #[error(
        "no installed license of {product} has a {} quota (see `trine device status`)",
        if *development { "development" } else { "device" }
    )]
    NoQuota { product: ProductName, development: bool },
    #[error("device {id} is on the deny list of {product} (see `trine device deny`)")]
    Denied { product: ProductName, id: DeviceId },
    #[error(
        "{line} may not license devices of {product}; an operator can permit it with `trine device allow`"
    )]
    NotAllowed { product: ProductName, line: Subject },
    #[error("the license of {product} does not allow offline stations; ask the vendor")]
    NoStations { product: ProductName },
    #[error(
        "license {license} has no draw for this station; if the cluster was restored from a backup, count the station's ids with `trine device issue`"
    )]
    UnknownDraw { license: LicenseId },
    #[error(
        "this station key already belongs to draw {draw}, which is closed or has another size; draw with a new key"
    )]
    KeyUsed { draw: u16 },
    #[error("serial {serial} of draw {draw} is missing; report the station's devices in order")]
    SerialMissing { draw: u16, serial: u32 },
    #[error(
        "license {license} has no report {number}; its latest is {latest}, and it keeps {}",
        crate::limits::DEVICE_REPORTS_KEPT
    )]
    UnknownReport { license: LicenseId, number: u32, latest: u32 },
    #[error(
        "an update of license {license} cannot remove its device quota, or change it between development and invoiced; ask the vendor for a separate license"
    )]
    KindChanged { license: LicenseId },
}

impl DeviceRefusal {
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::Exhausted { .. } => "DEVICES_EXHAUSTED",
            Self::NoQuota { .. } => "NO_DEVICE_QUOTA",
            Self::Denied { .. } => "DEVICE_DENIED",
            Self::NotAllowed { .. } => "LINE_NOT_ALLOWED",
            Self::KindChanged { .. } => "PACKAGE_REFUSED",
            _ => "DEVICE_REFUSED",
        }
    }
}

impl From<DeviceRefusal> for Refusal {
    fn from(refusal: DeviceRefusal) -> Self {
        RuleRefusal::Device(refusal).into()
    }
}
