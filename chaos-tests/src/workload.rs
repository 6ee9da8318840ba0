//! Applications that take, hold, renew and give back seats without pause.
//!
//! They want more seats than there are, so that the pool is saturated, and
//! hold some of them for long, so that a crash finds seats to lose (invariants.md,
//! How to check). What they do and how often are their [`Habits`].

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trine_client::clock::{Clock, Moment};
use trine_client::{
    AcquireError, AtNode, CallError, Client, Endpoint, LeaseId, Operator, Seat, Standing, Ticket,
};

use crate::history::{History, Op};
use crate::record;

/// The product they want.
pub const PRODUCT: &str = "crash";
/// The longest that a seat stays taken after its holder vanished.
pub const TTL_MAX: Duration = Duration::from_secs(6);

/// One thing that an application does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Deed {
    /// Take a seat if there is one, use it, give it back.
    Take,
    /// Join the queue and hold what they get.
    Queue,
    /// Join the queue and go away.
    GiveUp,
    /// Ask again with the same request while they hold its seat.
    AskTwice,
    /// Ask again with the same request when its seat is given back.
    AskLate,
    /// Withdraw a request that arrives only then.
    Overtake,
    /// Take a seat and never be heard of again.
    Vanish,
    /// Take a seat, and renew and give it back under another's token first.
    Meddle,
    /// Take a seat that another client then tries to renew, withdraw and give back.
    Trespass,
    /// Ask under the id of a request whose seat they hold, for something else.
    AskOtherwise,
    /// Take a seat, and let copies of all that was sent arrive when nobody remembers it any more.
    AskMuchLater,
    /// List all seats, as an operator does.
    Look,
}

impl Deed {
    /// All of them.
    pub const ALL: [Self; 12] = [
        Self::Take,
        Self::Queue,
        Self::GiveUp,
        Self::AskTwice,
        Self::AskLate,
        Self::Overtake,
        Self::Vanish,
        Self::Meddle,
        Self::Trespass,
        Self::AskOtherwise,
        Self::AskMuchLater,
        Self::Look,
    ];
}

/// What applications do, and how.
#[derive(Debug, Clone)]
pub struct Habits {
    /// What they do, and how often, relative to the rest.
    pub deeds: Vec<(Deed, u32)>,
    /// By whom, for [`Deed::Look`].
    pub operator: Option<Arc<Onlooker>>,
    /// TTLs they ask for.
    pub ttl: Range<Duration>,
    /// A long hold, at most. It should span several faults.
    pub long_hold: Duration,
    /// How many holds are long, 0 to 1.
    pub long_holds: f64,
    /// A short hold, at most.
    pub short_hold: Duration,
    /// How long they queue, at most.
    pub wait_max: Duration,
    /// From one thing to the next, at most.
    pub pause_max: Duration,
    /// How much all of them together do, if there is a limit.
    pub tempo: Option<Arc<Tempo>>,
    /// Where it is noted that a seat is in use.
    pub in_use: Option<Arc<InUse>>,
}

impl Default for Habits {
    fn default() -> Self {
        Self {
            deeds: vec![
                (Deed::Take, 4),
                (Deed::Queue, 3),
                (Deed::GiveUp, 1),
                (Deed::AskTwice, 1),
                (Deed::Vanish, 1),
            ],
            operator: None,
            ttl: Duration::from_secs(2)..TTL_MAX,
            long_hold: Duration::from_secs(12),
            long_holds: 0.4,
            short_hold: Duration::from_millis(400),
            wait_max: Duration::from_secs(5),
            pause_max: Duration::from_millis(150),
            tempo: None,
            in_use: None,
        }
    }
}

/// Keeps many applications from doing more, on average, than was meant. What an
/// outage kept them from is done behind it, all the faster.
#[derive(Debug)]
pub struct Tempo {
    per_second: u64,
    elapsed: fn() -> Duration,
    begun: AtomicU64,
}

