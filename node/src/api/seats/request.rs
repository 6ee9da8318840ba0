//! Parses seat requests into ledger commands.

use std::collections::BTreeSet;
use std::time::Duration;

use ledger::Ledger;
use ledger::command::{
    Acquire, AcquireOption, Consume, ConsumePinned, Item, LeaseId, Requester, Token,
};
use ledger::limits::{ALTERNATIVES_MAX, COUNT_MAX, PINNED_ROOTS_MAX, PRODUCTS_MAX};
use ledger::name::HolderName;
use ledger::time::{ClusterTime, Ttl};
use license::local::MachineClaim;
use license::product::{ProductName, WallTime};
use wire::seats::{HOLD_OPEN_MS_MAX, SeatRequest, item_lease};
use wire::v2;

use crate::api::convert;
use crate::api::error::{ApiError, invalid};
use crate::api::origin::{self, Origin};
use crate::licensing::prover::Challenge;

/// A validated request for seats.
pub(in crate::api) struct Parsed {
    pub(in crate::api) acquire: Acquire,
    pub(in crate::api) options: Vec<AcquireOption>,
    /// How long the call may stay open while the request is queued.
    pub(super) hold_open: Duration,
    /// Present if the caller asks for a proof.
    pub(super) nonce: Option<Challenge>,
    pub(in crate::api) requester: Requester,
    pub(super) count: u32,
    /// The count of each alternative.
    pub(super) alternatives: Vec<(ProductName, u32)>,
    pub(super) first: Ids,
    /// The leases of the further products.
    pub(super) more: Vec<Ids>,
}

/// The two ids of one lease. They differ in an account, so that accounts' ids cannot collide.
#[derive(Clone, Copy)]
pub(super) struct Ids {
    /// The id in the ledger.
    pub(super) lease: LeaseId,
    /// The id in the caller's requests, replies and proofs.
    pub(super) named: LeaseId,
}

pub(in crate::api) fn acquire(origin: &Origin, request: SeatRequest) -> Result<Parsed, ApiError> {
    let (first, more) = request.items.split_first().ok_or_else(|| invalid("name a product"))?;
    let nonce = challenge(&request.nonce, request.proof_format)?;
    // A release lock is the hash of a key that only the client has, and that a release must
    // present. For a caller without a credential, only the lock keeps others from ending the lease.
    let needs_lock = nonce.is_some() || request.borrow_ms > 0 || origin.caller.is_anonymous();
    let lock = lock(&first.release_lock, needs_lock)?;
    if request.hold_open_ms > HOLD_OPEN_MS_MAX {
        return Err(invalid(format!(
            "hold_open_ms {} is too long: a call is held open for at most {HOLD_OPEN_MS_MAX} \
             ms; ask again with the same lease to keep the queue position",
            request.hold_open_ms
        )));
    }
    let mut acquire = Acquire {
        lease: convert::lease(&first.lease)?,
        subject: origin.caller.subject.clone(),
        product: convert::product(&first.product)?,
        holder: HolderName::parse(&request.holder).map_err(convert::name)?,
        version: convert::version(&first.version)?,
        ttl: Ttl::from_millis(request.ttl_ms).map_err(convert::name)?,
        not_after: ClusterTime(request.not_after_ms),
        wait_until: (request.wait_until_ms != 0).then_some(ClusterTime(request.wait_until_ms)),
    };
    let count = count(first.count)?;
    let mut choices = alternatives(&acquire, &request)?;
    let alternatives = choices.iter().map(|item| (item.product.clone(), item.count)).collect();
    let mut items = items(&acquire, more, lock.is_some(), "use a count instead")?;
    let scope = |lease: &mut LeaseId| {
        let named = *lease;
        *lease = origin.caller.subject.scope(named);
        Ids { lease: *lease, named }
    };
    let first = scope(&mut acquire.lease);
    let more = items.iter_mut().map(|item| scope(&mut item.lease)).collect();
    for choice in &mut choices {
        scope(&mut choice.lease);
    }
    if (1..1_000).contains(&request.borrow_ms) {
        return Err(invalid("borrow_ms is too short: borrow for at least a second"));
    }
    let claim = MachineClaim::decode(&request.requester.fingerprint);
    let requester = origin.requester(Some(request.requester))?;
    let features: Vec<_> =
        request.items.iter().chain(&request.alternatives).map(|it| it.features).collect();
    let has_features = features.iter().any(|mask| *mask != 0);
    // The ledger recognizes a retry by a digest of these. Append new options; never reorder.
    let options = [
        lock.map(AcquireOption::ReleaseLock),
        Some(AcquireOption::Requester(requester.clone())),
        (count > 1).then_some(AcquireOption::Count(count)),
        (!items.is_empty()).then_some(AcquireOption::More(items)),
        request.release_date_ms.map(WallTime).map(AcquireOption::ReleaseDate),
        (request.borrow_ms > 0).then_some(AcquireOption::Borrow(request.borrow_ms)),
        origin::name("project", &request.project)?.map(AcquireOption::Project),
        (!choices.is_empty()).then_some(AcquireOption::Alternatives(choices)),
        has_features.then_some(AcquireOption::Features(features)),
        (request.reclaim && request.borrow_ms == 0).then_some(AcquireOption::Reclaim),
        claim.map(Box::new).map(AcquireOption::Machine),
        (request.paused && request.borrow_ms == 0).then_some(AcquireOption::Paused),
        (request.former_token > 0)
            .then_some(AcquireOption::FormerToken(Token(request.former_token))),
        request.start.then_some(AcquireOption::Start),
        request.replaces.filter(|_| has_features).map(AcquireOption::Replaces),
    ];
    let options = options.into_iter().flatten().collect();
    let hold_open = Duration::from_millis(request.hold_open_ms.into());
    Ok(Parsed { acquire, options, hold_open, nonce, requester, count, alternatives, first, more })
}

