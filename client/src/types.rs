//! The lowest layer: errors, time, requests and proofs.

pub mod clock;
pub(crate) mod context;
pub(crate) mod deadline;
pub mod endpoints;
pub(crate) mod error;
pub mod hold;
pub(crate) mod join_code;
pub(crate) mod lease;
pub(crate) mod log;
pub mod observe;
pub(crate) mod places;
pub mod proof;
pub(crate) mod protocol;
pub(crate) mod proxy;
pub mod random;
pub(crate) mod request;
pub(crate) mod requester;
pub mod retry;
pub(crate) mod task;
pub(crate) mod time;

pub(crate) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Formats custom fields as `name=value` lines, for the C API and for environment variables.
#[doc(hidden)]
pub fn field_lines(fields: &std::collections::BTreeMap<String, String>) -> String {
    fields.iter().map(|(name, value)| format!("{name}={value}\n")).collect()
}
