//! Scenario tests against an in-memory cluster.

mod acquire;
mod doubt;
mod failover;
mod fallback;
mod holding;
mod layers;
mod overload;
mod reacquire;
mod support;
mod trust;
mod waiting;
