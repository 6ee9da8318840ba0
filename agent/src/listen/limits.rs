//! The connection limits of a listener. At a limit, the longest idle connection makes room.
//! Connections that wait for a seat may use three quarters of a limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rest::idle::{Activity, CLOSING_MAX, OpenCall, busiest_caller, longest_idle};
use rest::quota::Quota;
use tokio::time::Instant;

use crate::caller::Owner;

const CONNECTIONS_MAX: usize = 8_192;
const CONNECTIONS_PER_OWNER_MAX: usize = 2_048;
const CONNECTIONS_PER_ADDRESS_MAX: usize = 128;
const WARN_EVERY: Duration = Duration::from_mins(1);

/// How often any listener has reached a limit.
#[derive(Default)]
pub(crate) struct Counters {
    evicted: AtomicU64,
    refused: AtomicU64,
}

impl Counters {
    /// In Prometheus's text format.
    pub(crate) fn text(&self) -> String {
        const NAME: &str = "trine_agent_connections_at_limit_total";
        let [evicted, refused] =
            [&self.evicted, &self.refused].map(|it| it.load(Ordering::Relaxed));
        format!(
            "# HELP {NAME} Connections that were evicted or refused because a caller has too many.\n\
             # TYPE {NAME} counter\n\
             {NAME}{{outcome=\"evicted\"}} {evicted}\n\
             {NAME}{{outcome=\"refused\"}} {refused}\n"
        )
    }
}

pub(super) enum Admission {
    Admitted(Activity),
    /// No connection is idle. This one stays only to be told so.
    Overloaded(Activity, OpenCall),
    Refused,
}

pub(super) struct Limits {
    /// Invariant: no list is empty.
    open: BTreeMap<Owner, Vec<Activity>>,
    waiting: Arc<Quota>,
    waiting_by_owner: Arc<Quota>,
    counters: Arc<Counters>,
    warned: Option<Instant>,
}

impl Limits {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        Self {
            open: BTreeMap::new(),
            waiting: Quota::new(CONNECTIONS_MAX * 3 / 4),
            waiting_by_owner: Quota::new(CONNECTIONS_PER_OWNER_MAX * 3 / 4),
            counters,
            warned: None,
        }
    }

    /// Counts a new connection until [`Self::closed`], unless it is refused.
    pub(super) fn admit(&mut self, owner: &Owner) -> Admission {
        let limit = match owner {
            Owner::Address(_) => CONNECTIONS_PER_ADDRESS_MAX,
            _ => CONNECTIONS_PER_OWNER_MAX,
        };
        let own_excess = self.open.get(owner).map_or(0, Vec::len).checked_sub(limit);
        let total_excess =
            self.open.values().map(Vec::len).sum::<usize>().checked_sub(CONNECTIONS_MAX);
        let may_stay = own_excess.max(total_excess) < Some(CLOSING_MAX);
        let has_room = match own_excess.or(total_excess) {
            None => true,
            Some(_) => self.make_room(own_excess.map(|_| owner), may_stay),
        };
        if !may_stay {
            return Admission::Refused;
        }
        let activity = Activity::default();
        activity.limit_waits(&self.waiting, String::new());
        activity.limit_waits(&self.waiting_by_owner, format!("{owner:?}"));
        self.open.entry(owner.clone()).or_default().push(activity.clone());
        if has_room {
            return Admission::Admitted(activity);
        }
        // Evicting it would free no place, so it counts as busy.
        let call = activity.begin_call();
        Admission::Overloaded(activity, call)
    }

    /// Evicts a connection of `owner`, or of whoever has the most. Logs who has the most.
    fn make_room(&mut self, owner: Option<&Owner>, may_evict: bool) -> bool {
        let lists = self.open.iter().filter(|(it, _)| owner.is_none_or(|owner| owner == *it));
        let Some((owner, list)) = lists.max_by_key(|(_, list)| list.len()) else { return false };
        let idle = if may_evict { longest_idle(list) } else { None };
        let (counter, what) = match idle {
            Some(idle) => {
                idle.evict();
                (&self.counters.evicted, "closing the longest idle connections")
            }
            None => (&self.counters.refused, "none is idle, so new connections are refused"),
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            tracing::warn!(
                ?owner,
                caller = busiest_caller(list),
                "connection limit reached; {what}"
            );
            self.warned = Some(Instant::now());
        }
        idle.is_some()
    }

    pub(super) fn closed(&mut self, owner: &Owner, activity: &Activity) {
        let Some(list) = self.open.get_mut(owner) else { return };
        list.retain(|it| it != activity);
        if list.is_empty() {
            self.open.remove(owner);
        }
    }
}