impl Tempo {
    /// So many things a second, by a clock that begins at zero.
    pub fn new(per_second: u64, elapsed: fn() -> Duration) -> Self {
        Self { per_second, elapsed, begun: AtomicU64::new(0) }
    }

    /// Whether there was time for one more thing, which then counts as begun.
    fn begin(&self) -> bool {
        let due = self.per_second * (self.elapsed)().as_millis() as u64 / 1_000;
        let one_more = |begun| (begun < due).then_some(begun + 1);
        self.begun.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok()
    }
}

/// An operator who lists seats and writes down what is told.
pub struct Onlooker {
    operator: Operator,
    history: Arc<History>,
}

impl std::fmt::Debug for Onlooker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Onlooker(..)")
    }
}

impl Onlooker {
    /// Asks through `operator`, writes into `history`.
    pub fn new(operator: Operator, history: Arc<History>) -> Self {
        Self { operator, history }
    }

    /// The same operator at one node.
    pub fn at(&self, node: Endpoint) -> AtNode {
        self.operator.at(node)
    }

    /// One listing: the tokens in it.
    ///
    /// # Errors
    /// Nobody told.
    pub async fn look(&self) -> Result<Vec<u64>, CallError> {
        let attempt = self.history.invoke("operator", Op::Seats);
        match self.operator.seats(None).await {
            Ok(reply) => {
                self.history.answer(attempt, record::listed(&reply));
                Ok(reply.seats.iter().map(|seat| seat.seat).collect())
            }
            Err(error) => {
                self.history.answer(attempt, record::not_listed(error.failure()));
                Err(error)
            }
        }
    }
}

/// Takes seats until one is refused, at most so many; what came out, and the refusal.
pub async fn fill(client: &Client, most: usize) -> (Vec<Seat>, Option<AcquireError>) {
    let mut seats = Vec::new();
    while seats.len() < most {
        match client.acquire(PRODUCT).ttl(Duration::from_secs(60)).send().await {
            Ok(seat) => seats.push(seat),
            Err(error) => return (seats, Some(error)),
        }
    }
    (seats, None)
}

/// How long after its machine has slept an application may not have heard that the
/// time of its seat is over: a second, and some steps of the world.
const DROWSY: Duration = Duration::from_millis(1_050);

/// The seats that applications on one machine use at a moment: from when each has
/// its own until it stops.
pub struct InUse {
    /// The applications' own.
    clock: Arc<dyn Clock>,
    inner: Mutex<Used>,
}

#[derive(Default)]
struct Used {
    /// A seat's token changes when it takes a new lease.
    seats: Vec<(Weak<Seat>, watch::Receiver<Standing>)>,
    /// The machine is suspended.
    sleeps: bool,
    woke: Option<Moment>,
}

impl std::fmt::Debug for InUse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InUse(..)")
    }
}

impl InUse {
    /// Nothing is in use.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, inner: Mutex::default() }
    }

    fn inner(&self) -> MutexGuard<'_, Used> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The tokens of the seats that are in use.
    pub fn now(&self) -> Vec<u64> {
        let used = self.inner();
        if used.sleeps {
            return Vec::new();
        }
        let now = self.clock.now();
        let drowsy = used.woke.is_some_and(|woke| now < woke + DROWSY);
        let is_over = |standing: &Standing| match standing {
            Standing::Held { until } | Standing::AtRisk { until, .. } => now >= *until,
            Standing::Overdue { .. } | Standing::Lost(_) => true,
        };
        let seats = used.seats.iter().filter(|(_, told)| !(drowsy && is_over(&told.borrow())));
        seats.filter_map(|(seat, _)| Some(seat.upgrade()?.token())).collect()
    }

    /// The machine is suspended, and nobody uses anything, or it goes on.
    pub fn suspend(&self, sleeps: bool) {
        let mut used = self.inner();
        if std::mem::replace(&mut used.sleeps, sleeps) && !sleeps {
            used.woke = Some(self.clock.now());
        }
    }

    /// Everybody has died.
    pub fn clear(&self) {
        self.inner().seats.clear();
    }

    /// The seat is in use until its `Arc` is dropped or unwrapped.
    fn begin(&self, seat: &Arc<Seat>) {
        let seats = &mut self.inner().seats;
        seats.retain(|(seat, _)| seat.strong_count() > 0);
        seats.push((Arc::downgrade(seat), seat.watch()));
    }
}

