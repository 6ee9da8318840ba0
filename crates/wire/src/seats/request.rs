//! A request for seats, and its encoding.

use sha2::{Digest, Sha256};

use super::{Item, SeatReply};
use crate::{v1, v2};

/// A request for one or more products, granted or queued together. The `.proto` files state
/// each field's rules. Nothing is validated here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeatRequest {
    /// Never empty. The first item's lease id also identifies the request.
    pub items: Vec<Item>,
    /// A label for operators.
    pub holder: String,
    /// Who will use the seats.
    pub requester: v2::Requester,
    /// How long each lease lasts without renewal.
    pub ttl_ms: u64,
    /// The period of a borrow; 0 for ordinary leases.
    pub borrow_ms: u64,
    /// When the program was released, since 1970.
    pub release_date_ms: Option<i64>,
    /// The cluster time after which the request has no effect.
    pub not_after_ms: u64,
    /// The cluster time until which to wait in the queue; 0 for no wait.
    pub wait_until_ms: u64,
    /// How long the node may delay its reply while the request is queued. A retry may change it.
    pub hold_open_ms: u32,
    /// Asks for proofs, unless empty. A retry may change it.
    pub nonce: Vec<u8>,
    /// The newest format of proof that the caller reads.
    pub proof_format: u32,
    /// What the use is charged to, unless empty.
    pub project: String,
    /// Products to take instead of the only item, in order of preference. They use its lease
    /// id and release lock.
    pub alternatives: Vec<Item>,
    /// The caller still runs on a lease that a restore has lost.
    pub reclaim: bool,
    /// The caller is a program that has lost its seat and is paused.
    pub paused: bool,
    /// The fencing token of the caller's last lease; 0 for none.
    pub former_token: u64,
    /// The caller is starting a program, and waits out the last minute of a grant freeze.
    pub start: bool,
    /// Whether it replaces the lease of a running program; `None` if the caller does not say.
    pub replaces: Option<bool>,
}

impl SeatRequest {
    /// A program's own request for these items, with every other field empty.
    pub fn new(items: Vec<Item>) -> Self {
        Self { items, replaces: Some(false), ..Self::default() }
    }

    /// Whether it has a field that feature level 2 does not know.
    fn needs_level_three(&self) -> bool {
        !self.project.is_empty() || !self.alternatives.is_empty()
    }

    /// The features that the request needs and the reply's grants lack. Servers below feature
    /// level 4 ignore them, so the caller must release such grants.
    pub fn missing_features(&self, reply: &SeatReply) -> u32 {
        self.items.iter().zip(&reply.grants).fold(0, |missing, (item, grant)| {
            let is_granted = |it: &&Item| it.product.eq_ignore_ascii_case(&grant.granted.product);
            let item = self.alternatives.iter().find(is_granted).unwrap_or(item);
            missing | (item.features & !grant.granted.feature_map)
        })
    }

    /// Sets the items' lease ids, in order.
    pub fn set_leases(&mut self, ids: impl IntoIterator<Item = u128>) {
        for (item, id) in self.items.iter_mut().zip(ids) {
            item.lease = id.to_be_bytes().to_vec();
        }
    }
}

/// The default lease id of a product after the first. A retry must repeat it, so the
/// derivation cannot change.
pub fn item_lease(first: u128, product: &str) -> u128 {
    let digest = Sha256::new_with_prefix(first.to_be_bytes()).chain_update(product).finalize();
    u128::from_be_bytes(std::array::from_fn(|at| digest[at]))
}

// Both conversions name every field, so that a new one cannot be forgotten.
impl From<SeatRequest> for v2::AcquireRequest {
    fn from(request: SeatRequest) -> Self {
        let needs_level_three = request.needs_level_three();
        let SeatRequest {
            items,
            holder,
            requester,
            ttl_ms,
            borrow_ms,
            release_date_ms,
            not_after_ms,
            wait_until_ms,
            hold_open_ms,
            nonce,
            proof_format,
            project,
            alternatives,
            reclaim,
            paused,
            former_token,
            start,
            replaces,
        } = request;
        let mut items = items.into_iter();
        let Item { product, count, version, lease, release_lock, features } =
            items.next().unwrap_or_default();
        // Without its product, an older server refuses the request instead of misreading it.
        let (product, moved) =
            if needs_level_three { (String::new(), product) } else { (product, String::new()) };
        Self {
            request: Some(v1::AcquireRequest {
                lease,
                product,
                holder,
                version,
                ttl_ms,
                not_after_ms,
                wait_until_ms,
                hold_open_ms,
            }),
            release_lock,
            nonce,
            proof_format,
            requester: Some(requester),
            count,
            more: items.collect(),
            release_date_ms,
            borrow_ms,
            project,
            alternatives,
            product: moved,
            features,
            reclaim,
            paused,
            former_token,
            start,
            replaces,
        }
    }
}

