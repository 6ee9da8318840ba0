//! A copy-on-write ordered map. A clone costs a key and a pointer for each leaf of up to 64
//! entries. The clone and the original share each leaf until one of them changes it.
//!
//! A snapshot can therefore be written from a clone while the ledger applies further entries.

use std::sync::Arc;

/// The most entries in a leaf. The first change to a shared leaf copies up to this many.
const LEAF_MAX: usize = 64;

type Leaf<K, V> = Arc<Vec<(K, V)>>;

/// A copy-on-write ordered map. Small leaves are not merged. Empty ones are removed, so there are
/// never more leaves than entries.
#[derive(Debug, Clone)]
pub(crate) struct CowMap<K, V> {
    /// Invariant: each leaf is sorted and not empty. The key beside it is at most its lowest key,
    /// and above all keys of the previous leaf. The key beside the first leaf is not used.
    ///
    /// This is not a `BTreeMap`, because that code would be compiled again for each of some 60
    /// tables. Only adding or removing a whole leaf shifts the vector.
    leaves: Vec<(K, Leaf<K, V>)>,
    len: usize,
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { leaves: Vec::new(), len: 0 }
    }
}

impl<K, V> CowMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.leaves.iter().flat_map(|(_, leaf)| leaf.iter()).map(|(key, value)| (key, value))
    }

    /// Returns all entries, one leaf at a time.
    pub(crate) fn into_leaves(self) -> impl Iterator<Item = Leaf<K, V>> {
        self.leaves.into_iter().map(|(_, leaf)| leaf)
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    /// Returns the position of the leaf that `key` belongs in, or `None` if the map is empty.
    fn leaf_position(&self, key: &K) -> Option<usize> {
        let (_, later) = self.leaves.split_first()?;
        Some(later.partition_point(|(lowest, _)| lowest <= key))
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (_, leaf) = &self.leaves[self.leaf_position(key)?];
        let index = search_leaf(leaf, key).ok()?;
        Some(&leaf[index].1)
    }

    /// Returns the entries with keys above `start`.
    pub(crate) fn after(&self, start: K) -> impl Iterator<Item = (&K, &V)> {
        let first = self.leaf_position(&start).unwrap_or(0);
        let entries = self.leaves[first..].iter().flat_map(|(_, leaf)| leaf.iter());
        entries.skip_while(move |(key, _)| *key <= start).map(|(key, value)| (key, value))
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let position = self.leaf_position(key)?;
        let (_, leaf) = &mut self.leaves[position];
        let index = search_leaf(leaf, key).ok()?;
        Some(&mut Arc::make_mut(leaf)[index].1)
    }

    /// Inserts an entry, and returns the value that it replaces.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some(position) = self.leaf_position(&key) else {
            self.begin_leaf(key, value);
            return None;
        };
        let is_last = position + 1 == self.leaves.len();
        let leaf = Arc::make_mut(&mut self.leaves[position].1);
        match search_leaf(leaf, &key) {
            Ok(index) => return Some(std::mem::replace(&mut leaf[index].1, value)),
            // Start a new leaf instead of splitting, so that ascending inserts leave full leaves.
            // Elsewhere than at the end, descending inserts would each start a leaf.
            Err(LEAF_MAX) if is_last => self.begin_leaf(key, value),
            Err(_) if leaf.len() == LEAF_MAX => {
                let upper = leaf.split_off(LEAF_MAX / 2);
                leaf.shrink_to_fit();
                self.leaves.insert(position + 1, (upper[0].0.clone(), Arc::new(upper)));
                self.insert(key, value);
            }
            Err(index) => {
                make_room(leaf);
                leaf.insert(index, (key, value));
                self.len += 1;
            }
        }
        None
    }

    /// Appends an entry. Returns `false` and changes nothing unless `key` is above all other keys.
    pub(crate) fn push(&mut self, key: K, value: V) -> bool {
        match self.leaves.last_mut().map(|(_, leaf)| leaf) {
            Some(leaf) if leaf.last().is_some_and(|(last, _)| *last >= key) => return false,
            Some(leaf) if leaf.len() < LEAF_MAX => {
                let leaf = Arc::make_mut(leaf);
                make_room(leaf);
                leaf.push((key, value));
                self.len += 1;
            }
            _ => self.begin_leaf(key, value),
        }
        true
    }

    /// Appends a leaf with one entry, whose key must be above all other keys.
    fn begin_leaf(&mut self, key: K, value: V) {
        self.leaves.push((key.clone(), Arc::new(vec![(key, value)])));
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let position = self.leaf_position(key)?;
        let (_, leaf) = &mut self.leaves[position];
        let index = search_leaf(leaf, key).ok()?;
        let leaf = Arc::make_mut(leaf);
        let (_, value) = leaf.remove(index);
        self.len -= 1;
        if leaf.is_empty() {
            self.leaves.remove(position);
        } else if leaf.len() < leaf.capacity() / 4 {
            leaf.shrink_to(2 * leaf.len());
        }
        Some(value)
    }

    pub(crate) fn into_iter(self) -> impl Iterator<Item = (K, V)> {
        self.into_leaves().flat_map(Arc::unwrap_or_clone)
    }
}

