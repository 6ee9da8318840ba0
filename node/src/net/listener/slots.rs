//! Connection limits: in total, per client address, for anonymous callers and for removed nodes.
//!
//! At a limit, the client listener makes room by evicting the connection that is idle longest.
//! Connections that wait for a seat have lower limits, so that they cannot exclude a holder.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

use pki::Summary;
use rest::idle::{Activity, CLOSING_MAX, busiest_caller, longest_idle};
use rest::quota::Quota;

use crate::base::telemetry::{Listener, Metrics};
use crate::net::identity::subject_of;

/// The limit for one removed node. It opens two connections, and needs only one reply.
const PER_REMOVED_NODE_MAX: u32 = 2;

/// The number of connections that a well-behaved client has. At the total limit, only an address
/// with more has one evicted. Otherwise, at a site with more clients than the limit, every renewal
/// would need a handshake.
const PER_CLIENT_MAX: usize = 2;

/// The connection counts and limits of one listener. Clones share them.
#[derive(Debug, Clone)]
pub struct Slots {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    listener: Listener,
    metrics: Arc<Metrics>,
    total_max: u32,
    per_address_max: u32,
    waiting: Arc<Quota>,
    waiting_by_address: Arc<Quota>,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    total: u32,
    /// Invariant: equals the number of slots with `is_anonymous`.
    anonymous: u32,
    /// Invariant: holds the addresses with a count above zero.
    by_address: BTreeMap<IpAddr, Held>,
    /// The counts of removed nodes, by id. Invariant: each count is above zero.
    by_removed_node: BTreeMap<u64, u32>,
}

/// The connections of one address.
#[derive(Debug, Default)]
struct Held {
    all: Vec<Activity>,
    anonymous: Vec<Activity>,
}

/// Returns a quarter of a limit, and at least one.
fn quarter(connections: u32) -> u32 {
    (connections / 4).max(1)
}

/// Returns how many of a node's `connections` may wait for a seat. A waiting program has up to two
/// connections, and three nodes share a balancer with the same limit. That leaves it a quarter.
pub(crate) fn waiting_max(connections: u32) -> usize {
    connections as usize / 8
}

/// A guard that counts one connection against the limits until it is dropped.
#[derive(Debug)]
pub(crate) struct Slot {
    shared: Arc<Shared>,
    address: Option<IpAddr>,
    activity: Activity,
    is_anonymous: bool,
    /// The id of the peer, if it is a removed node or a node with a revoked certificate.
    removed_node: Option<u64>,
    /// Marks the caller's certificate as in use.
    certificate: Option<Arc<()>>,
}