impl From<v2::AcquireRequest> for SeatRequest {
    fn from(message: v2::AcquireRequest) -> Self {
        let v2::AcquireRequest {
            request,
            release_lock,
            nonce,
            proof_format,
            requester,
            count,
            more,
            release_date_ms,
            borrow_ms,
            project,
            alternatives,
            product: moved,
            features,
            reclaim,
            paused,
            former_token,
            start,
            replaces,
        } = message;
        let v1::AcquireRequest {
            lease,
            product,
            holder,
            version,
            ttl_ms,
            not_after_ms,
            wait_until_ms,
            hold_open_ms,
        } = request.unwrap_or_default();
        let product = if moved.is_empty() { product } else { moved };
        let first = Item { product, count, version, lease, release_lock, features };
        Self {
            items: std::iter::once(first).chain(more).collect(),
            holder,
            requester: requester.unwrap_or_default(),
            ttl_ms,
            borrow_ms,
            release_date_ms,
            not_after_ms,
            wait_until_ms,
            hold_open_ms,
            nonce,
            proof_format,
            project,
            alternatives,
            reclaim,
            paused,
            former_token,
            start,
            replaces,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn every_field_has_its_released_place_on_the_wire() {
        let item = |product: &str, number: u8| Item {
            product: product.into(),
            count: number.into(),
            version: number.to_string(),
            lease: vec![0xa0 + number],
            release_lock: vec![0xb0 + number],
            features: u32::from(number) + 16,
        };
        let request = SeatRequest {
            items: vec![item("a", 1), item("b", 2)],
            holder: "h".into(),
            requester: v2::Requester {
                user: "u".into(),
                machine: "m".into(),
                user_verified: true,
                fingerprint: Vec::new(),
            },
            ttl_ms: 3,
            borrow_ms: 4,
            release_date_ms: Some(5),
            not_after_ms: 6,
            wait_until_ms: 7,
            hold_open_ms: 8,
            nonce: vec![9],
            proof_format: 2,
            ..SeatRequest::default()
        };
        let bytes = [
            &b"\x0a\x14\x0a\x01\xa1\x12\x01a\x1a\x01h\x22\x011\x28\x03\x30\x06\x38\x07\x40\x08"[..],
            b"\x12\x01\xb1\x1a\x01\x09\x22\x08\x0a\x01u\x12\x01m\x18\x01\x28\x01",
            b"\x32\x10\x0a\x01b\x10\x02\x1a\x012\x22\x01\xa2\x2a\x01\xb2\x30\x12",
            b"\x38\x05\x40\x04\x48\x02\x68\x11",
        ]
        .concat();
        assert_eq!(v2::AcquireRequest::from(request.clone()).encode_to_vec(), bytes);
        assert_eq!(SeatRequest::from(v2::AcquireRequest::decode(&bytes[..]).unwrap()), request);
    }

    #[test]
    fn an_older_server_finds_no_product_in_a_request_that_it_would_misread() {
        let item = |product: &str| Item { product: product.into(), ..Item::default() };
        let plain = SeatRequest::new(vec![item("a")]);
        let requests = [
            SeatRequest { project: "p".into(), ..plain.clone() },
            SeatRequest { alternatives: vec![item("b")], ..plain },
        ];
        for request in requests {
            let message = v2::AcquireRequest::from(request.clone());
            assert_eq!(message.request.as_ref().unwrap().product, "");
            assert_eq!(SeatRequest::from(message), request);
        }
    }

    #[test]
    fn derived_lease_ids_are_those_of_release_0_1_1() {
        assert_eq!(item_lease(1, "solver"), 0xe6f216a2_3ae52275_866af91a_673cf74f);
    }
}
