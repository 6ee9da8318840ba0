//! Another vendor's Rust library, with its own copy of the standard library.

#[unsafe(no_mangle)]
pub extern "C" fn neighbor_catches_a_panic() -> bool {
    std::panic::catch_unwind(|| std::panic::resume_unwind(Box::new(()))).is_err()
}
