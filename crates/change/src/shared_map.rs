//! An ordered map whose copies share their entries, for state that has many entries and changes in few.
//!
//! A clone copies one pointer. The first write after it copies the entry, its chunk and the list of chunks. Two maps
//! with a common origin are compared by skipping the chunks that they share.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Index;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A chunk with more entries is split in two.
const CHUNK_ENTRIES_MAX: usize = 128;

type Entry<K, V> = Arc<(K, V)>;
/// Sorted, and never empty.
type Chunk<K, V> = Arc<Vec<Entry<K, V>>>;

/// A map in key order. The methods that `BTreeMap` also has behave as they do there.
pub struct SharedMap<K, V> {
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

/// The entries of a [`SharedMap`], in key order.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    /// The rest of the current chunk.
    entries: &'a [Entry<K, V>],
    /// The chunks after it.
    chunks: &'a [Chunk<K, V>],
}

impl<K, V> SharedMap<K, V> {
    /// An empty map.
    #[must_use]
    pub fn new() -> Self {
        Self {
            chunks: Arc::default(),
            len: 0,
        }
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entries.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter {
            entries: &[],
            chunks: &self.chunks,
        }
    }

    /// The keys.
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The values.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The entries whose keys are not less than `key`.
    pub fn iter_from<Q: Ord + ?Sized>(&self, key: &Q) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (chunk, Ok(at) | Err(at)) = self.locate(key);
        let (entries, chunks) = match &self.chunks[chunk..] {
            [first, rest @ ..] => (&first[at..], rest),
            [] => Default::default(),
        };
        Iter { entries, chunks }
    }

    /// The entry with a key.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.find_by(|stored| stored.borrow().cmp(key))
    }

    /// The entry for which `order`, which compares a stored key with the wanted one, returns `Equal`.
    pub fn find_by(&self, order: impl Fn(&K) -> Ordering) -> Option<(&K, &V)> {
        let (chunk, at) = self.locate_by(order);
        let (key, value) = &*self.chunks.get(chunk)?[at.ok()?];
        Some((key, value))
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Whether it has a key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.locate(key).1.is_ok()
    }

    /// The first chunk that does not end before a key, and the key's position in it.
    fn locate<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        self.locate_by(|stored| stored.borrow().cmp(key))
    }

    fn locate_by(&self, order: impl Fn(&K) -> Ordering) -> (usize, Result<usize, usize>) {
        let order = |entry: &Entry<K, V>| order(&entry.0);
        let ends_before = |chunk: &Chunk<K, V>| chunk.last().is_some_and(|e| order(e).is_lt());
        let chunk = self.chunks.partition_point(ends_before);
        let found = self.chunks.get(chunk);
        (
            chunk,
            found.map_or(Err(0), |own| own.binary_search_by(order)),
        )
    }

    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<Entry<K, V>> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk])
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// The value of a key, which is copied if another map shares it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.locate(key);
        let at = at.ok()?;
        Some(&mut Arc::make_mut(&mut self.chunk_mut(chunk)[at]).1)
    }

    /// The value of a key, which is added with the default value if it is missing.
    pub fn get_or_default<Q: Ord + ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q) -> &mut V
    where
        K: Borrow<Q>,
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.to_owned(), V::default());
        }
        let (chunk, Ok(at) | Err(at)) = self.locate(key);
        &mut Arc::make_mut(&mut self.chunk_mut(chunk)[at]).1
    }

    /// All entries, each of which is copied if another map shares it.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let chunks = Arc::make_mut(&mut self.chunks).iter_mut();
        let entries = chunks.flat_map(|chunk| Arc::make_mut(chunk).iter_mut());
        entries.map(|entry| {
            let (key, value) = Arc::make_mut(entry);
            (&*key, value)
        })
    }

    /// All values, as for [`Self::iter_mut`].
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Sets the value of a key. Returns whether the key is new.
    pub fn insert(&mut self, key: K, value: V) -> bool {
        self.insert_entry(key, value).is_none()
    }

    /// Sets the value of a key, and returns the entry that this replaces.
    pub fn replace(&mut self, key: K, value: V) -> Option<(K, V)> {
        self.insert_entry(key, value).map(Arc::unwrap_or_clone)
    }

    fn insert_entry(&mut self, key: K, value: V) -> Option<Entry<K, V>> {
        // A stored map is loaded in key order, which needs no search.
        let last = self.chunks.last().and_then(|chunk| chunk.last());
        let located = if last.is_some_and(|last| last.0 < key) {
            (self.chunks.len(), Err(0))
        } else {
            self.locate(&key)
        };
        let entry = Arc::new((key, value));
        let (chunk, at) = match located {
            (chunk, Ok(at)) => {
                return Some(std::mem::replace(&mut self.chunk_mut(chunk)[at], entry));
            }
            (chunk, Err(at)) if chunk < self.chunks.len() => (chunk, at),
            (0, _) => {
                Arc::make_mut(&mut self.chunks).push(Arc::default());
                (0, 0)
            }
            (count, _) => (count - 1, self.chunks[count - 1].len()),
        };
        self.len += 1;
        let entries = self.chunk_mut(chunk);
        entries.insert(at, entry);
        if entries.len() > CHUNK_ENTRIES_MAX {
            let upper = Arc::new(entries.split_off(CHUNK_ENTRIES_MAX / 2));
            Arc::make_mut(&mut self.chunks).insert(chunk + 1, upper);
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let removed = self.remove_by(|stored| stored.borrow().cmp(key));
        removed.map(|(_, value)| value)
    }

    /// Removes the entry that [`Self::find_by`] finds, and returns it.
    pub fn remove_by(&mut self, order: impl Fn(&K) -> Ordering) -> Option<(K, V)> {
        let (chunk, at) = self.locate_by(order);
        let at = at.ok()?;
        let entry = self.chunk_mut(chunk).remove(at);
        if self.chunks[chunk].is_empty() {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        }
        self.len -= 1;
        Some(Arc::unwrap_or_clone(entry))
    }

    /// Removes the entries that `keep` rejects.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        for (key, value) in &self.clone() {
            if !keep(key, value) {
                self.remove(key);
            }
        }
    }
}

