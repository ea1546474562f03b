//! Bulk construction. A new map is built from the leaves up, without searching for each entry's position.

use std::sync::Arc;

use super::{Child, MAX_WIDTH, Node, SharedMap, max_entries};

/// Returns the initial width of a node with the given capacity, leaving room to grow.
const fn fill(capacity: usize) -> usize {
    capacity * 3 / 4
}

/// If a key occurs more than once, the last entry wins.
impl<K: Ord + Clone, V> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self::from_vec(entries.into_iter().collect())
    }
}

impl<K: Ord + Clone, V> SharedMap<K, V> {
    /// Separate from `from_iter` so that the sort is not compiled again for each iterator type.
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
        let capacity = max_entries::<K, V>();
        if (1..=capacity).contains(&len) {
            return Self { root: Some(Arc::new(Node::Leaf(entries))), len };
        }
        let mut level = nodes(entries, fill(capacity), Node::Leaf);
        while level.len() > 1 {
            level = nodes(level, fill(MAX_WIDTH), Node::inner);
        }
        Self { root: level.pop().map(|(_, root)| root), len }
    }
}

/// Groups sorted entries or children into nodes, with `each` items per node.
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
