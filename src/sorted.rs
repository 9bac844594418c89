//! Maps, sorting and searching with one copy of the machine code for all types: the module is loaded into every worker's VM,
//! and with sets and maps of the standard library in place of this it would be 50 KB larger (6 %).

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::marker::PhantomData;

/// A map keyed by numeric ids that no client can choose.
#[derive(Debug)]
pub struct IdMap<K, V> {
    /// Maps ids to indexes in `values`. A generic table would add its code for each type.
    places: HashMap<u64, u64, BuildHasherDefault<IdHasher>>,
    values: Vec<Option<V>>,
    free: Vec<u64>,
    ids: PhantomData<K>,
}

/// Spreads consecutive ids by Fibonacci hashing.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self { places: HashMap::default(), values: Vec::new(), free: Vec::new(), ids: PhantomData }
    }
}

impl<K: Into<u64>, V> IdMap<K, V> {
    /// Inserts or replaces a value.
    pub fn insert(&mut self, id: K, value: V) {
        let end = self.values.len() as u64;
        let place = *self.places.entry(id.into()).or_insert_with(|| self.free.pop().unwrap_or(end));
        if let Some(old) = self.values.get_mut(place as usize) {
            *old = Some(value);
        } else {
            self.values.push(Some(value));
        }
    }

    pub fn remove(&mut self, id: K) -> Option<V> {
        let place = self.places.remove(&id.into())?;
        self.free.push(place);
        self.values.get_mut(place as usize)?.take()
    }

    pub fn get(&self, id: K) -> Option<&V> {
        self.values.get(*self.places.get(&id.into())? as usize)?.as_ref()
    }

    pub fn get_mut(&mut self, id: K) -> Option<&mut V> {
        self.values.get_mut(*self.places.get(&id.into())? as usize)?.as_mut()
    }

    /// Returns some value. Its choice is unrelated to the order of insertion.
    #[must_use]
    pub fn any(&self) -> Option<&V> {
        self.values.get(*self.places.values().next()? as usize)?.as_ref()
    }

    /// Iterates in id order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &V)> {
        let places: Vec<(&u64, &u64)> = self.places.iter().collect();
        let sorted = sorted_positions(places.len(), &mut |a, b| places.get(a).cmp(&places.get(b)));
        sorted.into_iter().filter_map(move |at| {
            let (id, place) = *places.get(at)?;
            Some((*id, self.values.get(*place as usize)?.as_ref()?))
        })
    }

    /// Iterates in arbitrary order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.iter_mut().flatten()
    }

    /// Returns the first value at or after a position, and the position after it. Values keep their positions.
    pub fn next_mut(&mut self, position: usize) -> Option<(&mut V, usize)> {
        let mut rest = self.values.get_mut(position..)?.iter_mut().zip(position + 1..);
        rest.find_map(|(value, next)| Some((value.as_mut()?, next)))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.places.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }
}

/// Returns the indexes `0..len`, stably sorted by `compare`.
///
/// The merge sort is hand-written, because the standard sort adds 11 KiB.
#[must_use]
pub fn sorted_positions(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut runs: Vec<usize> = (0..len).collect();
    let mut merged = runs.clone();
    let mut length = 1;
    while length < len {
        for (pair, places) in runs.chunks(2 * length).zip(merged.chunks_mut(2 * length)) {
            let (first, second) = pair.split_at_checked(length).unwrap_or((pair, &[]));
            let (mut first, mut second) = (first.iter().peekable(), second.iter().peekable());
            for place in places {
                let is_second = match (first.peek(), second.peek()) {
                    (Some(one), Some(other)) => compare(**other, **one).is_lt(),
                    (one, _) => one.is_none(),
                };
                let next = if is_second { second.next() } else { first.next() };
                *place = next.copied().unwrap_or_default();
            }
        }
        std::mem::swap(&mut runs, &mut merged);
        length *= 2;
    }
    runs
}

/// Returns each duplicate's index with that of its first occurrence, in order.
#[must_use]
pub fn repeats(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let sorted = sorted_positions(len, compare);
    let mut first_of = Vec::new();
    let mut first: Option<usize> = None;
    for position in sorted {
        match first {
            Some(first) if compare(first, position).is_eq() => first_of.push((position, first)),
            Some(_) | None => first = Some(position),
        }
    }
    let order = sorted_positions(first_of.len(), &mut |a, b| first_of.get(a).cmp(&first_of.get(b)));
    order.into_iter().filter_map(|at| first_of.get(at).copied()).collect()
}

