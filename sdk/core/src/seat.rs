//! A seat that several threads can read, watch and release.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, RwLock, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trine_client::clock::{BootClock, Clock};
use trine_client::local::Portal;
use trine_client::{Details, Failure, Grant, Inherited, Loss, Reason, Standing};

use crate::executor::Executor;
use crate::offline::bounded;
use crate::{ContentKey, Error, Kind, ProcessLocal, Result, Task, Verified};

/// The state of a seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Usable.
    Held,
    /// Usable, but renewal is failing.
    AtRisk,
    /// Not usable until it is renewed or acquired again.
    Overdue,
    /// Ended by the cluster.
    Lost,
    /// Released by the application.
    Released,
}

/// Whether a seat may be used now.
#[derive(Debug, Clone)]
pub struct Status {
    /// The state.
    pub state: State,
    /// How long the seat stays usable without another renewal, or why it is not usable.
    pub remaining: Result<Duration>,
    /// Why it is at risk.
    pub risk: Option<Error>,
}

/// What was granted.
#[derive(Clone)]
pub struct Info {
    /// The grant, with the current fencing token.
    pub grant: Grant,
    /// The count, end date and license modes.
    pub details: Details,
    /// Whether the seat is running on the vendor's outage tolerance.
    pub in_outage: bool,
    /// The latest proof, if a vendor root is pinned.
    pub proof: Option<Arc<Verified>>,
}

/// A seat that renews itself. It is released when it is dropped or its client closes.
/// A forked child can check it and wait for it.
pub struct Seat {
    shared: ProcessLocal<Arc<Shared>>,
    inherited: Inherited,
    granted: Info,
}

/// The times that a seat stopped being usable, in order.
pub struct Losses(ProcessLocal<Arc<Observed>>);

struct Observed {
    reports: Mutex<mpsc::UnboundedReceiver<Error>>,
    releasing: CancellationToken,
    _observer: AbortOnDropHandle<()>,
}

struct Shared {
    /// Written once, after `releasing` is canceled. Readers that wait stop on that signal.
    seat: RwLock<Option<trine_client::Seat>>,
    standing: watch::Receiver<Standing>,
    releasing: CancellationToken,
    /// Canceled when the release ends. A `watch` channel would need thread-local storage, which
    /// is gone when an atexit handler or a C++ static destructor releases a seat.
    released: CancellationToken,
    release_error: OnceLock<Error>,
    executor: Executor,
}

impl Seat {
    pub(crate) fn new(seat: trine_client::Seat, executor: &Executor) -> Self {
        let (granted, inherited) = (Info::of(&seat), seat.inherited());
        let shared = Arc::new(Shared {
            standing: seat.watch(),
            seat: RwLock::new(Some(seat)),
            releasing: executor.closing.child_token(),
            released: CancellationToken::new(),
            release_error: OnceLock::new(),
            executor: executor.clone(),
        });
        let handle = Self { shared: ProcessLocal::new(Arc::clone(&shared)), inherited, granted };
        let ended = shared.released.clone().drop_guard();
        executor.spawn(async move {
            let _ended = ended;
            shared.releasing.cancelled().await;
            let Some(seat) = shared.seat.write().await.take() else { return };
            // After the timeout, the dropped seat is released in the background.
            let error = match shared.executor.await_release(seat.release()).await {
                Some(Err(error)) if error.reason() != Reason::NoSuchLease => error.into(),
                Some(_) => return,
                None => unanswered_release(),
            };
            let _ = shared.release_error.set(error);
        });
        handle
    }

    /// The current status. Does not block.
    pub fn status(&self) -> Status {
        match self.shared.get() {
            Ok(shared) => shared.status(),
            Err(_) => Status::of(Some(self.inherited.standing())),
        }
    }

    /// Says that the user is working. Does not block, and does nothing after a release or fork.
    pub fn report_activity(&self) {
        if let Ok(shared) = self.shared.get() {
            shared.read(trine_client::Seat::report_activity);
        }
    }

    /// The current grant, or the original one after a release or fork.
    pub fn info(&self) -> Info {
        let current = self.shared.get().ok().and_then(|shared| shared.read(Info::of));
        current.unwrap_or_else(|| self.granted.clone())
    }