impl<K: Ord, V: PartialEq> SharedMap<K, V> {
    /// The keys whose values differ in a `later` map, in order, each with its value here and there.
    pub fn diff<'a>(
        &'a self,
        later: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
        let (mut old, mut new) = (self.iter(), later.iter());
        std::iter::from_fn(move || {
            loop {
                while let (Some(a), Some(b)) = (old.chunks.first(), new.chunks.first())
                    && Arc::ptr_eq(a, b)
                    && old.entries.is_empty()
                    && new.entries.is_empty()
                {
                    (old.chunks, new.chunks) = (&old.chunks[1..], &new.chunks[1..]);
                }
                let order = match (old.peek(), new.peek()) {
                    (None, None) => return None,
                    (Some(a), Some(b)) if Arc::ptr_eq(a, b) || a == b => {
                        old.next()?;
                        new.next()?;
                        continue;
                    }
                    (Some(a), Some(b)) => a.0.cmp(&b.0),
                    (Some(_), None) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                };
                let a = order.is_le().then(|| old.next()).flatten();
                let b = order.is_ge().then(|| new.next()).flatten();
                return Some((a.or(b)?.0, a.map(|own| own.1), b.map(|own| own.1)));
            }
        })
    }
}

impl<'a, K, V> Iter<'a, K, V> {
    fn peek(&self) -> Option<&'a Entry<K, V>> {
        let in_next_chunk = || self.chunks.first()?.first();
        self.entries.first().or_else(in_next_chunk)
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.entries.is_empty() {
            self.entries = self.chunks.split_off_first()?;
        }
        let (key, value) = &**self.entries.split_off_first()?;
        Some((key, value))
    }
}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Borrow<Q>, V, Q: Ord + ?Sized> Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        let (chunk, at) = self.locate(key);
        &self.chunks[chunk][at.unwrap_or(usize::MAX)].1
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V> Clone for SharedMap<K, V> {
    fn clone(&self) -> Self {
        Self {
            chunks: Arc::clone(&self.chunks),
            len: self.len,
        }
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.diff(other).next().is_none()
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Hash, V: Hash> Hash for SharedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K, V> Deserialize<'de> for SharedMap<K, V>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_iter)
    }
}

/// Stores a set of names as a list, for `#[serde(with)]`.
pub mod names {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::SharedMap;

    /// Writes the list.
    ///
    /// # Errors
    /// Those of the serializer.
    pub fn serialize<S: Serializer>(set: &SharedMap<String, ()>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(set.keys())
    }

    /// Reads the list.
    ///
    /// # Errors
    /// Those of the deserializer.
    pub fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<SharedMap<String, ()>, D::Error> {
        let names = Vec::<String>::deserialize(from)?;
        Ok(names.into_iter().map(|name| (name, ())).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[test]
    fn it_behaves_like_a_btree_map_and_leaves_its_copies_alone() {
        let mut seed = 1_u64;
        let mut below = |limit: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % limit
        };
        let (mut map, mut model) = (SharedMap::new(), BTreeMap::new());
        for round in 0..200 {
            let (earlier, earlier_model) = (map.clone(), model.clone());
            for _ in 0..below(120) {
                let (key, value) = (below(1_000), below(3));
                match below(4) {
                    0 => assert_eq!(map.remove(&key), model.remove(&key)),
                    1 => {
                        *map.get_or_default(&key) += value;
                        *model.entry(key).or_default() += value;
                    }
                    2 => {
                        let replaced = model.insert(key, value).map(|old| (key, old));
                        assert_eq!(map.replace(key, value), replaced);
                    }
                    _ => assert_eq!(map.insert(key, value), model.insert(key, value).is_none()),
                }
            }
            if round % 20 == 19 {
                let first = below(1_000);
                map.retain(|key, _| *key < first);
                model.retain(|key, _| *key < first);
            }
            assert!(map.iter().eq(&model) && earlier.iter().eq(&earlier_model));
            assert_eq!(map.len(), model.len());
            let first = below(1_100);
            assert!(map.iter_from(&first).eq(model.range(first..)));
            let pairs = (0..1_000).map(|key| (key, earlier_model.get(&key), model.get(&key)));
            let found = earlier.diff(&map).map(|(key, old, new)| (*key, old, new));
            assert!(found.eq(pairs.filter(|(_, old, new)| old != new)));
        }
    }

    #[test]
    fn a_write_copies_and_compares_only_its_own_entry() {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        struct Counted(u32);
        impl Clone for Counted {
            fn clone(&self) -> Self {
                CALLS.fetch_add(1, Relaxed);
                Self(self.0)
            }
        }
        impl PartialEq for Counted {
            fn eq(&self, other: &Self) -> bool {
                CALLS.fetch_add(1, Relaxed);
                self.0 == other.0
            }
        }
        let earlier: SharedMap<_, _> = (0..10_000).map(|key| (key, Counted(0))).collect();
        let mut later = earlier.clone();
        later.get_mut(&7_777).unwrap().0 = 1;
        assert!(earlier.diff(&later).map(|(key, ..)| *key).eq([7_777]));
        assert_eq!(CALLS.load(Relaxed), 2);
    }
}
