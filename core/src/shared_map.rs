//! An ordered map whose copies share what they have in common.
//!
//! A copy is one reference count. A change after it copies the way to one entry, which is a few nodes of sixteen, and
//! never all of the map; while nobody else holds the map it changes in place. And of two copies
//! [`SharedMap::changes_since`] finds what is different without a look at what is not: that is why this is no library's
//! map. So what hangs on a value (a store, its watchers, a mirror) pays for what changed in it, however large it is.
//!
//! It is a B+ tree: entries in leaves, all at the same depth. An inner node keeps a key with each child, which is not
//! greater than any in it; the first of them counts for nothing, since there is no other child to go to below it. Its
//! copies share these keys, since a change of a value leaves them as they are.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Index;
use std::sync::Arc;

mod changes;
mod collect;
mod cursor;
mod edit;
#[cfg(test)]
mod tests;

pub use self::changes::Change;
use self::changes::Changes;
pub use self::cursor::{Cursor, Iter};
use crate::prefetch::prefetch;

/// Most entries or children of a node.
const MOST: usize = 16;

/// Most entries of a leaf. A copy of a leaf touches everything that its entries share with others, so it has fewer
/// where they are large enough to share something.
const fn most_entries<K, V>() -> usize {
    if size_of::<(K, V)>() > 16 { MOST / 2 } else { MOST }
}

/// An ordered map whose copies share what they have in common. See the [module documentation](self).
#[derive(Clone)]
pub struct SharedMap<K, V> {
    root: Option<Arc<Node<K, V>>>,
    len: usize,
}

enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    /// The keys, and the children.
    Inner(Arc<[K]>, Vec<Arc<Self>>),
}

/// A node that several maps may have.
type SharedNode<K, V> = Arc<Node<K, V>>;

/// A child with its key.
type Child<K, V> = (K, Arc<Node<K, V>>);

impl<K: Clone, V: Clone> Clone for Node<K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Leaf(entries) => Self::Leaf(entries.clone()),
            Self::Inner(keys, children) => {
                // Counts are raised by atomic additions, which wait for their memory one after the other.
                prefetch(children.iter().map(Arc::strong_count));
                Self::Inner(keys.clone(), children.clone())
            }
        }
    }
}

impl<K, V> Node<K, V> {
    fn width(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(_, children) => children.len(),
        }
    }

    fn most(&self) -> usize {
        match self {
            Self::Leaf(_) => most_entries::<K, V>(),
            Self::Inner(..) => MOST,
        }
    }

    fn last(&self) -> Option<(&K, &V)> {
        match self {
            Self::Leaf(entries) => entries.last().map(|(key, value)| (key, value)),
            Self::Inner(_, children) => children.last().and_then(|child| child.last()),
        }
    }

    fn inner(children: Vec<Child<K, V>>) -> Self {
        let (keys, children): (Vec<K>, _) = children.into_iter().unzip();
        Self::Inner(keys.into(), children)
    }
}

/// The place of the child that a key is in, or belongs into, by the keys of all.
fn child_of<K: Borrow<Q>, Q: Ord + ?Sized>(keys: &[K], key: &Q) -> usize {
    keys.partition_point(|lowest| lowest.borrow() <= key).saturating_sub(1)
}

fn find<K: Borrow<Q>, Q: Ord + ?Sized, V>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(known, _)| known.borrow().cmp(key))
}

impl<K, V> SharedMap<K, V> {
    /// An empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { root: None, len: 0 }
    }

    /// How many entries there are.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All entries, in the order of their keys.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter::new(Cursor::of(self.root.as_deref()), self.len)
    }

    /// The entries from a key on, in order.
    #[must_use]
    pub fn iter_from<Q: Ord + ?Sized>(&self, key: &Q) -> Cursor<'_, K, V>
    where
        K: Borrow<Q>,
    {
        Cursor::from(self.root.as_deref(), key)
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The entry with the smallest key.
    #[must_use]
    pub fn first(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    /// The entry with the greatest key.
    #[must_use]
    pub fn last(&self) -> Option<(&K, &V)> {
        self.root.as_deref()?.last()
    }

    /// The last entry before a key.
    #[must_use]
    pub fn last_before<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        // Beside the way down: all of it is before the key.
        let (mut node, mut beside) = (self.root.as_deref()?, None);
        loop {
            match node {
                Node::Leaf(entries) => {
                    let at = entries.partition_point(|(known, _)| known.borrow() < key);
                    let before = at.checked_sub(1).map(|at| (&entries[at].0, &entries[at].1));
                    return before.or_else(|| beside.and_then(Node::last));
                }
                Node::Inner(keys, children) => {
                    let at = child_of(keys, key);
                    beside = at.checked_sub(1).map(|at| &*children[at]).or(beside);
                    node = &children[at];
                }
            }
        }
    }

    /// The value of a key.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_entry(key).map(|(_, value)| value)
    }

    /// The key, as the map has it, and its value.
    #[must_use]
    pub fn get_entry<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.get_entry_among(key, |_| ())
    }

    /// The same, and first a `look` at the entries that it is among: those that a change of it would copy.
    pub(crate) fn get_entry_among<Q: Ord + ?Sized>(&self, key: &Q, look: impl FnOnce(&[(K, V)])) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(entries) => {
                    look(entries);
                    let (key, value) = &entries[find(entries, key).ok()?];
                    return Some((key, value));
                }
                Node::Inner(keys, children) => node = &children[child_of(keys, key)],
            }
        }
    }

    /// Whether there is such a key.
    #[must_use]
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Where the two maps may differ, in the order of keys. What both share is passed over unseen, so this costs what
    /// changed since one became a copy of the other. Neighbours of what changed are among it, with equal values.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Change<'a, K, V>>
    where
        K: Ord,
    {
        Changes::between(earlier.root.as_ref(), self.root.as_ref(), |_, _| false)
    }

    /// The same without entries that are known to be `same` in both, which is asked of neighbours of what changed.
    pub fn changes_since_but<'a>(
        &'a self,
        earlier: &'a Self,
        same: fn(&(K, V), &(K, V)) -> bool,
    ) -> impl Iterator<Item = Change<'a, K, V>>
    where
        K: Ord,
    {
        Changes::between(earlier.root.as_ref(), self.root.as_ref(), same)
    }
}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

/// The value of a key that is known to be there.
impl<K: Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("an entry of this key")
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.changes_since(other).all(|change| change.before == change.after)
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}
