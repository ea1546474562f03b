//! The published view, which names the primary. Readers load it without a lock.

use std::sync::Arc;
use std::time::Instant;

use annulus_core::migration::View;
use arc_swap::ArcSwap;
use tokio::task::coop::cooperative;

use crate::task::watch;

/// The current [`View`]. Only the mirror actor replaces it.
///
/// The actor swaps the view before it wakes the subscribers, and a subscriber loads the view after it has subscribed or
/// was woken. A swap that a load has missed therefore always causes another wake-up.
pub(crate) struct PublishedView {
    current: ArcSwap<Current>,
    swapped: watch::Sender<()>,
}

struct Current {
    view: View,
    flipped_at: Option<Instant>,
}

impl PublishedView {
    pub(super) fn new(view: View) -> Self {
        Self { current: ArcSwap::from_pointee(Current { view, flipped_at: None }), swapped: watch::Sender::new(()) }
    }

    pub(crate) fn load(&self) -> View {
        self.current.load().view
    }

    /// Returns the time of the last flip.
    pub(crate) fn flipped_at(&self) -> Option<Instant> {
        self.current.load().flipped_at
    }

    pub(super) fn publish(&self, view: View, now: Instant) {
        let has_flipped = view.generation != self.load().generation;
        let flipped_at = if has_flipped { Some(now) } else { self.flipped_at() };
        self.current.store(Arc::new(Current { view, flipped_at }));
        self.swapped.send_replace(());
    }

    /// Returns a receiver that wakes after each later swap. Subscribe first, and then load the view.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.swapped.subscribe()
    }

    /// Returns the view once it meets the condition. Takes no lock if it already does.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&View) -> bool) -> View {
        let matching = || Some(self.load()).filter(&condition);
        // A caller that reads in a loop still yields to the other tasks of its thread.
        cooperative(async {
            if let Some(view) = matching() {
                return view;
            }
            let mut swaps = self.subscribe();
            loop {
                if let Some(view) = matching() {
                    return view;
                }
                // This cannot fail, because `self` holds the sender.
                _ = swaps.changed().await;
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use annulus_core::clock::Now;
    use annulus_core::migration::{MultiConfig, MultiCore};
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_waiter_sees_a_swap_that_follows_any_of_its_checks() {
        let now = Now::read();
        let first = MultiCore::new(MultiConfig::default(), now).view();
        // The first check precedes the subscription, and the second one the wait.
        for racing_check in 0..2 {
            let published = PublishedView::new(first);
            let checks = std::cell::Cell::new(0);
            let has_flipped = |view: &View| {
                if checks.replace(checks.get() + 1) == racing_check {
                    published.publish(View { generation: 1, ..first }, now.mono);
                }
                view.generation == 1
            };
            assert!(published.wait_for(has_flipped).now_or_never().is_some(), "check {racing_check}");
            assert_eq!(published.flipped_at(), Some(now.mono));
        }
    }
}
