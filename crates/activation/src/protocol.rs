//! The JSON messages under `/site/v1`. Both sides ignore fields that they do not know.

use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use license::local::MachineId;
use license::product::WallTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A receipt is a signed report for this period, in which no cluster ran. It shows which
/// revision of a license is in force, and discloses no usage.
pub const RECEIPT_PERIOD: (WallTime, WallTime) = license::report::RECEIPT_PERIOD;

/// The contents of a file, in base64.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(value_type = String, format = Byte))]
pub struct File(pub Vec<u8>);

impl Serialize for File {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for File {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut text = String::deserialize(deserializer)?;
        text.retain(|letter| !letter.is_ascii_whitespace());
        let bytes = BASE64_STANDARD.decode(text);
        bytes.map(Self).map_err(|_| serde::de::Error::custom("send the file in base64"))
    }
}

/// The reply to `GET /site/v1/roots`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Roots {
    /// The vendor's root files, including those that it has replaced.
    pub roots: Vec<File>,
}

/// The body of `POST /site/v1/activate`.
#[derive(Serialize, Deserialize)]
pub struct Activate {
    /// The ticket's code.
    pub ticket: String,
    /// The file from `trine license request`.
    pub request: File,
}

/// A ticket's license.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Activated {
    /// The file for `trine license install`.
    pub license: File,
}

/// The reply to an [`Activate`] at `POST /site/v1/preview`, which redeems nothing.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Preview {
    /// The unsigned terms of each license, and the digest of its root.
    pub licenses: Vec<(File, File)>,
}

/// The body of `POST /site/v1/check-in`. The reply is an [`Activated`] with a machine's answer.
/// A machine also sends these fields with an [`Activate`].
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckIn {
    /// The file from `trine local request`.
    pub request: File,
    /// Its newest license files, from which a restored portal learns what it has lost.
    #[serde(default)]
    pub packages: Vec<File>,
    /// The machine's ids under the vendor's other roots.
    #[serde(default)]
    pub other_ids: Vec<MachineId>,
    /// The licenses that it is about to give up. The portal refuses if that would free no place.
    #[serde(default)]
    pub deactivating: Vec<String>,
    /// The units that a refused request has asked for, by product.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wanted: BTreeMap<String, u64>,
}

/// The body of `POST /site/v1/refill`. The reply is `true` if the license is due more than it has.
#[derive(Serialize, Deserialize)]
pub struct LowStock {
    /// A signed report on the last second. Unlike a receipt, it shows that the request is new.
    pub report: File,
    /// Its units or devices.
    pub left: u64,
    /// How many more a refused request needed.
    pub missing: u64,
}

/// The body of `POST /site/v1/deactivate`.
#[derive(Serialize, Deserialize)]
pub struct Deactivate {
    /// The ticket's code.
    pub ticket: String,
    /// The id of the cluster that gives it up.
    pub cluster: String,
    /// The serials of its containers.
    pub containers: Vec<String>,
}

/// The body of `POST /site/v1/sync`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Contact {
    /// The cluster id.
    pub cluster: String,
    /// The serials of its containers.
    pub containers: Vec<String>,
    /// Its license request. A cluster with a node down cannot make one.
    pub request: Option<File>,
}

/// The reply to a [`Contact`] or a [`Deactivate`]. With the query `after`, the portal sends one page.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Offers {
    /// One for each license that the cluster has activated. All of a product are on the same page.
    pub licenses: Vec<Offer>,
    /// The `after` of the next page; absent on the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// When a price, item or customer of these tickets changed. No usage report should span
    /// such a time. Present if the portal takes reports by license.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boundaries_ms: Option<Vec<WallTime>>,
    /// The licenses that tickets have gained with another item, and that have no receipt yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<String>,
    /// The licenses that are revoked only because their tickets have another item.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<String>,
    /// The threshold of each license that the portal would refill.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refill_below: BTreeMap<String, u64>,
}

/// What the portal has of one license.
#[derive(Debug, Serialize, Deserialize)]
pub struct Offer {
    /// FIRM:PRODUCT:TMR
    pub license: String,
    /// The latest revision, if the portal signed it.
    pub package: Option<File>,
    /// Why the portal could not sign an update that is due.
    pub problem: Option<String>,
    /// The highest serial that has a receipt, or 0.
    pub confirmed: u64,
    /// Whether the vendor bills the use that is not reported yet: it has a royalty or an overdraft.
    pub is_billed: Option<bool>,
    /// Where the product's next usage report starts.
    pub usage_from_ms: WallTime,
    /// The number of the portal's latest production report with no gap before it, or 0.
    pub production_reports: u32,
    /// The end of that report.
    pub production_until_ms: Option<WallTime>,
}

/// What an uploaded file contained.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Uploaded {
    /// New receipts.
    pub receipts: u32,
    /// New reports.
    pub reports: u32,
    /// Receipts and reports that the portal already had.
    pub duplicates: u32,
    /// Gaps and other findings that the new reports revealed.
    pub findings: Vec<String>,
}

impl fmt::Display for Uploaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { receipts, reports, duplicates, findings } = self;
        write!(f, "Verified. New receipts: {receipts}. New reports: {reports}.")?;
        if *duplicates > 0 {
            write!(f, " Received before: {duplicates}.")?;
        }
        findings.iter().try_for_each(|finding| write!(f, " {finding}."))
    }
}
