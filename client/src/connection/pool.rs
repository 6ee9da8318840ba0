//! One client's connections, and when they are dialed.
//!
//! A server that accepts a connection and stalls in the handshake is either frozen or has
//! a queue. The first stall ends the dial, so that another server is tried. The next dial
//! is *patient*: it outlives its caller, because every abandoned attempt adds to a storm.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{Connection, Lane, dial, unreachable};
use crate::connect::Connector;
use crate::endpoints::Endpoint;
use crate::error::Failure;
use crate::identity::Bearer;

/// A patient dial lasts this many connect timeouts: by default, as long as a node queues it.
const PATIENT_TIMEOUTS: u32 = 4;

/// After a patient dial has succeeded, the time for a caller's retries to come back to it.
const COLLECT_WITHIN: Duration = Duration::from_millis(600);

/// How long a failure to dial is told to whoever asks next, so that a thousand seats do not
/// dial a thousand times. Less than the shortest pause after such a failure, so a retry
/// dials anew.
const FAILURE_LASTS: Duration = Duration::from_millis(10);

/// Without a quorum, the time between two replaced connections doubles between these limits.
const REDIAL_GAP_MIN: Duration = Duration::from_millis(250);
const REDIAL_GAP_MAX: Duration = Duration::from_secs(4);

/// Slots of endpoints no longer in use are dropped beyond this many: leader
/// hints may name any number of addresses over time.
const SLOTS_MAX: usize = 64;

/// All connections of one client.
pub(crate) struct Connections {
    connector: Arc<dyn Connector>,
    bearer: Arc<Bearer>,
    connect_within: Duration,
    slots: Mutex<BTreeMap<(Endpoint, Lane), Slot>>,
    generations: AtomicU64,
    stalls: Arc<Mutex<Stalls>>,
    /// When a connection was last replaced for lack of a quorum, and the gap until the next.
    redialed: Mutex<Option<(Instant, Duration)>>,
}

/// One dials, the others wait for it and have what came of it.
type Slot = Arc<tokio::sync::Mutex<Dialed>>;

/// What came of the last dialing.
#[derive(Default)]
enum Dialed {
    #[default]
    Nothing,
    Open(Connection),
    Failed(Failure, Instant),
    /// A patient dial, and when it is given up if no caller has taken its result.
    Pending(Dial, Instant),
}

type Dial = AbortOnDropHandle<Result<Connection, Failure>>;

#[derive(Default)]
struct Stalls {
    /// Where a handshake last stalled, unless a dial has succeeded since.
    last: Option<Endpoint>,
    /// Where an open connection last went silent.
    silent: Option<Endpoint>,
    /// No dial starts before this, while a patient dial to a second server is pending.
    busy_until: Option<Instant>,
}

impl Connections {
    pub(crate) fn new(
        connector: Arc<dyn Connector>,
        bearer: Arc<Bearer>,
        connect_within: Duration,
    ) -> Self {
        let (slots, generations, stalls, redialed) = Default::default();
        Self { connector, bearer, connect_within, slots, generations, stalls, redialed }
    }

    /// An open connection to `endpoint`, dialed if need be. A failure means that
    /// nothing was sent.
    ///
    /// It lives in the runtime that `home` names, whoever dials it: callers in other
    /// runtimes share it, and theirs may end.
    pub(crate) async fn open(
        &self,
        endpoint: &Endpoint,
        lane: Lane,
        within: Duration,
        home: impl FnOnce() -> Handle,
    ) -> Result<Connection, Failure> {
        let slot = self.slot(endpoint, lane);
        let mut dialed_at = None;
        let dialing = async {
            let mut current = slot.lock().await;
            match &*current {
                Dialed::Open(open) if self.is_usable(open) => return Ok(open.clone()),
                Dialed::Failed(why, at) if at.elapsed() < FAILURE_LASTS => return Err(why.clone()),
                Dialed::Pending(_, until) if Instant::now() < *until => {}
                _ => *current = Dialed::Nothing,
            }
            let home = home();
            if matches!(*current, Dialed::Nothing)
                && let Some(until) = self.plan_patient_dial(endpoint)?
            {
                *current = Dialed::Pending(self.dial(endpoint, lane, &home, true), until);
            }
            let dialed = if let Dialed::Pending(dial, _) = &mut *current {
                let dialed = dial.await;
                lock(&self.stalls).busy_until = None;
                dialed
            } else {
                dialed_at = Some(Instant::now());
                self.dial(endpoint, lane, &home, false).await
            };
            let ended = |_| Err(unreachable(endpoint, "the client's runtime has shut down"));
            let dialed = dialed.unwrap_or_else(ended);
            *current = match &dialed {
                Ok(connection) => Dialed::Open(connection.clone()),
                Err(why) => Dialed::Failed(why.clone(), Instant::now()),
            };
            dialed
        };
        let opened = timeout(self.connect_within.min(within), dialing).await;
        opened.unwrap_or_else(|_| {
            // A caller that waited for another's dial had too little time to judge.
            let had_time = dialed_at.is_some_and(|at| at.elapsed() >= self.connect_within / 2);
            if had_time && self.connector.is_in_handshake() {
                lock(&self.stalls).last = Some(endpoint.clone());
            }
            Err(too_slow(endpoint))
        })
    }

