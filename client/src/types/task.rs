//! Type erasure that avoids monomorphization, which keeps the C library small.

use std::pin::Pin;

pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A value of any type. Code that takes it is compiled once.
pub(crate) type Erased = Box<dyn std::any::Any + Send>;

/// Runs file and TPM access on a thread where it cannot delay the renewal of other seats.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work: Box<dyn FnOnce() -> Erased + Send> = Box::new(|| Box::new(work()));
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(value) => *value.downcast().expect("the erased result is a T"),
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}
