//! Options, clients, and acquiring seats.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::time::Duration;

use trine_sdk::{Client, Error, Result, Settings};

use crate::cancel::{block, start};
use crate::error::{guard, status, trine_status};
use crate::ffi::{bytes, check_array, optional_text, output, required, text, update};
use crate::request::{trine_request, trine_request_new};
use crate::seat::trine_seat;

/// Client settings. If a setter fails, trine_client_new() fails with the same error.
pub struct trine_options(Result<Settings>);

/// Connections to one cluster, and the thread that renews its seats.
pub struct trine_client(pub(crate) Arc<Client>);

/// Acquires one seat without waiting, on a client of its own that reads the environment.
/// It accepts any vendor's license, also one that the user has issued.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_acquire(
    product: *const c_char,
    seat: Option<&mut MaybeUninit<Option<Box<trine_seat>>>>,
) -> trine_status {
    output(seat, || {
        let request = unsafe { trine_request_new(product) };
        request.get()?;
        Ok(trine_client::new(None)?.acquire(&request, 1)?.next())
    })
}

/// Like trine_acquire(), but pins `root`, the contents of a vendor.root file.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_acquire_pinned(
    product: *const c_char,
    root: *const c_void,
    root_size: usize,
    seat: Option<&mut MaybeUninit<Option<Box<trine_seat>>>>,
) -> trine_status {
    output(seat, || {
        let (request, mut options) = (unsafe { trine_request_new(product) }, trine_options_new());
        request.get()?;
        unsafe { trine_options_add_vendor_root(Some(&mut options), root, root_size) };
        Ok(trine_client::new(Some(&options))?.acquire(&request, 1)?.next())
    })
}

/// Creates options that take everything from the environment. Never returns NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_options_new() -> Box<trine_options> {
    Box::new(trine_options(Ok(Settings::default())))
}

/// Sets "credentials", "host", "ca", "cert", "key", "token_file", "user", "machine", "project",
/// "proxy", "auto_sync", "drives" or "discover", in place of the variable TRINE_HOST, TRINE_CA and so
/// on. With "auto_sync" set to "0", the client does not sync node-locked licenses. With "drives" set
/// to "0", it does not look for them on removable drives. With "discover" set to "1" and a vendor
/// root, it asks the host `trine` in the DNS search domain if no server is named.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_options_set(
    options: Option<&mut trine_options>,
    name: *const c_char,
    value: *const c_char,
) -> trine_status {
    set(options, |settings| unsafe { settings.set(text("name", name)?, text("value", value)?) })
}

/// Sets how long calls retry without a definite answer: up to 24 h. The default is 10 s,
/// and up to 60 s for an acquire while the cluster is overloaded.
#[unsafe(no_mangle)]
pub extern "C" fn trine_options_set_timeout_ms(
    options: Option<&mut trine_options>,
    timeout_ms: u64,
) -> trine_status {
    set(options, |settings| {
        settings.timeout = Some(Duration::from_millis(timeout_ms));
        Ok(())
    })
}

/// Pins the contents of a vendor.root file. Each grant and renewal then needs a proof under
/// one of the pinned roots.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_options_add_vendor_root(
    options: Option<&mut trine_options>,
    root: *const c_void,
    root_size: usize,
) -> trine_status {
    set(options, |settings| {
        let root = unsafe { bytes("root", root, root_size) }?;
        settings.vendor_roots.push(trine_sdk::vendor_root(root)?);
        Ok(())
    })
}

/// Frees options. Clients do not need them after creation.
#[unsafe(no_mangle)]
pub extern "C" fn trine_options_free(options: Option<Box<trine_options>>) {
    drop(options);
}

/// Creates a client, which connects on first use. `options` may be NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_client_new(
    options: Option<&trine_options>,
    client: Option<&mut MaybeUninit<Option<Box<trine_client>>>>,
) -> trine_status {
    output(client, || Ok(Some(Box::new(trine_client::new(options)?))))
}

/// Ends the client's calls and releases its seats, which takes up to 5 s if the cluster is
/// unreachable. Later calls return TRINE_CANCELED. Frees no handle, so other threads may be using
/// them. May be called again. Ignores NULL.
#[unsafe(no_mangle)]
pub extern "C" fn trine_client_close(client: Option<&trine_client>) {
    let _ = guard(|| {
        required("client", client)?.0.close();
        Ok(())
    });
}

