//! What outlives the gossip actor: the store itself, and what it needs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use actix::Recipient;
use annulus_core::clock::Now;
use annulus_core::kv::gossip::{Contents, GossipConfig, GossipStore, Output};
use annulus_core::kv::{CasOutcome, Codecs, StoreError, Value};
use annulus_core::swim::UserBroadcast;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::confirmations::{Confirmations, Kept};
use super::left_out::LeftOutKeys;
use super::report;
use crate::actors::events::{EventHub, NodeEvent};
use crate::actors::news::News;
use crate::actors::protocol::{BroadcastUpdates, SayInShort};
use crate::actors::watch_hub::{Notifying, WatchHub};
use crate::env::Env;

/// What outlives the actor.
///
/// The store is used by the actor, for what others send, and by everybody who writes, in their own threads: a write
/// that had to wait for the actor would take as long as waking two threads does. Each holds it for one operation or one
/// pair at a time.
pub(crate) struct GossipShared {
    env: Env,
    config: GossipConfig,
    codecs: Arc<Codecs>,
    store: Mutex<GossipStore>,
    /// A live handle: the store writes through it, so it is always current.
    pub(crate) contents: Contents,
    pub(crate) hub: Arc<WatchHub>,
    pub(crate) events: EventHub,
    /// Tells the members what changed here.
    pub(crate) broadcasts: OnceLock<Recipient<BroadcastUpdates>>,
    /// Says something to the stores of other nodes.
    pub(crate) in_short: OnceLock<Recipient<SayInShort>>,
    /// Who waits to hear that others keep a write.
    pub(crate) confirmations: Confirmations,
    /// Whether there are members that do not understand that.
    pub(crate) whole_wanted: Arc<AtomicBool>,
    /// Keys that had no room in the last push/pull.
    pub(crate) left_out: LeftOutKeys,
    /// By which way news come.
    pub(crate) news: Arc<News>,
    /// What became of compare-and-swaps.
    pub(crate) cas: CasCounts,
    /// Whether a write of ours could be sent to nobody, and its writer was told so.
    pub(super) unsent: AtomicBool,
}

impl GossipShared {
    /// An empty store of the node with this id.
    pub(crate) fn new(
        node: &str,
        config: GossipConfig,
        notifying: Notifying,
        codecs: Arc<Codecs>,
        events: EventHub,
    ) -> Self {
        let store = GossipStore::new(config.clone(), codecs.clone());
        Self {
            env: events.env().clone(),
            config,
            codecs,
            contents: store.contents(),
            store: Mutex::new(store),
            hub: Arc::new(WatchHub::new(notifying)),
            events,
            broadcasts: OnceLock::new(),
            in_short: OnceLock::new(),
            confirmations: Confirmations::default(),
            whole_wanted: Arc::new(AtomicBool::new(true)),
            left_out: LeftOutKeys::default(),
            news: Arc::new(News::new(node)),
            cas: CasCounts::default(),
            unsent: AtomicBool::new(false),
        }
    }

    /// The present, for the store.
    pub(crate) fn now(&self) -> Now {
        self.env.now()
    }

