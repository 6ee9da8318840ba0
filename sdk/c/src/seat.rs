//! Checking, watching and releasing a seat.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use trine_sdk::{Client, Error, Info, ProcessLocal, Result, Seat, State, unix_seconds};

use crate::cancel::block;
use crate::error::{guard, status, trine_status};
use crate::ffi::{Context, allocate, bytes, c_string, free, optional_text, output, required, text};
use crate::local::trine_bytes;

/// A lease of one or more seats of a product. It is renewed until trine_release().
pub struct trine_seat {
    pub(crate) seat: Seat,
    watcher: ProcessLocal<Mutex<Option<JoinHandle<Result<()>>>>>,
    _client: Arc<Client>,
}

/// The state of a seat.
#[repr(i32)]
pub enum trine_state {
    /// Stop, and acquire a new seat.
    TRINE_STATE_LOST = 0,
    /// Continue.
    TRINE_STATE_HELD = 1,
    /// Renewal is failing, or the seat is revoked or idle. Save your work.
    TRINE_STATE_AT_RISK = 2,
    /// Stop. The seat is held again if it is renewed or acquired again.
    TRINE_STATE_OVERDUE = 3,
}

/// A snapshot of a seat.
#[repr(C)]
pub struct trine_seat_info {
    /// The product, in lower case.
    pub product: *const c_char,
    /// The product in the vendor's spelling.
    pub display_name: *const c_char,
    /// The license id.
    pub license: *const c_char,
    /// The vendor's feature text.
    pub feature_text: *const c_char,
    /// The vendor's feature bits.
    pub feature_map: u32,
    /// The number of seats.
    pub count: u32,
    /// The fencing token, which also names the seat to operators.
    pub token: u64,
    /// How long the seat stays usable without another renewal.
    pub remaining_ms: u64,
    /// When the license ends, in seconds since 1970; 0 for never.
    pub ends: i64,
    /// The latest verified proof; NULL unless a vendor root is pinned.
    pub proof: *const u8,
    /// The size of the proof in bytes.
    pub proof_size: usize,
    /// The license is a trial.
    pub trial: bool,
    /// The seat exceeds the purchased number.
    pub overdraft: bool,
    /// The license is in emergency mode.
    pub emergency: bool,
    /// The seat is borrowed.
    pub borrowed: bool,
    /// The cluster is unreachable, and the seat is running on the vendor's outage tolerance.
    pub in_outage: bool,
    /// Why the seat is at risk, such as "SEAT_IDLE" or "SEAT_REVOKED"; empty in other states.
    pub risk: *const c_char,
    /// The specific cause of the risk, or else the same as `risk`.
    pub risk_code: *const c_char,
    /// The customer's name; may be empty.
    pub licensee: *const c_char,
    /// The vendor's custom fields. Each is a line "name=value" that ends with a newline.
    pub fields: *const c_char,
    /// The last valid day in UTC, such as "2027-12-31"; empty for never.
    pub valid_through: *const c_char,
}

/// Learns that a seat is overdue or lost. The strings are valid during the call. The loss is also
/// this thread's last failure, so trine_error_code() gives its code.
pub type trine_lost_callback = Option<
    unsafe extern "C" fn(reason: *const c_char, message: *const c_char, context: *mut c_void),
>;

/// Returns TRINE_OK if the seat may be used now. Does not block or use the network.
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_check(seat: Option<&trine_seat>) -> trine_status {
    status(|| required("seat", seat)?.seat.status().remaining.map(drop))
}

/// Like trine_seat_check(), but waits up to `timeout_ms` while the seat is overdue. UINT64_MAX
/// means no limit.
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_wait_usable(
    seat: Option<&trine_seat>,
    timeout_ms: u64,
) -> trine_status {
    let timeout = Duration::from_millis(timeout_ms);
    status(|| block(|| required("seat", seat)?.seat.until_usable(timeout)))
}

/// Waits until the seat is overdue, lost or released, and then returns TRINE_SEAT_LOST with the
/// cause. Any number of threads may wait.
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_wait_lost(seat: Option<&trine_seat>) -> trine_status {
    status(|| Err(block(|| required("seat", seat)?.seat.until_lost())?))
}

/// Says that the user is working. Call it after acquiring and for every input event; it does not
/// block. From the first call on, the site's idle timeout applies: the seat becomes at risk and
/// then overdue, and the next call acquires it again. Ignores NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_report_activity(seat: Option<&trine_seat>) {
    let _ = guard(|| {
        required("seat", seat)?.seat.report_activity();
        Ok(())
    });
}

/// The current state; TRINE_STATE_LOST for NULL. A forked child sees its parent's.
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_state(seat: Option<&trine_seat>) -> trine_state {
    match guard(|| Ok(required("seat", seat)?.seat.status().state)) {
        Ok(State::Held) => trine_state::TRINE_STATE_HELD,
        Ok(State::AtRisk) => trine_state::TRINE_STATE_AT_RISK,
        Ok(State::Overdue) => trine_state::TRINE_STATE_OVERDUE,
        Ok(State::Lost | State::Released) | Err(_) => trine_state::TRINE_STATE_LOST,
    }
}

