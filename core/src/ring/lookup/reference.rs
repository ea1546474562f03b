//! References to a snapshot that threads can count separately.
//!
//! A lookup result keeps its snapshot alive. If all results cloned the same `Arc`, every lookup would write to one
//! reference count, and threads would contend for its cache line. Each thread therefore counts its results in its own
//! [`Proxy`], which holds a single reference to the snapshot.

use std::ops::Deref;
use std::sync::Arc;

/// One thread's reference to a snapshot. The alignment gives the counts of an `Arc<Proxy>` their own cache lines.
#[derive(Debug)]
#[repr(align(128))]
pub struct Proxy<T>(pub Arc<T>);

/// An owned reference to a snapshot. Any thread may use, clone or drop it.
#[derive(Debug)]
pub enum SnapshotRef<T> {
    /// Counted in the snapshot's own `Arc`.
    Direct(Arc<T>),
    /// Counted in the proxy of the thread that obtained the reference.
    Proxied(Arc<Proxy<T>>),
}

impl<T> SnapshotRef<T> {
    /// Returns the snapshot's own `Arc`.
    #[inline]
    #[must_use]
    pub fn as_arc(&self) -> &Arc<T> {
        match self {
            Self::Direct(snapshot) => snapshot,
            Self::Proxied(proxy) => &proxy.0,
        }
    }
}

impl<T> Clone for SnapshotRef<T> {
    #[inline]
    fn clone(&self) -> Self {
        match self {
            Self::Direct(snapshot) => Self::Direct(snapshot.clone()),
            Self::Proxied(proxy) => Self::Proxied(proxy.clone()),
        }
    }
}

impl<T> Deref for SnapshotRef<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.as_arc()
    }
}

impl<T> From<Arc<T>> for SnapshotRef<T> {
    #[inline]
    fn from(snapshot: Arc<T>) -> Self {
        Self::Direct(snapshot)
    }
}
