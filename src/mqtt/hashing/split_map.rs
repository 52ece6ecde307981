//! A map that may hold millions of keys: it grows, and can be walked, in steps of bounded length.

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash};
use std::mem;

use super::{Cursor, RandomState, SplitTable};

/// A [`SplitTable`] with the interface of a `HashMap`.
#[derive(Clone, Debug)]
pub struct SplitMap<K, V> {
    table: SplitTable<(K, V)>,
    hasher: RandomState,
}

impl<K, V> Default for SplitMap<K, V> {
    fn default() -> Self {
        Self { table: SplitTable::new(), hasher: RandomState::default() }
    }
}

impl<K: Hash + Eq, V> SplitMap<K, V> {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Looks a key up, and returns the stored key too.
    #[inline]
    pub fn get_key_value<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.table.find(self.hasher.hash_one(key), |entry| entry.0.borrow() == key)?;
        Some((key, value))
    }

    /// Looks a key up.
    #[inline]
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Whether the key has a value.
    pub fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Looks a key up in order to change its value.
    #[inline]
    pub fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (_, value) = self.table.find_mut(self.hasher.hash_one(key), |entry| entry.0.borrow() == key)?;
        Some(value)
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = self.hasher.hash_one(&key);
        if let Some((_, previous)) = self.table.find_mut(hash, |entry| entry.0 == key) {
            return Some(mem::replace(previous, value));
        }
        self.table.insert_unique(hash, (key, value), |entry| self.hasher.hash_one(&entry.0));
        None
    }

    /// Returns the value of a key, which `make` provides if there is none.
    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let hash = self.hasher.hash_one(&key);
        if self.table.find(hash, |entry| entry.0 == key).is_none() {
            return &mut self
                .table
                .insert_unique(hash, (key, make()), |entry| self.hasher.hash_one(&entry.0))
                .1;
        }
        &mut self.table.find_mut(hash, |entry| entry.0 == key).expect("the key has just been found").1
    }

    /// Takes a key out.
    pub fn remove<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.table.remove(self.hasher.hash_one(key), |entry| entry.0.borrow() == key).map(|(_, value)| value)
    }

    /// Visits all entries at once.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.table.iter().map(|(key, value)| (key, value))
    }

    /// Visits all keys at once.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.table.iter().map(|(key, _)| key)
    }

    /// Visits all values at once.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.table.iter().map(|(_, value)| value)
    }

    /// Returns the entries of one part, and the cursor of the next part unless this is the last.
    pub fn part(&self, at: Cursor) -> (impl Iterator<Item = (&K, &V)>, Option<Cursor>) {
        let (entries, next) = self.table.part(at);
        (entries.map(|(key, value)| (key, value)), next)
    }

    /// Removes the entries of one part that `keep` refuses, and returns the cursor of the next part.
    pub fn retain_part(&mut self, at: Cursor, mut keep: impl FnMut(&K, &mut V) -> bool) -> Option<Cursor> {
        self.table.retain_part(at, |(key, value)| keep(key, value))
    }

    /// Removes all entries that `keep` refuses, at once.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.table.retain(|(key, value)| keep(key, value));
    }
}

impl<K, V> IntoIterator for SplitMap<K, V> {
    type Item = (K, V);
    type IntoIter = <SplitTable<(K, V)> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.table.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_answers_as_a_plain_map_does() {
        let (mut map, mut model) = (SplitMap::default(), BTreeMap::new());
        for step in 0..100_000_u64 {
            let key = step * 7_919 % 30_011;
            match step % 4 {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                1 => assert_eq!(map.get_or_insert_with(key, || step), model.entry(key).or_insert(step)),
                _ => assert_eq!(map.insert(key, step), model.insert(key, step)),
            }
            assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
        }
        assert_eq!(map.into_iter().collect::<BTreeMap<_, _>>(), model);
    }
}
