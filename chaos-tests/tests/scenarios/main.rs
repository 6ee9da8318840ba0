//! Fixed scenarios in the simulator.

mod amnesia;
mod determinism;
mod doors;
mod failover;
mod leaders;
mod restored;
mod shares;
mod snapshots;
mod storm;
mod usage;