    /// Waits until the seat is usable. Fails if it is lost or released, or after `timeout`.
    pub fn until_usable(&self, timeout: Duration) -> Result<Task<()>> {
        if self.status().is_usable() {
            return Ok(Task::new(async { Ok(()) }));
        }
        let Ok(shared) = self.shared.get().map(Arc::clone) else {
            let status = self.until_inherited_is(true, timeout);
            return Ok(Task::new(async { status.await.remaining.map(drop) }));
        };
        let waiting = AbortOnDropHandle::new(shared.executor.clone().spawn(async move {
            let status = tokio::time::timeout(timeout, shared.until(Status::is_usable)).await;
            status.unwrap_or_else(|_| shared.status()).remaining.map(drop)
        }));
        Ok(Task::new(async { waiting.await.unwrap_or_else(|_| Err(released())) }))
    }

    /// Waits until the seat is overdue, lost or released, and returns the cause.
    pub fn until_lost(&self) -> Result<Task<Error>> {
        if self.shared.get().is_err() {
            return Ok(self
                .until_usable_is(false)?
                .map(|it| it.remaining.err().unwrap_or_else(released)));
        }
        Ok(self.losses()?.next()?.map(|loss| loss.unwrap_or_else(released)))
    }

    /// Waits until the seat's usability equals `usable`, or the seat is lost or released.
    pub fn until_usable_is(&self, usable: bool) -> Result<Task<Status>> {
        let Ok(shared) = self.shared.get().map(Arc::clone) else {
            let status = self.until_inherited_is(usable, Duration::MAX);
            return Ok(Task::new(async { Ok(status.await) }));
        };
        Ok(Task::new(async move { Ok(shared.until(|status| status.is_usable() == usable).await) }))
    }

    /// The same in a forked child, for `timeout` at most.
    fn until_inherited_is(
        &self,
        usable: bool,
        timeout: Duration,
    ) -> impl Future<Output = Status> + use<> {
        let mut standing = self.inherited.watch(timeout);
        async move {
            // The sender ends with the seat, or at the timeout.
            drop(standing.wait_for(|it| it.is_usable() == usable).await);
            Status::of(Some(standing.borrow().clone()))
        }
    }

    /// Calls `on_lost` each time the seat stops being usable. Blocks until it is lost or released.
    pub fn watch(&self, on_lost: impl Fn(Error)) -> Result<()> {
        let losses = self.losses()?;
        while let Some(why) = losses.next()?.wait()? {
            on_lost(why);
        }
        Ok(())
    }

    /// Starts to record each time the seat stops being usable, including now if it already has.
    pub fn losses(&self) -> Result<Losses> {
        let shared = Arc::clone(self.shared.get()?);
        let (report, reports) = mpsc::unbounded_channel();
        let releasing = shared.releasing.clone();
        // On the background thread, because a busy application would miss a short loss.
        let observer = shared.executor.clone().spawn(async move {
            while let Status { state: State::Overdue | State::Lost, remaining: Err(why), .. } =
                shared.until(|status| !status.is_usable()).await
            {
                let _ = report.send(why);
                if shared.until_recovered().await.has_ended() {
                    break;
                }
            }
        });
        let (reports, _observer) = (Mutex::new(reports), AbortOnDropHandle::new(observer));
        Ok(Losses(ProcessLocal::new(Arc::new(Observed { reports, releasing, _observer }))))
    }

    /// Fetches the key of the product's protected files.
    pub fn content_key(&self) -> Result<Task<ContentKey>> {
        self.status().remaining?;
        let shared = Arc::clone(self.shared.get()?);
        Ok(shared.executor.clone().call(async move {
            let seat = shared.seat.read().await;
            let key = seat.as_ref().ok_or_else(released)?.content_key();
            Ok(shared.releasing.run_until_cancelled(key).await.ok_or_else(released)??)
        }))
    }

    /// Calls a function of the product's module at the vendor's portal. Without `portal`, that is
    /// the one in `TRINE_PORTAL` or in the stored sign-in.
    pub fn call(
        &self,
        portal: Option<&str>,
        function: &str,
        input: &[u8],
    ) -> Result<Task<Vec<u8>>> {
        self.status().remaining?;
        let shared = Arc::clone(self.shared.get()?);
        let (portal, function) = (portal.map(Portal::new), function.to_owned());
        let input = bounded("input", input)?.to_vec();
        Ok(shared.executor.clone().call(async move {
            let seat = shared.seat.read().await;
            let call = seat.as_ref().ok_or_else(released)?.call(portal.as_ref(), &function, &input);
            Ok(shared.releasing.run_until_cancelled(call).await.ok_or_else(released)??)
        }))
    }