/// Running applications.
pub struct Workload {
    applications: JoinSet<()>,
    stop: CancellationToken,
}

impl Workload {
    /// Starts `per_client` applications on each client.
    pub fn start(clients: &[Client], per_client: usize, random: &mut StdRng) -> Self {
        Self::with_habits(clients, per_client, &Habits::default(), random)
    }

    /// The same, with other habits.
    pub fn with_habits(
        clients: &[Client],
        per_client: usize,
        habits: &Habits,
        random: &mut StdRng,
    ) -> Self {
        let stop = CancellationToken::new();
        let mut applications = JoinSet::new();
        let neighbors = clients.iter().cycle().skip(1);
        for (client, neighbor) in clients.iter().zip(neighbors) {
            for _ in 0..per_client {
                let application = Application {
                    client: client.clone(),
                    neighbor: neighbor.clone(),
                    habits: habits.clone(),
                    random: StdRng::seed_from_u64(random.random()),
                    stop: stop.clone(),
                    copies: VecDeque::new(),
                };
                applications.spawn(application.run());
            }
        }
        Self { applications, stop }
    }

    /// Lets every application finish what it does and give its seat back.
    ///
    /// # Panics
    /// When an application panicked.
    pub async fn finish(mut self) {
        self.stop.cancel();
        while let Some(ended) = self.applications.join_next().await {
            ended.expect("an application panicked");
        }
    }
}

/// How long after its end a request is surely forgotten, and a copy of it too
/// late, in milliseconds of cluster time.
const FORGOTTEN_AFTER_MS: u64 = 61_000;
/// Between two looks at whether that has come.
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// How long a request of which a copy comes is good for, in milliseconds.
const GOOD_FOR_MS: u64 = 20_000;

/// Copies of a request, and of what followed it, that are still on their way.
struct Copy {
    look_at: Instant,
    /// In cluster time.
    arrives_ms: u64,
    lease: LeaseId,
    /// Of its seat, if there was one.
    token: Option<u64>,
    ttl: Duration,
    not_after_ms: u64,
}

struct Application {
    client: Client,
    /// Another client.
    neighbor: Client,
    habits: Habits,
    random: StdRng,
    stop: CancellationToken,
    copies: VecDeque<Copy>,
}

impl Application {
    async fn run(mut self) {
        while !self.stop.is_cancelled() {
            let pause = self.up_to(self.habits.pause_max);
            tokio::time::sleep(pause).await;
            if self.habits.tempo.as_ref().is_some_and(|tempo| !tempo.begin()) {
                continue;
            }
            self.let_copies_arrive().await;
            match self.next() {
                Deed::Take => self.take_and_hold().await,
                Deed::Queue => self.wait_in_line().await,
                Deed::GiveUp => self.give_up_waiting().await,
                Deed::AskTwice => self.ask_twice(false).await,
                Deed::AskLate => self.ask_twice(true).await,
                Deed::Overtake => self.overtake().await,
                Deed::Vanish => self.vanish().await,
                Deed::Meddle => self.meddle().await,
                Deed::Trespass => self.trespass().await,
                Deed::AskOtherwise => self.ask_otherwise().await,
                Deed::AskMuchLater => self.ask_much_later().await,
                Deed::Look => self.look().await,
            }
        }
    }

