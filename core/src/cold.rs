//! Sorting and collecting for cold paths, such as reports, pages and commands.
//!
//! The standard library compiles about 10 kB of sorting code for each call of `sort_by` or `sort_by_key`, and for each
//! iterator that is collected into a `BTreeMap`. These methods give the same results with less code, but run slower.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Stable sorts that share one copy of the algorithm.
pub trait ColdSort<T> {
    /// Like [`slice::sort_by`].
    fn cold_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn cold_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.cold_sort_by(|one, other| key(one).cmp(&key(other)));
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_indices(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        permute(sources, &mut |one, other| self.swap(one, other));
    }
}

fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices: Vec<usize> = (0..len).collect();
    indices.sort_by(|one, other| compare(*one, *other));
    indices
}

/// Moves the item at `sources[place]` to `place`, one cycle of the permutation at a time.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut place = start;
        loop {
            let source = std::mem::replace(&mut sources[place], place);
            if source == start {
                break;
            }
            swap(place, source);
            place = source;
        }
    }
}

/// Builds a map by insertion, which needs no sort.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Like `collect::<BTreeMap<_, _>>()`. The last value of a key wins.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_equal_those_of_the_standard_library(keys in proptest::collection::vec(0_u8..8, 0..100)) {
            let mut pairs: Vec<(u8, usize)> = keys.into_iter().zip(0..).collect();
            prop_assert_eq!(pairs.iter().copied().collect_map(), pairs.iter().copied().collect());

            let mut expected = pairs.clone();
            expected.sort_by_key(|(key, _)| *key);
            pairs.cold_sort_by_key(|(key, _)| *key);
            prop_assert_eq!(pairs, expected);
        }
    }
}
