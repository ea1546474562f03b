//! Many entries at once. A new map is built from its leaves up, without a search for the place of each entry.

use std::sync::Arc;

use super::{Child, MOST, Node, SharedMap, most_entries};

/// So many are put into each node of a new map that has room for `most`, which leaves room to grow.
const fn fill(most: usize) -> usize {
    most * 3 / 4
}

/// Of several entries with one key the last one counts.
impl<K: Ord + Clone, V> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self::from_vec(entries.into_iter().collect())
    }
}

impl<K: Ord + Clone, V> SharedMap<K, V> {
    /// Apart from `from_iter`, so that the sort is not compiled anew for each type of iterator.
    fn from_vec(mut entries: Vec<(K, V)>) -> Self {
        if !entries.is_sorted_by(|one, next| one.0 < next.0) {
            entries.sort_by(|one, other| one.0.cmp(&other.0));
            entries.dedup_by(|later, earlier| {
                let same = later.0 == earlier.0;
                if same {
                    std::mem::swap(later, earlier);
                }
                same
            });
        }
        let len = entries.len();
        let most = most_entries::<K, V>();
        if (1..=most).contains(&len) {
            return Self { root: Some(Arc::new(Node::Leaf(entries))), len };
        }
        let mut level = nodes(entries, fill(most), Node::Leaf);
        while level.len() > 1 {
            level = nodes(level, fill(MOST), Node::inner);
        }
        Self { root: level.pop().map(|(_, root)| root), len }
    }
}

/// Puts sorted entries or children into nodes, so many into each.
fn nodes<K: Clone, V, T>(list: Vec<(K, T)>, each: usize, node: impl Fn(Vec<(K, T)>) -> Node<K, V>) -> Vec<Child<K, V>> {
    let mut nodes = Vec::with_capacity(list.len().div_ceil(each));
    let mut list = list.into_iter().peekable();
    while let Some((lowest, _)) = list.peek() {
        let lowest = lowest.clone();
        nodes.push((lowest, Arc::new(node(list.by_ref().take(each).collect()))));
    }
    nodes
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V, const N: usize> From<[(K, V); N]> for SharedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}
