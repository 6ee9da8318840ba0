//! Plans a cluster, installs the bundle of each host, forms the cluster and follows its changes.
//!
//! Every step can be repeated, also after an interruption.

#![forbid(unsafe_code)]

mod bundle;
mod certificates;
mod directory;
mod follow;
mod form;
mod growth;
mod history;
mod install;
mod recovery;
mod render;
mod replacement;
mod restore;
mod retry;
mod rotation;
mod spec;

pub use bundle::Bundle;
pub use certificates::Request;
pub use directory::{PlanDir, Planned, PlannedHost};
pub use follow::{Followed, Live};
pub use form::{Formed, Forming};
pub use growth::{Origin, PlannedGrowth, PlannedNode, ServerChange};
pub use install::{Installed, Installer};
pub use replacement::Replacement;
pub use retry::{if_unreachable, not_ready, retry};
pub use rotation::NewCa;
pub use spec::Inputs;