    /// The store, for one operation.
    pub(super) fn store(&self) -> MutexGuard<'_, GossipStore> {
        let mut store = self.store.lock();
        store.want_whole(self.whole_wanted.load(Ordering::Relaxed));
        store
    }

    /// Goes on with the contents of the store after the actor died, maybe in the middle of something.
    pub(super) fn resume(&self) {
        *self.store() = GossipStore::resume(self.config.clone(), self.codecs.clone(), self.contents.clone());
    }

    /// Writes something, and publishes it.
    pub(super) fn write<T>(&self, operation: impl FnOnce(&mut GossipStore, Now) -> T) -> Written<T> {
        let now = self.now();
        let mut store = self.store();
        let deadline = store.next_deadline();
        let outcome = operation(&mut store, now);
        // Who was told that nobody could be sent a write tries it again, and by then finds it written here: so what was
        // not sent goes out once more, and the answer is about that, too.
        if self.unsent.swap(false, Ordering::Relaxed) {
            store.rebroadcast_own(now);
        }
        Written { outcome, broadcasts: self.publish(&mut store), expires: store.next_deadline() != deadline }
    }

    /// Publishes and reports what the last operations led to, and returns what the others should hear of. The store is
    /// held meanwhile, so changes are published in the order in which they happened, whoever made them.
    pub(super) fn publish(&self, store: &mut GossipStore) -> Vec<UserBroadcast> {
        let (mut broadcasts, mut changed) = (Vec::new(), BTreeMap::new());
        while let Some(output) = store.poll_output() {
            match output {
                // What came in one batch is published once.
                Output::Changed { key, entry } => _ = changed.insert(key, entry),
                Output::NoRoom { key, reason } => report::no_room(&self.events, &key, &reason),
                Output::Refused { key, refused, ahead } => {
                    for id in ahead {
                        report::refused(&self.events, &key, &id);
                    }
                    self.events.publish(NodeEvent::EntriesRefused { key: key.to_string(), refused });
                }
                Output::DatedAhead { key, ahead } => report::dated_ahead(&self.events, &key, ahead),
                Output::Broadcast(broadcast) => broadcasts.push(broadcast),
                Output::Send { to, bytes } => self.say(SayInShort::To(to, bytes)),
                Output::SendAnybody(bytes) => self.say(SayInShort::Anybody(bytes)),
                Output::Exchange => self.say(SayInShort::Exchange),
                Output::Kept { id, by, unix_millis } => self.confirmations.kept(id, Kept { by, unix_millis }),
            }
        }
        for (key, entry) in changed {
            self.hub.publish(key, entry);
        }
        broadcasts
    }
}

impl GossipShared {
    /// A message by which another node takes over a change and says so; `None` where that cannot be.
    pub(crate) fn to_keep(&self, key: &str, change: &Value, id: u64) -> Option<Bytes> {
        self.store().to_keep(key, change, id)
    }

    /// Nobody waits for it: what does not get there is said again, or found missing by the next comparison.
    pub(crate) fn say(&self, message: SayInShort) {
        if let Some(members) = self.in_short.get() {
            members.do_send(message);
        }
    }
}

/// Compare-and-swaps in the gossip store, counted as dskit does.
#[derive(Debug, Default)]
pub(crate) struct CasCounts {
    /// How often a callback was asked.
    pub(crate) attempts: AtomicU64,
    /// Those that changed something.
    pub(crate) successes: AtomicU64,
    /// Those that were given up, or whose callback gave up.
    pub(crate) failures: AtomicU64,
}

impl CasCounts {
    pub(super) fn ended(&self, outcome: &Result<CasOutcome, StoreError>) {
        match outcome {
            Ok(CasOutcome::Written { .. }) => self.successes.fetch_add(1, Ordering::Relaxed),
            Ok(CasOutcome::Unchanged) => 0,
            Err(_) => self.failures.fetch_add(1, Ordering::Relaxed),
        };
    }
}

/// What a write led to.
pub(super) struct Written<T> {
    pub(super) outcome: T,
    /// What the others should hear of.
    pub(super) broadcasts: Vec<UserBroadcast>,
    /// Whether the actor has to look at its timer.
    pub(super) expires: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use annulus_core::kv::LwwMap;

    use super::*;

    #[test]
    fn what_came_in_one_batch_is_published_once() {
        let codecs = Arc::new(Codecs::default());
        codecs.register("flags", Arc::new(LwwMap::<u8>::codec()));
        // Every publication counts as one that the watcher is too slow for.
        let notifying = Notifying { buffer: 0, ..Notifying::default() };
        let shared = GossipShared::new("a", GossipConfig::default(), notifying, codecs, EventHub::new(Env::default()));
        let _watch = shared.hub.watch_prefix("");
        shared.write(|store, now| {
            for name in ["one", "two", "three"] {
                let mut map = LwwMap::new();
                map.insert(now, name, 1_u8);
                store.join(now, "flags", &Value::new(map)).unwrap();
            }
        });
        let published = shared.hub.get("flags").unwrap().value;
        assert_eq!((shared.hub.skipped()[""], published.downcast_ref::<LwwMap<u8>>().unwrap().iter().count()), (1, 3));
    }
}
