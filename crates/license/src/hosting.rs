//! Where a license may run: in a cluster, on a single server, or on one machine or drive.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::model::{DAY_MS, InvalidModel};
use crate::product::WallTime;
use crate::terms::{Counting, Terms};

/// The empty extension that allows a single server. Ignoring it grants less.
pub const SERVER_TAG: u16 = 18;
/// The critical extension that holds a node-locked license's [`Placement`]. No feature level
/// enforces it, so no cluster or server installs such a license.
pub const LOCAL_TAG: u16 = 27;

/// What sent a request, or where a license may run.
///
/// The order of the variants is the file format's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Hosting {
    /// Three nodes.
    #[default]
    Cluster,
    /// A single server. Its license also runs in a cluster.
    Server,
    /// The application's own machine, with no server.
    Machine,
    /// A removable drive, with no server. A machine may take such a license instead.
    Drive,
}

impl Hosting {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Cluster, Self::Server, Self::Machine, Self::Drive];

    /// Its name in flags and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Server => "server",
            Self::Machine => "machine",
            Self::Drive => "drive",
        }
    }

    /// Whether the license is node-locked.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Machine | Self::Drive)
    }

    /// Whether a license with this term may be issued for such a request.
    pub fn allows(self, request: Self) -> bool {
        self == request
            || matches!(
                (self, request),
                (Self::Server, Self::Cluster) | (Self::Drive, Self::Machine)
            )
    }
}

impl fmt::Display for Hosting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The terms about where a license runs. The default is a cluster.
///
/// The order of the fields is the file format's; a later term needs a tag of its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Placement {
    /// Where it may run.
    pub hosting: Hosting,
    /// How long a node-locked license serves after its last contact with the vendor.
    pub contact_ms: Option<u64>,
    /// What the machine had used when this revision was issued, also in earlier installations.
    pub used: Used,
}

/// What a machine has used of a node-locked license.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Used {
    /// Units consumed.
    pub units: u64,
    /// The start of the usage period.
    pub first_use: Option<WallTime>,
}

impl Used {
    /// A record with these values.
    pub fn new(units: u64, first_use: Option<WallTime>) -> Self {
        Self { units, first_use }
    }

    /// The most units and the earliest use of the two.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let first_use = self.first_use.into_iter().chain(other.first_use).min();
        Self { units: self.units.max(other.units), first_use }
    }
}

impl Placement {
    /// Checks the limits, and that the other terms make sense in this place.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self, terms: &Terms) -> Result<(), InvalidModel> {
        if !self.hosting.is_local() {
            let rule = "only a node-locked license can require contact; remove the interval";
            return self.contact_ms.map_or(Ok(()), |_| Err(InvalidModel(rule)));
        }
        let model = terms.model();
        InvalidModel::first([
            (
                self.contact_ms.is_none_or(|period| (1_000..=366 * DAY_MS).contains(&period)),
                "the contact interval must be 1 second to 366 days",
            ),
            (
                matches!(terms.counting, Counting::PerInstance | Counting::Unlimited),
                "a node-locked license must be counted per instance, or be unlimited",
            ),
            (model.borrow_max_ms.is_none(), "a node-locked license cannot allow borrowing"),
            (model.named_users.is_none(), "a node-locked license cannot have named users"),
            (model.linger_ms == 0, "a node-locked license cannot have a linger time"),
            (model.idle_timeout_min_ms == 0, "a node-locked license has no idle timeout"),
            (model.overdraft == 0, "a node-locked license cannot have an overdraft"),
            (
                model.outage_tolerance_ms == 0,
                "a node-locked license cannot have an outage tolerance",
            ),
            (model.emergencies == 0, "a node-locked license cannot allow emergency mode"),
            (model.devices.is_none(), "a node-locked license cannot have a device quota"),
        ])
    }

    /// Whether `value` is the canonical encoding of a valid node-locked placement.
    pub(crate) fn is_valid(value: &[u8], terms: &Terms) -> bool {
        postcard::from_bytes(value).is_ok_and(|it: Self| {
            it.hosting.is_local() && codec::body(&it) == value && it.validate(terms).is_ok()
        })
    }
}

impl Terms {
    /// Where the license may run, and on what conditions.
    pub fn placement(&self) -> Placement {
        let only = |hosting| Placement { hosting, ..Placement::default() };
        match (self.extension(LOCAL_TAG), self.extension(SERVER_TAG)) {
            // Terms that were not validated still count as node-locked.
            (Some(value), _) => postcard::from_bytes(value)
                .ok()
                .filter(|it: &Placement| it.hosting.is_local())
                .unwrap_or(only(Hosting::Machine)),
            (None, Some(_)) => only(Hosting::Server),
            (None, None) => only(Hosting::Cluster),
        }
    }

    /// Where the license may run.
    pub fn hosting(&self) -> Hosting {
        self.placement().hosting
    }

    /// Stores the placement.
    pub fn set_placement(&mut self, placement: &Placement) {
        self.set_extension(SERVER_TAG, (placement.hosting == Hosting::Server).then(Vec::new));
        self.set_extension(LOCAL_TAG, placement.hosting.is_local().then(|| codec::body(placement)));
    }
}
