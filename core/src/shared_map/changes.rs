//! Where two maps differ, found without a look at what they share.

use std::cmp::Ordering;
use std::sync::Arc;

use smallvec::SmallVec;

use super::cursor::DEPTH;
use super::{Node, SharedNode};

/// One key of two maps, with its value in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a, K, V> {
    /// The key.
    pub key: &'a K,
    /// Its value in the earlier map.
    pub before: Option<&'a V>,
    /// Its value in the later one.
    pub after: Option<&'a V>,
}

/// What is left of a map, the lowest level last.
struct Rest<'a, K, V>(SmallVec<[Level<'a, K, V>; DEPTH]>);

/// What is left of one node.
enum Level<'a, K, V> {
    Entries(&'a [(K, V)]),
    /// With how high these are above the entries, counted from 1.
    Children(&'a [Arc<Node<K, V>>], usize),
}

/// What comes next.
enum Next<'a, K, V> {
    Entry(&'a (K, V)),
    Node(&'a Arc<Node<K, V>>, usize),
    Nothing,
}

impl<K, V> Next<'_, K, V> {
    const fn height(&self) -> usize {
        match self {
            Self::Node(_, height) => *height,
            _ => 0,
        }
    }
}

impl<'a, K, V> Rest<'a, K, V> {
    fn of(root: &'a Node<K, V>) -> Self {
        let (mut height, mut node) = (0, root);
        while let Node::Inner(_, children) = node
            && let Some(first) = children.first()
        {
            (height, node) = (height + 1, first);
        }
        let mut rest = Self(SmallVec::new());
        rest.enter(root, height);
        rest
    }

    /// Puts what is in a node in front. `height`: that of its children.
    fn enter(&mut self, node: &'a Node<K, V>, height: usize) {
        self.0.push(match node {
            Node::Leaf(entries) => Level::Entries(entries),
            Node::Inner(_, children) => Level::Children(children, height),
        });
    }

    fn next(&mut self) -> Next<'a, K, V> {
        loop {
            match self.0.last() {
                None => return Next::Nothing,
                Some(Level::Entries([first, ..])) => return Next::Entry(first),
                Some(Level::Children([first, ..], height)) => return Next::Node(first, *height),
                Some(_) => _ = self.0.pop(),
            }
        }
    }

    /// Passes over so many of what comes next.
    fn pass(&mut self, count: usize) {
        match self.0.last_mut() {
            Some(Level::Entries(entries)) => *entries = entries.get(count..).unwrap_or_default(),
            Some(Level::Children(children, _)) => *children = children.get(count..).unwrap_or_default(),
            None => {}
        }
    }
}

/// Whether two entries are known to be the same, without a comparison of what is in them.
type Same<K, V> = fn(&(K, V), &(K, V)) -> bool;

/// The lowest nodes of two maps that have between them all in which the maps differ. After one entry was written, as
/// with every heartbeat, these are the leaves that it is in: a few glances at pointers instead of a walk with all its
/// steps.
fn where_they_differ<'a, K, V>(
    mut before: &'a SharedNode<K, V>,
    mut after: &'a SharedNode<K, V>,
) -> (&'a SharedNode<K, V>, &'a SharedNode<K, V>) {
    while let (Node::Inner(_, old), Node::Inner(_, new)) = (&**before, &**after)
        && old.len() == new.len()
    {
        let mut different = old.iter().zip(new.iter()).filter(|(old, new)| !Arc::ptr_eq(old, new));
        let (Some((old, new)), None) = (different.next(), different.next()) else { break };
        (before, after) = (old, new);
    }
    (before, after)
}

/// See [`SharedMap::changes_since`](super::SharedMap::changes_since).
pub(super) struct Changes<'a, K, V> {
    before: Rest<'a, K, V>,
    after: Rest<'a, K, V>,
    same: Same<K, V>,
}

impl<'a, K, V> Changes<'a, K, V> {
    pub(super) fn between(
        before: Option<&'a Arc<Node<K, V>>>,
        after: Option<&'a Arc<Node<K, V>>>,
        same: Same<K, V>,
    ) -> Self {
        let (before, after) = match before.zip(after) {
            Some((before, after)) if Arc::ptr_eq(before, after) => (None, None),
            Some((before, after)) => {
                let (before, after) = where_they_differ(before, after);
                (Some(before), Some(after))
            }
            None => (before, after),
        };
        let rest =
            |root: Option<&'a Arc<Node<K, V>>>| root.map_or_else(|| Rest(SmallVec::new()), |root| Rest::of(root));
        Self { before: rest(before), after: rest(after), same }
    }

    /// Passes over what both share and have at the same height. Returns whether there was something.
    fn pass_shared(&mut self) -> bool {
        let shared = match (self.before.0.last(), self.after.0.last()) {
            (Some(Level::Children(old, height)), Some(Level::Children(new, other))) if height == other => {
                old.iter().zip(*new).take_while(|(old, new)| Arc::ptr_eq(old, new)).count()
            }
            (Some(Level::Entries(old)), Some(Level::Entries(new))) => {
                old.iter().zip(*new).take_while(|(old, new)| (self.same)(old, new)).count()
            }
            _ => 0,
        };
        if shared == 0 {
            return false;
        }
        self.before.pass(shared);
        self.after.pass(shared);
        true
    }
}

impl<'a, K: Ord, V> Iterator for Changes<'a, K, V> {
    type Item = Change<'a, K, V>;

    fn next(&mut self) -> Option<Self::Item> {
        let (old, new) = loop {
            let (old, new) = (self.before.next(), self.after.next());
            if self.pass_shared() {
                continue;
            }
            // The higher one first: below it may be what the other one shares.
            let highest = old.height().max(new.height());
            if highest == 0 {
                break (old, new);
            }
            for (rest, next) in [(&mut self.before, old), (&mut self.after, new)] {
                if let Next::Node(node, height) = next
                    && height == highest
                {
                    rest.pass(1);
                    rest.enter(node, height - 1);
                }
            }
        };
        let entry = |next: Next<'a, K, V>| if let Next::Entry((key, value)) = next { Some((key, value)) } else { None };
        let (old, new) = (entry(old), entry(new));
        // Keys are compared once: most are texts.
        let order = match (old, new) {
            (Some((old, _)), Some((new, _))) => old.cmp(new),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return None,
        };
        let (old, new) = (old.filter(|_| order.is_le()), new.filter(|_| order.is_ge()));
        self.before.pass(usize::from(old.is_some()));
        self.after.pass(usize::from(new.is_some()));
        let (key, _) = old.or(new)?;
        Some(Change { key, before: old.map(|(_, value)| value), after: new.map(|(_, value)| value) })
    }
}
