//! Response bodies. Doc comments become the OpenAPI descriptions.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use license::product::WallTime;
use serde::{Serialize, Serializer};
use utoipa::ToSchema;
use wire::v2;

use crate::{LeaseRef, backend};

/// A duration in seconds, with up to three decimals.
#[derive(Debug, Clone, Copy, ToSchema)]
#[schema(value_type = f64)]
pub struct Seconds(pub Duration);

impl Serialize for Seconds {
    /// Writes `60` rather than `60.0`, which shell arithmetic rejects.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.subsec_millis() {
            0 => serializer.serialize_u64(self.0.as_secs()),
            _ => serializer.serialize_f64(self.0.as_millis() as f64 / 1_000.0),
        }
    }
}

/// What the license enables in the application. The vendor defines the meaning.
#[derive(Debug, Serialize, ToSchema)]
pub struct Features {
    /// 32 feature bits.
    #[schema(format = Int64)]
    map: u32,
    /// Free text.
    text: String,
}

/// The lease of the requested product, and those of any others.
#[derive(Serialize, ToSchema)]
pub(crate) struct Grant {
    #[serde(flatten)]
    pub(crate) first: Lease,
    /// One lease for each product in the request's `also`. Renew and release each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) also: Vec<Lease>,
}

/// Seats of one product, held until the lease expires or is released.
#[derive(Serialize, ToSchema)]
pub(crate) struct Lease {
    /// Names the lease in renewals and in its release.
    pub(crate) id: String,
    /// The product's name in lower case.
    product: String,
    /// Seats held.
    count: u32,
    /// The fencing token. It rises with each grant, and names the seat to operators.
    token: u64,
    /// When to renew.
    renew_in: Seconds,
    /// When the lease ends unless it is renewed.
    expires_in: Seconds,
    features: Features,
    /// The customer's name, if the license has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    licensee: String,
    /// The vendor's custom fields, if any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    fields: BTreeMap<String, String>,
    /// When the license or its usage period ends; null for never.
    #[schema(format = DateTime)]
    end_date: Option<String>,
    /// The license is a trial.
    trial: bool,
    /// The lease exceeds the licensed seats, as the vendor allows.
    overdraft: bool,
    /// The license is in emergency mode.
    emergency: bool,
    /// How long past expiry the program may go on while the cluster is unreachable.
    outage_tolerance: Seconds,
    /// The proof in base64, if the request had a nonce.
    #[serde(skip_serializing_if = "Option::is_none")]
    proof: Option<String>,
}

impl Lease {
    pub(crate) fn due_soon(self) -> Self {
        Self { renew_in: Seconds(self.renew_in.0.min(std::time::Duration::from_secs(1))), ..self }
    }
}

impl From<backend::Lease> for Lease {
    fn from(lease: backend::Lease) -> Self {
        Self {
            id: lease.id.to_string(),
            product: lease.product,
            count: lease.count,
            token: lease.id.token,
            renew_in: renew_in(lease.expires_in),
            expires_in: Seconds(lease.expires_in),
            features: Features { map: lease.feature_map, text: lease.feature_text },
            licensee: lease.licensee,
            fields: lease.fields,
            end_date: lease.ends_ms.map(date),
            trial: lease.trial,
            overdraft: lease.overdraft,
            emergency: lease.emergency,
            outage_tolerance: Seconds(lease.outage_tolerance),
            proof: proof(&lease.proof),
        }
    }
}

/// A renewed lease. If a license field is absent, keep its previous value.
#[derive(Serialize, ToSchema)]
pub(crate) struct Renewal {
    /// The lease's id, unchanged.
    id: String,
    /// When to renew again.
    renew_in: Seconds,
    /// When the lease ends unless it is renewed.
    expires_in: Seconds,
    /// The license is a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    trial: Option<bool>,
    /// The license is in emergency mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    emergency: Option<bool>,
    /// How long past expiry the program may go on while the cluster is unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    outage_tolerance: Option<Seconds>,
    /// The proof in base64, if the request had a nonce.
    #[serde(skip_serializing_if = "Option::is_none")]
    proof: Option<String>,
}

/// Renewals also tell of a revocation or a maintenance window, so a long lease needs them too.
fn renew_in(expires_in: std::time::Duration) -> Seconds {
    Seconds((expires_in / 3).min(std::time::Duration::from_secs(45)))
}

impl Renewal {
    pub(crate) fn new(id: LeaseRef, renewal: &backend::Renewal) -> Self {
        Self {
            id: id.to_string(),
            renew_in: renew_in(renewal.expires_in),
            expires_in: Seconds(renewal.expires_in),
            trial: renewal.trial,
            emergency: renewal.emergency,
            outage_tolerance: renewal.outage_tolerance.map(Seconds),
            proof: proof(&renewal.proof),
        }
    }
}

/// The result of consuming units.
#[derive(Serialize, ToSchema)]
pub(crate) struct Consumed {
    /// The product's remaining units.
    pub(crate) units_left: u64,
}

/// The licensed products.
#[derive(Debug, Serialize, ToSchema)]
pub struct Products {
    /// Sorted by name.
    pub products: Vec<Product>,
}

