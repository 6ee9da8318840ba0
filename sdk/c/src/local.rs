//! Managing node-locked licenses.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;

use trine_sdk::local::Local;
use trine_sdk::{Result, unix_seconds};

use crate::cancel::block;
use crate::error::{status, trine_status};
use crate::ffi::{Buffers, allocate, bytes, free, output, required, text, text_or_empty, update};

/// Manages node-locked licenses and sign-ins, for a dialog. Seats come from trine_acquire() and
/// clients, as always. If a setter fails, later calls fail with the same error.
pub struct trine_local(Result<Local>);

/// A list of node-locked licenses, sorted by product.
pub struct trine_local_licenses {
    licenses: Vec<trine_local_license>,
    _buffers: Buffers,
}

/// A node-locked license, for display.
#[repr(C)]
pub struct trine_local_license {
    /// The product, in lower case; empty for a file that is damaged.
    pub product: *const c_char,
    /// The license id.
    pub license: *const c_char,
    /// The vendor's name.
    pub vendor: *const c_char,
    /// Why it does not serve, such as "CONTACT_OVERDUE"; empty if it does.
    pub reason: *const c_char,
    /// The same for people.
    pub problem: *const c_char,
    /// Pay-per-use units left; 0 without a counter.
    pub units_left: u64,
    /// The end date in seconds since 1970; 0 for never.
    pub ends: i64,
    /// When it stops serving without trine_local_sync(), in seconds since 1970; 0 for never.
    pub contact_due: i64,
    /// How many instances may run at once; UINT32_MAX for unlimited.
    pub seats: u32,
    /// How many run now.
    pub seats_used: u32,
    /// The license is a trial.
    pub trial: bool,
    /// It is bound to a drive instead of this machine.
    pub on_drive: bool,
    /// The specific cause of the problem, or else its reason; empty if it serves.
    pub code: *const c_char,
    /// The customer's name; may be empty.
    pub licensee: *const c_char,
    /// The vendor's custom fields. Each is a line "name=value" that ends with a newline.
    pub fields: *const c_char,
    /// The last valid day in UTC, such as "2027-12-31"; empty for never.
    pub valid_through: *const c_char,
}

/// The contents of a file for the vendor, or the result of a remote function.
#[repr(C)]
pub struct trine_bytes {
    /// Binary data.
    pub data: *const u8,
    /// Its length.
    pub size: usize,
}

/// Creates a handle for this machine's licenses. Never returns NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_local_new() -> Box<trine_local> {
    Box::new(trine_local(Ok(Local::default())))
}

/// Sets "portal" (the vendor's URL), "portal_ca" (a PEM file that replaces the system's CAs) or
/// "drive" (the mount point of a removable drive to use instead of this machine).
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_set(
    local: Option<&mut trine_local>,
    name: *const c_char,
    value: *const c_char,
) -> trine_status {
    let set = |local: &mut Local| unsafe { local.set(text("name", name)?, text("value", value)?) };
    status(|| update(&mut required("local", local)?.0, set))
}

/// Pins the contents of a vendor.root file. Calls then see and change only the licenses of the
/// pinned vendors.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_add_vendor_root(
    local: Option<&mut trine_local>,
    root: *const c_void,
    root_size: usize,
) -> trine_status {
    let add = |local: &mut Local| local.add_vendor_root(unsafe { bytes("root", root, root_size) }?);
    status(|| update(&mut required("local", local)?.0, add))
}

/// Frees the handle. The licenses stay installed.
#[unsafe(no_mangle)]
pub extern "C" fn trine_local_free(local: Option<Box<trine_local>>) {
    drop(local);
}

/// Redeems a ticket at the "portal", installs its licenses, and saves the portal's address.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_activate(
    local: Option<&trine_local>,
    ticket: *const c_char,
) -> trine_status {
    status(|| block(|| get(local)?.activate(unsafe { text("ticket", ticket) }?)).map(drop))
}

/// Like trine_local_activate(), and frees the machine named `lost` if the ticket has no place left.
/// That uses one of its moves. `lost` may be NULL if the ticket has only one machine.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_replace_machine(
    local: Option<&trine_local>,
    ticket: *const c_char,
    lost: *const c_char,
) -> trine_status {
    status(|| {
        let (ticket, lost) = unsafe { (text("ticket", ticket)?, text_or_empty("lost", lost)?) };
        block(|| get(local)?.replace_machine(ticket, lost)).map(drop)
    })
}

/// Installs a product's public trial from the "portal", or continues it. `email` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_start_trial(
    local: Option<&trine_local>,
    product: *const c_char,
    email: *const c_char,
) -> trine_status {
    status(|| {
        let (product, email) =
            unsafe { (text("product", product)?, text_or_empty("email", email)?) };
        block(|| get(local)?.start_trial(product, email)).map(drop)
    })
}

