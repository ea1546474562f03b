//! Connection slots ("places"), and eviction when they run out.
//!
//! Idle or slow clients must not delay a probe, because a node that fails its probes is taken out of service or killed.
//! New connections therefore never wait for a slot. When all slots are in use, the longest idle connection is closed.
//! If none is idle, the new connection gets a reserved slot that serves only probes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// The connection slots of a server.
pub(super) struct Places {
    /// Number of general slots.
    all: usize,
    /// Number of extra slots for probes.
    reserve: usize,
    taken: Mutex<Vec<Arc<Place>>>,
    /// Logical clock that orders client activity.
    clock: AtomicU64,
}

/// The slot of one connection.
#[derive(Debug)]
pub(super) struct Place {
    /// Whether the slot serves only probes.
    pub(super) reserved: bool,
    /// Cancelled when the connection is evicted.
    pub(super) lost: CancellationToken,
    /// Number of requests in progress.
    answering: AtomicUsize,
    /// Whether a write is waiting for the client to read.
    writing: AtomicBool,
    /// Logical time of the last activity.
    last: AtomicU64,
}

/// A connection's guard, which frees its slot on drop.
pub(super) struct Taken {
    places: Arc<Places>,
    place: Arc<Place>,
}

impl Places {
    pub(super) fn new(all: usize, reserve: usize) -> Arc<Self> {
        Arc::new(Self { all, reserve, taken: Mutex::default(), clock: AtomicU64::new(0) })
    }

    fn taken(&self) -> MutexGuard<'_, Vec<Arc<Place>>> {
        self.taken.lock()
    }

    /// Allocates a slot, evicting a connection if necessary. Also returns whether all general slots were in use.
    pub(super) fn take(self: &Arc<Self>) -> (Taken, bool) {
        let mut taken = self.taken();
        let crowded = taken.len() >= self.all;
        if crowded && !evict(&mut taken, |place| place.is_idle()) && taken.len() >= self.all + self.reserve {
            evict(&mut taken, |place| place.reserved);
        }
        let place = Arc::new(Place {
            reserved: taken.len() >= self.all,
            lost: CancellationToken::new(),
            answering: AtomicUsize::new(0),
            writing: AtomicBool::new(false),
            last: AtomicU64::new(self.clock.fetch_add(1, Ordering::Relaxed)),
        });
        taken.push(place.clone());
        (Taken { places: self.clone(), place }, crowded)
    }

    /// Closes the longest idle connection. Returns `false` if none is idle.
    pub(super) fn close_one(&self) -> bool {
        evict(&mut self.taken(), |place| place.is_idle())
    }
}

/// Evicts the least recently active connection that satisfies `may_go`.
fn evict(taken: &mut Vec<Arc<Place>>, may_go: impl Fn(&Place) -> bool) -> bool {
    let candidates = taken.iter().enumerate().filter(|(_, place)| may_go(place));
    let Some((index, _)) = candidates.min_by_key(|(_, place)| place.last.load(Ordering::Relaxed)) else { return false };
    taken.swap_remove(index).lost.cancel();
    true
}

impl Place {
    fn is_idle(&self) -> bool {
        self.answering.load(Ordering::Relaxed) == 0 && !self.writing.load(Ordering::Relaxed)
    }
}

impl Taken {
    pub(super) fn place(&self) -> &Arc<Place> {
        &self.place
    }

    /// Marks a request as in progress until the returned guard is dropped.
    pub(super) fn answering(self: &Arc<Self>) -> Answering {
        self.place.answering.fetch_add(1, Ordering::Relaxed);
        Answering(self.clone())
    }

    /// Records whether a write is waiting for the client to read.
    pub(super) fn writing(&self, waits: bool) {
        self.place.writing.store(waits, Ordering::Relaxed);
        self.touch();
    }

    fn touch(&self) {
        self.place.last.store(self.places.clock.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.places.taken().retain(|place| !Arc::ptr_eq(place, &self.place));
    }
}

/// See [`Taken::answering`].
pub(super) struct Answering(Arc<Taken>);

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.touch();
        self.0.place.answering.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_idle_connection_is_evicted() {
        let places = Places::new(2, 1);
        let first = Arc::new(places.take().0);
        let (second, crowded) = places.take();
        assert!(!crowded);
        drop(first.answering());
        let (third, crowded) = places.take();
        assert!(crowded && !third.place().reserved);
        assert!(second.place().lost.is_cancelled(), "the first was active more recently");
        assert!(!first.place().lost.is_cancelled());
        drop(second);
        drop(third);
        let (_, crowded) = places.take();
        assert!(!crowded);
    }

    #[test]
    fn probes_get_reserved_slots_when_all_connections_are_busy() {
        let places = Places::new(2, 1);
        let [first, second] = [places.take().0, places.take().0].map(Arc::new);
        let (answering, _writing) = (first.answering(), second.writing(true));
        let (probe, crowded) = places.take();
        assert!(crowded && probe.place().reserved);
        assert!(![&first, &second].iter().any(|taken| taken.place().lost.is_cancelled()));
        let probe = Arc::new(probe);
        let _busy = probe.answering();
        let (next, _) = places.take();
        assert!(next.place().reserved && probe.place().lost.is_cancelled(), "a probe evicts another probe");
        assert!(places.close_one() && !places.close_one());
        assert!(next.place().lost.is_cancelled());
        drop(answering);
        assert!(places.close_one() && first.place().lost.is_cancelled());
    }
}
