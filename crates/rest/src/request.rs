//! Request bodies and their validation. Doc comments become the OpenAPI descriptions.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::http::StatusCode;
use ledger::name::HolderName;
use license::product::{InvalidName, ProductName, Version};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;
use wire::seats::{Item, SeatRequest};
use wire::v2;

use crate::{Consume, DEFAULT_RELEASE_KEY, IdempotencyKey, LeaseRef, Problem, Renew, SeatOrder};

const DAY: u64 = 86_400;
const ALSO_MAX: usize = 63;
const ALTERNATIVES_MAX: usize = 7;
const COUNT_MAX: u32 = 1_000_000;
/// The largest integer that every JSON library reads exactly.
const UNITS_MAX: u64 = (1 << 53) - 1;

/// A request for seats.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"product": "demo"})))]
pub(crate) struct LeaseRequest {
    /// The product's name, in any case.
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    product: String,
    /// Seats to take.
    #[schema(minimum = 1, maximum = 1000000, default = 1)]
    #[serde(default, deserialize_with = "integer")]
    count: Option<u32>,
    /// The version that will run, such as 2.1.4. Only MAJOR.MINOR counts.
    #[schema(pattern = r"^[vV]?[0-9]{1,9}(\.[0-9]{1,9}([.+-][!-~]{0,200})?|[+-][!-~]{0,200})?$")]
    version: Option<String>,
    /// The bits that the license's feature map must have.
    #[schema(format = Int64, maximum = 4294967295usize, default = 0)]
    #[serde(default, deserialize_with = "integer")]
    features: Option<u32>,
    /// Other products, granted with the first or not at all. Each gets its own lease.
    #[schema(max_items = 63)]
    also: Option<Vec<ItemRequest>>,
    /// Products to take if the first is not free, in order of preference. The response names the
    /// one granted. Cannot be combined with `also`, and all use the first product's lock.
    #[schema(max_items = 7)]
    alternatives: Option<Vec<ItemRequest>>,
    /// What the use is charged to in reports, in up to 128 bytes.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    project: Option<String>,
    /// Seconds that the lease lasts without renewal. The site policy may cap it.
    #[schema(minimum = 1, maximum = 86400, default = 60)]
    #[serde(default, deserialize_with = "integer")]
    ttl: Option<u64>,
    /// Seconds to wait in the queue. The response is delayed meanwhile.
    #[schema(maximum = 86400, default = 0)]
    #[serde(default, deserialize_with = "integer")]
    wait: Option<u64>,
    /// A label for operators, of up to 128 bytes.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    holder: Option<String>,
    /// Who will use the seat, in up to 128 bytes. A user in the credential overrides it.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    user: Option<String>,
    /// Where it will be used, in up to 128 bytes. A machine in the credential overrides it.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    machine: Option<String>,
    /// When the program was released, for licenses with a maintenance period.
    #[schema(format = Date)]
    release_date: Option<String>,
    /// Seconds to borrow the seat for. A borrowed seat needs no renewal. Requires an
    /// Idempotency-Key.
    #[schema(minimum = 1, maximum = 31622400)]
    #[serde(default, deserialize_with = "integer")]
    borrow: Option<u64>,
    /// 32 fresh random bytes in hexadecimal. Asks for a proof.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    nonce: Option<String>,
    /// The newest format of proof that the caller reads. Format 2 needs only ECDSA, and costs
    /// the cluster far less.
    #[schema(minimum = 1, maximum = 255, default = 1)]
    #[serde(default, deserialize_with = "integer")]
    proof_format: Option<u32>,
    /// SHA-256 of a secret 32-byte key, in hexadecimal. Releasing the lease then needs that key.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    release_lock: Option<String>,
    /// A process id, or 0 for the caller. The agent releases the lease when that process exits.
    #[schema(maximum = 2147483647)]
    #[serde(default, deserialize_with = "integer")]
    pid: Option<u32>,
}

/// A further product of a request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ItemRequest {
    /// The product's name, in any case.
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    product: String,
    /// Seats to take.
    #[schema(minimum = 1, maximum = 1000000, default = 1)]
    #[serde(default, deserialize_with = "integer")]
    count: Option<u32>,
    /// The version that will run, such as 2.1.4. Only MAJOR.MINOR counts.
    #[schema(pattern = r"^[vV]?[0-9]{1,9}(\.[0-9]{1,9}([.+-][!-~]{0,200})?|[+-][!-~]{0,200})?$")]
    version: Option<String>,
    /// The bits that the license's feature map must have.
    #[schema(format = Int64, maximum = 4294967295usize, default = 0)]
    #[serde(default, deserialize_with = "integer")]
    features: Option<u32>,
    /// This lease's lock. The default is the first product's.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    release_lock: Option<String>,
}