    fn next(&mut self) -> Deed {
        let drawn = self.habits.deeds.choose_weighted(&mut self.random, |(_, often)| *often);
        drawn.map_or(Deed::Take, |(deed, _)| *deed)
    }

    /// Takes a seat if there is one, uses it, gives it back.
    async fn take_and_hold(&mut self) {
        let ttl = self.ttl();
        if let Ok(seat) = self.client.acquire(PRODUCT).ttl(ttl).send().await {
            self.hold(seat).await;
        }
    }

    /// Joins the queue and holds what it gets.
    async fn wait_in_line(&mut self) {
        let (ttl, wait) = (self.ttl(), self.up_to(self.habits.wait_max));
        if let Ok(seat) = self.client.acquire(PRODUCT).ttl(ttl).wait(wait).send().await {
            self.hold(seat).await;
        }
    }

    /// Joins the queue and goes away, at a moment when it may just have been served.
    async fn give_up_waiting(&mut self) {
        let (ttl, patience) = (self.ttl(), self.up_to(self.habits.short_hold));
        let asked = self.client.acquire(PRODUCT).ttl(ttl).wait(self.habits.wait_max).send();
        if let Ok(Ok(seat)) = tokio::time::timeout(patience, asked).await {
            self.hold(seat).await;
        }
    }

    /// Asks again with the same request, as one that lost its memory of the answer would.
    async fn ask_twice(&mut self, late: bool) {
        let Ok(clock) = self.client.whoami().await else { return };
        let (ttl, lease) = (self.ttl(), self.client.mint());
        let not_after_ms = clock.cluster_time_ms + 30_000;
        let client = self.client.clone();
        let ask = || client.acquire(PRODUCT).ttl(ttl).id(lease).not_after_ms(not_after_ms).send();
        let Ok(first) = ask().await else { return };
        // S3: whatever was sent again, it is the request that the caller named.
        assert_eq!(first.lease(), lease, "a seat under another id than was asked with");
        if late {
            self.hold(first).await;
            let _ = ask().await;
            return;
        }
        if let Ok(second) = ask().await {
            // Both are the same seat; one of them keeps it.
            let _ = second.detach();
        }
        self.hold(first).await;
    }

    /// Withdraws a request that was held up and arrives only then: it takes no seat (S3).
    async fn overtake(&mut self) {
        let Ok(clock) = self.client.whoami().await else { return };
        let (ttl, lease) = (self.ttl(), self.client.mint());
        let not_after_ms = clock.cluster_time_ms + GOOD_FOR_MS;
        let _ = self.client.cancel(lease).await;
        let asked = self.client.acquire(PRODUCT).ttl(ttl).id(lease).not_after_ms(not_after_ms);
        // The withdrawal may still be on its way, and would end a seat that is in use.
        if let Ok(seat) = asked.send().await {
            let _ = seat.release().await;
        }
    }

    /// Takes a seat and is never heard of again: it ends by its TTL.
    async fn vanish(&mut self) {
        let ttl = self.ttl();
        if let Ok(seat) = self.client.acquire(PRODUCT).ttl(ttl).send().await {
            let _ = seat.detach();
        }
    }

    /// Somebody with a stale token of this lease tries it (S6): nothing may come of it.
    async fn meddle(&mut self) {
        let ttl = self.ttl();
        let Ok(seat) = self.client.acquire(PRODUCT).ttl(ttl).send().await else { return };
        for token in [seat.token() + 1, seat.token().saturating_sub(1)] {
            let stale = Ticket { lease: seat.lease(), token };
            if self.random.random_bool(0.5) {
                let _ = self.client.renew(stale).await;
            }
            let _ = self.client.release(stale).await;
        }
        self.hold(seat).await;
    }

