//! The current snapshot of a ring, which lookups read without writing to memory that other threads use.
//!
//! Each thread counts its references to a snapshot in its own [`Proxy`]. The thread keeps only a weak reference to
//! that proxy, and [`Published`] keeps the strong one. Publishing a snapshot or dropping the ring therefore releases
//! the old snapshot at once, even if a thread never looks up a key again. An idle thread retains a few hundred bytes
//! per ring.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::LocalKey;

use annulus_core::ring::partition::PartitionRing;
use annulus_core::ring::{Proxy, Snapshot, SnapshotRef};
use arc_swap::{ArcSwap, Cache, Guard};
use parking_lot::Mutex;

/// A thread's proxies, indexed by [`Published::slot`], each with the version of its snapshot.
type ThreadCache<T> = RefCell<Vec<(u64, Weak<Proxy<T>>)>>;

/// A type of snapshot. Each type needs its own thread-local variable, because statics cannot be generic.
pub(crate) trait Publishable: Sized + 'static {
    fn thread_cache() -> &'static LocalKey<ThreadCache<Self>>;
}

thread_local! {
    static SNAPSHOTS: ThreadCache<Snapshot> = const { RefCell::new(Vec::new()) };
    static PARTITION_RINGS: ThreadCache<PartitionRing> = const { RefCell::new(Vec::new()) };
}

impl Publishable for Snapshot {
    #[inline(always)]
    fn thread_cache() -> &'static LocalKey<ThreadCache<Self>> {
        &SNAPSHOTS
    }
}

impl Publishable for PartitionRing {
    #[inline(always)]
    fn thread_cache() -> &'static LocalKey<ThreadCache<Self>> {
        &PARTITION_RINGS
    }
}

/// Returns a version that no other snapshot in the process has, so that a reused slot cannot match. Never returns 0.
fn next_version() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// The slots of all rings in the process. Slots are reused, so a thread's cache is bounded by the largest number of
/// rings that existed at once.
static SLOTS: Mutex<Slots> = Mutex::new(Slots { created: 0, free: Vec::new() });

struct Slots {
    created: usize,
    free: Vec<usize>,
}

impl Slots {
    fn take(&mut self) -> usize {
        self.free.pop().unwrap_or_else(|| {
            self.created += 1;
            self.created - 1
        })
    }
}

/// See the module documentation. The alignment separates `version` from the reference count of an enclosing `Arc`,
/// which changes whenever a handle is cloned.
#[repr(align(128))]
pub(crate) struct Published<T> {
    /// The version of `current`. Changes only while `proxies` is locked.
    version: AtomicU64,
    /// This ring's index in every thread's cache.
    slot: usize,
    current: Arc<ArcSwap<T>>,
    /// The threads' proxies for `current`.
    proxies: Mutex<Vec<Arc<Proxy<T>>>>,
}

impl<T: Publishable> Published<T> {
    pub(crate) fn new(first: T) -> Self {
        Self {
            version: AtomicU64::new(next_version()),
            slot: SLOTS.lock().take(),
            current: Arc::new(ArcSwap::from_pointee(first)),
            proxies: Mutex::default(),
        }
    }

    /// Publishes a snapshot and returns the previous one.
    pub(crate) fn swap(&self, next: Arc<T>) -> Arc<T> {
        let mut proxies = self.proxies.lock();
        // Invalidate the proxies first. A thread that has seen the new snapshot by any route then cannot get the old
        // one from its proxy.
        self.version.store(next_version(), Ordering::SeqCst);
        let before = self.current.swap(next);
        proxies.clear();
        before
    }

    /// Returns the current snapshot for a lookup. Never waits. Allocates only on a thread's first call for a snapshot.
    #[inline(always)]
    pub(crate) fn local(&self) -> SnapshotRef<T> {
        self.cached().map_or_else(|| self.uncached(), SnapshotRef::Proxied)
    }

