//! Plans a cluster, installs the bundle of each host and forms the cluster.
//!
//! Every step can be repeated, also after an interruption.

#![forbid(unsafe_code)]

mod bundle;
mod certificates;
mod directory;
mod form;
mod growth;
mod install;
mod render;
mod spec;

pub use bundle::Bundle;
pub use certificates::Request;
pub use directory::{PlanDir, Planned, PlannedHost};
pub use form::{Formed, Forming};
#[doc(hidden)]
pub use growth::{Origin, PlannedGrowth, PlannedNode, ServerChange};
pub use install::{Installed, Installer};
pub use spec::Inputs;
