//! Scenario tests against an in-memory cluster.

mod acquire;
mod doubt;
mod failover;
mod fallback;
#[cfg(target_os = "linux")]
mod fork;
mod holding;
mod layers;
mod overload;
mod reacquire;
mod support;
mod trust;
mod waiting;
