//! This build against a real build of a release (S22).
//!
//! `TRINE_RELEASED` names that binary; `.ci/released VERSION` builds it. `TRINE_ENGINE`
//! chooses another storage engine than this build's default. `TRINE_FORMED_BY` names an earlier
//! release that forms the clusters of `rolling` and `mixed`, which then start at its level.
//!
//! `stored` is for every release, `rolling` and `mixed` for 0.1.5 and later, and `unsupported`
//! for the earlier ones.

#[allow(dead_code, reason = "the stories next door use the rest")]
#[path = "../online/caller.rs"]
mod caller;
#[allow(dead_code, reason = "the stories next door use the rest")]
#[path = "../online/cluster.rs"]
mod cluster;
#[allow(dead_code, reason = "the stories next door use the rest")]
#[path = "../online/findings.rs"]
mod findings;
#[path = "../online/in_process.rs"]
mod in_process;
mod load;
mod mixed;
mod released;
mod rolling;
mod stored;
mod unsupported;