    /// Somebody else has its lease id and its token, and is not obeyed (S6).
    async fn trespass(&mut self) {
        let ttl = self.ttl();
        let Ok(seat) = self.client.acquire(PRODUCT).ttl(ttl).send().await else { return };
        let theirs = Ticket { lease: seat.lease(), token: seat.token() };
        let _ = self.neighbor.renew(theirs).await;
        let _ = self.neighbor.cancel(theirs.lease).await;
        let _ = self.neighbor.release(theirs).await;
        self.hold(seat).await;
    }

    /// An id stands for what it was used for first (S3).
    async fn ask_otherwise(&mut self) {
        let Ok(clock) = self.client.whoami().await else { return };
        let (ttl, lease) = (self.ttl(), self.client.mint());
        let not_after_ms = clock.cluster_time_ms + GOOD_FOR_MS;
        let client = self.client.clone();
        let ask = |ttl| client.acquire(PRODUCT).ttl(ttl).id(lease).not_after_ms(not_after_ms);
        let Ok(seat) = ask(ttl).send().await else { return };
        if let Ok(other) = ask(ttl / 2).send().await {
            let _ = other.detach();
        }
        self.hold(seat).await;
    }

    /// Takes a seat; copies of what was sent arrive when its id is forgotten (S3).
    async fn ask_much_later(&mut self) {
        let Ok(clock) = self.client.whoami().await else { return };
        let (ttl, lease) = (self.ttl(), self.client.mint());
        let not_after_ms = clock.cluster_time_ms + GOOD_FOR_MS;
        let asked = self.client.acquire(PRODUCT).ttl(ttl).id(lease).not_after_ms(not_after_ms);
        let mut token = None;
        if let Ok(seat) = asked.send().await {
            token = Some(seat.token());
            self.hold(seat).await;
        }
        let Ok(clock) = self.client.whoami().await else { return };
        let arrives_ms = clock.cluster_time_ms + ttl.as_millis() as u64 + FORGOTTEN_AFTER_MS;
        let look_at = Instant::now() + Duration::from_millis(FORGOTTEN_AFTER_MS);
        self.copies.push_back(Copy { look_at, arrives_ms, lease, token, ttl, not_after_ms });
    }

    async fn let_copies_arrive(&mut self) {
        let Some(copy) = self.copies.front_mut().filter(|copy| copy.look_at <= Instant::now())
        else {
            return;
        };
        copy.look_at = Instant::now() + LOOK_AGAIN;
        let arrives_ms = copy.arrives_ms;
        // Outages stop cluster time.
        if self.client.whoami().await.is_ok_and(|clock| clock.cluster_time_ms >= arrives_ms)
            && let Some(Copy { lease, token, ttl, not_after_ms, .. }) = self.copies.pop_front()
        {
            let asked = self.client.acquire(PRODUCT).ttl(ttl).id(lease);
            let _ = asked.not_after_ms(not_after_ms).send().await;
            if let Some(token) = token {
                let ticket = Ticket { lease, token };
                let _ = self.client.renew(ticket).await;
                let _ = self.client.release(ticket).await;
            }
        }
    }

    /// Lists all seats (S24).
    async fn look(&mut self) {
        if let Some(operator) = self.habits.operator.clone() {
            // Whatever is told is in the history.
            let _ = operator.look().await;
        }
    }

    async fn hold(&mut self, seat: Seat) {
        let long = self.random.random_bool(self.habits.long_holds);
        let time = self.up_to(if long { self.habits.long_hold } else { self.habits.short_hold });
        let seat = Arc::new(seat);
        self.habits.in_use.iter().for_each(|in_use| in_use.begin(&seat));
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            _ = seat.must_stop() => {}
            () = self.stop.cancelled() => {}
        }
        let seat = Arc::into_inner(seat).expect("the inspector runs between two steps");
        if self.random.random_bool(0.7) {
            // Failing that the library goes on in the background.
            let _ = seat.release().await;
        }
    }

    fn ttl(&mut self) -> Duration {
        self.random.random_range(self.habits.ttl.clone())
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        self.random.random_range(Duration::ZERO..longest)
    }
}
