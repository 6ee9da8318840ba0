//! Requests, and waiting in the queue.

use std::ffi::{c_char, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use trine_sdk::{Error, Item, Progress, Request, Result, Task};

use crate::error::{status, trine_status};
use crate::ffi::{Context, required, text, text_or_empty, update};

/// Cancellation is a polled flag so that a signal handler can set it.
const CANCEL_POLL: Duration = Duration::from_millis(50);

/// A reusable request for seats. If its creation or a setter fails, acquiring fails with the
/// same error. Ranges are checked when acquiring.
pub struct trine_request {
    request: Result<Request>,
    on_queue: (trine_queue_callback, Context),
    canceled: AtomicBool,
}

/// Receives a queue position, counted from 1, on the thread that is acquiring.
pub type trine_queue_callback =
    Option<unsafe extern "C" fn(position: u32, length: u32, context: *mut c_void)>;

/// Creates a request for one seat of `product`. Never returns NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_new(product: *const c_char) -> Box<trine_request> {
    let mut request = Box::new(trine_request {
        request: Ok(Request::default()),
        on_queue: (None, Context(std::ptr::null_mut())),
        canceled: AtomicBool::new(false),
    });
    unsafe { trine_request_add_product(Some(&mut request), product, 1, std::ptr::null()) };
    request
}

/// Adds a product, up to 64 in all. `version` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_add_product(
    request: Option<&mut trine_request>,
    product: *const c_char,
    count: u32,
    version: *const c_char,
) -> trine_status {
    unsafe { trine_request_add_product_with_features(request, product, count, version, 0) }
}

/// Like trine_request_add_product(), with the feature bits that its license must have.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_add_product_with_features(
    request: Option<&mut trine_request>,
    product: *const c_char,
    count: u32,
    version: *const c_char,
    features: u32,
) -> trine_status {
    set(request, |request| {
        request.items.push(unsafe { item(product, count, version, features) }?);
        Ok(())
    })
}

/// Adds a product to take if none before it is free, up to 7. `version` may be NULL. The request
/// then has no further products, and trine_seat_get_info() names the one that was granted.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_add_alternative(
    request: Option<&mut trine_request>,
    product: *const c_char,
    count: u32,
    version: *const c_char,
) -> trine_status {
    unsafe { trine_request_add_alternative_with_features(request, product, count, version, 0) }
}

/// Like trine_request_add_alternative(), with the feature bits that its license must have.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_add_alternative_with_features(
    request: Option<&mut trine_request>,
    product: *const c_char,
    count: u32,
    version: *const c_char,
    features: u32,
) -> trine_status {
    set(request, |request| {
        request.alternatives.push(unsafe { item(product, count, version, features) }?);
        Ok(())
    })
}

/// Sets the number of seats of the first product.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_count(
    request: Option<&mut trine_request>,
    count: u32,
) -> trine_status {
    set(request, |request| {
        request.items[0].count = count;
        Ok(())
    })
}

/// Sets the version of the first product, such as "2.1" or "2.1.4".
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_set_version(
    request: Option<&mut trine_request>,
    version: *const c_char,
) -> trine_status {
    set(request, |request| {
        request.items[0].version = unsafe { text("version", version) }?.to_owned();
        Ok(())
    })
}

/// Sets the feature bits that the first product's license must have. None by default.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_features(
    request: Option<&mut trine_request>,
    features: u32,
) -> trine_status {
    set(request, |request| {
        request.items[0].features = features;
        Ok(())
    })
}

/// Sets how long a seat stays taken after a crash: 1 s to 24 h, 30 s by default.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_ttl_ms(
    request: Option<&mut trine_request>,
    ttl_ms: u64,
) -> trine_status {
    set(request, |request| {
        request.ttl = Some(Duration::from_millis(ttl_ms));
        Ok(())
    })
}

/// Sets how long to queue for a seat, or to wait out an outage: under 24 h, 0 by default.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_wait_ms(
    request: Option<&mut trine_request>,
    wait_ms: u64,
) -> trine_status {
    set(request, |request| {
        request.wait = Duration::from_millis(wait_ms);
        Ok(())
    })
}

