//! The request types of release 0.1.1, for backends written against it. They gain no fields.

use std::time::Duration;

use crate::{IdempotencyKey, SeatOrder};

/// A request for seats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    /// Identifies retries of this request.
    pub key: Option<IdempotencyKey>,
    /// One to eight different products.
    pub items: Vec<Item>,
    /// How long a lease lasts without renewal.
    pub ttl: Duration,
    /// How long to wait in the queue; zero for not at all.
    pub wait: Duration,
    /// A label for operators; may be empty.
    pub holder: String,
    /// The claimed user.
    pub user: Option<String>,
    /// The claimed machine.
    pub machine: Option<String>,
    /// When the program was released, in milliseconds since 1970.
    pub release_date_ms: Option<i64>,
    /// How long to borrow the seats.
    pub borrow: Option<Duration>,
    /// Asks for proofs. A retry may change it.
    pub nonce: Option<[u8; 32]>,
    /// The first item's lock. Present whenever `nonce` or `borrow` is.
    pub release_lock: Option<[u8; 32]>,
    /// The process whose exit releases the seats; 0 for the caller. Agent only.
    pub pid: Option<u32>,
}

/// One product of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// In lower case.
    pub product: String,
    /// Seats, at least 1.
    pub count: u32,
    /// `MAJOR.MINOR`
    pub version: Option<String>,
    /// Present on all items of a request, or on none.
    pub release_lock: Option<[u8; 32]>,
}

impl From<SeatOrder> for Acquire {
    fn from(SeatOrder { key, request, wait, pid }: SeatOrder) -> Self {
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let items = request.items.into_iter().map(|item| Item {
            product: item.product,
            count: item.count,
            version: text(item.version),
            release_lock: item.release_lock.try_into().ok(),
        });
        let items: Vec<Item> = items.collect();
        Self {
            key,
            release_lock: items.first().and_then(|item| item.release_lock),
            items,
            ttl: Duration::from_millis(request.ttl_ms),
            wait,
            holder: request.holder,
            user: text(request.requester.user),
            machine: text(request.requester.machine),
            release_date_ms: request.release_date_ms,
            borrow: (request.borrow_ms > 0).then(|| Duration::from_millis(request.borrow_ms)),
            nonce: request.nonce.try_into().ok(),
            pid,
        }
    }
}