/// Drops the host fingerprint if no license counts by it, so that it stays out of the log.
pub(in crate::api) fn drop_unused_fingerprint(
    ledger: &Ledger,
    acquire: &Acquire,
    options: &mut Vec<AcquireOption>,
) {
    let fingerprint_position =
        options.iter().position(|option| matches!(option, AcquireOption::Machine(_)));
    if let Some(position) = fingerprint_position
        && !ledger.counts_machines(&acquire.subject, products(acquire, options))
    {
        options.remove(position);
    }
}

/// Returns every product that a request names.
pub(super) fn products<'a>(
    acquire: &'a Acquire,
    options: &'a [AcquireOption],
) -> impl Iterator<Item = &'a ProductName> + Clone {
    let others = options.iter().flat_map(|option| match option {
        AcquireOption::More(items) | AcquireOption::Alternatives(items) => &items[..],
        _ => &[],
    });
    others.map(|item| &item.product).chain([&acquire.product])
}

pub(super) fn challenge(nonce: &[u8], format: u32) -> Result<Option<Challenge>, ApiError> {
    Ok(optional("nonce", nonce)?.map(|nonce| Challenge { nonce, format }))
}

/// Returns whether feature level 1 has no rule that depends on `option`.
pub(super) fn is_ignored_at_level_one(option: &AcquireOption) -> bool {
    matches!(option, AcquireOption::Requester(_) | AcquireOption::ReleaseDate(_))
}

fn alternatives(first: &Acquire, request: &SeatRequest) -> Result<Vec<Item>, ApiError> {
    let listed = &request.alternatives;
    if listed.len() > ALTERNATIVES_MAX {
        return Err(invalid(format!("a request may name at most {ALTERNATIVES_MAX} alternatives")));
    }
    if !listed.is_empty() && request.items.len() > 1 {
        return Err(invalid("a request for several products cannot have alternatives"));
    }
    if listed.iter().any(|item| !item.lease.is_empty() || !item.release_lock.is_empty()) {
        return Err(invalid(
            "an alternative uses the request's lease and release_lock; omit its own",
        ));
    }
    items(first, listed, false, "remove the repeated alternative")
}

