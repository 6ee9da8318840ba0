//! Limits TLS handshakes, so that a reconnect storm leaves CPU for renewals.
//!
//! There are three limits. The rate is configured. The number in progress lowers the rate when
//! callers are slow. The number that run at once is half of the runtime's threads: a runtime
//! full of handshakes reads its sockets so rarely that renewals time out.
//!
//! In a long queue the newest caller goes first. Otherwise every handshake would start just
//! as its client gives up, and none would finish. Callers that have waited for [`LONG_WAIT`]
//! are the exception, because the oldest of them is the closest to losing its seat.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::{pending, poll};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// As many handshakes may be in progress as the rate allows in this time.
const WINDOW: Duration = Duration::from_millis(25);
/// A handshake counts as in progress for this long at most, so slow callers cannot lower the
/// rate below a quarter while others are quick.
const COUNTED_MAX: Duration = WINDOW.saturating_mul(4);
/// If this many handshakes are unfinished and none was recently [`QUICK`], the clients or the
/// balancer are the bottleneck. More would only make all of them time out, so only one starts in
/// each [`COUNTED_MAX`].
const UNFINISHED_MAX: usize = 32;
/// A handshake that finishes within this time counts as quick.
const QUICK: Duration = Duration::from_millis(200);
/// An address's connections beyond this many in a second go to a second queue. That queue gets a
/// quarter of the permits while other callers wait, so one address cannot lock out the others.
const FEW_PER_SECOND: u32 = 8;

/// A queue within these limits is served in order, because its callers may have waited at a
/// balancer before. Two balancers pass on this many at once.
const SHORT_LENGTH: usize = 128;
const SHORT_WAIT: Duration = Duration::from_secs(3);
/// A caller that has waited this long is about to give up.
const LONG_WAIT: Duration = Duration::from_secs(6);
/// While callers have waited for [`LONG_WAIT`], the newest caller gets one permit in this many.
const NEWEST_EVERY: u64 = 5;

type Waiter = oneshot::Sender<HandshakePermit>;

/// The handshake rate limiter. Clones share it. The connection limit bounds its queues.
#[derive(Debug, Clone)]
pub(super) struct Handshakes(mpsc::UnboundedSender<(Waiter, IpAddr)>);

/// The permission to start one handshake.
pub(super) struct HandshakePermit {
    /// Counts the handshake as in progress.
    slot: OwnedSemaphorePermit,
    /// The permit for the first poll. Taking it before choosing a caller keeps the others queued.
    thread: OwnedSemaphorePermit,
    /// When a handshake last finished quickly. The number of senders counts the unfinished ones.
    last_quick: watch::Sender<Option<Instant>>,
}

impl Handshakes {
    pub(super) fn per_second(rate: NonZeroU32) -> Self {
        let (sender, arrivals) = mpsc::unbounded_channel();
        tokio::spawn(admit(arrivals, Duration::from_secs(1) / rate.get()));
        Self(sender)
    }

    /// Waits for a permit. A canceled wait uses none of the rate. Returns `None` only
    /// while the runtime shuts down.
    pub(super) async fn acquire(&self, address: IpAddr) -> Option<HandshakePermit> {
        let (admit, admitted) = oneshot::channel();
        self.0.send((admit, address)).ok()?;
        admitted.await.ok()
    }
}

impl HandshakePermit {
    pub(super) async fn run<F: Future + Unpin>(self, handshake: F) -> F::Output {
        let (mut handshake, began) =
            (pin!(poll_with_thread_permit(handshake, self.thread)), Instant::now());
        let counted = timeout(COUNTED_MAX, &mut handshake).await;
        drop(self.slot);
        let done = match counted {
            Ok(done) => done,
            Err(_) => handshake.await,
        };
        self.last_quick
            .send_modify(|at| *at = (began.elapsed() < QUICK).then(Instant::now).or(*at));
        done
    }
}

/// Holds a permit during each poll of `handshake`, and none while it waits for the caller.
async fn poll_with_thread_permit<F: Future + Unpin>(
    mut handshake: F,
    first: OwnedSemaphorePermit,
) -> F::Output {
    let threads = Arc::clone(first.semaphore());
    let mut thread = Ok(first);
    loop {
        if let Poll::Ready(done) = poll!(&mut handshake) {
            return done;
        }
        drop(thread);
        // Until the handshake wakes this task.
        pending!();
        thread = Arc::clone(&threads).acquire_owned().await;
    }
}