/// Options of a renewal.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RenewRequest {
    /// 32 fresh random bytes in hexadecimal. Asks for a proof, if the lease was granted with one.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    nonce: Option<String>,
    /// The newest format of proof that the caller reads. Format 2 needs only ECDSA, and costs
    /// the cluster far less.
    #[schema(minimum = 1, maximum = 255, default = 1)]
    #[serde(default, deserialize_with = "integer")]
    proof_format: Option<u32>,
    /// Set this if the program stopped using the seat because it could not renew in time.
    hold_ended: Option<bool>,
    /// Seconds since the user's last activity. Past the site's idle timeout, the renewal is refused
    /// with `SEAT_IDLE`.
    #[schema(maximum = 2147483647, default = 0)]
    #[serde(default, deserialize_with = "integer")]
    idle: Option<u32>,
    /// Set this if the program follows an `expires_in` above its TTL. The site can then extend the
    /// lease, so that the program outlasts a maintenance window.
    pub(crate) may_extend: Option<bool>,
}

/// Who asks for a product's holders.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HoldersQuery {
    user: Option<String>,
    machine: Option<String>,
}

/// A request to consume units.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsumeRequest {
    /// Units to consume, all or none.
    #[schema(minimum = 1, maximum = 9007199254740991usize)]
    #[serde(deserialize_with = "integer")]
    units: u64,
    /// Who uses them, in up to 128 bytes.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    user: Option<String>,
    /// Where they are used, in up to 128 bytes.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    machine: Option<String>,
    /// What they are charged to in reports, in up to 128 bytes.
    #[schema(max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$")]
    project: Option<String>,
}

impl LeaseRequest {
    pub(crate) fn validate(self, key: Option<IdempotencyKey>) -> Result<SeatOrder, Problem> {
        let Self { product, count, version, features, release_lock, .. } = self;
        let first = ItemRequest { product, count, version, features, release_lock };
        let (also, alternatives) = (self.also.unwrap_or_default(), self.alternatives);
        let mut items = items(first.validate("")?, "also", also, ALSO_MAX)?;
        let alternatives = self::alternatives(&items, alternatives.unwrap_or_default())?;
        let nonce = bytes("nonce", self.nonce.as_deref())?;
        let borrow = within("borrow", self.borrow, 1..=366 * DAY)?;
        if borrow.is_some() && key.is_none() {
            return Err(missing_key("with `borrow`, so that a retry can recover a lost response"));
        }
        let has_lock = items.iter().any(|item| !item.release_lock.is_empty());
        if has_lock || nonce.is_some() || borrow.is_some() {
            let lock = match &items[0].release_lock[..] {
                [] => Sha256::digest(DEFAULT_RELEASE_KEY).to_vec(),
                lock => lock.to_vec(),
            };
            for item in items.iter_mut().filter(|item| item.release_lock.is_empty()) {
                item.release_lock.clone_from(&lock);
            }
        }
        let release_date = self.release_date.as_deref().map(common::dates::parse_date).transpose();
        let release_date = release_date.map_err(|rule| Problem::invalid("release_date", rule))?;
        let mut request = SeatRequest::new(items);
        request.alternatives = alternatives;
        request.project = label("project", self.project)?.unwrap_or_default();
        request.ttl_ms = within("ttl", self.ttl, 1..=DAY)?.unwrap_or(60) * 1_000;
        let wait = Duration::from_secs(within("wait", self.wait, 0..=DAY)?.unwrap_or(0));
        request.holder = label("holder", self.holder)?.unwrap_or_default();
        request.requester.user = label("user", self.user)?.unwrap_or_default();
        request.requester.machine = label("machine", self.machine)?.unwrap_or_default();
        request.release_date_ms = release_date.map(|date| date.0);
        request.borrow_ms = borrow.unwrap_or(0) * 1_000;
        request.nonce = nonce.map(Vec::from).unwrap_or_default();
        request.proof_format = within("proof_format", self.proof_format, 1..=255)?.unwrap_or(0);
        let pid = within("pid", self.pid, 0..=i32::MAX.unsigned_abs())?;
        Ok(SeatOrder { key, request, wait, pid })
    }
}

fn alternatives(wanted: &[Item], others: Vec<ItemRequest>) -> Result<Vec<Item>, Problem> {
    let others = items(wanted[0].clone(), "alternatives", others, ALTERNATIVES_MAX)?.split_off(1);
    if others.iter().any(|other| wanted.len() > 1 || !other.release_lock.is_empty()) {
        let rule = "use them without `also`, and without a `release_lock` of their own";
        let problem = Problem::invalid("alternatives", rule);
        return Err(problem.with_status(StatusCode::UNPROCESSABLE_ENTITY));
    }
    Ok(others)
}

