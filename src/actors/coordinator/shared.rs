//! State that survives restarts of the guide actor.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::{Addr, Recipient};
use annulus_core::guide::placeholders::Translation;
use annulus_core::guide::{Ack, Chain, Coordinator, Countdown, Fleet, Follower, FollowerState, Stage, Step};
use annulus_core::kv::{CasAction, LwwRegister, SharedStore, StoreError, StoreName, Value};
use annulus_core::migration::gate_table::STEADY;
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::gates::GatedRing;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::membership::members::Members;
use crate::actors::migration::mirror::Mirror;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::protocol::CompareStores;
use crate::config::{Config, state_file};
use crate::env::Env;

/// Lifetime of the `migration_forgotten` problem.
const FORGOTTEN_TTL: Duration = Duration::from_secs(10 * 60);

/// Timeout for reading or writing the decisions in one store.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct GuideShared {
    pub(crate) env: Env,
    pub(crate) own: String,
    /// The one or two stores other than gossip. The first one's compare-and-swap prevents conflicting decisions.
    pub(crate) servers: Vec<SharedStore>,
    /// Holds the decisions too, and the acknowledgements.
    pub(crate) gossip_store: SharedStore,
    pub(crate) gossip: Arc<GossipShared>,
    /// The node's rings, which start after the guide.
    pub(crate) rings: OnceLock<Vec<GatedRing>>,
    /// Interval between beacons during a guided migration.
    pub(crate) beacon_interval: Duration,
    /// The key of the decisions in both stores.
    pub(crate) key: String,
    /// The key prefix of the acknowledgements in gossip.
    pub(crate) ack_prefix: String,
    /// Converts decisions and acknowledgements to their stored form, which has placeholders for custom stores.
    pub(crate) to_stored: Translation,
    /// Reverses `to_stored`.
    pub(crate) from_stored: Translation,
    pub(crate) members: Arc<ArcSwap<Members>>,
    pub(crate) mirror: Arc<MirrorShared>,
    pub(crate) mirror_actor: Addr<Mirror>,
    pub(crate) compare: Recipient<CompareStores>,
    pub(crate) events: EventHub,
    /// The file in which this node saves the decision that it follows. `None` unless `node.data_dir` is set.
    pub(crate) state_file: Option<PathBuf>,
    /// The stores that did not respond in time to the last request for the decisions.
    pub(crate) late_stores: Mutex<BTreeSet<StoreName>>,
    /// Held while this node makes a decision.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) state: Mutex<Coordinator>,
}

impl GuideShared {
    /// Returns the node's rings. Panics if they are not set yet, because an empty list would make all ring gates appear
    /// open.
    pub(crate) fn rings(&self) -> &[GatedRing] {
        self.rings.get().expect("the rings are set before any actor runs")
    }

    /// Returns whether this node is an observer, which follows decisions but neither acknowledges nor makes them.
    pub(super) fn is_observer(&self) -> bool {
        self.mirror.config.observer
    }

    /// Returns the path at which a node with this configuration saves its decision.
    pub(crate) fn state_file(config: &Config) -> Option<PathBuf> {
        let scope = config.kv.migration_scope().map(|scope| scope + ".").unwrap_or_default();
        let directory = &config.node.data_dir;
        (!directory.is_empty()).then(|| Path::new(directory).join(format!("migration.{scope}json")))
    }

    /// Loads the decision saved by an earlier run.
    pub(crate) fn load_follower(config: &Config, events: &EventHub) -> Follower {
        let Some(file) = &Self::state_file(config) else { return Follower::default() };
        let read = match crate::text_file::read(file, annulus_core::kv::pair::MAX_VALUE_LEN as u64) {
            Ok(text) => serde_json::from_str::<FollowerState>(&text).map_err(|error| error.to_string()),
            Err(error) if error.is_not_found() => return Follower::default(),
            Err(error) => Err(error.to_string()),
        };
        match read {
            Ok(memory) => Follower::resume(Some(Translation::from_placeholders(&config.kv.names()).apply(memory))),
            Err(error) => {
                let text = format!(
                    "cannot read the saved migration decision: {error}. This node follows the decisions in the stores \
                     instead. Check that the file is readable and intact"
                );
                let subject = file.display().to_string();
                events.raise_for(FORGOTTEN_TTL, ProblemCode::MigrationForgotten, &subject, Severity::Warning, text);
                Follower::default()
            }
        }
    }

