//! Listing who holds a product's seats.

use std::ffi::c_char;
use std::mem::MaybeUninit;

use crate::cancel::block;
use crate::client::trine_client;
use crate::error::trine_status;
use crate::ffi::{Buffers, output, required, text};

/// Up to 1,000 leases of a product, oldest first.
pub struct trine_holders {
    holders: Vec<trine_holder>,
    _buffers: Buffers,
}

/// One lease. Names that are unknown are empty.
#[repr(C)]
pub struct trine_holder {
    /// The user.
    pub user: *const c_char,
    /// The machine.
    pub machine: *const c_char,
    /// The holder's own label.
    pub holder: *const c_char,
    /// The time since the grant.
    pub held_ms: u64,
    /// 0 unless it is idle.
    pub idle_ms: u64,
    /// The number of seats.
    pub count: u32,
    /// The seats are borrowed.
    pub borrowed: bool,
    /// The seats are released, but still kept for their user and machine.
    pub lingering: bool,
}

/// Lists who holds seats of `product`. Returns TRINE_REFUSED unless the site policy allows it.
/// Free the list with trine_holders_free().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_client_holders(
    client: Option<&trine_client>,
    product: *const c_char,
    holders: Option<&mut MaybeUninit<Option<Box<trine_holders>>>>,
) -> trine_status {
    output(holders, || {
        let (product, mut buffers) = (unsafe { text("product", product) }?, Buffers::default());
        let listed = block(|| required("client", client)?.0.holders(product))?;
        let holders = listed.iter().map(|holder| trine_holder {
            user: buffers.text(&holder.user),
            machine: buffers.text(&holder.machine),
            holder: buffers.text(&holder.holder),
            held_ms: holder.held_ms,
            idle_ms: holder.idle_ms,
            count: holder.count,
            borrowed: holder.borrowed,
            lingering: holder.lingering,
        });
        Ok(Some(Box::new(trine_holders { holders: holders.collect(), _buffers: buffers })))
    })
}

/// The lease at `index`, valid as long as the list. NULL past the end, or for a NULL list.
#[unsafe(no_mangle)]
pub extern "C" fn trine_holders_get(
    holders: Option<&trine_holders>,
    index: usize,
) -> Option<&trine_holder> {
    holders?.holders.get(index)
}

/// Frees a list and its leases.
#[unsafe(no_mangle)]
pub extern "C" fn trine_holders_free(holders: Option<Box<trine_holders>>) {
    drop(holders);
}
