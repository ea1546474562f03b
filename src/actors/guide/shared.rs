//! State that survives restarts of the guide actor.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use actix::Recipient;
use annulus_core::clock::Now;
use annulus_core::guide::{Ack, Chain, Epoch, EpochId, Fleet, Follower, Leader, Memory, Stage, compare_nodes, reached};
use annulus_core::kv::{CasAction, LwwRegister, Mergeable as _, SharedStore, StoreKind, Value};
use annulus_core::migration::RuntimeMulti;
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::company::Company;
use super::sight::JudgedRing;
use crate::actors::events::EventHub;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::members::Members;
use crate::actors::mirror::shared::MirrorShared;
use crate::actors::problems::Severity;
use crate::actors::protocol::{CompareStores, Runtime};
use crate::config::durable;
use crate::env::Env;

/// The file in `node.data_dir` that holds the decision that this node follows.
const FILE: &str = "migration.json";

/// Timeout for reading or writing the decisions in one store.
pub(super) const LOOK: Duration = Duration::from_secs(5);

pub(crate) struct GuideShared {
    pub(crate) env: Env,
    pub(crate) own: String,
    /// The old store and the new one.
    pub(crate) stores: (StoreKind, StoreKind),
    /// The store whose compare-and-swap prevents conflicting decisions (Consul or etcd), then gossip.
    pub(crate) sides: [SharedStore; 2],
    pub(crate) gossip: Arc<GossipShared>,
    /// The node's rings, which start after the guide.
    pub(crate) rings: OnceLock<Vec<JudgedRing>>,
    /// Interval between beacons during a guided migration.
    pub(crate) beacon_interval: Duration,
    /// The key of the decisions in both stores.
    pub(crate) key: String,
    /// The key prefix of the acknowledgements in gossip.
    pub(crate) answers: String,
    pub(crate) members: Arc<ArcSwap<Members>>,
    pub(crate) mirror: Arc<MirrorShared>,
    pub(crate) mirror_actor: Recipient<Runtime>,
    pub(crate) compare: Recipient<CompareStores>,
    pub(crate) events: EventHub,
    /// Whether there is a runtime file to wait for.
    pub(crate) has_file: bool,
    /// The directory for state that survives a process restart, if configured.
    pub(crate) data_dir: Option<PathBuf>,
    /// Held while this node makes a decision.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) state: Mutex<GuideState>,
}

#[derive(Default)]
pub(crate) struct GuideState {
    pub(crate) follower: Follower,
    /// All decisions seen so far.
    pub(crate) chain: Chain,
    /// The settings from the runtime file.
    pub(crate) plain: Option<RuntimeMulti>,
    /// Whether the initial read of the decisions has finished or timed out.
    pub(crate) looked: bool,
    /// This node's last acknowledgement.
    pub(crate) said: Option<Ack>,
    /// Whether this node leads.
    pub(crate) leads: bool,
    /// The leader's timers for waiting on the fleet.
    pub(crate) leader: Leader,
    /// The conditions that the migration is waiting for, if this node leads.
    pub(crate) waits: Vec<String>,
    /// The last decision that this node sent directly to all others as leader, and when.
    pub(crate) told: Option<(EpochId, Instant)>,
    /// Lower bound on how far each node's clock was ahead at that time, in milliseconds.
    pub(crate) clocks: BTreeMap<String, i64>,
    /// Current and recent participants.
    pub(crate) company: Company,
    /// Whether this node is leaving, and so writes no more acknowledgements.
    pub(crate) leaves: bool,
}

impl GuideState {
    /// Returns this node's target stage and the mirror settings for it. Returns `None` if no decision applies: there is
    /// none, the migration was cancelled, or it concerns other stores.
    pub(super) fn decided(&self, shared: &GuideShared) -> Option<(Stage, RuntimeMulti)> {
        let epoch = &self.follower.memory()?.epoch;
        let stage = self.follower.target(&shared.own).filter(|_| shared.is_ours(epoch))?;
        Some((stage, stage.runtime(epoch.from, epoch.to)))
    }

    pub(super) fn learn(&mut self, chain: &Chain, now: Now) {
        let _ = self.chain.join(chain, now);
    }
}

impl GuideShared {
    /// Loads the decision saved by an earlier run.
    pub(crate) fn remembered(data_dir: Option<&Path>, events: &EventHub) -> Follower {
        let Some(file) = data_dir.map(|directory| directory.join(FILE)) else { return Follower::default() };
        let read = match crate::text_file::read(&file, annulus_core::kv::pair::MAX_VALUE_LEN as u64) {
            Ok(text) => serde_json::from_str::<Memory>(&text).map_err(|error| error.to_string()),
            Err(error) if error.is_not_found() => return Follower::default(),
            Err(error) => Err(error.to_string()),
        };
        match read {
            Ok(memory) => Follower::resume(Some(memory)),
            Err(error) => {
                let text = format!(
                    "cannot read the saved migration decision: {error}. This node follows the decisions in the stores \
                     instead. Check that the file is readable and intact"
                );
                events.raise("migration_forgotten", &file.display().to_string(), Severity::Warning, text);
                Follower::default()
            }
        }
    }

    /// Saves the decision that this node follows for the next start.
    pub(super) fn save(&self, memory: Option<&Memory>) {
        let (Some(directory), Some(memory)) = (&self.data_dir, memory) else { return };
        let (file, text) = (directory.join(FILE), serde_json::to_vec(memory).unwrap_or_default());
        let subject = file.display().to_string();
        match durable::replace(&file, &text) {
            Ok(()) => self.events.clear("not_saved", &subject),
            Err(error) => {
                // The existing file holds an outdated decision.
                let _ = durable::set_aside(&file);
                let text = format!(
                    "cannot save the current migration decision: {error}. Check the permissions and free space of \
                     node.data_dir"
                );
                self.events.raise("not_saved", &subject, Severity::Warning, text);
            }
        }
    }