impl Slots {
    /// Allows `total_max` connections, and `per_address_max` from one address.
    ///
    /// A quarter of each limit may be anonymous, that is, not yet authenticated. One address
    /// therefore cannot lock out all clients that use tokens.
    pub fn new(
        listener: Listener,
        total_max: u32,
        per_address_max: u32,
        metrics: Arc<Metrics>,
    ) -> Self {
        let shared = Shared {
            listener,
            metrics,
            total_max,
            per_address_max,
            waiting: Quota::new(waiting_max(total_max)),
            waiting_by_address: Quota::new(per_address_max as usize * 3 / 4),
            taken: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Counts a new connection against the total limit. Returns `None` if the listener is full.
    pub(super) fn take(&self) -> Option<Slot> {
        let shared = &self.shared;
        {
            let mut taken = shared.taken();
            let crowded = || {
                let busiest = taken.by_address.iter().max_by_key(|(_, held)| held.all.len())?;
                Some((*busiest.0, &busiest.1.all[..])).filter(|(_, all)| all.len() > PER_CLIENT_MAX)
            };
            if !shared.make_room(taken.total as usize, shared.total_max, crowded) {
                drop(taken);
                self.refused("limit");
                return None;
            }
            taken.total += 1;
        }
        shared.metrics.connection_opened(shared.listener);
        let (address, activity, removed_node, certificate) = Default::default();
        Some(Slot {
            shared: shared.clone(),
            address,
            activity,
            is_anonymous: false,
            removed_node,
            certificate,
        })
    }

    /// Counts a refused connection in the metrics.
    pub(super) fn refused(&self, reason: &'static str) {
        self.shared.refused(reason);
    }

    /// Counts a handshake as waiting until the result is dropped.
    pub(super) fn handshake_waits(&self) -> impl Drop + use<> {
        self.shared.metrics.handshake_waits()
    }

    /// Counts a handshake that has left the queue and started.
    pub(super) fn handshake_began(&self) {
        self.shared.metrics.handshake_began();
    }

    pub(super) fn listener(&self) -> Listener {
        self.shared.listener
    }
}

impl Taken {
    fn of(&mut self, address: Option<IpAddr>) -> Option<&mut Held> {
        address.and_then(|address| self.by_address.get_mut(&address))
    }
}

impl Slot {
    /// Counts the connection under its client's address. Returns `false` at the limit.
    pub(super) fn count_address(&mut self, address: IpAddr) -> bool {
        let address_key = address_key(address);
        let mut taken = self.shared.taken();
        let held = taken.by_address.entry(address_key).or_default();
        if !self.shared.make_room_at(address_key, &held.all, self.shared.per_address_max) {
            return false;
        }
        held.all.push(self.activity.clone());
        drop(taken);
        self.address = Some(address_key);
        self.activity.limit_waits(&self.shared.waiting, String::new());
        self.activity.limit_waits(&self.shared.waiting_by_address, address_key.to_string());
        true
    }

    /// Counts the connection as anonymous. Returns `false` at the total or the per-address limit.
    pub(super) fn count_anonymous(&mut self) -> bool {
        let mut taken = self.shared.taken();
        if taken.anonymous >= quarter(self.shared.total_max) {
            return false;
        }
        if let Some((address, held)) = self.address.zip(taken.of(self.address)) {
            let limit = quarter(self.shared.per_address_max);
            if !self.shared.make_room_at(address, &held.anonymous, limit) {
                return false;
            }
            held.anonymous.push(self.activity.clone());
        }
        taken.anonymous += 1;
        drop(taken);
        self.is_anonymous = true;
        true
    }

    /// Counts the connection under the removed `node`. Returns `false` at [`PER_REMOVED_NODE_MAX`].
    pub(super) fn count_removed(&mut self, node: u64) -> bool {
        let mut taken = self.shared.taken();
        let of_node = taken.by_removed_node.entry(node).or_default();
        if *of_node >= PER_REMOVED_NODE_MAX {
            return false;
        }
        *of_node += 1;
        drop(taken);
        self.removed_node = Some(node);
        true
    }

    /// Records an application's or operator's certificate, for the warnings about its expiry.
    pub(super) fn note_certificate(&mut self, certificate: &Summary, address: IpAddr) {
        let caller = certificate.identity.as_ref().ok().filter(|it| it.node_id().is_none());
        if let Some(Ok(subject)) = caller.map(subject_of) {
            self.activity.name_caller(subject.to_string());
            self.certificate =
                Some(self.shared.metrics.callers.record_certificate(subject, certificate, address));
        }
    }

    /// Returns the tracker of the connection's calls, which decides whether it is idle.
    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Returns whether the peer is a removed node, which gets only the reply that says so.
    pub(crate) fn is_removed_node(&self) -> bool {
        self.removed_node.is_some()
    }

    /// Stops counting the connection as anonymous.
    pub(crate) fn identified(&mut self) {
        if std::mem::take(&mut self.is_anonymous) {
            let mut taken = self.shared.taken();
            taken.anonymous -= 1;
            if let Some(held) = taken.of(self.address) {
                held.anonymous.retain(|it| *it != self.activity);
            }
        }
    }

    /// Counts in the metrics that this accepted connection was closed for `reason`.
    pub(crate) fn refused(&self, reason: &'static str) {
        self.shared.refused(reason);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.identified();
        let mut taken = self.shared.taken();
        taken.total -= 1;
        if let Some(address) = self.address
            && let Some(held) = taken.by_address.get_mut(&address)
        {
            held.all.retain(|it| *it != self.activity);
            if held.all.is_empty() {
                taken.by_address.remove(&address);
            }
        }
        if let Some(node) = self.removed_node
            && let Some(of_node) = taken.by_removed_node.get_mut(&node)
        {
            *of_node -= 1;
            if *of_node == 0 {
                taken.by_removed_node.remove(&node);
            }
        }
        drop(taken);
        self.shared.metrics.connection_closed(self.shared.listener);
    }
}

impl Shared {
    /// Returns whether another connection fits beside the `open` ones. At the limit, evicts the
    /// longest idle of `candidates`. Evicted connections count as open until they have closed.
    fn make_room<'a>(
        &self,
        open: usize,
        limit: u32,
        candidates: impl FnOnce() -> Option<(IpAddr, &'a [Activity])>,
    ) -> bool {
        let Some(excess) = open.checked_sub(limit as usize) else { return true };
        // Under a low limit on open files, the storage engine needs the other descriptors.
        let closing_max = CLOSING_MAX.min(quarter(self.total_max) as usize);
        if self.listener != Listener::Client || excess >= closing_max {
            return false;
        }
        let Some((address, connections)) = candidates() else { return false };
        let Some(idle) = longest_idle(connections) else { return false };
        idle.evict();
        self.metrics.limit_hits.evicted(address, busiest_caller(connections), limit);
        true
    }

    /// Like [`Self::make_room`], among the connections of one address.
    fn make_room_at(&self, address: IpAddr, open: &[Activity], limit: u32) -> bool {
        let has_room = self.make_room(open.len(), limit, || Some((address, open)));
        if !has_room && self.listener == Listener::Client {
            self.metrics.limit_hits.refused(address, busiest_caller(open), limit);
        }
        has_room
    }

    fn refused(&self, reason: &'static str) {
        self.metrics.connection_refused(self.listener, reason);
    }

    fn taken(&self) -> std::sync::MutexGuard<'_, Taken> {
        // Nothing panics under this lock, and the counts would remain usable.
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the key for per-address limits: an IPv4 address, or the /64 prefix of an IPv6 address.
/// One host often controls a whole /64.
pub(crate) fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn slots(total: u32, per_address: u32) -> Slots {
        Slots::new(Listener::Client, total, per_address, Arc::new(Metrics::new("embedded")))
    }

    #[test]
    fn a_full_listener_has_room_again_when_a_connection_ends() {
        let slots = slots(2, 2);
        let first = slots.take().expect("a free slot");
        let _second = slots.take().expect("a free slot");
        assert!(slots.take().is_none());
        drop(first);
        assert!(slots.take().is_some());
    }

    #[test]
    fn one_address_leaves_room_for_others() {
        let slots = slots(10, 1);
        let mut first = slots.take().expect("a free slot");
        let mut second = slots.take().expect("a free slot");
        let _call = first.activity().begin_call();
        assert!(first.count_address([10, 0, 0, 1].into()));
        assert!(!second.count_address([10, 0, 0, 1].into()));
        assert!(second.count_address([10, 0, 0, 2].into()));
        drop(first);
        let mut third = slots.take().expect("a free slot");
        assert!(third.count_address([10, 0, 0, 1].into()));
    }

    fn connect(slots: &Slots, host: u8) -> Option<Slot> {
        slots
            .take()
            .and_then(|mut slot| slot.count_address([10, 0, 0, host].into()).then_some(slot))
    }

    fn evicted(slots: &[Slot]) -> Vec<usize> {
        let is_evicted = |slot: &Slot| slot.activity().evicted().now_or_never().is_some();
        (0..slots.len()).filter(|index| is_evicted(&slots[*index])).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_at_its_limit_loses_its_longest_idle_connection() {
        let slots = slots(10, 3);
        let mut held: Vec<_> = [2, 1, 1, 1].map(|host| connect(&slots, host).unwrap()).into();
        let _open = held[1].activity().begin_call();
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        drop(held[2].activity().begin_call());
        assert!(evicted(&held).is_empty());
        held.push(connect(&slots, 1).expect("an idle connection is evicted"));
        assert_eq!(evicted(&held), [3]);
    }

    #[test]
    fn the_total_limit_evicts_only_from_an_address_with_many_connections() {
        let slots = slots(5, 5);
        let mut held: Vec<_> = [1, 1, 2, 2, 3].map(|host| connect(&slots, host).unwrap()).into();
        assert!(connect(&slots, 4).is_none());
        held.pop();
        held.extend([2, 4].map(|host| connect(&slots, host).expect("a free slot")));
        assert_eq!(evicted(&held), [2]);
    }

    #[test]
    fn evicted_connections_that_stay_open_are_bounded() {
        let slots = slots(10_000, 4);
        let held: Vec<_> = std::iter::from_fn(|| connect(&slots, 1)).take(1_000).collect();
        assert_eq!(held.len(), 4 + CLOSING_MAX);
    }

    #[test]
    fn a_low_limit_is_exceeded_by_a_quarter_at_most() {
        let slots = slots(200, 1_024);
        let held: Vec<_> = std::iter::from_fn(|| connect(&slots, 1)).take(1_000).collect();
        assert_eq!(held.len(), 250);
    }

    /// Connects from each of `hosts` and waits, until a wait is refused.
    fn fill_with_waiters(slots: &Slots, hosts: impl Iterator<Item = u8>) -> Vec<impl Sized> {
        let wait = |host| {
            let slot = connect(slots, host).expect("a free slot");
            Some((slot.activity().begin_wait()?, slot.activity().begin_call(), slot))
        };
        hosts.map_while(wait).collect()
    }

    #[test]
    fn waiters_leave_room_at_their_address_and_at_the_node() {
        let slots = slots(20_000, 1_024);
        let holder = [connect(&slots, 1).expect("a free slot")];
        let of_one_address = fill_with_waiters(&slots, std::iter::repeat(1));
        assert_eq!(of_one_address.len(), 768);
        let of_others = fill_with_waiters(&slots, (2..=255).cycle());
        assert_eq!(of_one_address.len() + of_others.len(), 2_500);
        assert!(connect(&slots, 1).is_some());
        assert!(evicted(&holder).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_connection_counts_once_and_also_between_its_polls() {
        let slots = slots(8, 8);
        let held: Vec<_> = [1, 2, 3].map(|host| connect(&slots, host).unwrap()).into();
        let wait = |index: usize| held[index].activity().begin_wait();
        drop([wait(0).expect("the only place"), wait(0).expect("the same place")]);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert!(wait(1).is_none());
        assert_eq!(evicted(&held), [1]);
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        assert!(wait(1).is_none(), "it is closing");
        assert!(wait(2).is_some());
    }

    #[test]
    fn a_peer_is_never_evicted() {
        let slots = Slots::new(Listener::Peer, 10, 1, Arc::new(Metrics::new("embedded")));
        let _first = connect(&slots, 1).expect("a free slot");
        assert!(connect(&slots, 1).is_none());
    }

    #[test]
    fn anonymous_connections_may_use_a_quarter_of_the_total_limit() {
        let slots = slots(8, 8);
        let mut held: Vec<Slot> = (0..4).map(|_| slots.take().expect("a free slot")).collect();
        assert!(held[0].count_anonymous());
        assert!(held[1].count_anonymous());
        assert!(!held[2].count_anonymous());
        held[0].identified();
        held[0].identified();
        assert!(held[2].count_anonymous());
        assert!(!held[3].count_anonymous());
        drop(held.remove(1));
        assert!(held[2].count_anonymous());
        assert!(slots.take().is_some(), "the total limit is not reached");
    }

    #[test]
    fn anonymous_connections_may_use_a_quarter_of_the_per_address_limit() {
        let slots = slots(100, 8);
        let mut held: Vec<Slot> = (0..4).map(|_| slots.take().expect("a free slot")).collect();
        let _calls: Vec<_> = held.iter().map(|slot| slot.activity().begin_call()).collect();
        for slot in &mut held[..3] {
            assert!(slot.count_address([10, 0, 0, 1].into()));
        }
        assert!(held[3].count_address([10, 0, 0, 2].into()));
        assert!(held[0].count_anonymous());
        assert!(held[1].count_anonymous());
        assert!(!held[2].count_anonymous());
        assert!(held[3].count_anonymous());
        drop(held.remove(0));
        assert!(held[1].count_anonymous(), "a closed connection frees its anonymous slot");
    }

    #[test]
    fn a_removed_node_may_have_two_connections_at_a_time() {
        let slots = slots(8, 8);
        let mut held: Vec<Slot> = (0..4).map(|_| slots.take().expect("a free slot")).collect();
        assert!(held[0].count_removed(3) && held[1].count_removed(3));
        assert!(!held[2].count_removed(3) && !held[2].is_removed_node());
        assert!(held[3].count_removed(4), "each node has its own limit");
        drop(held.remove(0));
        assert!(held[1].count_removed(3) && held[1].is_removed_node());
    }

    #[test]
    fn addresses_in_one_ipv6_64_prefix_share_a_limit() {
        let slots = slots(10, 1);
        let mut first = slots.take().expect("a free slot");
        let mut second = slots.take().expect("a free slot");
        let _call = first.activity().begin_call();
        assert!(first.count_address("fd00::1".parse().expect("an address")));
        assert!(!second.count_address("fd00::2".parse().expect("an address")));
        assert!(second.count_address("fd00:0:0:1::2".parse().expect("an address")));
    }
}