fn items(
    first: &Acquire,
    more: &[v2::Item],
    is_locked: bool,
    if_repeated: &str,
) -> Result<Vec<Item>, ApiError> {
    if more.len() >= PRODUCTS_MAX {
        return Err(invalid(format!("more: a request may name at most {PRODUCTS_MAX} products")));
    }
    let (mut products, mut leases) = (BTreeSet::new(), BTreeSet::new());
    let parse = |item: &v2::Item| {
        let product = convert::product(&item.product)?;
        if product == first.product || !products.insert(product.clone()) {
            return Err(invalid(format!("product {product} is named twice; {if_repeated}")));
        }
        let lease = if item.lease.is_empty() {
            LeaseId(item_lease(first.lease.0, product.as_str()))
        } else {
            convert::lease(&item.lease)?
        };
        if lease == first.lease || !leases.insert(lease) {
            return Err(invalid(format!("lease: product {product} needs a lease id of its own")));
        }
        Ok(Item {
            lease,
            product,
            count: count(item.count)?,
            version: convert::version(&item.version)?,
            release_lock: lock(&item.release_lock, is_locked)?,
        })
    };
    more.iter().map(parse).collect()
}

/// Parses a request for units, and its nonce. The list of vendor roots may be empty.
pub(super) fn consume(
    origin: &Origin,
    request: v2::ConsumeRequest,
) -> Result<(ConsumePinned, Option<[u8; 32]>), ApiError> {
    if request.units == 0 {
        return Err(invalid("units must be at least 1"));
    }
    if request.vendor_roots.len() > PINNED_ROOTS_MAX {
        return Err(invalid(format!("a request may name at most {PINNED_ROOTS_MAX} vendor roots")));
    }
    let nonce = optional("nonce", &request.nonce)?;
    let asks_for_proof = request.require_proof || nonce.is_some();
    if asks_for_proof && (nonce.is_none() || request.vendor_roots.is_empty()) {
        return Err(invalid("a proof needs both a nonce and vendor_roots"));
    }
    let id = LeaseId(u128::from_be_bytes(required("id", &request.id)?));
    let roots = request.vendor_roots.iter().map(|root| required("a vendor root", root));
    let pinned = ConsumePinned {
        project: origin::name("project", &request.project)?,
        claim: request.requester.as_ref().and_then(|it| MachineClaim::decode(&it.fingerprint)),
        roots: roots.collect::<Result<_, _>>()?,
        request: required("proof_id", request.program_id())?,
        consume: Consume {
            id: origin.caller.subject.scope(id),
            subject: origin.caller.subject.clone(),
            product: convert::product(&request.product)?,
            requester: origin.requester(request.requester)?,
            units: request.units,
            not_after: ClusterTime(request.not_after_ms),
        },
    };
    Ok((pinned, nonce))
}

fn count(count: u32) -> Result<u32, ApiError> {
    if count > COUNT_MAX {
        return Err(invalid(format!("count {count} is above the limit of {COUNT_MAX}")));
    }
    Ok(count.max(1))
}

fn lock(bytes: &[u8], is_required: bool) -> Result<Option<[u8; 32]>, ApiError> {
    (is_required || !bytes.is_empty()).then(|| required("release_lock", bytes)).transpose()
}

pub(super) fn required<const N: usize>(field: &str, bytes: &[u8]) -> Result<[u8; N], ApiError> {
    bytes
        .try_into()
        .map_err(|_| invalid(format!("{field} has {} bytes and must have {N}", bytes.len())))
}

pub(super) fn optional(field: &str, bytes: &[u8]) -> Result<Option<[u8; 32]>, ApiError> {
    (!bytes.is_empty()).then(|| required(field, bytes)).transpose()
}

#[cfg(test)]
mod tests {
    use ledger::command::Requester;
    use ledger::name::Subject;
    use license::product::{ProductName, Version};
    use wire::v1;

    use super::*;
    use crate::net::identity::{Caller, Role};

    fn origin() -> Origin {
        let subject = Subject::parse("app:line-7").expect("a subject");
        Origin {
            caller: Caller { subject, role: Role::Application },
            address: None,
            route: ledger::command::Route::Usual,
            permit: None,
            connection: Default::default(),
        }
    }

    fn request() -> v1::AcquireRequest {
        v1::AcquireRequest {
            lease: vec![7; 16],
            product: "cad-pro".into(),
            holder: "line 7".into(),
            version: "3.1".into(),
            ttl_ms: 10_000,
            not_after_ms: 90_000,
            wait_until_ms: 0,
            hold_open_ms: 0,
        }
    }

