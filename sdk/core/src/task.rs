//! A running call, for threads that have no Tokio runtime.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio_util::sync::CancellationToken;
use trine_client::Place;

use crate::{Error, ProcessLocal, Result};

/// A running call. Dropping it cancels the call, and releases a seat that it was granted.
#[must_use = "dropping a task cancels it"]
pub struct Task<T>(ProcessLocal<Mutex<Option<Running<T>>>>);

struct Running<T> {
    result: Pin<Box<dyn Future<Output = Result<T>> + Send>>,
    places: Option<UnboundedReceiver<Place>>,
}

/// What a task has to report.
pub enum Progress<T> {
    /// Nothing yet.
    Pending,
    /// A new position in the queue.
    Queued(Place),
    /// The result. It is reported once.
    Done(T),
}

impl<T: 'static> Task<T> {
    /// `result` is polled by the application's thread, so it must not use timers or IO.
    pub(crate) fn new(result: impl Future<Output = Result<T>> + Send + 'static) -> Self {
        Self::running(Some(Running { result: Box::pin(result), places: None }))
    }

    pub(crate) fn with_places(self, places: UnboundedReceiver<Place>) -> Self {
        Self::running(self.take().map(|running| Running { places: Some(places), ..running }))
    }

    /// Starts `call`, unless `token` is canceled already. Canceling it later ends the task.
    pub fn with_cancellation(
        token: CancellationToken,
        call: impl FnOnce() -> Result<Self>,
    ) -> Result<Self> {
        let canceled = || Error::canceled("the call was canceled");
        if token.is_cancelled() {
            return Err(canceled());
        }
        Ok(Self::running(call()?.take().map(|Running { result, places }| Running {
            result: Box::pin(async move {
                let result = token.run_until_cancelled(result).await;
                result.unwrap_or_else(|| Err(Error { outcome_unknown: true, ..canceled() }))
            }),
            places,
        })))
    }

    /// Converts the result.
    pub fn map<U: 'static>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Task<U> {
        Task::running(self.take().map(|Running { result, places }| Running {
            result: Box::pin(async { result.await.map(convert) }),
            places,
        }))
    }

    /// Returns at once. After [`Progress::Pending`], `waker` is woken when there is news.
    pub fn poll(&self, waker: &Waker) -> Result<Progress<T>> {
        let mut slot = self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner);
        let running = slot.as_mut().ok_or_else(|| Error::canceled("the call has ended"))?;
        let context = &mut Context::from_waker(waker);
        if let Poll::Ready(result) = running.result.as_mut().poll(context) {
            *slot = None;
            return result.map(Progress::Done);
        }
        Ok(match running.places.as_mut().map(|places| places.poll_recv(context)) {
            Some(Poll::Ready(Some(place))) => Progress::Queued(place),
            _ => Progress::Pending,
        })
    }

    /// Blocks for at most `timeout`. May return [`Progress::Pending`] sooner.
    pub fn wait_for(&self, timeout: Duration) -> Result<Progress<T>> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        match self.poll(&waker)? {
            Progress::Pending => {
                thread::park_timeout(timeout);
                self.poll(&waker)
            }
            progress => Ok(progress),
        }
    }

    /// Blocks until the call ends.
    pub fn wait(self) -> Result<T> {
        loop {
            if let Progress::Done(value) = self.wait_for(Duration::MAX)? {
                return Ok(value);
            }
        }
    }

    /// Has the effect of dropping the task.
    pub fn cancel(&self) {
        self.take();
    }

    fn running(running: Option<Running<T>>) -> Self {
        Self(ProcessLocal::new(Mutex::new(running)))
    }

    fn take(&self) -> Option<Running<T>> {
        self.0.get().ok()?.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