/// The sum of one product's licenses.
#[derive(Debug, Serialize, ToSchema)]
pub struct Product {
    /// The name in lower case.
    pub name: String,
    /// The vendor's spelling.
    pub display_name: String,
    /// `serving`, `term-unsigned`, `shares-missing`, `not-yet-active` or `expired`.
    pub state: String,
    /// The state is `expired` because the vendor revoked the license.
    pub revoked: bool,
    /// That revocation is a suspension, which the vendor may lift.
    pub suspended: bool,
    /// Seats in force, without the overdraft; null if unlimited.
    pub total: Option<u64>,
    /// Seats in use.
    pub used: u64,
    /// Seats that a request can get now, including reserved ones; null if unlimited.
    pub free: Option<u64>,
    /// The token pools that pay for it, if any, each with the price of a seat.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<String, u32>,
    /// Free seats that the site policy reserves.
    pub reserved: u64,
    /// Waiting requests.
    pub queue: u32,
    /// When the product's licenses begin; null if they have no start date.
    #[schema(format = DateTime)]
    pub start_date: Option<String>,
    /// When the last of them ends; null for never.
    #[schema(format = DateTime)]
    pub end_date: Option<String>,
    /// The next seats that end and are not replaced; null if none do, or if the product has expired.
    pub next_loss: Option<SeatLoss>,
    /// How long the product lasts from its first use, if that is yet to set its end date.
    pub usage_period: Option<Seconds>,
    /// The highest licensed version; null for any.
    pub version: Option<String>,
    /// What the product's licenses enable.
    pub features: Features,
    /// The feature bits that programs ask for, and that only some licenses have. Requests that do
    /// not need them get those licenses last.
    pub scarce_features: u32,
    /// Units sold; null without a unit counter.
    pub units_total: Option<u64>,
    /// Units not yet consumed; null without a unit counter.
    pub units_left: Option<u64>,
    /// Seats allowed beyond the total.
    pub overdraft: u64,
    /// The product is licensed as a trial.
    pub trial: bool,
    /// Emergency mode is active.
    pub emergency: bool,
    /// The longest borrow; null if seats cannot be borrowed.
    pub borrow_max: Option<Seconds>,
}

/// Seats that end, and that no installed renewal or successor replaces.
#[derive(Debug, Serialize, ToSchema)]
pub struct SeatLoss {
    /// When they end.
    #[schema(format = DateTime)]
    pub date: String,
    /// How many; null if they are unlimited.
    pub seats: Option<u64>,
}

impl From<Vec<v2::Product>> for Products {
    fn from(products: Vec<v2::Product>) -> Self {
        let convert = |product: v2::Product| Product {
            name: product.name,
            display_name: product.display_name,
            state: product.state,
            revoked: product.revoked,
            suspended: product.suspended,
            total: product.total,
            used: product.used,
            free: product.free,
            reserved: product.reserved,
            pools: product.pools,
            queue: product.queue,
            start_date: product.starts_ms.map(date),
            end_date: product.ends_ms.map(date),
            next_loss: product
                .next_loss
                .and_then(|loss| Some(SeatLoss { date: date(loss.at_ms?), seats: loss.seats })),
            usage_period: product.usage_period_ms.map(Duration::from_millis).map(Seconds),
            version: Some(product.version).filter(|version| !version.is_empty()),
            features: Features { map: product.feature_map, text: product.feature_text },
            scarce_features: product.scarce_features,
            units_total: product.units_total,
            units_left: product.units_left,
            overdraft: product.overdraft,
            trial: product.trial,
            emergency: product.emergency,
            borrow_max: product.borrow_max_ms.map(Duration::from_millis).map(Seconds),
        };
        Self { products: products.into_iter().map(convert).collect() }
    }
}

/// Who holds a product's seats.
#[derive(Debug, Serialize, ToSchema)]
pub struct Holders {
    /// The oldest 1,000 leases, oldest first.
    pub holders: Vec<Holder>,
    /// The number of all leases.
    pub total: u64,
}

/// One lease. Names that are unknown are empty.
#[derive(Debug, Serialize, ToSchema)]
pub struct Holder {
    /// Its user.
    pub user: String,
    /// Its machine.
    pub machine: String,
    /// The holder's own label.
    pub holder: String,
    /// Seats held.
    pub count: u32,
    /// The time since its grant.
    pub held: Seconds,
    /// The time since its last activity; 0 unless it is idle.
    pub idle: Seconds,
    /// It is borrowed.
    pub borrowed: bool,
    /// It is released, but its seats are still kept for its user and machine.
    pub lingering: bool,
}

impl From<v2::HoldersReply> for Holders {
    fn from(reply: v2::HoldersReply) -> Self {
        let convert = |holder: v2::ProductHolder| Holder {
            user: holder.user,
            machine: holder.machine,
            holder: holder.holder,
            count: holder.count,
            held: Seconds(Duration::from_millis(holder.held_ms)),
            idle: Seconds(Duration::from_millis(holder.idle_ms)),
            borrowed: holder.borrowed,
            lingering: holder.lingering,
        };
        Self { holders: reply.holders.into_iter().map(convert).collect(), total: reply.total }
    }
}

fn date(millis: i64) -> String {
    common::dates::show_date(WallTime(millis))
}

fn proof(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| STANDARD.encode(bytes))
}
