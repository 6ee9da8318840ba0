//! Verifying a saved proof.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;

use crate::error::trine_status;
use crate::ffi::{allocate, bytes, free, output, text, text_or_empty};

/// What a verified proof states.
#[repr(C)]
pub struct trine_proof {
    /// The vendor's name.
    pub vendor: *const c_char,
    /// The license id.
    pub license: *const c_char,
    /// The identity that was granted the seat.
    pub subject: *const c_char,
    /// The vendor's feature text.
    pub feature_text: *const c_char,
    /// The vendor's feature bits.
    pub feature_map: u32,
    /// The seats of the whole license; 0 for unlimited.
    pub license_seats: u32,
    /// The fencing token.
    pub token: u64,
}

/// Verifies offline that a seat of `product` was once granted under `root`. It does not show
/// that the seat is still held. `version` may be NULL. Free the result with trine_proof_free().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_proof_verify(
    data: *const c_void,
    size: usize,
    root: *const c_void,
    root_size: usize,
    product: *const c_char,
    version: *const c_char,
    proof: Option<&mut MaybeUninit<*mut trine_proof>>,
) -> trine_status {
    output(proof, || {
        let verified = unsafe {
            let (data, root) = (bytes("data", data, size)?, bytes("root", root, root_size)?);
            let (product, version) =
                (text("product", product)?, text_or_empty("version", version)?);
            trine_sdk::verify_proof(data, root, product, version)?
        };
        let (terms, claim) = (verified.terms(), verified.claim());
        Ok(allocate(|buffers| trine_proof {
            vendor: buffers.text(verified.vendor()),
            license: buffers.text(&terms.license.to_string()),
            subject: buffers.text(claim.identity()),
            feature_text: buffers.text(&terms.feature.text),
            feature_map: terms.feature.map,
            license_seats: terms.seats,
            token: claim.token,
        }))
    })
}

/// Frees a proof and its strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn trine_proof_free(proof: *mut trine_proof) {
    unsafe { free(proof) }
}