/// Fetches renewals and revocations from the vendor of `product`, or from all if it is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_sync(
    local: Option<&trine_local>,
    product: *const c_char,
) -> trine_status {
    status(|| block(|| get(local)?.sync(unsafe { text_or_empty("product", product) }?)).map(drop))
}

/// Ends a license that is not in use, and frees its activation for another machine.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_deactivate(
    local: Option<&trine_local>,
    product: *const c_char,
) -> trine_status {
    status(|| block(|| get(local)?.deactivate(unsafe { text("product", product) }?)))
}

/// Makes the request to send to the vendor from a machine without a network. `root` is the
/// contents of its vendor.root file. Free the result with trine_bytes_free().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_request(
    local: Option<&trine_local>,
    root: *const c_void,
    root_size: usize,
    request: Option<&mut MaybeUninit<*mut trine_bytes>>,
) -> trine_status {
    output(request, || {
        let root = unsafe { bytes("root", root, root_size) }?;
        block(|| get(local)?.request(root)).map(trine_bytes::new)
    })
}

/// Installs the vendor's answer to a request.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_install(
    local: Option<&trine_local>,
    answer: *const c_void,
    answer_size: usize,
) -> trine_status {
    status(|| {
        let answer = unsafe { bytes("answer", answer, answer_size) }?;
        block(|| get(local)?.install(answer)).map(drop)
    })
}

/// Ends a license that is not in use, and makes the receipt to send to the vendor. It cannot be
/// canceled. Free the result with trine_bytes_free().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_deactivate_offline(
    local: Option<&trine_local>,
    product: *const c_char,
    receipt: Option<&mut MaybeUninit<*mut trine_bytes>>,
) -> trine_status {
    output(receipt, || {
        let product = unsafe { text("product", product) }?;
        get(local)?.deactivate_offline(product)?.wait().map(trine_bytes::new)
    })
}

/// Frees a request, a receipt or the result of a remote function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_bytes_free(bytes: *mut trine_bytes) {
    unsafe { free(bytes) }
}

/// Lists the licenses, valid or not. Free the list with trine_local_licenses_free().
#[unsafe(no_mangle)]
pub extern "C" fn trine_local_status(
    local: Option<&trine_local>,
    licenses: Option<&mut MaybeUninit<Option<Box<trine_local_licenses>>>>,
) -> trine_status {
    output(licenses, || {
        let mut buffers = Buffers::default();
        let listed = block(|| get(local)?.status())?;
        let licenses = listed.iter().map(|license| trine_local_license {
            product: buffers.text(&license.product),
            license: buffers.text(&license.license),
            vendor: buffers.text(&license.vendor),
            reason: buffers.text(license.problem.as_ref().map_or("", |it| it.reason.as_str())),
            problem: buffers
                .text(&license.problem.as_ref().map(|it| it.text()).unwrap_or_default()),
            units_left: license.units_left.unwrap_or(0),
            ends: license.end.map_or(0, unix_seconds),
            contact_due: license.contact_due.map_or(0, unix_seconds),
            seats: license.seats.unwrap_or(u32::MAX),
            seats_used: license.seats_used,
            trial: license.trial,
            on_drive: license.on_drive,
            code: buffers.text(license.problem.as_ref().map_or("", |it| it.code())),
            licensee: buffers.text(&license.licensee),
            fields: buffers.text(&trine_sdk::field_lines(&license.fields)),
            valid_through: buffers.text(&license.valid_through().unwrap_or_default()),
        });
        Ok(Some(Box::new(trine_local_licenses { licenses: licenses.collect(), _buffers: buffers })))
    })
}

/// The license at `index`, valid as long as the list. NULL past the end, or for a NULL list.
#[unsafe(no_mangle)]
pub extern "C" fn trine_local_licenses_get(
    licenses: Option<&trine_local_licenses>,
    index: usize,
) -> Option<&trine_local_license> {
    licenses?.licenses.get(index)
}

/// Frees a list and its licenses.
#[unsafe(no_mangle)]
pub extern "C" fn trine_local_licenses_free(licenses: Option<Box<trine_local_licenses>>) {
    drop(licenses);
}

pub(crate) fn get(local: Option<&trine_local>) -> Result<&Local> {
    required("local", local)?.0.as_ref().map_err(Clone::clone)
}

impl trine_bytes {
    pub(crate) fn new(data: Vec<u8>) -> *mut Self {
        allocate(|buffers| Self { size: data.len(), data: buffers.bytes(data) })
    }
}
