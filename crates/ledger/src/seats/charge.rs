//! Counting seats, where the leases of one station may share them.

use std::collections::BTreeMap;

use license::model::{Model, Station};
use license::product::{Version, WallTime};
use license::terms::{Counting, Terms};

use crate::name::Name;
use crate::seats::checkout::Demand;

/// The terms of a license that every request needs, decoded once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) counting: Counting,
    pub(crate) seats: u32,
    pub(crate) model: Model,
    pub(crate) feature_map: u32,
    pub(crate) version_max: Option<Version>,
    pub(crate) expiration: Option<WallTime>,
}

impl Rules {
    pub(crate) fn of(terms: &Terms) -> Self {
        let Terms { counting, seats, version_max, expiration, .. } = *terms;
        let (model, feature_map) = (terms.model(), terms.feature.map);
        Self { counting, seats, model, feature_map, version_max, expiration }
    }

    pub(crate) fn counts_stations(&self) -> bool {
        matches!(self.counting, Counting::PerStation | Counting::ExclusivePerStation)
    }

    /// Returns how a request shares seats under this license. If the license counts machines or
    /// users and the request names none, it shares with no other lease.
    pub(crate) fn sharing(&self, demand: Demand<'_>) -> Sharing {
        let kind = match self.counting {
            Counting::PerStation => Sharing::Shared,
            Counting::ExclusivePerStation => Sharing::Exclusive,
            Counting::PerInstance | Counting::Unlimited => return Sharing::Alone,
        };
        let station = match self.model.station {
            None => Some(demand.station()),
            Some(Station::Machine) => demand.machine().cloned(),
            Some(Station::User) => demand.requester().user.clone(),
        };
        station.map_or(Sharing::Alone, kind)
    }
}

/// How a lease relates to the other leases of its station.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// The lease is counted by itself.
    Alone,
    /// The station takes as many seats as its largest lease.
    Shared(Name),
    /// The station may have only one lease.
    Exclusive(Name),
}

impl Sharing {
    pub(crate) fn station(&self) -> Option<&Name> {
        match self {
            Self::Alone => None,
            Self::Shared(station) | Self::Exclusive(station) => Some(station),
        }
    }
}

/// The seats taken of a license, a reservation or a maximum.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Charge {
    pub(crate) seats: u64,
    /// The number of leases of each station and seat count.
    stations: BTreeMap<(Name, u32), u32>,
}

pub(crate) static NO_CHARGE: Charge = Charge { seats: 0, stations: BTreeMap::new() };

impl Charge {
    /// Returns the seats that one more lease of `count` would add.
    pub(crate) fn cost(&self, sharing: &Sharing, count: u32) -> u32 {
        let Sharing::Shared(station) = sharing else { return count };
        count.saturating_sub(self.leases_of(station).next_back().map_or(0, |(largest, _)| largest))
    }

    /// Returns whether the station has a seat here that another lease could share.
    pub(crate) fn is_shared_with(&self, sharing: &Sharing) -> bool {
        self.cost(sharing, 1) == 0
    }

    /// Returns the number of leases that an exclusive station has here.
    pub(crate) fn exclusive_leases(&self, sharing: &Sharing) -> u32 {
        let Sharing::Exclusive(station) = sharing else { return 0 };
        self.leases_of(station).map(|(_, leases)| leases).sum()
    }

    pub(crate) fn add(&mut self, sharing: &Sharing, count: u32) {
        self.seats += u64::from(self.cost(sharing, count));
        if let Some(station) = sharing.station() {
            *self.stations.entry((station.clone(), count)).or_default() += 1;
        }
    }

    fn remove(&mut self, sharing: &Sharing, count: u32) {
        if let Some(key) = sharing.station().map(|station| (station.clone(), count))
            && let Some(leases) = self.stations.get_mut(&key)
        {
            *leases -= 1;
            if *leases == 0 {
                self.stations.remove(&key);
            }
        }
        self.seats -= u64::from(self.cost(sharing, count));
    }

    /// Returns each seat count among a station's leases in ascending order, with its number of
    /// leases.
    fn leases_of(&self, station: &Name) -> impl DoubleEndedIterator<Item = (u32, u32)> + '_ {
        let keys = (station.clone(), 0)..=(station.clone(), u32::MAX);
        self.stations.range(keys).map(|((_, count), leases)| (*count, *leases))
    }
}

/// Charges by key. None of them is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Charges<K>(BTreeMap<K, Charge>);

impl<K> Default for Charges<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Charges<K> {
    pub(crate) fn get(&self, key: &K) -> &Charge {
        self.0.get(key).unwrap_or(&NO_CHARGE)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &Charge)> {
        self.0.iter()
    }

    pub(crate) fn add(&mut self, key: K, sharing: &Sharing, count: u32) {
        self.0.entry(key).or_default().add(sharing, count);
    }

    pub(crate) fn remove(&mut self, key: &K, sharing: &Sharing, count: u32) {
        let Some(charge) = self.0.get_mut(key) else { return };
        charge.remove(sharing, count);
        if charge.seats == 0 {
            self.0.remove(key);
        }
    }
}