/// Header names, compared without case (RFC 9110 section 5.1).
#[derive(Debug, Default)]
pub struct NameSet<'a>(Vec<&'a [u8]>);

impl<'a> NameSet<'a> {
    /// Up to this size, a linear search is faster than sorting.
    const MOST_UNSORTED: usize = 16;

    #[must_use]
    pub fn new(names: Vec<&'a [u8]>) -> Self {
        if names.len() <= Self::MOST_UNSORTED {
            return Self(names);
        }
        let at = |position: usize| names.get(position).copied().unwrap_or_default();
        let sorted = sorted_positions(names.len(), &mut |a, b| compare_names(at(a), at(b)));
        Self(sorted.into_iter().map(at).collect())
    }

    #[must_use]
    #[inline(never)]
    pub fn has(&self, name: &[u8]) -> bool {
        if self.0.len() <= Self::MOST_UNSORTED {
            return self.0.iter().any(|known| is_same_name(known, name));
        }
        self.0.binary_search_by(|probe| compare_names(probe, name)).is_ok()
    }
}

/// Compares two names without case. Most that match are equal byte for byte, which is faster to see.
#[inline(never)]
pub fn is_same_name(one: &[u8], other: &[u8]) -> bool {
    one == other || one.eq_ignore_ascii_case(other)
}

fn compare_names(a: &[u8], b: &[u8]) -> Ordering {
    a.iter().map(u8::to_ascii_lowercase).cmp(b.iter().map(u8::to_ascii_lowercase))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_map_by_ids_has_what_a_tree_has(steps in prop::collection::vec((0_u64..8, any::<bool>(), any::<u8>()), 0..60)) {
            let (mut map, mut tree) = (IdMap::<u64, u8>::default(), BTreeMap::new());
            for (id, is_put_in, value) in steps {
                if is_put_in {
                    map.insert(id, value);
                    tree.insert(id, value);
                } else {
                    prop_assert_eq!(map.remove(id), tree.remove(&id));
                }
                prop_assert_eq!(map.get(id), tree.get(&id));
                prop_assert_eq!(map.get_mut(id), tree.get_mut(&id));
                prop_assert_eq!((map.len(), map.is_empty()), (tree.len(), tree.is_empty()));
                prop_assert!(map.iter().map(|(id, value)| (id, *value)).eq(tree.iter().map(|(id, value)| (*id, *value))));
                prop_assert_eq!(map.any().is_some(), !tree.is_empty());
                prop_assert_eq!(map.values_mut().count(), tree.len());
            }
        }

        #[test]
        fn positions_are_sorted_as_by_the_standard_library(values in prop::collection::vec(0_u8..20, 0..70)) {
            let mut expected: Vec<usize> = (0..values.len()).collect();
            expected.sort_by_key(|at| values[*at]);
            prop_assert_eq!(sorted_positions(values.len(), &mut |a, b| values[a].cmp(&values[b])), expected);
        }

        #[test]
        fn repeats_are_those_that_a_map_knows_already(values in prop::collection::vec(0_u8..6, 0..40)) {
            let mut seen = BTreeMap::new();
            let mut expected = Vec::new();
            for (at, value) in values.iter().enumerate() {
                match seen.get(value) {
                    Some(first) => expected.push((at, *first)),
                    None => _ = seen.insert(*value, at),
                }
            }
            prop_assert_eq!(repeats(values.len(), &mut |a, b| values[a].cmp(&values[b])), expected);
        }

        #[test]
        fn a_set_has_its_names_in_any_case_and_no_other(
            names in prop::collection::vec("[a-cA-C]{0,3}", 0..40), asked in "[a-cA-C]{0,3}",
        ) {
            let bytes: Vec<&[u8]> = names.iter().map(|name| name.as_bytes()).collect();
            let expected = names.iter().any(|name| name.eq_ignore_ascii_case(&asked));
            prop_assert_eq!(NameSet::new(bytes).has(asked.as_bytes()), expected);
        }
    }
}