    /// Saves the decision that this node follows for the next start.
    pub(super) fn save(&self, memory: &FollowerState) {
        let Some(file) = &self.state_file else { return };
        let text = serde_json::to_vec(&self.to_stored.apply(memory.clone())).unwrap_or_default();
        let subject = file.display().to_string();
        match state_file::replace(file, &text) {
            Ok(()) => self.events.clear(ProblemCode::NotSaved, &subject),
            Err(error) => {
                // The save failed, so the existing file holds an outdated decision. Move it aside, so that a restart
                // does not load it.
                let _ = state_file::set_aside(file);
                let text = format!(
                    "cannot save the current migration decision: {error}. Check the permissions and free space of \
                     node.data_dir"
                );
                self.events.raise(ProblemCode::NotSaved, &subject, Severity::Warning, text);
            }
        }
    }

    /// Returns the decisions in a stored value.
    pub(super) fn chain_in(&self, value: &Value) -> Option<Chain> {
        Some(self.from_stored.apply(value.downcast_ref::<Chain>()?.clone()))
    }

    /// Returns the value that stores `chain`.
    pub(super) fn value_of(&self, chain: Chain) -> Value {
        Value::new(self.to_stored.apply(chain))
    }

    /// Waits up to `limit` for the response of `store`, and remembers whether it was late.
    pub(super) async fn response_within<T>(
        &self,
        limit: Duration,
        store: StoreName,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let Ok(response) = tokio::time::timeout(limit, request).await else {
            self.late_stores.lock().insert(store);
            return Err(StoreError::timeout(store, limit));
        };
        self.late_stores.lock().remove(&store);
        response
    }

    /// Returns the decision chains of the stores that respond within `limit`.
    pub(super) async fn read_decisions(&self, limit: Duration) -> Vec<Chain> {
        let read = |store: &SharedStore| {
            let store = store.clone();
            async move {
                let found = self.response_within(limit, store.name(), store.get_latest(&self.key)).await.ok()??;
                self.chain_in(&found.value)
            }
        };
        futures_util::future::join_all(self.stores().map(read)).await.into_iter().flatten().collect()
    }

    /// Returns every store that holds the decisions.
    pub(super) fn stores(&self) -> impl Iterator<Item = &SharedStore> {
        self.servers.iter().chain([&self.gossip_store])
    }

    /// Merges the locally known decisions into the new store, which must have them when the old one is switched off.
    /// Every node does this with each decision, and periodically in case that store was unreachable.
    pub(super) async fn store_decisions(&self) {
        let chain = self.state.lock().chain().clone();
        let new = chain.latest().filter(|_| !self.is_observer()).map(|(_, latest)| latest.to);
        if let Some(store) = self.servers.iter().find(|store| Some(store.name()) == new) {
            let _ = tokio::time::timeout(STORE_TIMEOUT, store.join(&self.key, self.value_of(chain))).await;
        }
    }

    /// Merges the decisions from the stores that respond within `limit` into the local chain.
    pub(super) async fn merge_stored_decisions(&self, limit: Duration) {
        let found = self.read_decisions(limit).await;
        let mut state = self.state.lock();
        let now = self.env.now();
        found.iter().for_each(|chain| state.learn(chain, now));
    }

    /// Returns the stage that this node has reached, or `None` if no decision applies.
    pub(crate) fn stage(&self) -> Option<Stage> {
        self.state.lock().stage(&self.mirror.status.load())
    }

    /// Merges the locally known decisions into gossip.
    pub(super) async fn gossip_decisions(&self) {
        let chain = self.state.lock().chain().clone();
        if chain.latest().is_some() && !self.is_observer() {
            // A failure is harmless, because the leader also writes the decisions to gossip.
            let _ = self.gossip_store.join(&self.key, self.value_of(chain)).await;
        }
    }

    /// Returns the gossip key of this node's acknowledgement.
    pub(super) fn own_ack_key(&self) -> String {
        format!("{}{}", self.ack_prefix, self.own)
    }

