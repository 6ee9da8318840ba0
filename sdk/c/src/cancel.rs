//! Canceling any blocking call from another thread.

use std::cell::RefCell;

use trine_sdk::{CancellationToken, Result, Task};

/// A token that ends the blocking calls of the threads that it is attached to.
pub struct trine_cancel(CancellationToken);

thread_local! {
    // Read with `try_with`: atexit handlers and static destructors run after it is destroyed.
    static ATTACHED: RefCell<Option<CancellationToken>> = const { RefCell::new(None) };
}

/// Creates a token. Never returns NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_cancel_new() -> Box<trine_cancel> {
    Box::new(trine_cancel(CancellationToken::new()))
}

/// Makes this thread's later calls watch `cancel`, in place of any other token. NULL detaches.
#[unsafe(no_mangle)]
pub extern "C" fn trine_cancel_attach(cancel: Option<&trine_cancel>) {
    let _ = ATTACHED.try_with(|attached| attached.replace(cancel.map(|it| it.0.clone())));
}

/// Makes current and future calls that watch the token return TRINE_CANCELED instead of waiting.
/// Releasing and closing are not canceled. Safe in any thread, but not in a signal handler.
/// Ignores NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_cancel_trigger(cancel: Option<&trine_cancel>) {
    if let Some(cancel) = cancel {
        cancel.0.cancel();
    }
}

/// Frees a token. It may still be attached.
#[unsafe(no_mangle)]
pub extern "C" fn trine_cancel_free(cancel: Option<Box<trine_cancel>>) {
    drop(cancel);
}

/// Starts a call that ends with this thread's token. Nothing starts after the trigger.
pub(crate) fn start<T: 'static>(call: impl FnOnce() -> Result<Task<T>>) -> Result<Task<T>> {
    match ATTACHED.try_with(|attached| attached.borrow().clone()) {
        Ok(Some(token)) => Task::with_cancellation(token, call),
        _ => call(),
    }
}

/// Starts a call, and waits for it or for this thread's token.
pub(crate) fn block<T: 'static>(call: impl FnOnce() -> Result<Task<T>>) -> Result<T> {
    start(call)?.wait()
}
