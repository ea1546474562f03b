//! The gossip store and the related state that survives restarts of the gossip actor.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use actix::Recipient;
use annulus_core::clock::Now;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::gossip::durability::DiskStatus;
use annulus_core::kv::gossip::{Contents, GossipConfig, GossipStore, MergingPeers, Output};
use annulus_core::kv::{CasOutcome, Codecs, StoreError, StoreKind, Value};
use annulus_core::wire::compact::Outbound;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::candidates::Candidates;
use super::catch_up::CatchUp;
use super::confirmations::{Confirmation, Confirmations};
use super::disk::DiskLink;
use super::sending::Sending;
use super::undecodable_keys::UndecodableKeys;
use super::{removals, report};
use crate::actors::diagnostics::events::{EventHub, NodeEvent};
use crate::actors::diagnostics::lost_broadcasts::UpdateSources;
use crate::actors::gossip::watch_hub::{NotifyConfig, WatchHub};
use crate::actors::protocol::{BroadcastUpdates, SendCompact, SetMeta, WriteRevised};
use crate::actors::supervision::batch::{Batch, Outbox};
use crate::env::Env;

/// State that survives restarts of the actor.
///
/// The actor locks the store to merge data from peers. Writers lock it on their own threads, because going through the
/// actor would cost two thread wake-ups per write. The lock is held for one operation or one key-value pair at a time.
pub(crate) struct GossipShared {
    env: Env,
    config: GossipConfig,
    codecs: Arc<Codecs>,
    store: Mutex<GossipStore>,
    /// A shared handle to the store's contents. The store writes through the same handle, so it is always current.
    pub(crate) contents: Contents,
    pub(crate) hub: Arc<WatchHub>,
    pub(crate) catch_up: CatchUp,
    pub(crate) events: EventHub,
    /// Broadcasts local changes to the members.
    pub(crate) broadcasts: Outbox<BroadcastUpdates>,
    /// Sends compact messages to the stores of other nodes.
    pub(crate) compact_sender: Outbox<SendCompact>,
    /// Changes this node's announcement. Set at startup.
    pub(crate) announce: OnceLock<Recipient<SetMeta>>,
    /// Set at startup if gossip is one of two stores.
    pub(crate) mirror: OnceLock<Recipient<WriteRevised>>,
    /// Set at startup if the node is durable.
    pub(crate) disk: OnceLock<DiskLink>,
    pub(super) disk_status: Mutex<DiskStatus>,
    /// Tasks waiting for peers to confirm a write.
    pub(crate) confirmations: Confirmations,
    /// The candidates of the latest confirmation.
    pub(crate) candidates: Mutex<Arc<Candidates>>,
    /// Whether some members do not support the compact encoding.
    pub(crate) needs_full_encoding: Arc<AtomicBool>,
    /// The members that merge the old content of a recreated key.
    pub(crate) merging_peers: Arc<Mutex<MergingPeers>>,
    undecodable: UndecodableKeys,
    /// Counts whether updates arrive by broadcast or by push/pull.
    pub(crate) news: Arc<UpdateSources>,
    /// Compare-and-swap counters.
    pub(crate) cas: CasCounts,
    /// Whether a local write failed because it could not be sent to any peer.
    pub(super) unsent: AtomicBool,
    /// Whether the node is offloading its values.
    is_leaving: AtomicBool,
}