    /// Starts the release, which continues if the task is dropped. May be called again.
    /// Does nothing in a forked child.
    pub fn release(&self) -> Task<()> {
        let Ok(shared) = self.shared.get() else { return Task::new(async { Ok(()) }) };
        shared.releasing.cancel();
        let shared = Arc::clone(shared);
        Task::new(async move {
            shared.released.cancelled().await;
            shared.release_error.get().cloned().map_or(Ok(()), Err)
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Ok(shared) = self.shared.get() {
            shared.releasing.cancel();
        }
    }
}

impl Losses {
    /// Waits for the next loss. `None` after a final loss, and once the release has started.
    pub fn next(&self) -> Result<Task<Option<Error>>> {
        let observed = Arc::clone(self.0.get()?);
        Ok(Task::new(async move {
            let loss = observed.reports.lock().await.recv().await;
            Ok(loss.filter(|_| !observed.releasing.is_cancelled()))
        }))
    }
}

impl Shared {
    /// Waits until an overdue seat has been usable again, or is lost or released.
    ///
    /// If the process is suspended right after the recovery, the seat is overdue again before this
    /// task runs. The new hold then shows that there was a recovery.
    async fn until_recovered(&self) -> Status {
        let hold = || self.read(trine_client::Seat::hold);
        let (old, overdue_at) = (hold(), BootClock.now());
        let was_extended = || hold().is_some_and(|new| Some(new) != old && new.is_safe(overdue_at));
        self.until(|status| status.is_usable() || was_extended()).await
    }

    /// Waits until the status is `wanted`, or the seat is lost or released.
    async fn until(&self, wanted: impl Fn(&Status) -> bool) -> Status {
        let mut standing = self.standing.clone();
        loop {
            standing.mark_unchanged();
            let status = self.status();
            if status.has_ended() || wanted(&status) {
                return status;
            }
            let changed = self.releasing.run_until_cancelled(standing.changed()).await;
            if matches!(changed, Some(Err(_))) && !self.releasing.is_cancelled() {
                let stopped = Error::internal("renewal has stopped");
                let remaining = self.status().remaining.and(Err(stopped));
                return Status { state: State::Lost, remaining, risk: None };
            }
        }
    }

    /// `None` once the release has started.
    fn read<T>(&self, read: impl FnOnce(&trine_client::Seat) -> T) -> Option<T> {
        self.seat.try_read().ok()?.as_ref().filter(|_| !self.releasing.is_cancelled()).map(read)
    }

    fn status(&self) -> Status {
        Status::of(self.read(trine_client::Seat::standing))
    }
}

impl Status {
    fn of(standing: Option<Standing>) -> Self {
        let mut risk = None;
        let (state, remaining) = match standing {
            Some(Standing::Held { until }) => (State::Held, Ok(until)),
            Some(Standing::AtRisk { until, why }) => {
                risk = Some(Error::seat_lost(&why, &why));
                (State::AtRisk, Ok(until))
            }
            Some(Standing::Overdue { why }) => (State::Overdue, Err(overdue(why))),
            Some(Standing::Lost(Loss::Ended(why) | Loss::Revoked(why))) => {
                (State::Lost, Err(Error::seat_lost(&why, &why)))
            }
            Some(Standing::Lost(Loss::Released)) | None => (State::Released, Err(released())),
        };
        Self { state, remaining: remaining.map(|until| until.since(BootClock.now())), risk }
    }

    fn is_usable(&self) -> bool {
        self.remaining.is_ok()
    }

    fn has_ended(&self) -> bool {
        matches!(self.state, State::Lost | State::Released)
    }
}

impl Info {
    fn of(seat: &trine_client::Seat) -> Self {
        Self {
            grant: seat.current_grant(),
            details: seat.details(),
            in_outage: seat.in_outage(),
            proof: seat.proof(),
        }
    }
}

fn overdue(why: Option<Failure>) -> Error {
    let late = "the seat was not renewed in time";
    match why {
        Some(why) if why.reason == Reason::SeatIdle => {
            let message = "the seat was reclaimed while idle; new activity acquires it again";
            Error::seat_lost(&why, message)
        }
        Some(why) => Error::seat_lost(&why, format!("{late}: {why}")),
        None => {
            let message = format!("{late}: the cluster has not answered");
            Error::new(Kind::SeatLost, Reason::NoAnswer.as_str(), message)
        }
    }
}

fn unanswered_release() -> Error {
    let message = "the server has not confirmed the release";
    let error = Error::new(Kind::Unavailable, Reason::NoAnswer.as_str(), message);
    Error { outcome_unknown: true, ..error }
}

fn released() -> Error {
    Error::new(Kind::SeatLost, "RELEASED", "the seat was released; acquire a new one")
}
