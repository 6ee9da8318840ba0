//! Additions to libFuzzer: a mutation for postcard's integers, and a limit on allocations.

use std::alloc::{GlobalAlloc, Layout, System};

use chacha20::ChaCha8Rng;
use chacha20::rand_core::{Rng, SeedableRng};

/// libFuzzer enforces `-malloc_limit_mb` only under a sanitizer.
const ALLOCATION_BYTES_MAX: usize = 128 << 20;

// Postcard's integers have a variable length, so byte mutations rarely make an extreme one.
libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    if !seed.is_multiple_of(3) || str::from_utf8(&data[..size]).is_ok() {
        return libfuzzer_sys::fuzzer_mutate(data, size, size_max);
    }
    let mut rng = ChaCha8Rng::seed_from_u64(seed.into());
    let mut below = |limit: usize| rng.next_u32() as usize % limit;
    let start = below(size);
    let end = (start..size).find(|at| data[*at] < 0x80).map_or(size, |last| last + 1);
    let maximum = u64::MAX >> [0, 0, 1, 2, 11, 32, 48, 62][below(8)];
    let number = postcard::to_stdvec(&(maximum - below(4) as u64)).unwrap();
    let changed = [&data[..start], &number, &data[end..size]].concat();
    let size = changed.len().min(size_max);
    data[..size].copy_from_slice(&changed[..size]);
    size
});

#[global_allocator]
static ALLOCATOR: Limited = Limited;

/// Fails a large allocation, which aborts the process. The default `realloc` calls `alloc`.
struct Limited;

// SAFETY: it returns null, or passes its caller's arguments to the system's allocator.
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_BYTES_MAX {
            return std::ptr::null_mut();
        }
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}