impl GossipShared {
    /// Creates an empty store for the node with the id `node`. It sends through the two recipients.
    pub(crate) fn new(
        node: &str,
        config: GossipConfig,
        notifying: NotifyConfig,
        codecs: Arc<Codecs>,
        events: EventHub,
        (broadcasts, compact_sender): (Recipient<Batch<BroadcastUpdates>>, Recipient<Batch<SendCompact>>),
    ) -> Self {
        let store = GossipStore::new(config.clone(), codecs.clone());
        Self {
            env: events.env().clone(),
            config,
            catch_up: CatchUp::new(codecs.clone()),
            codecs,
            contents: store.contents(),
            hub: Arc::new(WatchHub::new(store.contents(), notifying)),
            store: Mutex::new(store),
            confirmations: Confirmations::new(events.env().now()),
            candidates: Mutex::default(),
            events,
            broadcasts: Outbox::new(broadcasts),
            compact_sender: Outbox::new(compact_sender),
            announce: OnceLock::new(),
            mirror: OnceLock::new(),
            disk: OnceLock::new(),
            disk_status: Mutex::default(),
            needs_full_encoding: Arc::new(AtomicBool::new(true)),
            merging_peers: Arc::new(Mutex::new(MergingPeers::Annulus)),
            undecodable: UndecodableKeys::default(),
            news: Arc::new(UpdateSources::new(node)),
            cas: CasCounts::default(),
            unsent: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
        }
    }

    /// Returns the current time.
    pub(crate) fn now(&self) -> Now {
        self.env.now()
    }

    /// Locks the store for one operation.
    pub(super) fn store(&self) -> MutexGuard<'_, GossipStore> {
        let mut store = self.store.lock();
        store.set_full_encoding_needed(self.needs_full_encoding.load(Ordering::Relaxed));
        store.set_merging_peers(*self.merging_peers.lock());
        store
    }

    /// Rebuilds the store from its contents after an actor crash, which may have interrupted an operation.
    pub(super) fn resume(&self) {
        *self.store() = GossipStore::resume(self.config.clone(), self.codecs.clone(), self.contents.clone());
    }

    /// Makes all later changes of the application's values fail. Call this before the offload locks the store.
    pub(super) fn refuse_changes(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Fails if the offload would miss a change of `key`. Call this with the store's lock.
    pub(super) fn check_takes_changes(&self, key: &str) -> Result<(), StoreError> {
        if self.is_leaving.load(Ordering::Relaxed) && Scope::of_key(&self.codecs, key).is_some() {
            let reason = "this node is shutting down, and has changed nothing. Repeat the request on another node";
            return Err(StoreError::unavailable(StoreKind::Memberlist, reason));
        }
        Ok(())
    }

    /// Runs a write operation and publishes its changes.
    pub(super) fn write<T>(&self, operation: impl FnOnce(&mut GossipStore, Now) -> T) -> Written<T> {
        let now = self.now();
        let mut store = self.store();
        let deadline = store.next_deadline();
        // If an earlier write could not be sent, its caller may be retrying it now. That write is already applied
        // locally, so the retry produces nothing to send. Rebroadcast the unsent updates, so that this write succeeds
        // only if they are sent too.
        if self.unsent.swap(false, Ordering::Relaxed) {
            store.rebroadcast_unsent(now);
        }
        if let Some(reason) = store.check_memory(|| self.env.memory()) {
            report::memory_scarce(&self.events, reason);
        }
        let outcome = operation(&mut store, now);
        Written { outcome, sending: self.publish(&mut store), expires: store.next_deadline() != deadline }
    }

    /// Broadcasts this node's recent changes to these keys again.
    pub(super) fn rebroadcast(&self, keys: Vec<Arc<str>>) -> Option<Sending> {
        let now = self.now();
        let mut store = self.store();
        keys.into_iter().for_each(|key| store.rebroadcast(now, key));
        self.publish(&mut store)
    }

    /// Publishes, broadcasts and reports the store's pending outputs. The caller holds the store's lock, so changes
    /// from all writers stay in order.
    pub(super) fn publish(&self, store: &mut GossipStore) -> Option<Sending> {
        let mut broadcasts = Vec::new();
        let mut changed = BTreeMap::new();
        while let Some(output) = store.poll_output() {
            match output {
                // Publish each key once per batch.
                Output::Changed { key, entry } => _ = changed.insert(key, entry),
                Output::NoRoom { key, reason } => report::store_full(&self.events, &key, &reason),
                Output::EntriesAhead { key, names } => {
                    for id in names {
                        report::refused(&self.events, &self.config, &key, &id);
                    }
                }
                Output::Refused { key, refused } => {
                    self.events.publish(NodeEvent::EntriesRefused { key: key.to_string(), refused });
                }
                Output::Discarded { key, change, removed_at, is_delete } => {
                    self.tell_mirror(WriteRevised::Discarded { key, change, removed_at, is_delete });
                }
                Output::Amended { key, change } => self.tell_mirror(WriteRevised::Amended { key, change }),
                Output::DeleteHorizon { unix_secs } => {
                    if let Some((membership, horizon)) = self.announce.get().zip(unix_secs.try_into().ok()) {
                        membership.do_send(SetMeta::DeleteHorizon(horizon));
                    }
                }
                Output::ReturnedLate { member, away, window } => {
                    removals::report_late(&self.events, member.as_str(), away, window);
                }
                Output::DatedAhead { key, ahead } => report::future_timestamp(&self.events, &self.config, &key, ahead),
                Output::Broadcast(broadcast) => broadcasts.push(broadcast),
                Output::Send(outbound) => self.send_compact(outbound),
                Output::Kept { id, by, unix_millis } => {
                    self.confirmations.confirm(id, Confirmation { by, unix_millis });
                }
            }
        }
        self.undecodable.update(&self.events, &changed);
        for (key, entry) in changed {
            self.hub.publish(key, entry);
        }
        Sending::start(self, broadcasts)
    }

    fn tell_mirror(&self, revision: WriteRevised) {
        if let Some(mirror) = self.mirror.get() {
            mirror.do_send(revision);
        }
    }

    /// Builds a message that requests a peer to merge `change` and confirm it. Returns `None` if that is not possible.
    pub(crate) fn store_request(&self, key: &str, change: &Value, id: u64) -> Option<Bytes> {
        self.store().store_request(key, change, id)
    }

    /// Calls `read` with the locked store.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&GossipStore) -> T) -> T {
        read(&self.store())
    }

    /// Sends a compact message without waiting for delivery. If it is lost, either it is sent again or the next state
    /// comparison with a peer finds the missing data.
    pub(crate) fn send_compact(&self, outbound: Outbound) {
        self.compact_sender.send(SendCompact(outbound));
    }
}

