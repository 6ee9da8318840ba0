//! Debug events that survive the build of the C library.
//!
//! That library never logs the debug events of its dependencies, and they take 80 kB. `tracing` can
//! leave out a level only in all crates, so there the client's own are compiled as info events.

/// The target of an info event that must be logged at the debug level.
#[doc(hidden)]
pub const DEBUG_TARGET: &str = "trine_client::debug";

/// Use this instead of [`tracing::debug!`].
macro_rules! debug {
    ($($event:tt)+) => {
        if cfg!(feature = "__debug-as-info") {
            tracing::info!(target: $crate::types::log::DEBUG_TARGET, $($event)+)
        } else {
            tracing::debug!($($event)+)
        }
    };
}
pub(crate) use debug;
