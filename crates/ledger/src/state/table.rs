//! An ordered map with an incremental hash: the sum of its entries' hashes (S18).
//!
//! This is a multiset hash. It does not depend on the order of insertions and removals, and
//! changing an entry costs two hashes at any table size. It detects divergence but not forgery;
//! peers are authenticated elsewhere.

use std::marker::PhantomData;
use std::{fmt, iter};

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::state::cow_map::CowMap;
use crate::state::encoding::{self, Pieces, encode};
use crate::state::interner::Interner;

/// A sum of hashes: four lanes of 64 bits, each added without carry into the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Sum([u64; 4]);

impl Sum {
    fn of(hash: [u8; 32]) -> Self {
        let mut lanes = [0; 4];
        for (lane, bytes) in lanes.iter_mut().zip(hash.as_chunks::<8>().0) {
            *lane = u64::from_le_bytes(*bytes);
        }
        Self(lanes)
    }

    fn add(&mut self, item: Self) {
        for (lane, addend) in self.0.iter_mut().zip(item.0) {
            *lane = lane.wrapping_add(addend);
        }
    }

    fn subtract(&mut self, item: Self) {
        for (lane, subtrahend) in self.0.iter_mut().zip(item.0) {
            *lane = lane.wrapping_sub(subtrahend);
        }
    }
}

/// An ordered map whose methods keep its hash up to date. `KIND` is hashed with each entry, so
/// equal entries of different tables have different hashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table<K, V, const KIND: u8> {
    entries: CowMap<K, V>,
    sum: Sum,
}

impl<K, V, const KIND: u8> Default for Table<K, V, KIND> {
    fn default() -> Self {
        Self { entries: CowMap::default(), sum: Sum::default() }
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize, const KIND: u8> Table<K, V, KIND> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    pub(crate) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.entries.iter()
    }

    /// Returns the entries with keys above `start`.
    pub(crate) fn after(&self, start: K) -> impl Iterator<Item = (&K, &V)> {
        self.entries.after(start)
    }

    /// Returns a value without updating the hash. The caller must not change its encoding.
    pub(crate) fn unhashed_mut(&mut self, key: &K) -> Option<&mut V> {
        self.entries.get_mut(key)
    }

    /// Inserts an entry, replacing any with the same key.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.sum.add(Self::entry_hash(&key, &value));
        if let Some(replaced) = self.entries.insert(key.clone(), value) {
            self.sum.subtract(Self::entry_hash(&key, &replaced));
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.entries.remove(key)?;
        self.sum.subtract(Self::entry_hash(key, &value));
        Some(value)
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&V) -> bool) {
        let ended: Vec<K> =
            self.iter().filter(|(_, it)| !keeps(it)).map(|(key, _)| key.clone()).collect();
        ended.iter().for_each(|key| drop(self.remove(key)));
    }

    /// Removes the entry with the lowest key.
    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let (key, _) = self.entries.iter().next()?;
        let key = key.clone();
        let value = self.remove(&key)?;
        Some((key, value))
    }

    /// Changes an entry in place. Returns `None` if there is no such entry.
    pub(crate) fn update<R>(&mut self, key: &K, change: impl FnOnce(&mut V) -> R) -> Option<R> {
        let value = self.entries.get_mut(key)?;
        self.sum.subtract(Self::entry_hash(key, value));
        let result = change(value);
        self.sum.add(Self::entry_hash(key, value));
        Some(result)
    }

    /// Returns the incrementally maintained hash.
    pub(crate) fn sum(&self) -> Sum {
        self.sum
    }

    /// Computes the hash from all entries, for a consistency check against [`Self::sum`].
    pub(crate) fn recomputed(&self) -> Sum {
        let mut sum = Sum::default();
        self.entries.iter().for_each(|(key, value)| sum.add(Self::entry_hash(key, value)));
        sum
    }

    /// Encodes the table in chunks of a few entries. Each chunk's entries are freed once they are
    /// encoded, unless another copy of the table shares them.
    pub(crate) fn into_pieces(self) -> Pieces
    where
        K: Send + Sync + 'static,
        V: Send + Sync + 'static,
    {
        let length = encode(Vec::new(), &self.len());
        let leaves = self.entries.into_leaves().map(|leaf| leaf.iter().fold(Vec::new(), encode));
        Box::new(iter::once(length).chain(leaves))
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.entries.into_iter().map(|(_, value)| value)
    }

    fn entry_hash(key: &K, value: &V) -> Sum {
        Sum::of(encoding::digest(&(KIND, key, value)))
    }
}

/// Requires strictly ascending keys, so that a table has only one valid encoding.
impl<'de, K, V, const KIND: u8> Deserialize<'de> for Table<K, V, KIND>
where
    K: Ord + Clone + Serialize + Deserialize<'de>,
    V: Clone + Serialize + Deserialize<'de> + 'static,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(AscendingKeysVisitor(PhantomData))
    }
}

struct AscendingKeysVisitor<K, V, const KIND: u8>(PhantomData<(K, V)>);

impl<'de, K, V, const KIND: u8> Visitor<'de> for AscendingKeysVisitor<K, V, KIND>
where
    K: Ord + Clone + Serialize + Deserialize<'de>,
    V: Clone + Serialize + Deserialize<'de> + 'static,
{
    type Value = Table<K, V, KIND>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map with ascending keys")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut table, mut interner) = (Self::Value::default(), Interner::default());
        while let Some((key, mut value)) = map.next_entry::<K, V>()? {
            interner.share(&mut value);
            table.sum.add(Self::Value::entry_hash(&key, &value));
            if !table.entries.push(key, value) {
                return Err(A::Error::custom("keys are not in ascending order"));
            }
        }
        Ok(table)
    }
}
