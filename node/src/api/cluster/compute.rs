//! Work that may be too long for a thread that serves calls.

/// Does large work on a blocking thread. Small work is done sooner than it is handed over, and
/// in an order that a simulated run can repeat.
pub(super) async fn compute<T: Send + 'static>(
    is_large: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    if is_large { tokio::task::spawn_blocking(work).await } else { Ok(work()) }
}