    /// Returns this thread's proxy for the current snapshot, if it has one.
    #[inline(always)]
    pub(crate) fn cached(&self) -> Option<Arc<Proxy<T>>> {
        let version = self.version.load(Ordering::Acquire);
        let cached = T::thread_cache().try_with(|cache| {
            let cache = cache.try_borrow().ok()?;
            cache.get(self.slot).filter(|(cached, _)| *cached == version)?.1.upgrade()
        });
        cached.ok().flatten()
    }

    /// Creates this thread's proxy. Returns a direct reference instead if that would mean waiting for another thread,
    /// or if the thread is exiting and its cache is gone.
    #[cold]
    #[inline(never)]
    fn uncached(&self) -> SnapshotRef<T> {
        match T::thread_cache().try_with(|cache| self.register(cache)) {
            Ok(Some(proxy)) => SnapshotRef::Proxied(proxy),
            _ => SnapshotRef::Direct(self.load_full()),
        }
    }

    fn register(&self, cache: &ThreadCache<T>) -> Option<Arc<Proxy<T>>> {
        let mut cache = cache.try_borrow_mut().ok()?;
        let mut proxies = self.proxies.try_lock()?;
        if proxies.len() == proxies.capacity() {
            // Remove the proxies of threads that have exited, in case the ring never changes again.
            proxies.retain(|proxy| Arc::weak_count(proxy) > 0);
        }
        let proxy = Arc::new(Proxy(self.load_full()));
        proxies.push(proxy.clone());
        if cache.len() <= self.slot {
            cache.resize_with(self.slot + 1, Default::default);
        }
        cache[self.slot] = (self.version.load(Ordering::Relaxed), Arc::downgrade(&proxy));
        Some(proxy)
    }

    /// Borrows the current snapshot briefly, without creating a proxy.
    pub(crate) fn load(&self) -> Guard<Arc<T>> {
        self.current.load()
    }

    /// Returns the current snapshot's own `Arc`, whose count all threads share.
    pub(crate) fn load_full(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Returns a cache that lends out the current snapshot, and keeps the last one that it lent in memory.
    pub(crate) fn cache(&self) -> Cache<Arc<ArcSwap<T>>, Arc<T>> {
        Cache::new(self.current.clone())
    }
}

impl<T> Drop for Published<T> {
    fn drop(&mut self) {
        SLOTS.lock().free.push(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    thread_local! {
        static NUMBERS: ThreadCache<u64> = const { RefCell::new(Vec::new()) };
    }

    impl Publishable for u64 {
        #[inline(always)]
        fn thread_cache() -> &'static LocalKey<ThreadCache<Self>> {
            &NUMBERS
        }
    }

    #[test]
    fn a_lookup_is_never_older_than_an_earlier_load() {
        const LAST: u64 = 20_000;
        let published = Published::new(0_u64);
        let read = || loop {
            let before = **published.load();
            let local = *published.local();
            assert!((before..=**published.load()).contains(&local));
            if local == LAST {
                break;
            }
        };
        thread::scope(|scope| {
            scope.spawn(read);
            scope.spawn(read);
            (1..=LAST).for_each(|number| drop(published.swap(Arc::new(number))));
        });
    }

    #[test]
    fn proxies_of_exited_threads_do_not_accumulate() {
        let published = Published::new(7_u64);
        for _ in 0..100 {
            assert!(thread::scope(|scope| scope.spawn(|| *published.local()).join()).is_ok_and(|number| number == 7));
        }
        assert!(published.proxies.lock().len() <= 4);
    }

    #[test]
    fn a_lookup_does_not_wait_for_the_publisher() {
        let published = Published::new(7_u64);
        let _publishing = published.proxies.lock();
        assert!(matches!(published.local(), SnapshotRef::Direct(number) if *number == 7));
    }

    #[test]
    fn a_reused_slot_does_not_return_the_previous_rings_snapshot() {
        // The results keep the proxies of the dropped rings alive.
        let results: Vec<_> = (0..100_u64).map(|number| Published::new(number).local()).collect();
        assert!(results.iter().map(|result| **result).eq(0..100));
    }
}
