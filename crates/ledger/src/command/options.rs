//! Acquires with options, and the commands that end a locked lease, extend a borrowed one, renew an
//! idle one and set the maintenance window.

use std::net::IpAddr;

use license::local::MachineClaim;
use license::product::{ProductName, Version, WallTime};
use serde::{Deserialize, Serialize};

use crate::command::{Acquire, LeaseId, Renew, Token};
use crate::level::Level;
use crate::limits::{ALTERNATIVES_MAX, COUNT_MAX, PRODUCTS, PRODUCTS_MAX};
use crate::name::{Name, Subject};
use crate::time::Ttl;

/// An [`Acquire`] with options, which a retry must repeat.
///
/// Without options it is the same request as the plain [`Acquire`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquireWith {
    /// The request.
    pub acquire: Acquire,
    /// At most one of each kind, in the order of [`AcquireOption`]'s variants.
    pub options: Vec<AcquireOption>,
}

/// One option of an acquire. The log encodes a variant by its position, so new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcquireOption {
    /// SHA-256 of a key. The lease ends only at its deadline or by an [`Unlock`] with that
    /// key, so a proxy or leader cannot free the seat while its holder runs.
    ReleaseLock([u8; 32]),
    /// The seats' user and machine. A retry may change it; the first attempt counts.
    Requester(Requester),
    /// The number of seats, if not 1.
    Count(u32),
    /// Additional products, granted or queued together with the first.
    More(Vec<Item>),
    /// The program's release date, for licenses with a maintenance period. A retry may change it;
    /// the first attempt counts.
    ReleaseDate(WallTime),
    /// Borrows for this many milliseconds, or until the license ends. Requires release locks.
    Borrow(u64),
    /// The project that the use is charged to (level 3).
    Project(Name),
    /// Products to take instead of the first, in order of preference (level 3). Their ids identify
    /// only their queue positions: the lease has the request's id and release lock.
    Alternatives(Vec<Item>),
    /// The bits that a license's feature map must have: one mask for each product, in request
    /// order (level 4). A retry may change it; the first attempt counts.
    Features(Vec<u32>),
    /// The caller is running on a lease that was lost in a restore, so it bypasses the grant freeze
    /// and the queue (level 5). From level 6, if it has to wait, it queues ahead of all others and
    /// is served during the freeze. A retry may change it.
    Reclaim,
    /// The host fingerprint of the requester's machine (level 5). A retry may change it.
    Machine(Box<MachineClaim>),
    /// The caller is a program that has lost its seat and is paused. If it queues during the grant
    /// freeze, it goes before all new programs (level 6). A retry may change it.
    Paused,
    /// The fencing token of the caller's last lease. If that is from before a restore, `Reclaim`
    /// and `Paused` also count after the grant freeze (level 7). A retry may change it.
    FormerToken(Token),
    /// The caller is starting a program. If the freeze lasts only to let earlier programs return,
    /// the request is queued until it ends, even beyond its wait (level 7). A retry may change it.
    Start,
    /// Whether the request replaces a lease. It then names the features of that lease, which makes
    /// none of them scarce (level 7). A retry may change it.
    Replaces(bool),
}

/// The user and machine behind a request, as the node that received it determined them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The user.
    pub user: Option<Name>,
    /// The machine.
    pub machine: Option<Name>,
    /// The source address of the connection.
    pub address: Option<IpAddr>,
    /// Whether a credential proves the user; otherwise the caller only claims it.
    pub user_authenticated: bool,
    /// Whether a credential proves the machine.
    pub machine_authenticated: bool,
}

/// An additional product of a request. Once granted, it is an ordinary lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The id of the lease to create.
    pub lease: LeaseId,
    /// The product.
    pub product: ProductName,
    /// The number of seats.
    pub count: u32,
    /// The product version that will run.
    pub version: Option<Version>,
    /// See [`AcquireOption::ReleaseLock`].
    pub release_lock: Option<[u8; 32]>,
}

impl AcquireOption {
    /// Returns the variant's position, and the feature level that added it.
    fn kind(&self) -> (u8, Level) {
        match self {
            Self::ReleaseLock(_) => (0, Level::TWO),
            Self::Requester(_) => (1, Level::TWO),
            Self::Count(_) => (2, Level::TWO),
            Self::More(items)
                if (PRODUCTS.before..PRODUCTS.from_three).contains(&(items.len() as u64)) =>
            {
                (3, Level::THREE)
            }
            Self::More(_) => (3, Level::TWO),
            Self::ReleaseDate(_) => (4, Level::TWO),
            Self::Borrow(_) => (5, Level::TWO),
            Self::Project(_) => (6, Level::THREE),
            Self::Alternatives(_) => (7, Level::THREE),
            Self::Features(_) => (8, Level::FOUR),
            Self::Reclaim => (9, Level::FIVE),
            Self::Machine(_) => (10, Level::FIVE),
            Self::Paused => (11, Level::SIX),
            Self::FormerToken(_) => (12, Level::SEVEN),
            Self::Start => (13, Level::SEVEN),
            Self::Replaces(_) => (14, Level::SEVEN),
        }
    }

