//! Stories of real processes: the binary that users run, against a cluster of
//! that same binary.
//!
//! Friendly stories share one cluster, each with a product of its own
//! ([`shared::shared`]); those that stop servers have their own.

mod amnesia;
mod backup;
mod bench;
mod caller;
mod catalog;
mod certificates;
mod checkout;
mod clock;
mod cluster;
mod disk;
mod doctor;
mod drill;
mod enroll;
mod external;
mod findings;
mod firms;
mod flows;
mod help;
mod history;
mod hosts;
mod identity;
mod in_process;
mod input;
mod interrupted;
mod issuing;
mod leadership;
mod licenses;
mod lifecycle;
#[path = "../upgrade/load.rs"]
mod load;
mod newcomer;
mod offline;
mod otherhost;
mod outage;
mod plain;
mod policy;
mod pressure;
mod program;
mod proofs;
mod released;
mod replace;
mod rest;
mod restore;
mod rogue;
mod seats;
mod servers;
mod shared;
mod startup;
mod survivors;
mod terminal;
mod trust;
mod up;
mod usage;
mod vendor;
mod walls;
mod wrong_clock;

/// Reports a test that this machine cannot run. Fails if `TRINE_NO_SKIP` is set.
fn skip(reason: &str) {
    assert!(std::env::var_os("TRINE_NO_SKIP").is_none(), "must not be skipped: {reason}");
    eprintln!("skipped: {reason}");
}
