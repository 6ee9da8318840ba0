//! What a station knows, as a pure function of its journal records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hex::FromHex as _;
use license::device::{Delegation, DeviceId, StationKey};
use serde::{Deserialize, Serialize};

use super::Stock;
use crate::issuer::{Check, Issued};

/// A stored record never changes meaning. Bytes are hexadecimal, and `index` counts the
/// `Requested` records from 0.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    /// Written before the cluster is asked. The key makes a repeated request count once.
    Requested {
        stock: Stock,
        name: String,
        count: u16,
        key: String,
    },
    Drawn {
        index: usize,
        delegation: String,
    },
    /// Each id takes the next serial of the oldest draw that has one.
    Issued {
        stock: Stock,
        ids: Vec<String>,
    },
    Changed {
        index: usize,
        phase: Phase,
    },
    Denied {
        product: String,
        added: Vec<String>,
        removed: Vec<String>,
    },
}

/// The stage of a draw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The cluster may have debited it.
    Drawing,
    /// The cluster did not debit it.
    Refused,
    /// It issues licenses.
    Open,
    /// The cluster may have credited the unused licenses.
    Returning,
    /// The cluster has closed it.
    Returned,
}

/// One draw of a station.
#[derive(Debug, Serialize)]
pub struct DrawStatus {
    /// What was drawn.
    #[serde(flatten)]
    pub stock: Stock,
    /// The cluster's number for the draw, once it has answered.
    pub draw: Option<u16>,
    /// Its stage.
    pub state: Phase,
    /// Licenses drawn.
    pub count: u16,
    /// Licenses issued.
    pub issued: usize,
    /// Licenses that it can still issue.
    pub remaining: u64,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) draws: Vec<Draw>,
    /// By product.
    pub(super) denied: BTreeMap<String, BTreeSet<DeviceId>>,
}

#[derive(Clone)]
pub(super) struct Draw {
    pub(super) index: usize,
    pub(super) stock: Stock,
    pub(super) name: String,
    pub(super) count: u16,
    pub(super) phase: Phase,
    pub(super) key: Arc<StationKey>,
    pub(super) delegation: Option<Delegation>,
    /// Invariant: the serials are 1 to `len()`, and at most `count`.
    serials: BTreeMap<DeviceId, u16>,
}

impl State {
    /// Returns `None` for an invalid record, after which the state is unusable.
    pub(super) fn apply(&mut self, record: Record) -> Option<()> {
        match record {
            Record::Requested { stock, name, count, key } => self.draws.push(Draw {
                index: self.draws.len(),
                stock,
                name,
                count,
                phase: Phase::Drawing,
                key: StationKey::from_bytes(&<[u8; 32]>::from_hex(key).ok()?)?.into(),
                delegation: None,
                serials: BTreeMap::new(),
            }),
            Record::Drawn { index, delegation } => {
                let draw = self.draws.get_mut(index)?;
                draw.delegation = Some(Delegation::decode(&hex::decode(delegation).ok()?).ok()?);
                draw.phase = Phase::Open;
            }
            Record::Issued { stock, ids } => {
                for id in ids {
                    let mut draws = self.draws.iter_mut();
                    let draw = draws.find(|draw| draw.remaining() > 0 && draw.stock == stock)?;
                    let serial = draw.serials.len() as u16 + 1;
                    draw.serials.insert(id.parse().ok()?, serial).is_none().then_some(())?;
                }
            }
            Record::Changed { index, phase } => self.draws.get_mut(index)?.phase = phase,
            Record::Denied { product, added, removed } => {
                let denied = self.denied.entry(product).or_default();
                for id in added {
                    denied.insert(id.parse().ok()?);
                }
                for id in removed {
                    denied.remove(&id.parse().ok()?);
                }
            }
        }
        Some(())
    }

    pub(super) fn check(&self, stock: &Stock, ids: &[DeviceId]) -> Check {
        let is_known = |id| self.draws_of(stock).any(|draw| draw.serials.contains_key(id));
        let is_denied = |id| self.denied.get(&stock.product).is_some_and(|ids| ids.contains(id));
        Check {
            known: ids.iter().map(is_known).collect(),
            denied: ids.iter().map(is_denied).collect(),
            remaining: self.remaining(stock),
            development: stock.development,
        }
    }

    /// The license of a known id. Signing is deterministic, so it is always the same.
    pub(super) fn license(&self, stock: &Stock, id: DeviceId) -> Option<Issued> {
        let draw = self.draws_of(stock).find(|draw| draw.serials.contains_key(&id))?;
        Some(Issued {
            license: draw.delegation.as_ref()?.license(&draw.key.sign(id, draw.serials[&id])),
            new: false,
            remaining: self.remaining(stock),
            offline: true,
            development: stock.development,
        })
    }

    pub(super) fn draws_of(&self, stock: &Stock) -> impl Iterator<Item = &Draw> {
        self.draws.iter().filter(move |draw| draw.stock == *stock)
    }

    fn remaining(&self, stock: &Stock) -> u64 {
        self.draws_of(stock).map(Draw::remaining).sum()
    }
}

impl Draw {
    /// In the order of their serials.
    pub(super) fn ids(&self) -> Vec<DeviceId> {
        let by_serial: BTreeMap<_, _> = self.serials.iter().map(|(id, n)| (*n, *id)).collect();
        by_serial.into_values().collect()
    }

    pub(super) fn status(&self) -> DrawStatus {
        DrawStatus {
            stock: self.stock.clone(),
            draw: self.delegation.as_ref().map(Delegation::draw),
            state: self.phase,
            count: self.count,
            issued: self.serials.len(),
            remaining: self.remaining(),
        }
    }

    fn remaining(&self) -> u64 {
        if self.phase == Phase::Open {
            u64::from(self.count) - self.serials.len() as u64
        } else {
            0
        }
    }
}
