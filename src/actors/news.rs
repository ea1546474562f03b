//! By which way news of others comes: broadcasts, as it should, or push/pull, which repairs what broadcasts miss.
//!
//! Where large packets are lost and small ones are not (a smaller MTU on the way, a firewall that drops fragments),
//! probes succeed and no broadcast arrives. Push/pull hides that: everything comes, half a minute late.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use super::events::EventHub;
use super::problems::Severity;

/// So many push/pulls in a row that brought news, with no broadcast in between that did, are no accident.
const ENOUGH: u32 = 4;

/// A broadcast that brings news ends it; so does this time without a push/pull that does.
const LASTS: Duration = Duration::from_secs(300);

const CODE: &str = "broadcasts_lost";

/// What came by which way.
#[derive(Debug)]
pub(crate) struct News {
    own: String,
    broadcasts: AtomicU64,
    push_pulls: AtomicU64,
    /// Push/pulls that brought news since a broadcast last did.
    in_a_row: AtomicU32,
}

impl News {
    pub(crate) fn new(own: &str) -> Self {
        Self {
            own: own.to_owned(),
            broadcasts: AtomicU64::new(0),
            push_pulls: AtomicU64::new(0),
            in_a_row: AtomicU32::new(0),
        }
    }

    /// Broadcasts of others changed something here.
    pub(super) fn by_broadcast(&self, events: &EventHub) {
        self.broadcasts.fetch_add(1, Ordering::Relaxed);
        if self.in_a_row.swap(0, Ordering::Relaxed) >= ENOUGH {
            events.clear(CODE, &self.own);
        }
    }

    /// A peer's state changed something here; one that came with a join always does.
    pub(super) fn by_push_pull(&self, join: bool, events: &EventHub) {
        self.push_pulls.fetch_add(1, Ordering::Relaxed);
        if join || self.in_a_row.fetch_add(1, Ordering::Relaxed).saturating_add(1) < ENOUGH {
            return;
        }
        let text = "this node gets updates only by push/pull; no broadcasts arrive. It sees all changes late, and \
                    heartbeats may look stale. Either all packets to it are lost, or only the large ones. Open its \
                    gossip port for UDP and check the path MTU (to make packets smaller, lower \
                    memberlist.udp_buffer_size on the other nodes)";
        events.raise_for(LASTS, CODE, &self.own, Severity::Warning, text);
    }

    /// How often something of others changed this node's values, by broadcast and by push/pull.
    pub(crate) fn counts(&self) -> [(&'static str, u64); 2] {
        [("broadcast", self.broadcasts.load(Ordering::Relaxed)), ("push_pull", self.push_pulls.load(Ordering::Relaxed))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_pulls_alone_are_told_of_and_a_broadcast_ends_it() {
        let (events, news) = (EventHub::default(), News::new("me"));
        let is_told = || !events.current_problems().is_empty();
        for _ in 0..10 {
            news.by_push_pull(true, &events);
        }
        assert!(!is_told(), "joins bring news");
        for _ in 0..3 {
            for _ in 0..ENOUGH - 1 {
                news.by_push_pull(false, &events);
            }
            assert!(!is_told());
            news.by_broadcast(&events);
        }
        for _ in 0..ENOUGH {
            news.by_push_pull(false, &events);
        }
        assert!(is_told());
        news.by_broadcast(&events);
        assert!(!is_told());
        assert_eq!(news.counts(), [("broadcast", 4), ("push_pull", u64::from(10 + 3 * (ENOUGH - 1) + ENOUGH))]);
    }
}
