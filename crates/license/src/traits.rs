//! Host fingerprints: the properties ("traits") that identify a host, their weights, and how much
//! of the weight must still match.

use std::fmt;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::sort::sort_by_key;

/// The kind of a host property.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TraitKind {
    /// The operating system's machine id.
    MachineId,
    /// A serial number or id of the mainboard or of the virtual machine.
    Board,
    /// The serial number of a physical disk.
    Disk,
    /// The address of a physical network interface.
    Network,
    /// A key file that the operator keeps beside the configuration.
    KeyFile,
}

impl TraitKind {
    /// All kinds.
    pub const ALL: [Self; 5] =
        [Self::MachineId, Self::Board, Self::Disk, Self::Network, Self::KeyFile];

    /// Returns the weight of one trait of this kind.
    ///
    /// A key file alone meets the threshold at every tolerance except `tight`. Operators use one to
    /// move a node to another host.
    pub fn weight(self) -> u8 {
        match self {
            Self::MachineId => 4,
            Self::Board | Self::Disk | Self::Network => 2,
            Self::KeyFile => 24,
        }
    }

    /// Returns the byte that identifies this kind in key derivation. It must never change.
    pub(crate) fn tag(self) -> u8 {
        match self {
            Self::MachineId => 1,
            Self::Board => 2,
            Self::Disk => 3,
            Self::Network => 4,
            Self::KeyFile => 5,
        }
    }

    /// Returns how many traits of this kind count. The limit keeps a host with twenty interfaces
    /// from being identified by its interfaces alone.
    pub fn count_max(self) -> usize {
        match self {
            Self::MachineId | Self::KeyFile => 1,
            Self::Board | Self::Disk | Self::Network => 2,
        }
    }
}

/// Longest label of a trait, in bytes.
pub const LABEL_MAX: usize = 64;

/// The most traits of one kind that are compared for a node-locked license.
#[doc(hidden)]
pub const SHOWN_MAX: usize = 32;

/// One property in a host fingerprint, such as a disk's serial number.
#[derive(Clone, PartialEq, Eq)]
pub struct Trait {
    kind: TraitKind,
    label: String,
    value: Zeroizing<Vec<u8>>,
}

impl Trait {
    /// Creates a trait. `label` is its name for operators, such as `address of eth0`, and is
    /// truncated to [`LABEL_MAX`] bytes.
    pub fn new(kind: TraitKind, label: &str, value: impl Into<Vec<u8>>) -> Self {
        let mut label = label.to_owned();
        label.truncate((0..=LABEL_MAX).rev().find(|at| label.is_char_boundary(*at)).unwrap_or(0));
        Self { kind, label, value: Zeroizing::new(value.into()) }
    }

    /// Its kind.
    pub fn kind(&self) -> TraitKind {
        self.kind
    }

    /// Its name for operators. Matching does not use it.
    pub fn label(&self) -> &str {
        &self.label
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.value
    }
}

impl fmt::Debug for Trait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The value is key material, so it is not printed.
        f.debug_tuple("Trait").field(&self.kind).field(&self.label).finish()
    }
}

/// A host fingerprint: a list of traits without duplicates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traits(Vec<Trait>);

impl Traits {
    /// Sorts a host's traits by kind and label, drops duplicates, and keeps the first
    /// [`TraitKind::count_max`] of each kind.
    pub fn of(traits: impl IntoIterator<Item = Trait>) -> Self {
        let mut traits: Vec<Trait> = traits.into_iter().collect();
        sort_by_key(&mut traits, |it| (it.kind, it.label.clone()));
        Self::first(traits, TraitKind::count_max)
    }

    /// Keeps up to [`SHOWN_MAX`] of each kind, in the given order. For opening, not for sealing.
    #[doc(hidden)]
    pub fn all(traits: Vec<Trait>) -> Self {
        Self::first(traits, |_| SHOWN_MAX)
    }

    /// Keeps [`TraitKind::count_max`] of each kind. Those with a label in `last` are chosen last.
    #[doc(hidden)]
    #[must_use]
    pub fn counted(&self, last: &[String]) -> Self {
        let mut traits = self.0.clone();
        sort_by_key(&mut traits, |it| last.contains(&it.label));
        Self::first(traits, TraitKind::count_max)
    }

    fn first(traits: Vec<Trait>, count_max: fn(TraitKind) -> usize) -> Self {
        let mut counted: Vec<Trait> = Vec::new();
        for found in traits {
            let same_kind = counted.iter().filter(|counted| counted.kind == found.kind);
            let is_duplicate = same_kind.clone().any(|counted| counted.value == found.value);
            if !is_duplicate && same_kind.count() < count_max(found.kind) {
                counted.push(found);
            }
        }
        Self(counted)
    }

    /// Iterates over the traits.
    pub fn iter(&self) -> impl Iterator<Item = &Trait> {
        self.0.iter()
    }

    /// Returns their total weight.
    pub fn weight(&self) -> u16 {
        self.0.iter().map(|found| u16::from(found.kind.weight())).sum()
    }
}

/// Returns the weight needed to open a node-locked container: the machine id and one more trait, or
/// all traits if there are fewer. A network adapter can be that trait, but is never required.
#[doc(hidden)]
pub fn local_threshold(kinds: impl Iterator<Item = TraitKind>) -> u16 {
    let required = kinds.filter(|kind| *kind != TraitKind::Network);
    let enough = TraitKind::MachineId.weight() + TraitKind::Disk.weight();
    counted_weight(required).min(enough.into())
}

impl Tolerance {
    /// Returns the weight needed to open a node-locked container of this binding strength.
    #[doc(hidden)]
    pub fn local_threshold(self, kinds: impl Iterator<Item = TraitKind>) -> u16 {
        match self {
            Self::Loose => local_threshold(kinds).min(TraitKind::MachineId.weight().into()),
            Self::Medium => local_threshold(kinds),
            Self::Tight => counted_weight(kinds.filter(|kind| *kind != TraitKind::Network)),
        }
    }
}

/// Returns the total weight, counting at most [`TraitKind::count_max`] traits of each kind.
pub(crate) fn counted_weight(kinds: impl Iterator<Item = TraitKind>) -> u16 {
    let kinds: Vec<TraitKind> = kinds.collect();
    let counted =
        |kind: TraitKind| kinds.iter().filter(move |it| **it == kind).take(kind.count_max());
    TraitKind::ALL.into_iter().flat_map(counted).map(|kind| u16::from(kind.weight())).sum()
}

/// How much of a host fingerprint may change before a container no longer opens.
///
/// The percentages apply to a node's container. For a node-locked license this is called the
/// binding strength, and other thresholds apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tolerance {
    /// 40% of the weight must match.
    Loose,
    /// 60% of the weight must match.
    #[default]
    Medium,
    /// 85% of the weight must match.
    Tight,
}

impl Tolerance {
    /// All tolerances, loosest first.
    pub const ALL: [Self; 3] = [Self::Loose, Self::Medium, Self::Tight];

    /// Returns the name used in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Loose => "loose",
            Self::Medium => "medium",
            Self::Tight => "tight",
        }
    }

    /// Returns how much of the `total` weight must match: at least 2, but never more than `total`.
    pub fn threshold(self, total: u16) -> u16 {
        let twentieths = match self {
            Self::Loose => 8,
            Self::Medium => 12,
            Self::Tight => 17,
        };
        (total * twentieths).div_ceil(20).max(2).min(total)
    }
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