    /// Returns whether the cluster's `level` lacks the option, and the request is valid without it.
    pub fn is_ignored_at(&self, level: Level) -> bool {
        matches!(
            self,
            Self::Reclaim | Self::Paused | Self::FormerToken(_) | Self::Start | Self::Replaces(_)
        ) && level < self.kind().1
    }
}

impl AcquireWith {
    /// Returns whether the options are in order, within their limits and not repeated.
    pub fn is_canonical(&self) -> bool {
        let is_count = |count: u32| (1..=COUNT_MAX).contains(&count);
        let mut is_locked = matches!(self.options.first(), Some(AcquireOption::ReleaseLock(_)));
        self.options.is_sorted_by(|first, second| first.kind().0 < second.kind().0)
            && !self.names_pool()
            && self.options.iter().all(|option| match option {
                AcquireOption::Count(count) => is_count(*count),
                AcquireOption::More(items) => {
                    is_locked &= items.iter().all(|item| item.release_lock.is_some());
                    (1..PRODUCTS_MAX).contains(&items.len())
                        && items.iter().all(|item| is_count(item.count))
                        && self.are_distinct(items)
                }
                AcquireOption::Borrow(millis) => is_locked && *millis >= Ttl::MILLIS_MIN,
                AcquireOption::Alternatives(items) => {
                    (1..=ALTERNATIVES_MAX).contains(&items.len())
                        && items.iter().all(|it| is_count(it.count) && it.release_lock.is_none())
                        && self.are_distinct(items)
                        && !self.options.iter().any(|it| matches!(it, AcquireOption::More(_)))
                }
                AcquireOption::Features(masks) => masks.len() == 1 + self.items().count(),
                AcquireOption::Reclaim | AcquireOption::Paused => {
                    !self.options.iter().any(|it| matches!(it, AcquireOption::Borrow(_)))
                }
                _ => true,
            })
    }

    /// Returns whether a product's name includes an account.
    /// Only the subject may select the account.
    pub(crate) fn names_pool(&self) -> bool {
        self.items()
            .map(|item| &item.product)
            .chain([&self.acquire.product])
            .any(|it| it.account().is_some())
    }

    /// Returns the products after the first.
    fn items(&self) -> impl Iterator<Item = &Item> {
        self.options.iter().flat_map(|option| match option {
            AcquireOption::More(items) | AcquireOption::Alternatives(items) => &items[..],
            _ => &[],
        })
    }

    fn are_distinct(&self, items: &[Item]) -> bool {
        items.iter().enumerate().all(|(index, item)| {
            let earlier = items[..index].iter().map(|other| (other.lease, &other.product));
            let mut earlier = earlier.chain([(self.acquire.lease, &self.acquire.product)]);
            earlier.all(|(lease, product)| lease != item.lease && *product != item.product)
        })
    }

    pub(crate) fn level(&self) -> Level {
        self.options.iter().map(|option| option.kind().1).fold(Level::TWO, Level::max)
    }
}

/// A release or cancel that presents the key of the lease's release lock.
///
/// The key is ignored unless the lease is live and locked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unlock {
    /// The lease.
    pub lease: LeaseId,
    /// Must be the subject that acquired it, unless it is borrowed (level 5).
    pub subject: Subject,
    /// The grant's token to release; `None` to cancel.
    pub token: Option<Token>,
    /// The preimage of [`AcquireOption::ReleaseLock`].
    pub key: [u8; 32],
}

/// A renewal that also extends the lease if it is borrowed (level 3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendBorrow {
    /// The lease and its holder.
    pub renew: Renew,
    /// The lease lasts at least this long from now, or until its license ends.
    pub period_ms: u64,
}

/// A renewal that reports idle time (level 3). A plain [`Renew`] reports none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewIdle {
    /// The lease and its holder.
    pub renew: Renew,
    /// The time since the holder's last activity.
    pub idle_ms: u64,
}

/// Replaces the maintenance window (level 4). During the window, renewals last long enough for
/// holders to survive an outage of the servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMaintenance {
    /// From now, in cluster time. 0 ends the window.
    pub length_ms: u64,
}
