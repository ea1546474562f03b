//! What outlives the guide actor.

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

/// The file in `node.data_dir` with the decision that this node follows.
const FILE: &str = "migration.json";

/// How long a store may take to say what was decided.
pub(super) const LOOK: Duration = Duration::from_secs(5);

pub(crate) struct GuideShared {
    pub(crate) env: Env,
    pub(crate) own: String,
    /// The old store and the new one.
    pub(crate) stores: (StoreKind, StoreKind),
    /// The store that keeps two from deciding differently, and gossip.
    pub(crate) sides: [SharedStore; 2],
    pub(crate) gossip: Arc<GossipShared>,
    /// The node's rings, which start after the guide.
    pub(crate) rings: OnceLock<Vec<JudgedRing>>,
    /// Time between two beacons while a move is guided.
    pub(crate) beacon_interval: Duration,
    /// Where decisions are, in both.
    pub(crate) key: String,
    /// What the keys of answers begin with, in gossip.
    pub(crate) answers: String,
    pub(crate) members: Arc<ArcSwap<Members>>,
    pub(crate) mirror: Arc<MirrorShared>,
    pub(crate) mirror_actor: Recipient<Runtime>,
    pub(crate) compare: Recipient<CompareStores>,
    pub(crate) events: EventHub,
    /// Whether there is a runtime file to wait for.
    pub(crate) has_file: bool,
    /// Where what survives a restart is kept, if anywhere.
    pub(crate) data_dir: Option<PathBuf>,
    /// Held by who takes a decision.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) state: Mutex<GuideState>,
}

#[derive(Default)]
pub(crate) struct GuideState {
    pub(crate) follower: Follower,
    /// All decisions that were seen.
    pub(crate) chain: Chain,
    /// What the runtime file says.
    pub(crate) plain: Option<RuntimeMulti>,
    /// Whether the stores were asked for decisions, or had their time.
    pub(crate) looked: bool,
    /// The last answer.
    pub(crate) said: Option<Ack>,
    /// Whether this node leads.
    pub(crate) leads: bool,
    /// How long it has waited for the fleet.
    pub(crate) leader: Leader,
    /// Whom the fleet waits for, where this node leads.
    pub(crate) waits: Vec<String>,
    /// The last decision that this node, leading, gave to all others, and when.
    pub(crate) told: Option<(EpochId, Instant)>,
    /// By how many milliseconds their clocks were ahead then, at least.
    pub(crate) clocks: BTreeMap<String, i64>,
    /// Who takes part, and who did until a while ago.
    pub(crate) company: Company,
    /// Whether this node says goodbye, and has no more to say.
    pub(crate) leaves: bool,
}

impl GuideState {
    /// Where this node is to be, and what its mirror is to do there. `None` where nothing counts that was decided:
    /// nothing was, the move was called off, or it was between other stores than this node has.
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
    /// What an earlier life has left.
    pub(crate) fn remembered(data_dir: Option<&Path>, events: &EventHub) -> Follower {
        let Some(file) = data_dir.map(|directory| directory.join(FILE)) else { return Follower::default() };
        let read = match std::fs::read(&file) {
            Ok(bytes) => serde_json::from_slice::<Memory>(&bytes).map_err(|error| error.to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Follower::default(),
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

    /// Keeps the decision that this node follows for the next start.
    pub(super) fn save(&self, memory: Option<&Memory>) {
        let (Some(directory), Some(memory)) = (&self.data_dir, memory) else { return };
        let (file, text) = (directory.join(FILE), serde_json::to_vec(memory).unwrap_or_default());
        let subject = file.display().to_string();
        match durable::replace(&file, &text) {
            Ok(()) => self.events.clear("not_saved", &subject),
            Err(error) => {
                // It would say what was true once.
                let _ = durable::set_aside(&file);
                let text = format!(
                    "cannot save the current migration decision: {error}. Check the permissions and free space of \
                     node.data_dir"
                );
                self.events.raise("not_saved", &subject, Severity::Warning, text);
            }
        }
    }

    /// What both stores have, as far as they answer soon.
    pub(super) async fn look(&self, limit: Duration) -> Vec<Chain> {
        let read = async |side: &SharedStore| {
            let found = tokio::time::timeout(limit, side.get_latest(&self.key)).await.ok()?.ok().flatten()?;
            found.value.downcast_ref::<Chain>().cloned()
        };
        let (one, other) = futures_util::join!(read(&self.sides[0]), read(&self.sides[1]));
        one.into_iter().chain(other).collect()
    }

    /// Takes up what both stores have.
    pub(super) async fn learn_latest(&self) {
        let found = self.look(LOOK).await;
        let (mut state, now) = (self.state.lock(), self.env.now());
        found.iter().for_each(|chain| state.learn(chain, now));
    }

    /// Where this node is by what was decided; `None` where nothing of that counts.
    pub(crate) fn stage(&self) -> Option<Stage> {
        let (status, state) = (self.mirror.status.load(), self.state.lock());
        let (target, _) = state.decided(self)?;
        let epoch = &state.follower.memory()?.epoch;
        Some(reached(&status, target, (epoch.from, epoch.to)))
    }

    /// Whether a decision is about a move between the two stores of this node, in either direction.
    pub(super) fn is_ours(&self, epoch: &Epoch) -> bool {
        let (one, other) = self.stores;
        [(one, other), (other, one)].contains(&(epoch.from, epoch.to))
    }

    /// Tells gossip of decisions that it does not know.
    pub(super) async fn remind(&self) {
        let chain = self.state.lock().chain.clone();
        if chain.latest().is_some() {
            // Whoever leads writes them as well.
            let _ = self.sides[1].join(&self.key, Value::new(chain)).await;
        }
    }

    /// Where this node's answer is, in gossip.
    pub(super) fn own_answer(&self) -> String {
        format!("{}{}", self.answers, self.own)
    }

    /// What a node answered last, as gossip has it.
    async fn answer_of(&self, node: &str) -> Option<Ack> {
        let found = self.sides[1].get(&format!("{}{node}", self.answers)).await.ok().flatten()?;
        found.value.downcast_ref::<LwwRegister<Ack>>()?.get().cloned()
    }

    /// Writes this node's answer, as it is now.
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
        // An answer that was removed comes back instead of this one when our clock was ahead then.
        if !is_written || self.answer_of(&self.own).await.as_ref() != Some(&answer) {
            // Said again at the next turn, and dated after what is there.
            let mut state = self.state.lock();
            if state.said.as_ref() == Some(&answer) {
                state.said = None;
            }
        }
    }

    /// Takes this node's answer away, as it leaves. What cannot be removed now others remove: see [`Self::tidy`].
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

    /// Forgets who has been gone for long, and removes what they answered, where that is for this node to do. One that
    /// lives on out of sight sees that its answer is gone when it is back, and says it again.
    pub(super) async fn tidy(&self) {
        let tidies = {
            let (mut state, now) = (self.state.lock(), self.env.instant());
            // Whoever leads waits for those it has lost, however long that takes.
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
                // If it fails, there is a next time.
                let _ = self.sides[1].delete(&key).await;
            }
        }
    }

    /// Who lives, and what they answered last; and who is not seen any more.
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
            // Only the leader measures them.
            state.clocks.clear();
        }
        let latest = state.chain.latest().map(|(_, epoch)| epoch);
        compare_nodes(&mut fleet, latest, env!("CARGO_PKG_VERSION"), &state.clocks);
        fleet
    }
}