    /// Returns a node's latest acknowledgement from gossip.
    async fn ack_of(&self, node: &str) -> Option<Ack> {
        let found = self.gossip_store.get(&format!("{}{node}", self.ack_prefix)).await.ok().flatten()?;
        Some(self.from_stored.apply(found.value.downcast_ref::<LwwRegister<Ack>>()?.get()?.clone()))
    }

    /// Writes this node's current acknowledgement.
    pub(super) async fn write_ack(&self) {
        let Some(answer) = self.state.lock().ack().cloned() else { return };
        // After the seal, the disks may hold the only lasting copy of the values.
        if answer.stage == Stage::Sealed && self.gossip.sync_disk(STORE_TIMEOUT).await.is_err() {
            return self.state.lock().ack_lost();
        }
        if self.state.lock().ack() != Some(&answer) {
            return;
        }

        let key = self.own_ack_key();
        let now = self.env.now();
        let written = self.to_stored.apply(answer.clone());
        let write = move |current: Option<&Value>| {
            let known = current.and_then(|value| value.downcast_ref::<LwwRegister<Ack>>()).cloned();
            let mut register = known.unwrap_or_default();
            register.set(now, written.clone());
            CasAction::Write(Value::new(register))
        };
        let is_written = self.gossip_store.cas(&key, Box::new(write)).await.is_ok();
        // Read the acknowledgement back to check that the write took effect. If an earlier acknowledgement was written
        // while the local clock was ahead and was then deleted, that deletion has a later timestamp and overrides this
        // write.
        if !is_written || self.ack_of(&self.own).await.as_ref() != Some(&answer) {
            // The next tick rewrites the acknowledgement, with a timestamp after the stored one.
            let mut state = self.state.lock();
            if state.ack() == Some(&answer) {
                state.ack_lost();
            }
        }
    }

    /// Deletes this node's acknowledgement when it leaves. If that fails, another node deletes it later; see
    /// [`Self::remove_stale_acks`].
    pub(crate) async fn leave(&self, limit: Duration) {
        self.state.lock().leave();
        let key = self.own_ack_key();
        if !self.is_observer() && matches!(self.gossip_store.get(&key).await, Ok(Some(_))) {
            let _ = tokio::time::timeout(limit, self.gossip_store.delete(&key)).await;
        }
    }

    /// Forgets long-missing participants and, if this node is responsible for cleanup, deletes their acknowledgements.
    /// A node that was only partitioned notices the deletion when it reconnects and rewrites its acknowledgement.
    pub(super) async fn remove_stale_acks(&self) {
        let tidies = self.state.lock().clean_up(self.env.instant());
        if !tidies {
            return;
        }
        for key in self.gossip_store.list(&self.ack_prefix).await.unwrap_or_default() {
            let node = key.strip_prefix(&self.ack_prefix).unwrap_or_default();
            let is_known = self.state.lock().is_participant(node);
            if !is_known {
                // The next cleanup retries a failed deletion.
                let _ = self.gossip_store.delete(&key).await;
            }
        }
    }

    /// Returns the live nodes with their latest acknowledgements, and the missing participants.
    pub(crate) async fn fleet(&self) -> Fleet {
        let mut fleet = self.state.lock().observe_fleet(&self.members.load().list, self.env.instant());
        for (name, ack) in &mut fleet.nodes {
            *ack = self.ack_of(name).await;
        }
        self.state.lock().compare_nodes(&mut fleet);
        fleet
    }

    /// Returns the time left in the current step, if this node leads.
    pub(crate) fn countdown(&self) -> Option<Countdown> {
        let state = self.state.lock();
        let now = self.env.instant();
        let mut countdown = state.countdown(now)?;
        let (_, latest) = state.chain().latest()?;
        let is_flip = (latest.stage, &latest.step) == (Stage::Shadow, &Step::Prepare { next: Stage::Flipped });
        if is_flip && !latest.overrides.contains_key(STEADY) {
            countdown.steady_ms = Some(self.steady_in_ms()).filter(|left| *left > 0);
        }
        Some(countdown)
    }

    /// Returns the time until this node's gate `steady` opens, if no ring changes again.
    pub(crate) fn steady_in_ms(&self) -> u64 {
        let now = self.env.instant();
        let left = self.rings().iter().map(|ring| ring.gates.lock().steady_in(now)).max();
        left.unwrap_or_default().as_millis() as u64
    }
}
