//! What nodes answer to a decision.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::epoch::{Epoch, EpochId, Stage, Step};
use super::follower::Follower;
use super::gates::{MAJORITY, Passage, SKEW, VERSIONS, closed, gates, reached};
use super::words::few;
use crate::kv::StoreKind;
use crate::migration::{MigrationStatus, Objection};

/// By how many milliseconds a clock may differ from the leader's: merges go by dates in whole seconds.
const MAX_SKEW_MS: u64 = 1000;

/// What a node says about itself after a decision, and again when that changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// The decision that it follows.
    pub epoch: EpochId,
    /// Where it is.
    pub stage: Stage,
    /// Whether it took up this decision without a memory of the ones before, and so does not carry it out: see
    /// [`Follower`](super::Follower).
    pub fresh: bool,
    /// What keeps it from going to the next stage: gates that are closed, with the reasons.
    pub closed: BTreeMap<String, Objection>,
    /// Whether it would object to a rollback. It says so while the fleet rests after a flip.
    #[serde(default)]
    pub no_way_back: bool,
    /// Whether it leads.
    pub leads: bool,
    /// The store that it reads.
    pub primary: StoreKind,
    /// Whether it writes to the other one as well.
    pub mirror: bool,
    /// The version of the program.
    pub version: String,
    /// Its time, in milliseconds since the Unix epoch.
    pub unix_ms: i64,
}

/// Who has to answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    /// The live nodes of Annulus, and what they last said.
    pub nodes: BTreeMap<String, Option<Ack>>,
    /// Live members that never answer, such as the Grafana databases. Somebody changes their files by hand.
    pub others: BTreeSet<String>,
    /// Nodes of Annulus that lived a while ago and are not seen any more: dead, or cut off together with the rest of
    /// the fleet from whoever looks.
    #[serde(default)]
    pub gone: BTreeSet<String>,
}

impl Fleet {
    /// Whom a decision waits for, each with the reason that `missing` gives.
    pub(super) fn waits<'a>(
        &'a self,
        epoch: &'a EpochId,
        missing: impl Fn(&'a str, &'a Ack) -> Option<String> + 'a,
    ) -> Vec<String> {
        let answer = |(node, ack): (&'a String, &'a Option<Ack>)| match ack {
            Some(ack) if ack.epoch == *epoch => missing(node, ack).map(|reason| format!("{node}: {reason}")),
            _ => Some(format!("{node} has not answered")),
        };
        self.nodes.iter().filter_map(answer).collect()
    }

    /// Why an order with this canary and these overrides makes no sense: it names a node or a gate that there is not.
    #[must_use]
    pub fn misnamed(&self, canary: &BTreeSet<String>, overrides: &BTreeMap<String, String>) -> Option<String> {
        if let Some(unknown) = canary.iter().find(|id| !self.nodes.contains_key(*id)) {
            return Some(format!("no live node is called {unknown}"));
        }
        let unknown = overrides.keys().find(|gate| gates().all(|known| known != *gate))?;
        Some(format!("there is no gate {unknown}; gates are {}", gates().collect::<Vec<_>>().join(", ")))
    }

    /// Why whoever sees this must not decide for all: it sees no more than half of them, and the others may live on
    /// where it does not see them. `None` where it sees more, and where somebody took that upon himself.
    #[must_use]
    pub fn minority(&self, overrides: &BTreeMap<String, String>) -> Option<String> {
        let (seen, gone) = (self.nodes.len(), self.gone.len());
        if gone == 0 || seen > gone || overrides.contains_key(MAJORITY) {
            return None;
        }
        let names = few(&self.gone.iter().cloned().collect::<Vec<_>>());
        Some(format!(
            "{MAJORITY}: this node sees {seen} of {} nodes, and may be the one that is cut off: give the command to a node that \
             sees more or, if the others are dead, with --override {MAJORITY}=REASON: {names}",
            seen + gone
        ))
    }
}