    /// The deadline of the next dial, if it is to be patient. Fails if none may start now.
    fn plan_patient_dial(&self, endpoint: &Endpoint) -> Result<Option<Instant>, Failure> {
        let (mut stalls, now) = (lock(&self.stalls), Instant::now());
        if stalls.busy_until.is_some_and(|until| now < until) {
            return Err(too_slow(endpoint));
        }
        let Some(last) = &stalls.last else { return Ok(None) };
        // One more timeout, for a caller to come back for the result.
        let until = now + self.connect_within.saturating_mul(PATIENT_TIMEOUTS + 1);
        // A dial to a server that may be frozen must not hold up others.
        let is_suspect = last == endpoint || stalls.silent.as_ref() == Some(endpoint);
        stalls.busy_until = (!is_suspect).then_some(until);
        Ok(Some(until))
    }

    /// Notes that an open connection to `endpoint` answered nothing.
    pub(crate) fn went_silent(&self, endpoint: &Endpoint) {
        lock(&self.stalls).silent = Some(endpoint.clone());
    }

    fn is_usable(&self, open: &Connection) -> bool {
        !open.sender.is_closed() && !self.bearer.has_replaced(open.authorization.as_ref())
    }

    /// Lets go of a connection that let a call down, unless somebody dialed anew
    /// already. Calls still on it may finish.
    pub(crate) fn discard(&self, endpoint: &Endpoint, lane: Lane, let_down: &Connection) {
        let slot = self.slot(endpoint, lane);
        // Locked means that somebody is dialing: then it is gone already.
        if let Ok(mut current) = slot.try_lock()
            && matches!(&*current, Dialed::Open(one) if one.generation == let_down.generation)
        {
            *current = Dialed::Nothing;
            // If the token was rotated, the retry must not use another connection with the old one.
            self.bearer.refreshed();
        }
    }

    /// Discards a connection whose server has no quorum, less often as the outage goes on.
    ///
    /// Through a balancer, a new connection may reach a node that has one. But a handshake for
    /// every retry can overload the nodes, and so keep the quorum from returning.
    pub(crate) fn discard_with_backoff(&self, endpoint: &Endpoint, lane: Lane, old: &Connection) {
        let mut redialed = lock(&self.redialed);
        let gap = match *redialed {
            Some((at, gap)) if at.elapsed() < gap => return,
            Some((at, gap)) if at.elapsed() < 2 * REDIAL_GAP_MAX => REDIAL_GAP_MAX.min(2 * gap),
            _ => REDIAL_GAP_MIN,
        };
        *redialed = Some((Instant::now(), gap));
        drop(redialed);
        self.discard(endpoint, lane, old);
    }

    fn slot(&self, endpoint: &Endpoint, lane: Lane) -> Slot {
        let mut slots = lock(&self.slots);
        if slots.len() >= SLOTS_MAX {
            slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        }
        Arc::clone(slots.entry((endpoint.clone(), lane)).or_default())
    }

    fn dial(&self, endpoint: &Endpoint, lane: Lane, home: &Handle, is_patient: bool) -> Dial {
        let (connector, bearer) = (Arc::clone(&self.connector), Arc::clone(&self.bearer));
        let (endpoint, within, lives_in) = (endpoint.clone(), self.connect_within, home.clone());
        let generation = self.generations.fetch_add(1, Ordering::Relaxed);
        let stalls = Arc::clone(&self.stalls);
        AbortOnDropHandle::new(home.spawn(async move {
            let deadline = async {
                sleep(within).await;
                if connector.is_in_handshake() {
                    sleep(within * (PATIENT_TIMEOUTS - 1)).await;
                }
            };
            let dialed = tokio::select! {
                biased;
                dialed = dial(Arc::clone(&connector), endpoint.clone(), lane) => dialed,
                () = deadline, if is_patient => Err(too_slow(&endpoint)),
            };
            if is_patient {
                let mut stalls = lock(&stalls);
                let collected = dialed.is_ok().then(|| Instant::now() + COLLECT_WITHIN);
                stalls.busy_until = stalls.busy_until.min(collected);
                if dialed.is_ok() || connector.is_in_handshake() {
                    stalls.last = dialed.is_err().then_some(endpoint);
                }
            }
            let (sender, turned_away) = dialed?;
            Ok(Connection {
                sender,
                authorization: bearer.refreshed().filter(|_| connector.carries_credentials()),
                person: None,
                answers: Arc::default(),
                turned_away,
                session: Arc::default(),
                nudging: Arc::default(),
                generation,
                opened: Instant::now(),
                home: lives_in,
            })
        }))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn too_slow(endpoint: &Endpoint) -> Failure {
    unreachable(endpoint, "no answer in time")
}