/// Hands out permits to the callers in `arrivals`, on average at most one in each `period`.
async fn admit(mut arrivals: mpsc::UnboundedReceiver<(Waiter, IpAddr)>, period: Duration) {
    let slots = Arc::new(Semaphore::new((WINDOW.div_duration_f64(period) as usize).max(1)));
    let threads = Arc::new(Semaphore::new((Handle::current().metrics().num_workers() / 2).max(1)));
    let (mut queues, (last_quick, mut finished)) = (Queues::default(), watch::channel(None));
    // When the next handshake is due at the configured rate. Starts may run `WINDOW` ahead of it.
    let mut due = Instant::now();
    while let Ok(slot) = slots.clone().acquire_owned().await {
        if due > Instant::now() + WINDOW {
            sleep_until(due - WINDOW).await;
        }
        if queues.waiting.iter().all(VecDeque::is_empty) {
            let Some(arrival) = arrivals.recv().await else { return };
            queues.push(arrival);
        }
        let may_start = |quick: &Option<Instant>| {
            last_quick.sender_count() <= UNFINISHED_MAX
                || quick.is_some_and(|at| at.elapsed() < COUNTED_MAX)
        };
        drop(timeout(COUNTED_MAX, finished.wait_for(may_start)).await);
        let Ok(thread) = threads.clone().acquire_owned().await else { return };
        while let Ok(arrival) = arrivals.try_recv() {
            queues.push(arrival);
        }
        let permit = HandshakePermit { slot, thread, last_quick: last_quick.clone() };
        if queues.pop().is_some_and(|waiter| waiter.send(permit).is_ok()) {
            due = due.max(Instant::now()) + period;
        }
    }
}

#[derive(Default)]
struct Queues {
    /// Callers from ordinary addresses, and from those that connect often.
    waiting: [VecDeque<(Waiter, Instant)>; 2],
    /// Arrivals by address in the current second.
    recent: BTreeMap<IpAddr, u32>,
    second_ends: Option<Instant>,
    popped: u64,
}

impl Queues {
    fn push(&mut self, (waiter, address): (Waiter, IpAddr)) {
        let now = Instant::now();
        if self.second_ends.is_none_or(|ends| now >= ends) {
            (self.recent, self.second_ends) = (BTreeMap::new(), Some(now + Duration::from_secs(1)));
        }
        let arrivals = self.recent.entry(address).or_default();
        *arrivals += 1;
        self.waiting[usize::from(*arrivals > FEW_PER_SECOND)].push_back((waiter, now));
    }

