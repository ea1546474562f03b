//! What the live peers support, which decides how broadcasts are queued.

use crate::swim::members::member::Member;

/// The kinds of live peers in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Audience {
    /// Whether any live peer supports the compact encoding.
    pub(crate) compact: bool,
    /// Whether any live peer does not support the compact encoding.
    pub(crate) others: bool,
    /// Whether any live peer accepts announcements, and so also sends them.
    pub(crate) accepts_announcements: bool,
    /// The recipients of the value types that other programs know.
    pub(crate) of_all: Recipients,
    /// The recipients of Annulus-only value types.
    pub(crate) of_own_types: Recipients,
}

/// The numbers of peers that receive some kind of update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recipients {
    pub(crate) all: usize,
    /// Those that this node sends announcements to.
    pub(crate) accepting: usize,
}

impl Audience {
    /// Describes the live `peers`. `announces` is whether this node sends announcements.
    pub(crate) fn of<'a>(peers: impl Iterator<Item = &'a Member>, announces: bool) -> Self {
        let mut audience = Self::default();
        for peer in peers {
            let which = if peer.reads_compact() { &mut audience.compact } else { &mut audience.others };
            *which = true;
            audience.accepts_announcements |= peer.accepts_announcements();
            let accepts = announces && peer.accepts_announcements();
            audience.of_all.add(accepts);
            if peer.reads_own_types() {
                audience.of_own_types.add(accepts);
            }
        }
        audience
    }

    /// Returns whether any live peer supports Annulus-only value types.
    pub(crate) const fn has_own_types(self) -> bool {
        self.of_own_types.all > 0
    }
}

impl Recipients {
    pub(crate) const fn all_accept(self) -> bool {
        self.accepting == self.all
    }

    fn add(&mut self, accepts: bool) {
        self.all += 1;
        self.accepting += usize::from(accepts);
    }
}