/// `first`, and then the `others` of the list `field`.
fn items(
    first: Item,
    field: &str,
    others: Vec<ItemRequest>,
    most: usize,
) -> Result<Vec<Item>, Problem> {
    if others.len() > most {
        return Err(Problem::invalid(field, format!("name at most {most} other products")));
    }
    let mut items = vec![first];
    for (at, item) in others.into_iter().enumerate() {
        let item = item.validate(&format!("{field}[{at}]."))?;
        if items.iter().any(|earlier| earlier.product == item.product) {
            let rule = match field {
                "also" => "name each product once, and use `count` for several seats",
                _ => "an alternative must be another product; remove the repeated one",
            };
            let problem = Problem::invalid(&format!("{field}[{at}].product"), rule);
            return Err(problem.with_status(StatusCode::UNPROCESSABLE_ENTITY));
        }
        items.push(item);
    }
    Ok(items)
}

impl ItemRequest {
    fn validate(self, prefix: &str) -> Result<Item, Problem> {
        let field = |name: &str| [prefix, name].concat();
        let version = self.version.as_deref().map(Version::of_program).transpose();
        Ok(Item {
            product: product(&field("product"), &self.product)?,
            count: within(&field("count"), self.count, 1..=COUNT_MAX)?.unwrap_or(1),
            version: named(&field("version"), version)?
                .map(|version| version.to_string())
                .unwrap_or_default(),
            features: self.features.unwrap_or(0),
            lease: Vec::new(),
            release_lock: bytes(&field("release_lock"), self.release_lock.as_deref())?
                .map(Vec::from)
                .unwrap_or_default(),
        })
    }
}

impl RenewRequest {
    pub(crate) fn validate(self, id: LeaseRef) -> Result<Renew, Problem> {
        let nonce = bytes("nonce", self.nonce.as_deref())?;
        let proof_format = within("proof_format", self.proof_format, 1..=255)?.unwrap_or(0);
        let idle = within("idle", self.idle, 0..=2_147_483_647)?.unwrap_or(0);
        Ok(Renew {
            id,
            nonce,
            hold_ended: self.hold_ended.unwrap_or(false),
            proof_format,
            idle_ms: u64::from(idle) * 1_000,
            may_extend: self.may_extend.unwrap_or(false),
        })
    }
}

impl HoldersQuery {
    pub(crate) fn validate(self, name: &str) -> Result<v2::HoldersRequest, Problem> {
        let requester = v2::Requester {
            user: label("user", self.user)?.unwrap_or_default(),
            machine: label("machine", self.machine)?.unwrap_or_default(),
            ..v2::Requester::default()
        };
        Ok(v2::HoldersRequest { product: product("product", name)?, requester: Some(requester) })
    }
}

impl ConsumeRequest {
    pub(crate) fn validate(
        self,
        name: &str,
        key: Option<IdempotencyKey>,
    ) -> Result<Consume, Problem> {
        within("units", Some(self.units), 1..=UNITS_MAX)?;
        Ok(Consume {
            product: product("product", name)?,
            units: self.units,
            user: label("user", self.user)?,
            machine: label("machine", self.machine)?,
            project: label("project", self.project)?.unwrap_or_default(),
            key: key.ok_or_else(|| {
                missing_key("with a new value, so that a retry is not charged again")
            })?,
        })
    }
}

fn missing_key(how: &str) -> Problem {
    let problem = Problem::invalid(IdempotencyKey::HEADER, format!("send this header {how}"));
    problem.with_status(StatusCode::UNPROCESSABLE_ENTITY)
}

/// Also accepts `60.0`, which JSON Schema counts as an integer.
fn integer<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<T, D::Error> {
    let value = Value::deserialize(input)?;
    let whole = value.as_f64().filter(|number| *number >= 0.0 && number.fract() == 0.0);
    T::deserialize(whole.map_or(value, |number| Value::from(number as u64))).map_err(|_| {
        D::Error::custom("expected a whole number in the field's range, without quotes")
    })
}

fn named<T>(field: &str, parsed: Result<T, InvalidName>) -> Result<T, Problem> {
    parsed.map_err(|invalid| Problem::invalid(field, invalid.rule))
}

fn product(field: &str, text: &str) -> Result<String, Problem> {
    let name = text.to_ascii_lowercase();
    named(field, ProductName::parse(&name))?;
    Ok(name)
}

/// Holders, users and machines follow the same rule. An empty one counts as absent.
fn label(field: &str, text: Option<String>) -> Result<Option<String>, Problem> {
    named(field, text.as_deref().map(HolderName::parse).transpose())?;
    Ok(text.filter(|text| !text.is_empty()))
}

fn within<T: PartialOrd + Display>(
    field: &str,
    value: Option<T>,
    range: RangeInclusive<T>,
) -> Result<Option<T>, Problem> {
    if value.as_ref().is_none_or(|value| range.contains(value)) {
        return Ok(value);
    }
    Err(Problem::invalid(field, format!("use a value from {} to {}", range.start(), range.end())))
}

pub(crate) fn bytes(field: &str, text: Option<&str>) -> Result<Option<[u8; 32]>, Problem> {
    let bytes = text.map(<[u8; 32] as hex::FromHex>::from_hex).transpose();
    bytes.map_err(|_| Problem::invalid(field, "write 32 bytes as 64 hexadecimal digits"))
}
