//! Signing in to seats that the vendor hosts, and joining a site's server.

use std::ffi::{c_char, c_void};

use crate::cancel::block;
use crate::error::{status, trine_status};
use crate::ffi::{c_string, optional_text, required};
use crate::local::{get, trine_local};

/// Shows the user which page to open and which code to enter there. It runs on the thread that is
/// signing in. The strings are valid during the call.
pub type trine_approval_callback =
    Option<unsafe extern "C" fn(url: *const c_char, code: *const c_char, context: *mut c_void)>;

/// Signs in at the "portal" with the code of a hosted ticket. If `ticket` is NULL, runs `callback`
/// once and waits until the user has approved this device. Otherwise `callback` may be NULL.
/// Clients that are created afterward use the sign-in, unless they are given a server.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_sign_in(
    local: Option<&trine_local>,
    ticket: *const c_char,
    callback: trine_approval_callback,
    context: *mut c_void,
) -> trine_status {
    status(|| {
        let local = get(local)?;
        if let Some(ticket) = unsafe { optional_text("ticket", ticket) }? {
            return block(|| local.sign_in(ticket));
        }
        let callback = required("callback", callback)?;
        let approval = block(|| local.request_approval())?;
        let (url, code) = (c_string(approval.url()), c_string(approval.code()));
        // SAFETY: the application passed this pair.
        unsafe { callback(url.as_ptr(), code.as_ptr(), context) };
        block(|| approval.finish())
    })
}

/// Removes this device at the "portal", and deletes its sign-in. Succeeds if there is none.
#[unsafe(no_mangle)]
pub extern "C" fn trine_local_sign_out(local: Option<&trine_local>) -> trine_status {
    status(|| block(|| get(local)?.sign_out()))
}

/// Joins a site's server with a code from its administrator. Clients that are created afterward use
/// it. If `all_users` is not 0, all users of this machine can, which needs an administrator's rights.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_local_join(
    local: Option<&trine_local>,
    code: *const c_char,
    all_users: u32,
) -> trine_status {
    status(|| {
        let code = required("code", unsafe { optional_text("code", code) }?)?;
        block(|| get(local)?.join(code, all_users != 0))
    })
}
