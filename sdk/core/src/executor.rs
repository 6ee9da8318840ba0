//! The background thread of a client.

use std::any::Any;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{io, mem};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine_client::clock::{BootClock, Clock};
use trine_client::{Client, Options};

use crate::{Error, Result, Task, log};

/// How long releasing and closing wait for the server.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a server that works, and little on top of a timeout that has just passed.
const RELEASE_TIMEOUT_SHORT: Duration = Duration::from_millis(500);

/// Until when the short timeout applies, in milliseconds of [`BootClock`]. All clients share it,
/// because an exit closes them in turn. A lock could stay locked in a forked child.
static SHORT_UNTIL_MS: AtomicU64 = AtomicU64::new(0);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type Erased = Box<dyn Any + Send>;

#[derive(Clone)]
pub(crate) struct Executor {
    runtime: Handle,
    tasks: TaskTracker,
    /// Canceling this ends all calls, releases all seats and stops the thread.
    pub(crate) closing: CancellationToken,
    /// This client's last release has timed out.
    is_unanswered: Arc<AtomicBool>,
}

impl Executor {
    pub(crate) fn start(options: Options) -> Result<(Self, Client, JoinHandle<()>)> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .thread_name("trine-blocking")
            .on_thread_start(|| mem::forget(log::capture()))
            // A name lookup must not leave an idle thread in the host.
            .thread_keep_alive(Duration::ZERO)
            .build()
            .map_err(Error::internal)?;
        let executor = Self {
            runtime: runtime.handle().clone(),
            tasks: TaskTracker::new(),
            closing: CancellationToken::new(),
            is_unanswered: Arc::default(),
        };
        let (started, client) = mpsc::channel();
        let serving = executor.clone().serve(options, started);
        let thread = spawn_without_signals(move || {
            let _capture = log::capture();
            runtime.block_on(serving);
            // A name lookup cannot be interrupted.
            runtime.shutdown_timeout(Duration::from_millis(100));
        });
        let thread = thread.map_err(Error::internal)?;
        Ok((executor, client.recv().map_err(Error::internal)??, thread))
    }

    async fn serve(self, options: Options, started: mpsc::Sender<Result<Client>>) {
        let client = Client::connect(options).await.map_err(Error::from);
        let _ = started.send(client.clone());
        let Ok(client) = client else { return };
        self.closing.cancelled().await;
        self.tasks.close();
        let released = async {
            self.tasks.wait().await;
            client.settle(Duration::MAX).await
        };
        within_release_timeout(RELEASE_TIMEOUT_SHORT, released).await;
    }

    /// Closes when the socket is readable, and keeps `delay` until the thread ends.
    #[cfg(unix)]
    pub(crate) fn close_at(
        &self,
        (delay, socket): (impl Send + 'static, std::os::unix::net::UnixStream),
    ) {
        let closing = self.closing.clone();
        self.runtime.spawn(async move {
            let _delay = delay;
            if let Ok(socket) = tokio::net::UnixStream::from_std(socket)
                && socket.readable().await.is_ok()
            {
                closing.cancel();
                std::future::pending::<()>().await;
            }
        });
    }

    /// Just after a timeout, the releases of this client's other seats are not waited for.
    pub(crate) async fn await_release<T>(&self, release: impl Future<Output = T>) -> Option<T> {
        let is_unanswered = self.is_unanswered.load(Ordering::Relaxed);
        let short = if is_unanswered { Duration::ZERO } else { RELEASE_TIMEOUT_SHORT };
        let outcome = within_release_timeout(short, release).await;
        self.is_unanswered.store(outcome.is_none(), Ordering::Relaxed);
        outcome
    }

    /// Starts a call that ends when its task is dropped or the client closes.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Task<T> {
        let call = Box::pin(call);
        let result = self.call_erased(Box::pin(async { Box::new(call.await) as _ }));
        Task::new(async { *result.await?.downcast().expect("the type of the result") })
    }

    /// All calls share this code and one type of task, which keeps the C library small.
    fn call_erased(&self, call: Boxed<Erased>) -> Boxed<Result<Erased>> {
        let call = self.closing.clone().run_until_cancelled_owned(call);
        let call = tokio_util::task::AbortOnDropHandle::new(self.spawn(call));
        Box::pin(async {
            match call.await {
                Ok(Some(result)) => Ok(result),
                Err(error) if error.is_panic() => Err(Error::internal(error)),
                _ => {
                    Err(Error { outcome_unknown: true, ..Error::canceled("the client is closed") })
                }
            }
        })
    }

    /// Starts work that closing waits for.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.tasks.spawn_on(work, &self.runtime)
    }
}

/// Waits for releases, and returns `None` after the timeout. A program that finishes during an outage
/// releases several seats and then closes its client, and only the first of these waits in full.
async fn within_release_timeout<T>(
    short: Duration,
    releases: impl Future<Output = T>,
) -> Option<T> {
    let now_ms = || BootClock.now().0.as_millis() as u64;
    let is_short = now_ms() < SHORT_UNTIL_MS.load(Ordering::Relaxed);
    let timeout = if is_short { short } else { RELEASE_TIMEOUT };
    let outcome = tokio::time::timeout(timeout, releases).await.ok();
    if outcome.is_none() && !timeout.is_zero() {
        let until_ms = now_ms().saturating_add(RELEASE_TIMEOUT.as_millis() as u64);
        SHORT_UNTIL_MS.store(until_ms, Ordering::Relaxed);
    }
    outcome
}

/// Leaves signals to the application's threads. Blocking SIGPIPE also keeps a broken connection
/// from killing a C program, which does not ignore it as Rust programs do.
fn spawn_without_signals(run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    trine_os::without_signals(|| thread::Builder::new().name("trine".into()).spawn(run))
}