    fn pop(&mut self) -> Option<Waiter> {
        for queue in &mut self.waiting {
            while queue.pop_front_if(|(oldest, _)| oldest.is_closed()).is_some() {}
        }
        self.popped += 1;
        let first = usize::from(self.popped.is_multiple_of(4));
        let chosen = if self.waiting[first].is_empty() { 1 - first } else { first };
        let queue = &mut self.waiting[chosen];
        let has_waited_long = |(_, at): &(Waiter, Instant)| at.elapsed() >= LONG_WAIT;
        let takes_oldest =
            !self.popped.is_multiple_of(NEWEST_EVERY) || queue.back().is_some_and(has_waited_long);
        let is_short = queue.len() <= SHORT_LENGTH;
        let oldest = queue.pop_front_if(|oldest| {
            (is_short && oldest.1.elapsed() < SHORT_WAIT)
                || (takes_oldest && has_waited_long(oldest))
        });
        oldest.or_else(|| queue.pop_back()).map(|(waiter, _)| waiter)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    fn limit(rate: u32) -> Handshakes {
        Handshakes::per_second(NonZeroU32::new(rate).expect("a rate"))
    }

    /// Returns the milliseconds until 2,000 handshakes have started. `duration` gives the time
    /// that each takes.
    async fn reconnect_storm(duration: impl Fn(u32) -> Duration) -> u128 {
        let (handshakes, began) = (limit(2_000), Instant::now());
        let callers = (0..2_000).map(|number| (handshakes.clone(), duration(number)));
        let callers = callers.map(|(handshakes, duration)| async move {
            let permit = handshakes.acquire(HOST).await.expect("a permit");
            let started = began.elapsed().as_millis();
            permit.run(Box::pin(sleep(duration))).await;
            started
        });
        let starts = callers.collect::<JoinSet<_>>().join_all().await;
        assert_eq!(starts.iter().min(), Some(&0), "the first caller does not wait");
        starts.into_iter().max().expect("callers")
    }

    #[tokio::test(start_paused = true)]
    async fn slow_handshakes_lower_the_rate_to_a_quarter_at_most_while_some_are_quick() {
        assert!((950..=1_000).contains(&reconnect_storm(|_| Duration::from_millis(1)).await));
        assert!((1_900..=2_000).contains(&reconnect_storm(|_| 2 * WINDOW).await));
        let one_in_ten = |number| if number % 10 == 0 { WINDOW } else { Duration::from_secs(5) };
        assert!((3_400..=4_000).contains(&reconnect_storm(one_in_ten).await));
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_handshakes_are_limited_if_all_callers_are_slow() {
        // 32 at a time, each for a second.
        assert!((54_000..=64_000).contains(&reconnect_storm(|_| Duration::from_secs(1)).await));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn handshakes_leave_half_of_the_threads_free() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        /// Blocks for 2 ms. Returns the number of calls that were running when it started.
        fn compute() -> usize {
            let running = RUNNING.fetch_add(1, SeqCst) + 1;
            std::thread::sleep(Duration::from_millis(2));
            RUNNING.fetch_sub(1, SeqCst);
            running
        }
        let handshakes = limit(2_000);
        let callers = (0..100).map(|_| handshakes.clone()).map(|handshakes| async move {
            let handshake = async {
                let first = compute();
                sleep(Duration::from_millis(1)).await;
                first.max(compute())
            };
            handshakes.acquire(HOST).await.expect("a permit").run(Box::pin(handshake)).await
        });
        let peak = callers.collect::<JoinSet<_>>().join_all().await.into_iter().max();
        assert!(matches!(peak, Some(1 | 2)), "{peak:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_is_served_in_order_until_it_is_long_and_then_newest_first() {
        let (handshakes, began) = (limit(1), Instant::now());
        handshakes.acquire(HOST).await;
        let mut permits = [(); 6].map(|()| Box::pin(handshakes.acquire(HOST)));
        for permit in &mut permits {
            assert!(poll!(permit).is_pending());
        }
        let [one, two, three, older, newer, canceled] = permits;
        drop(canceled);
        for (second, permit) in (1..).zip([one, two, three, newer, older]) {
            permit.await;
            assert_eq!(began.elapsed(), Duration::from_secs(second) - WINDOW);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn long_waiting_callers_go_first_and_the_newest_gets_every_fifth_permit() {
        let mut queues = Queues::default();
        let mut callers = Vec::new();
        for host in 0..10 {
            if host == 8 {
                sleep(LONG_WAIT).await;
            }
            let (waiter, admitted) = oneshot::channel();
            queues.push((waiter, [10, 0, 1, host].into()));
            callers.push(admitted);
        }
        assert!((0..5).all(|_| queues.pop().is_some()));
        let waits = |caller: &mut oneshot::Receiver<HandshakePermit>| {
            matches!(caller.try_recv(), Err(oneshot::error::TryRecvError::Empty))
        };
        let served: Vec<_> = (0..10).filter(|host| !waits(&mut callers[*host])).collect();
        assert_eq!(served, [0, 1, 2, 3, 9]);
        sleep(LONG_WAIT).await;
        queues.popped = NEWEST_EVERY - 1;
        assert!(queues.pop().is_some());
        assert!(!waits(&mut callers[4]), "once all have waited long, the oldest goes first");
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_from_one_address_gets_a_quarter_of_the_permits() {
        let mut queues = Queues::default();
        let mut arrive = |address| {
            let (waiter, admitted) = oneshot::channel();
            queues.push((waiter, address));
            admitted
        };
        let _early: Vec<_> = (0..FEW_PER_SECOND).map(|_| arrive(HOST)).collect();
        let _others: Vec<_> = (0..100).map(|host| arrive([10, 0, 1, host].into())).collect();
        let _flood: Vec<_> = (0..100).map(|_| arrive(HOST)).collect();
        assert!((0..100).all(|_| queues.pop().is_some()));
        assert_eq!(queues.waiting[1].len(), 75);
    }
}