/// Grows a full leaf by a few entries. Doubling would leave a third of a large map unused.
fn make_room<T>(leaf: &mut Vec<T>) {
    if leaf.len() == leaf.capacity() {
        leaf.reserve_exact(leaf.len().min(LEAF_MAX / 8).min(LEAF_MAX - leaf.len()));
    }
}

/// Returns the index of `key` in the leaf, or as an error the index at which to insert it.
fn search_leaf<K: Ord, V>(leaf: &[(K, V)], key: &K) -> Result<usize, usize> {
    leaf.binary_search_by(|(other, _)| other.cmp(key))
}

/// Compares the entries, regardless of how they are divided into leaves.
impl<K: PartialEq, V: PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for CowMap<K, V> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Few enough keys that many steps use the same one, and enough for several leaves.
    const KEYS: u16 = 8 * LEAF_MAX as u16;

    #[derive(Debug, Clone)]
    enum Step {
        Insert(u16, u8),
        Push(u16, u8),
        Change(u16, u8),
        Remove(u16),
        /// Removes a range of keys, given by its start and its length.
        Clear(u16, u16),
        Copy,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            60 => (0..KEYS, any::<u8>()).prop_map(|(key, value)| Step::Insert(key, value)),
            10 => (0..KEYS, any::<u8>()).prop_map(|(key, value)| Step::Push(key, value)),
            10 => (0..KEYS, any::<u8>()).prop_map(|(key, value)| Step::Change(key, value)),
            20 => (0..KEYS).prop_map(Step::Remove),
            1 => (0..KEYS, 0..KEYS).prop_map(|(from, count)| Step::Clear(from, count)),
            1 => Just(Step::Copy),
        ]
    }

    fn assert_matches_model(leaves: &CowMap<u16, u8>, model: &BTreeMap<u16, u8>) {
        assert_eq!(leaves.len(), model.len());
        assert!(leaves.iter().eq(model), "{leaves:?}");
        assert!(leaves.iter().rev().eq(model.iter().rev()), "{leaves:?}");
        let sizes = leaves.leaves.iter().map(|(_, leaf)| leaf.len());
        assert!(sizes.clone().all(|size| (1..=LEAF_MAX).contains(&size)), "{leaves:?}");
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map_and_clones_ignore_later_changes(
            steps in prop::collection::vec(step(), 0..2_000),
        ) {
            let (mut leaves, mut model) = (CowMap::default(), BTreeMap::new());
            let mut copies = Vec::new();
            for step in steps {
                match step {
                    Step::Insert(key, value) => {
                        assert_eq!(leaves.insert(key, value), model.insert(key, value));
                    }
                    Step::Push(key, value) => {
                        let is_highest = model.last_key_value().is_none_or(|(last, _)| *last < key);
                        assert_eq!(leaves.push(key, value), is_highest);
                        if is_highest {
                            model.insert(key, value);
                        }
                    }
                    Step::Change(key, value) => {
                        let (found, known) = (leaves.get_mut(&key), model.get_mut(&key));
                        assert_eq!(found, known);
                        found.into_iter().chain(known).for_each(|it| *it = value);
                    }
                    Step::Remove(key) => assert_eq!(leaves.remove(&key), model.remove(&key)),
                    Step::Clear(from, count) => (from..from.saturating_add(count)).for_each(|key| {
                        assert_eq!(leaves.remove(&key), model.remove(&key));
                    }),
                    Step::Copy => copies.push((leaves.clone(), model.clone())),
                }
            }
            copies.push((leaves, model));
            for (leaves, model) in copies {
                assert_matches_model(&leaves, &model);
                (0..KEYS).for_each(|key| assert_eq!(leaves.get(&key), model.get(&key)));
                assert!(leaves.after(KEYS / 2).eq(model.range(KEYS / 2 + 1..)));
                assert!(leaves.into_iter().eq(model));
            }
        }
    }

    /// Clients choose lease ids, and each new leaf shifts the leaves after it.
    #[test]
    fn descending_inserts_above_a_full_leaf_do_not_start_a_leaf_each() {
        let (mut map, full) = (CowMap::default(), LEAF_MAX as u16);
        for key in (0..full).chain((full..KEYS).rev()) {
            assert_eq!(map.insert(key, ()), None);
        }
        assert!(map.leaves.len() <= 2 * map.len() / LEAF_MAX + 1, "{map:?}");
    }

    /// Equal maps that were built in different orders have different leaves.
    #[test]
    fn maps_with_equal_entries_are_equal_despite_different_leaves() {
        let (mut up, mut down) = (CowMap::default(), CowMap::default());
        (0..KEYS).for_each(|key| assert_eq!(up.insert(key, ()), None));
        (0..2 * KEYS).rev().for_each(|key| assert_eq!(down.insert(key, ()), None));
        assert_ne!(up, down);
        (KEYS..2 * KEYS).for_each(|key| assert_eq!(down.remove(&key), Some(())));
        assert_ne!(up.leaves, down.leaves);
        assert_eq!(up, down);
    }
}
