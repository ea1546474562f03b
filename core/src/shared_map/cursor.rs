//! Iterators over a map.

use std::borrow::Borrow;

use smallvec::SmallVec;

use super::{Node, SharedNode, child_of};

/// The tree depth that can be traversed without allocating: enough for at least 100,000 entries.
pub(super) const DEPTH: usize = 8;

/// An iterator over a map's entries from a starting point, in key order.
#[derive(Clone)]
pub struct Cursor<'a, K, V> {
    /// The remaining children of each node on the current path, deepest last.
    above: SmallVec<[&'a [SharedNode<K, V>]; DEPTH]>,
    leaf: &'a [(K, V)],
}

impl<'a, K, V> Cursor<'a, K, V> {
    /// Creates a cursor over a whole subtree.
    pub(super) fn of(root: Option<&'a Node<K, V>>) -> Self {
        let mut cursor = Self { above: SmallVec::new(), leaf: &[] };
        if let Some(root) = root {
            cursor.descend(root);
        }
        cursor
    }

    /// Creates a cursor over a subtree, starting at `key`.
    pub(super) fn from<Q: Ord + ?Sized>(root: Option<&'a Node<K, V>>, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let mut cursor = Self { above: SmallVec::new(), leaf: &[] };
        let mut next = root;
        while let Some(node) = next {
            next = match node {
                Node::Leaf(entries) => {
                    cursor.leaf = &entries[entries.partition_point(|(known, _)| known.borrow() < key)..];
                    None
                }
                Node::Inner(keys, children) => {
                    let at = child_of(keys, key);
                    cursor.above.push(&children[at + 1..]);
                    Some(&children[at])
                }
            };
        }
        cursor
    }

    fn descend(&mut self, mut node: &'a Node<K, V>) {
        loop {
            match node {
                Node::Leaf(entries) => return self.leaf = entries,
                Node::Inner(_, children) => {
                    let Some((first, rest)) = children.split_first() else { return };
                    self.above.push(rest);
                    node = first;
                }
            }
        }
    }
}

impl<'a, K, V> Iterator for Cursor<'a, K, V> {
    type Item = (&'a K, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(((key, value), rest)) = self.leaf.split_first() {
                self.leaf = rest;
                return Some((key, value));
            }
            if let Some((next, rest)) = self.above.pop()?.split_first() {
                self.above.push(rest);
                self.descend(next);
            }
        }
    }
}

/// An iterator over all entries of a map, in key order.
#[derive(Clone)]
pub struct Iter<'a, K, V> {
    entries: Cursor<'a, K, V>,
    left: usize,
}

impl<'a, K, V> Iter<'a, K, V> {
    pub(super) const fn new(entries: Cursor<'a, K, V>, left: usize) -> Self {
        Self { entries, left }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let next = self.entries.next()?;
        self.left -= 1;
        Some(next)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}
