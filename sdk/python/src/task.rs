//! Running calls, which Python waits for in a thread or polls from an event loop.

use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::task::{Wake, Waker};
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use trine_sdk::{ProcessLocal, Progress, Result};

use crate::convert::{Object, exception};

/// A result that becomes a Python object once a thread is attached.
type Deferred = Box<dyn FnOnce(Python<'_>) -> Object + Send>;

#[pyclass(frozen, generic)]
pub(crate) struct Task(trine_sdk::Task<Deferred>);

impl Task {
    pub(crate) fn new<T: Send + 'static>(
        task: Result<trine_sdk::Task<T>>,
        convert: fn(Python<'_>, T) -> Object,
    ) -> PyResult<Self> {
        let defer = move |value| -> Deferred { Box::new(move |py| convert(py, value)) };
        Ok(Self(task.map_err(exception)?.map(defer)))
    }
}

#[pymethods]
impl Task {
    fn wait(&self, py: Python<'_>, seconds: f64) -> Object {
        report(py, py.detach(|| self.0.wait_for(Duration::from_secs_f64(seconds))))
    }

    fn poll(&self, py: Python<'_>, wakeups: &Wakeups, key: u64) -> Object {
        let sender = wakeups.0.get().map_err(exception)?.0.clone();
        report(py, self.0.poll(&Waker::from(Arc::new(SendKey(sender, key)))))
    }

    fn cancel(&self) {
        self.0.cancel();
    }
}

fn report(py: Python<'_>, progress: Result<Progress<Deferred>>) -> Object {
    match progress.map_err(exception)? {
        Progress::Pending => Ok(py.None()),
        Progress::Queued(place) => (place.position, place.length).into_py_any(py),
        Progress::Done(value) => (value(py)?,).into_py_any(py),
    }
}

/// A queue of the keys of tasks that should be polled again.
#[pyclass(frozen)]
pub(crate) struct Wakeups(ProcessLocal<(mpsc::Sender<u64>, Mutex<mpsc::Receiver<u64>>)>);

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> Self {
        let (sender, receiver) = mpsc::channel();
        Self(ProcessLocal::new((sender, Mutex::new(receiver))))
    }

    fn next(&self, py: Python<'_>, seconds: f64) -> PyResult<Option<u64>> {
        let (_, receiver) = self.0.get().map_err(exception)?;
        Ok(py.detach(|| {
            let receiver = receiver.lock().unwrap_or_else(PoisonError::into_inner);
            receiver.recv_timeout(Duration::from_secs_f64(seconds)).ok()
        }))
    }
}

struct SendKey(mpsc::Sender<u64>, u64);

impl Wake for SendKey {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(self.1);
    }
}
