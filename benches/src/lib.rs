//! Benches: `benches/*.rs` run them, `docs/reference/performance.md` keeps what was measured.
#![forbid(unsafe_code)]
