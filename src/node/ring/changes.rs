//! Streams of ring snapshots and of ownership changes.

use std::sync::Arc;

use annulus_core::ring::{Desc, KeyRange, Operation, Snapshot};
use futures_core::Stream;
use futures_util::{StreamExt, stream};

use super::RingHandle;
use crate::actors::heartbeat::range_change::RangeChange;

impl RingHandle {
    /// Returns the key ranges for which this node's instance is a replica, regardless of its health. The list is empty
    /// if the node only reads the ring. See [`Snapshot::owned`].
    #[must_use]
    pub fn owned(&self, operation: Operation) -> Vec<KeyRange> {
        self.shared.own.as_deref().map_or_else(Vec::new, |id| self.snapshot().owned(id, operation))
    }

    /// Returns a stream that yields the current snapshot, and then a new one after every change or heartbeat.
    ///
    /// A slow consumer skips to the latest snapshot. The stream ends when the node shuts down.
    pub fn snapshots(&self) -> impl Stream<Item = Arc<Snapshot>> + Send + Unpin + use<> {
        let watch = (self.shared.published.subscribe(), self.exit.clone(), self.snapshot.clone(), None);
        Box::pin(stream::unfold(watch, |(mut published, mut exit, snapshot, last)| async move {
            loop {
                // Mark the notification as seen before loading the snapshot. In the other order, an update published in
                // between would be missed.
                published.borrow_and_update();
                let now = snapshot.load_full();
                if !last.as_ref().is_some_and(|last| Arc::ptr_eq(last, &now)) {
                    return Some((now.clone(), (published, exit, snapshot, Some(now))));
                }
                tokio::select! {
                    biased;
                    changed = published.changed() => changed.ok()?,
                    _ = exit.wait_for(Option::is_some) => return None,
                }
            }
        }))
    }

    /// Returns a stream of the key ranges that this node gains and loses, with their previous and new owners.
    ///
    /// The first item contains all ranges that the node already owns, as if the ring had been empty before. Each later
    /// item is relative to the previous one, so applying all items in order gives the node's current ranges. A slow
    /// consumer receives fewer, larger items and misses nothing.
    ///
    /// With [`Operation::Write`], the ranges of a LEAVING instance are reported while that instance can still serve the
    /// data. With [`Operation::WriteNoExtend`], they are reported after it has left.
    ///
    /// A node that only reads the ring owns nothing and receives no items. On such a node, compare
    /// [`RingHandle::snapshots`] with [`Snapshot::moved_since`].
    ///
    /// ```no_run
    /// # use annulus::{RingHandle, ring::Operation};
    /// # use futures_util::StreamExt;
    /// # async fn example(ring: RingHandle) {
    /// let mut changes = ring.ranges(Operation::Write);
    /// while let Some(change) = changes.next().await {
    ///     for moved in change.gained() {
    ///         println!("fetch the keys {:?} from one of {:?}", moved.range, moved.from);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn ranges(&self, operation: Operation) -> impl Stream<Item = RangeChange> + Send + Unpin + use<> {
        let empty = Snapshot::build(&Desc::default(), self.snapshot().options(), std::time::Duration::ZERO);
        self.ranges_since(Arc::new(empty), operation)
    }

    /// Like [`RingHandle::ranges`], but the first item contains the changes since the snapshot `held`.
    pub fn ranges_since(
        &self,
        held: Arc<Snapshot>,
        operation: Operation,
    ) -> impl Stream<Item = RangeChange> + Send + Unpin + use<> {
        let id: Arc<str> = self.shared.own.as_deref().unwrap_or_default().into();
        Box::pin(stream::unfold((self.snapshots(), held), move |(mut snapshots, mut held)| {
            let id = id.clone();
            async move {
                loop {
                    let snapshot = snapshots.next().await?;
                    let moves = snapshot.moved_for(&id, &held, operation);
                    let before = std::mem::replace(&mut held, snapshot.clone());
                    if !moves.is_empty() {
                        return Some((RangeChange { before, snapshot, id, moves }, (snapshots, held)));
                    }
                }
            }
        }))
    }
}