    /// Returns the decision chains of the stores that respond within `limit`.
    pub(super) async fn look(&self, limit: Duration) -> Vec<Chain> {
        let read = async |side: &SharedStore| {
            let found = tokio::time::timeout(limit, side.get_latest(&self.key)).await.ok()?.ok().flatten()?;
            found.value.downcast_ref::<Chain>().cloned()
        };
        let (one, other) = futures_util::join!(read(&self.sides[0]), read(&self.sides[1]));
        one.into_iter().chain(other).collect()
    }

    /// Merges the decisions from both stores into the local chain.
    pub(super) async fn learn_latest(&self) {
        let found = self.look(LOOK).await;
        let (mut state, now) = (self.state.lock(), self.env.now());
        found.iter().for_each(|chain| state.learn(chain, now));
    }

    /// Returns the stage that this node has reached, or `None` if no decision applies.
    pub(crate) fn stage(&self) -> Option<Stage> {
        let (status, state) = (self.mirror.status.load(), self.state.lock());
        let (target, _) = state.decided(self)?;
        let epoch = &state.follower.memory()?.epoch;
        Some(reached(&status, target, (epoch.from, epoch.to)))
    }

    /// Returns whether a decision concerns this node's two stores, in either direction.
    pub(super) fn is_ours(&self, epoch: &Epoch) -> bool {
        let (one, other) = self.stores;
        [(one, other), (other, one)].contains(&(epoch.from, epoch.to))
    }

    /// Merges the locally known decisions into gossip.
    pub(super) async fn remind(&self) {
        let chain = self.state.lock().chain.clone();
        if chain.latest().is_some() {
            // A failure is harmless: the leader writes them too.
            let _ = self.sides[1].join(&self.key, Value::new(chain)).await;
        }
    }

    /// Returns the gossip key of this node's acknowledgement.
    pub(super) fn own_answer(&self) -> String {
        format!("{}{}", self.answers, self.own)
    }

    /// Returns a node's latest acknowledgement from gossip.
    async fn answer_of(&self, node: &str) -> Option<Ack> {
        let found = self.sides[1].get(&format!("{}{node}", self.answers)).await.ok().flatten()?;
        found.value.downcast_ref::<LwwRegister<Ack>>()?.get().cloned()
    }

    /// Writes this node's current acknowledgement.
    pub(super) async fn answer(&self) {
        let (key, now) = (self.own_answer(), self.env.now());
        let Some(answer) = self.state.lock().said.clone() else { return };
        let written = answer.clone();
        let write = move |current: Option<&Value>| {
            let known = current.and_then(|value| value.downcast_ref::<LwwRegister<Ack>>()).cloned();
            let mut register = known.unwrap_or_default();
            register.set(now, written.clone());
            CasAction::Write(Value::new(register))
        };
        let is_written = self.sides[1].cas(&key, Box::new(write)).await.is_ok();
        // A deleted acknowledgement can win over this one if the local clock was ahead when it was written.
        if !is_written || self.answer_of(&self.own).await.as_ref() != Some(&answer) {
            // The next turn rewrites it, with a timestamp after the stored one.
            let mut state = self.state.lock();
            if state.said.as_ref() == Some(&answer) {
                state.said = None;
            }
        }
    }

    /// Deletes this node's acknowledgement when it leaves. If that fails, another node deletes it later; see
    /// [`Self::tidy`].
    pub(crate) async fn leave(&self, limit: Duration) {
        {
            let mut state = self.state.lock();
            (state.leaves, state.said) = (true, None);
        }
        let key = self.own_answer();
        if matches!(self.sides[1].get(&key).await, Ok(Some(_))) {
            let _ = tokio::time::timeout(limit, self.sides[1].delete(&key)).await;
        }
    }

    /// Forgets long-missing participants and, if this node is responsible for cleanup, deletes their acknowledgements.
    /// A node that was only partitioned notices the deletion when it reconnects and rewrites its acknowledgement.
    pub(super) async fn tidy(&self) {
        let tidies = {
            let (mut state, now) = (self.state.lock(), self.env.instant());
            // The leader waits for missing nodes indefinitely.
            if !state.leads {
                state.company.forget(now);
            }
            state.company.tidies(&self.own, now)
        };
        if !tidies {
            return;
        }
        for key in self.sides[1].list(&self.answers).await.unwrap_or_default() {
            let node = key.strip_prefix(&self.answers).unwrap_or_default();
            let is_known = self.state.lock().company.knows(node);
            if !is_known {
                // The next cleanup retries a failed deletion.
                let _ = self.sides[1].delete(&key).await;
            }
        }
    }

    /// Returns the live nodes with their latest acknowledgements, and the missing participants.
    pub(crate) async fn fleet(&self) -> Fleet {
        let members = self.members.load_full();
        let gone = {
            let mut state = self.state.lock();
            state.company.look(&members.list, self.env.instant());
            state.company.gone()
        };
        let mut fleet = Fleet { gone, ..Fleet::default() };
        for member in members.list.iter().filter(|member| member.is_live()) {
            let name = member.name.to_string();
            if !member.reads_own_types() {
                fleet.others.insert(name);
                continue;
            }
            let ack = self.answer_of(&name).await;
            fleet.nodes.insert(name, ack);
        }
        let mut state = self.state.lock();
        if !state.leads {
            // Only the leader measures clock offsets.
            state.clocks.clear();
        }
        let latest = state.chain.latest().map(|(_, epoch)| epoch);
        compare_nodes(&mut fleet, latest, env!("CARGO_PKG_VERSION"), &state.clocks);
        fleet
    }
}