    fn parsed(change: impl FnOnce(&mut v1::AcquireRequest)) -> Result<Acquire, String> {
        let mut request = request();
        change(&mut request);
        acquire(&origin(), v2::AcquireRequest::from(request).into())
            .map(|parsed| parsed.acquire)
            .map_err(|error| error.status.message().to_owned())
    }

    #[test]
    fn a_request_within_its_limits_is_parsed() {
        let acquire = parsed(|_| {}).expect("a valid request");
        assert_eq!(acquire.lease, LeaseId(u128::from_be_bytes([7; 16])));
        assert_eq!(acquire.version, Some(Version { major: 3, minor: 1 }));
        assert_eq!(acquire.wait_until, None);
        let waiting = parsed(|request| request.wait_until_ms = 95_000).expect("a valid request");
        assert_eq!(waiting.wait_until, Some(ClusterTime(95_000)));
        assert_eq!(
            parsed(|request| request.version.clear()).expect("a valid request").version,
            None
        );
    }

    /// Tests each limit in licensing.proto at its boundary and just beyond it.
    #[test]
    fn every_documented_limit_is_enforced() {
        type Change = fn(&mut v1::AcquireRequest);
        let within: [Change; 8] = [
            |r| r.ttl_ms = 1_000,
            |r| r.ttl_ms = 86_400_000,
            |r| r.product = "p".repeat(64),
            |r| r.product = "Signal_Blocks".into(),
            |r| r.holder = "h".repeat(128),
            |r| r.holder.clear(),
            |r| r.hold_open_ms = 5_000,
            |r| r.version = "v4294967295.4294967295.4-rc1".into(),
        ];
        for (at, change) in within.into_iter().enumerate() {
            parsed(change).unwrap_or_else(|error| panic!("change {at} is refused: {error}"));
        }
        let beyond: [(Change, &str); 13] = [
            (|r| r.ttl_ms = 999, "from 1 s to 24 h"),
            (|r| r.ttl_ms = 86_400_001, "from 1 s to 24 h"),
            (|r| r.product = "p".repeat(65), "1 to 64"),
            (|r| r.product.clear(), "1 to 64"),
            (|r| r.product = "cad pro".into(), "a-z"),
            (|r| r.holder = "h".repeat(129), "128 bytes"),
            (|r| r.holder = "a\nb".into(), "control characters"),
            (|r| r.version = "three".into(), "MAJOR"),
            (|r| r.version = "1,2".into(), "MAJOR"),
            (|r| r.lease = vec![7; 15], "16 random bytes"),
            (|r| r.lease = vec![7; 17], "16 random bytes"),
            (|r| r.lease.clear(), "16 random bytes"),
            (|r| r.hold_open_ms = 5_001, "at most 5000 ms"),
        ];
        for (at, (change, rule)) in beyond.into_iter().enumerate() {
            let error = parsed(change).expect_err("a request beyond a limit");
            assert!(error.contains(rule), "change {at}: {error:?} does not say {rule:?}");
        }
    }

    /// Otherwise a retry across an upgrade is refused, or takes a second seat.
    #[test]
    fn options_keep_their_released_order_and_lease_ids() {
        let mut request = SeatRequest::from(v2::AcquireRequest::from(request()));
        request.items.push(v2::Item { product: "Solver".into(), ..Default::default() });
        request.items.iter_mut().for_each(|item| item.release_lock = vec![9; 32]);
        request.set_leases([1]);
        (request.items[0].count, request.release_date_ms, request.borrow_ms) = (2, Some(3), 4_000);
        let solver = Item {
            lease: LeaseId(item_lease(1, "solver")),
            product: ProductName::parse("solver").unwrap(),
            count: 1,
            version: None,
            release_lock: Some([9; 32]),
        };
        let expected = [
            AcquireOption::ReleaseLock([9; 32]),
            AcquireOption::Requester(Requester::default()),
            AcquireOption::Count(2),
            AcquireOption::More(vec![solver]),
            AcquireOption::ReleaseDate(WallTime(3)),
            AcquireOption::Borrow(4_000),
        ];
        assert_eq!(acquire(&origin(), request).ok().unwrap().options, expected);
    }
}