/// Sets whether a seat may come back from a pause with other features. Off by default.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_reacquire(
    request: Option<&mut trine_request>,
    reacquire: bool,
) -> trine_status {
    set(request, |request| {
        request.reacquire = reacquire;
        Ok(())
    })
}

/// Sets how long a seat may be overdue before it is lost. There is no limit by default.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_pause_limit_ms(
    request: Option<&mut trine_request>,
    limit_ms: u64,
) -> trine_status {
    set(request, |request| {
        request.pause_limit = Some(Duration::from_millis(limit_ms));
        Ok(())
    })
}

/// Sets the label that operators see: up to 128 bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_set_holder(
    request: Option<&mut trine_request>,
    holder: *const c_char,
) -> trine_status {
    set(request, |request| {
        request.holder = Some(unsafe { text("holder", holder) }?.to_owned());
        Ok(())
    })
}

/// Sets the claimed user, in place of the client's.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_set_user(
    request: Option<&mut trine_request>,
    user: *const c_char,
) -> trine_status {
    set(request, |request| {
        request.user = Some(unsafe { text("user", user) }?.to_owned());
        Ok(())
    })
}

/// Sets the claimed machine, in place of the client's.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_set_machine(
    request: Option<&mut trine_request>,
    machine: *const c_char,
) -> trine_status {
    set(request, |request| {
        request.machine = Some(unsafe { text("machine", machine) }?.to_owned());
        Ok(())
    })
}

/// Sets the project that the use is charged to, in place of the client's: up to 128 bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_set_project(
    request: Option<&mut trine_request>,
    project: *const c_char,
) -> trine_status {
    set(request, |request| {
        request.project = Some(unsafe { text("project", project) }?.to_owned());
        Ok(())
    })
}

/// Sets this build's release date, which the license's maintenance period must cover.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_set_release_date(
    request: Option<&mut trine_request>,
    unix_seconds: i64,
) -> trine_status {
    set(request, |request| {
        request.release_date = Some(unix_seconds);
        Ok(())
    })
}

/// Reports each new queue position. `context` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_request_on_queue(
    mut request: Option<&mut trine_request>,
    callback: trine_queue_callback,
    context: *mut c_void,
) -> trine_status {
    if let Some(request) = &mut request {
        request.on_queue = (callback, Context(context));
    }
    set(request, |request| {
        request.report_queue = true;
        required("callback", callback).map(drop)
    })
}

/// Makes current and future acquires of this request leave the queue and return
/// TRINE_CANCELED. Safe in any thread and in a signal handler. Ignores NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_cancel(request: Option<&trine_request>) {
    if let Some(request) = request {
        request.canceled.store(true, Ordering::Relaxed);
    }
}

/// Frees a request. Its seats stay valid.
#[unsafe(no_mangle)]
pub extern "C" fn trine_request_free(request: Option<Box<trine_request>>) {
    drop(request);
}

impl trine_request {
    /// The request, unless it is invalid or canceled.
    pub(crate) fn get(&self) -> Result<&Request> {
        if self.canceled.load(Ordering::Relaxed) {
            return Err(Error::canceled("the request was canceled"));
        }
        self.request.as_ref().map_err(Error::clone)
    }

    pub(crate) fn wait<T: 'static>(&self, task: &Task<T>) -> Result<T> {
        loop {
            self.get()?;
            match (task.wait_for(CANCEL_POLL)?, self.on_queue) {
                (Progress::Done(value), _) => return Ok(value),
                (Progress::Queued(place), (Some(callback), context)) => {
                    // SAFETY: the application registered this pair.
                    unsafe { callback(place.position, place.length, context.get()) }
                }
                _ => {}
            }
        }
    }
}

unsafe fn item(
    product: *const c_char,
    count: u32,
    version: *const c_char,
    features: u32,
) -> Result<Item> {
    let product = unsafe { text("product", product) }?.to_owned();
    let version = unsafe { text_or_empty("version", version) }?.to_owned();
    Ok(Item { product, count, version, features })
}

fn set(
    request: Option<&mut trine_request>,
    set: impl FnOnce(&mut Request) -> Result<()>,
) -> trine_status {
    status(|| update(&mut required("request", request)?.request, set))
}
