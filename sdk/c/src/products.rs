//! Listing products.

use std::ffi::c_char;
use std::mem::MaybeUninit;

use crate::cancel::block;
use crate::client::trine_client;
use crate::error::trine_status;
use crate::ffi::{Buffers, output, required};

/// A list of products, sorted by name.
pub struct trine_products {
    products: Vec<trine_product>,
    _buffers: Buffers,
}

/// The sum of one product's licenses.
#[repr(C)]
pub struct trine_product {
    /// The name, in lower case.
    pub name: *const c_char,
    /// The name in the vendor's spelling.
    pub display_name: *const c_char,
    /// "serving", or why the product is not served, such as "expired".
    pub state: *const c_char,
    /// The highest licensed version; empty for any.
    pub version: *const c_char,
    /// Licensed seats; UINT64_MAX for unlimited.
    pub seats_total: u64,
    /// Seats in use.
    pub seats_used: u64,
    /// Seats not in use, including reserved ones; UINT64_MAX for unlimited.
    pub seats_free: u64,
    /// Pay-per-use units left; 0 without a counter.
    pub units_left: u64,
    /// The longest borrow; 0 if seats cannot be borrowed.
    pub borrow_max_ms: u64,
    /// The end date in seconds since 1970; 0 for never.
    pub ends: i64,
    /// Waiting requests.
    pub queue: u32,
    /// The license is a trial.
    pub trial: bool,
    /// The license is in emergency mode.
    pub emergency: bool,
}

/// Lists the licensed products. Free the list with trine_products_free().
#[unsafe(no_mangle)]
pub extern "C" fn trine_client_products(
    client: Option<&trine_client>,
    products: Option<&mut MaybeUninit<Option<Box<trine_products>>>>,
) -> trine_status {
    output(products, || {
        let mut buffers = Buffers::default();
        let listed = block(|| required("client", client)?.0.products())?;
        let products = listed.iter().map(|product| trine_product {
            name: buffers.text(&product.name),
            display_name: buffers.text(&product.display_name),
            state: buffers.text(&product.state),
            version: buffers.text(&product.version),
            seats_total: product.total.unwrap_or(u64::MAX),
            seats_used: product.used,
            seats_free: product.free.unwrap_or(u64::MAX),
            units_left: product.units_left.unwrap_or(0),
            borrow_max_ms: product.borrow_max_ms.unwrap_or(0),
            ends: product.ends_ms.unwrap_or(0) / 1_000,
            queue: product.queue,
            trial: product.trial,
            emergency: product.emergency,
        });
        Ok(Some(Box::new(trine_products { products: products.collect(), _buffers: buffers })))
    })
}

/// The product at `index`, valid as long as the list. NULL past the end, or for a NULL list.
#[unsafe(no_mangle)]
pub extern "C" fn trine_products_get(
    products: Option<&trine_products>,
    index: usize,
) -> Option<&trine_product> {
    products?.products.get(index)
}

/// Frees a list and its products.
#[unsafe(no_mangle)]
pub extern "C" fn trine_products_free(products: Option<Box<trine_products>>) {
    drop(products);
}