/// Takes a snapshot. Free it with trine_seat_info_free().
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_get_info(
    seat: Option<&trine_seat>,
    info: Option<&mut MaybeUninit<*mut trine_seat_info>>,
) -> trine_status {
    output(info, || {
        let seat = &required("seat", seat)?.seat;
        let Info { grant, details, in_outage, proof } = seat.info();
        let (proof, status) = (proof.map(|proof| proof.as_bytes().to_vec()), seat.status());
        Ok(allocate(|buffers| trine_seat_info {
            product: buffers.text(&grant.product),
            display_name: buffers.text(&details.display_name),
            license: buffers.text(&grant.license),
            feature_text: buffers.text(&grant.feature_text),
            feature_map: grant.feature_map,
            count: details.count,
            token: grant.token,
            remaining_ms: status.remaining.unwrap_or_default().as_millis() as u64,
            ends: details.end.map_or(0, unix_seconds),
            proof_size: proof.as_ref().map_or(0, Vec::len),
            proof: proof.map(|proof| buffers.bytes(proof)).unwrap_or_default(),
            trial: details.trial,
            overdraft: details.overdraft,
            emergency: details.emergency,
            borrowed: details.borrowed,
            in_outage,
            risk: buffers.text(status.risk.as_ref().map_or("", |it| it.reason)),
            risk_code: buffers.text(status.risk.map_or("", |it| it.code)),
            licensee: buffers.text(&details.licensee),
            fields: buffers.text(&trine_sdk::field_lines(&details.fields)),
            valid_through: buffers.text(&details.valid_through().unwrap_or_default()),
        }))
    })
}

/// Frees a snapshot and everything that it points to.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_seat_info_free(info: *mut trine_seat_info) {
    unsafe { free(info) }
}

/// Sets the seat's one callback, which runs each time the seat stops being usable, and at once
/// if it already has. It has its own thread, may block, and may call any function, including
/// trine_release() if no other thread does: a second release is a double free.
/// `context` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_seat_on_lost(
    seat: *const trine_seat,
    callback: trine_lost_callback,
    context: *mut c_void,
) -> trine_status {
    status(|| {
        // Not a reference parameter: the callback may free the seat before this call returns.
        let handle = required("seat", unsafe { seat.as_ref() })?;
        let (callback, context) = (required("callback", callback)?, Context(context));
        let mut watcher = handle.watcher()?;
        if watcher.is_some() {
            return Err(Error::invalid("this seat already has a callback"));
        }
        let losses = handle.seat.losses()?;
        let notify = move || {
            while let Some(error) = losses.next()?.wait()? {
                let (reason, message) = (c_string(error.reason), c_string(&error.message));
                status(|| Err(error));
                unsafe { callback(reason.as_ptr(), message.as_ptr(), context.get()) }
            }
            Ok(())
        };
        let thread = thread::Builder::new().name("trine-on-lost".into());
        *watcher = Some(thread.spawn(notify).map_err(Error::internal)?);
        Ok(())
    })
}

/// Calls a function that the vendor keeps at its portal. Needs a pinned vendor root. If `portal` is
/// NULL, TRINE_PORTAL or the stored sign-in names it. `input` has up to 1 MiB, and may be NULL if
/// it is empty. Free the result with trine_bytes_free().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_seat_call(
    seat: Option<&trine_seat>,
    portal: *const c_char,
    function: *const c_char,
    input: *const c_void,
    input_size: usize,
    result: Option<&mut MaybeUninit<*mut trine_bytes>>,
) -> trine_status {
    output(result, || {
        let (portal, function) =
            unsafe { (optional_text("portal", portal)?, text("function", function)?) };
        let input =
            if input_size == 0 { &[] } else { unsafe { bytes("input", input, input_size) }? };
        block(|| required("seat", seat)?.seat.call(portal, function, input)).map(trine_bytes::new)
    })
}

/// Releases the seat but keeps the handle, so other threads may be using it. They get
/// TRINE_SEAT_LOST with the reason "RELEASED". May be called again. trine_release() frees the handle.
#[unsafe(no_mangle)]
pub extern "C" fn trine_seat_release(seat: Option<&trine_seat>) -> trine_status {
    status(|| required("seat", seat)?.seat.release().wait())
}

/// Releases the seat, waits for a running callback, and frees the handle even on failure.
/// A seat that cannot be released ends with its TTL. In a forked child it only frees the handle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_release(seat: *mut trine_seat) -> trine_status {
    status(|| {
        // Not a `Box` yet: a running callback may still use the seat.
        let Some(handle) = (unsafe { seat.as_ref() }) else { return Ok(()) };
        let release = handle.seat.release();
        let watcher = handle.watcher().ok().and_then(|mut watcher| watcher.take());
        if let Some(watcher) = watcher
            && watcher.thread().id() != thread::current().id()
        {
            let _ = watcher.join();
        }
        let _handle = unsafe { Box::from_raw(seat) };
        release.wait()
    })
}

impl trine_seat {
    pub(crate) fn new(seat: Seat, client: Arc<Client>) -> Self {
        Self { seat, watcher: ProcessLocal::new(Mutex::default()), _client: client }
    }

    fn watcher(&self) -> Result<MutexGuard<'_, Option<JoinHandle<Result<()>>>>> {
        Ok(self.watcher.get()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