/// Frees a client. Its seats stay valid, and its thread ends with the last of them.
#[unsafe(no_mangle)]
pub extern "C" fn trine_client_free(client: Option<Box<trine_client>>) {
    let _ = guard(|| {
        drop(client);
        Ok(())
    });
}

/// Acquires the request's one product. Blocks for at most its wait plus the client's timeout.
#[unsafe(no_mangle)]
pub extern "C" fn trine_client_acquire(
    client: Option<&trine_client>,
    request: Option<&trine_request>,
    seat: Option<&mut MaybeUninit<Option<Box<trine_seat>>>>,
) -> trine_status {
    output(seat, || {
        Ok(required("client", client)?.acquire(required("request", request)?, 1)?.next())
    })
}

/// Acquires all of the request's products or none. Fills `seats`, an array of `length`
/// elements, with one handle for each product in order and NULL for the rest.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_client_acquire_all(
    client: Option<&trine_client>,
    request: Option<&trine_request>,
    seats: *mut Option<Box<trine_seat>>,
    length: usize,
) -> trine_status {
    status(|| {
        check_array("seats", seats, length)?;
        // SAFETY: zeroed elements are `None`.
        let seats = unsafe {
            seats.write_bytes(0, length);
            std::slice::from_raw_parts_mut(seats, length)
        };
        let mut granted =
            required("client", client)?.acquire(required("request", request)?, length)?;
        seats.fill_with(|| granted.next());
        Ok(())
    })
}

/// Consumes pay-per-use units exactly once. `units_left` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_client_consume(
    client: Option<&trine_client>,
    product: *const c_char,
    units: u64,
    units_left: Option<&mut MaybeUninit<u64>>,
) -> trine_status {
    output(units_left.or(Some(&mut MaybeUninit::uninit())), || {
        let product = unsafe { text("product", product) }?;
        block(|| required("client", client)?.0.consume(product, units, None))
    })
}

/// Like trine_client_consume(), but repeating the call within 24 h consumes nothing more. `id` is
/// 1 to 255 bytes of text, unique in the cluster, such as a UUID.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_client_consume_with_id(
    client: Option<&trine_client>,
    product: *const c_char,
    units: u64,
    id: *const c_char,
    units_left: Option<&mut MaybeUninit<u64>>,
) -> trine_status {
    output(units_left.or(Some(&mut MaybeUninit::uninit())), || {
        let (product, id) = unsafe { (text("product", product)?, text("id", id)?) };
        block(|| required("client", client)?.0.consume(product, units, Some(id)))
    })
}

/// Like trine_client_consume_with_id(), but `id` may be NULL, and `proved` says whether the charge was
/// verified under a pinned root. Feature levels below 6 give no proof. If one `is_required`, such
/// a server charges nothing, and the reason is LEVEL_TOO_LOW. `units_left` and `proved` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_client_consume_with_proof(
    client: Option<&trine_client>,
    product: *const c_char,
    units: u64,
    id: *const c_char,
    is_required: bool,
    units_left: Option<&mut MaybeUninit<u64>>,
    proved: Option<&mut MaybeUninit<bool>>,
) -> trine_status {
    let proved = proved.map(|it| it.write(false));
    output(units_left.or(Some(&mut MaybeUninit::uninit())), || {
        let (product, id) = unsafe { (text("product", product)?, optional_text("id", id)?) };
        let client = required("client", client)?;
        let (left, has_proof) =
            block(|| client.0.consume_with_proof(product, units, id, is_required))?;
        if let Some(proved) = proved {
            *proved = has_proof;
        }
        Ok(left)
    })
}

impl trine_client {
    fn new(options: Option<&trine_options>) -> Result<Self> {
        let settings = options.map(|options| options.0.clone()).transpose()?;
        Ok(Self(Arc::new(Client::new(&settings.unwrap_or_default())?)))
    }

    fn acquire(
        &self,
        request: &trine_request,
        room: usize,
    ) -> Result<impl Iterator<Item = Box<trine_seat>>> {
        let products = request.get()?.items.len();
        if products > room {
            return Err(Error::invalid(format!(
                "the request has {products} products; give trine_client_acquire_all room for each"
            )));
        }
        let seats = request.wait(&start(|| self.0.acquire(request.get()?))?)?;
        Ok(seats.into_iter().map(|seat| Box::new(trine_seat::new(seat, Arc::clone(&self.0)))))
    }
}

fn set(
    options: Option<&mut trine_options>,
    set: impl FnOnce(&mut Settings) -> Result<()>,
) -> trine_status {
    status(|| update(&mut required("options", options)?.0, set))
}