/// Compare-and-swaps in the gossip store, counted as dskit does.
#[derive(Debug, Default)]
pub(crate) struct CasCounts {
    /// Number of callback invocations.
    pub(crate) attempts: AtomicU64,
    /// Operations that changed the value.
    pub(crate) successes: AtomicU64,
    /// Operations that failed or were aborted by their callback.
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

/// The result of a write.
pub(super) struct Written<T> {
    pub(super) outcome: T,
    /// The local updates that are being sent.
    pub(super) sending: Option<Sending>,
    /// Whether the store's next deadline changed, so that the actor must re-arm its timer.
    pub(super) expires: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use actix::AsyncContext as _;
    use annulus_core::kv::LwwMap;

    use super::*;

    #[test]
    fn writes_in_one_batch_are_published_once() {
        let codecs = Arc::new(Codecs::default());
        codecs.register("flags", Arc::new(LwwMap::<u8>::codec()));
        // With a buffer size of zero, every published change counts as skipped, so the skip counter counts
        // publications.
        let notifying = NotifyConfig { buffer: 0, ..NotifyConfig::default() };
        let membership = actix::Context::<crate::actors::membership::Membership>::new().address();
        let recipients = (membership.clone().recipient(), membership.recipient());
        let shared =
            GossipShared::new("a", GossipConfig::default(), notifying, codecs, EventHub::default(), recipients);
        let _watch = shared.hub.watch_prefix("");
        shared.write(|store, now| {
            for name in ["one", "two", "three"] {
                let mut map = LwwMap::new();
                map.insert(now, name, 1_u8);
                store.join(now, "flags", &Value::new(map)).unwrap();
            }
        });
        let published = shared.contents.read("flags").unwrap().value;
        assert_eq!((shared.hub.skipped()[""], published.downcast_ref::<LwwMap<u8>>().unwrap().iter().count()), (1, 3));
    }
}
