//! Fixed scenarios in the simulator.

mod amnesia;
mod balancers;
mod batching;
mod changes;
mod closed_ports;
mod determinism;
mod failover;
mod leaders;
mod planned_moves;
mod restored;
mod shares;
mod slow;
mod snapshots;
mod storm;
mod survivors;
mod usage;