/// Adds to the answers the gates that no node can judge alone: whether its version and its clock are like those of the
/// node that looks. `clocks`: by how many milliseconds each is ahead at least, as far as that was measured.
pub fn compare_nodes(fleet: &mut Fleet, latest: Option<&Epoch>, version: &str, clocks: &BTreeMap<String, i64>) {
    // Patch versions break nothing.
    let is_alike = |other: &str| other.split('.').take(2).eq(version.split('.').take(2));
    // At its goal, the next order may be tried out.
    let on_its_way = latest.filter(|epoch| epoch.step != Step::Rest || epoch.stage != epoch.goal);
    let goal = on_its_way.map_or(Stage::Clean, |epoch| epoch.goal);
    for (node, ack) in fleet.nodes.iter_mut().filter_map(|(node, ack)| Some((node, ack.as_mut()?))) {
        let Some(passage) = ack.stage.toward(goal).and_then(|next| Passage::between(ack.stage, next)) else { continue };
        if passage.waits_for(VERSIONS) && !is_alike(&ack.version) {
            let objection = Objection::OtherVersion { version: ack.version.clone(), expected: version.to_owned() };
            ack.closed.insert(VERSIONS.to_owned(), objection);
        }
        let ahead_ms = clocks.get(node).copied().unwrap_or_default();
        if passage.waits_for(SKEW) && ahead_ms.unsigned_abs() >= MAX_SKEW_MS {
            ack.closed.insert(SKEW.to_owned(), Objection::ClockOff { ahead_ms, limit_ms: MAX_SKEW_MS });
        }
    }
}

impl Ack {
    /// What a node has to say that follows decisions so, between these stores. `own`: what it is called; `besides`:
    /// its closed gates that are not in `status`. Whether it leads, its version and its time are for the caller to add.
    #[must_use]
    pub fn of(
        follower: &Follower,
        own: &str,
        status: &MigrationStatus,
        besides: &[(&str, Objection)],
        stores: (StoreKind, StoreKind),
    ) -> Self {
        let mut ack = Self {
            epoch: EpochId::default(),
            // Whoever wants to lead has to know where everybody is.
            stage: reached(status, Stage::Wired, stores),
            fresh: false,
            closed: BTreeMap::new(),
            no_way_back: false,
            leads: false,
            primary: status.primary,
            mirror: status.mirror_enabled,
            version: String::new(),
            unix_ms: 0,
        };
        let held = |passage: Option<Passage>| passage.map(|way| closed(status, besides, way)).unwrap_or_default();
        let no_way_back = |stage| stage == Stage::Flipped && !held(Some(Passage::Back)).is_empty();
        let Some(memory) = follower.memory() else {
            // Who plans a move is told beforehand what is in its way.
            let next = ack.stage.toward(Stage::Clean);
            ack.closed = held(next.and_then(|next| Passage::between(ack.stage, next)));
            ack.no_way_back = no_way_back(ack.stage);
            return ack;
        };
        let epoch = &memory.epoch;
        let is_ours = [stores, (stores.1, stores.0)].contains(&(epoch.from, epoch.to));
        ack.stage = match follower.target(own).filter(|_| is_ours) {
            Some(target) => reached(status, target, (epoch.from, epoch.to)),
            // The file counts again, whatever it says.
            None => epoch.stage,
        };
        let next = match &epoch.step {
            Step::Prepare { next } | Step::Commit { next, .. } => Some(*next),
            // At its goal, likewise: the next order may be tried out first.
            Step::Rest | Step::Return => ack.stage.toward(epoch.goal).or_else(|| ack.stage.toward(Stage::Clean)),
        };
        ack.closed = held(match follower.goes_first(own) {
            true => Some(Passage::Soak),
            false => next.and_then(|next| Passage::between(ack.stage, next)),
        });
        ack.no_way_back = epoch.step == Step::Rest && no_way_back(ack.stage);
        (ack.epoch, ack.fresh) = (memory.id.clone(), memory.fresh);
        ack
    }

    /// The gates that keep this node from the next stage, without those that somebody took upon himself.
    pub(super) fn holding(&self, epoch: &Epoch) -> impl Iterator<Item = (&String, &Objection)> {
        self.closed.iter().filter(|(gate, _)| !epoch.overrides.contains_key(*gate))
    }

    /// The same in words.
    pub(super) fn objections(&self, epoch: &Epoch) -> Option<String> {
        let held: Vec<String> = self.holding(epoch).map(|(gate, reason)| format!("{gate}: {reason}")).collect();
        (!held.is_empty()).then(|| held.join("; "))
    }
}
